//! Finds the most recent scheduled time that has not run.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobStatus};

use super::schedule::Schedule;

/// More missed starts than this cause a warning.
const MISSED_MAX: i64 = 100;

/// The scheduled times of one CronJob.
pub(super) struct Times<'a> {
    schedule: &'a Schedule,
    /// The last scheduled time, or else the CronJob's creation. An `@every` schedule counts from it.
    origin: Timestamp,
}

/// The time for which a Job is to be started.
#[derive(Debug, PartialEq)]
pub(super) struct Due {
    pub at: Timestamp,
    /// The approximate number of missed starts, if it exceeds `MISSED_MAX`.
    pub too_many: Option<i64>,
}

impl<'a> Times<'a> {
    pub(super) fn new(
        cron: &CronJob,
        status: Option<&CronJobStatus>,
        schedule: &'a Schedule,
        now: Timestamp,
    ) -> Self {
        let last = status.and_then(|status| status.last_schedule_time.as_ref());
        let origin = last.or(cron.metadata.creation_timestamp.as_ref());
        Self {
            schedule,
            origin: origin.map_or(now, |time| time.0),
        }
    }

    /// The first scheduled time after `time`.
    pub(super) fn after(&self, time: Timestamp) -> Option<Timestamp> {
        let Schedule::Every(interval) = self.schedule else {
            return self.schedule.next(time);
        };
        let (origin_s, interval_s) = (self.origin.as_second(), i64::try_from(interval.as_secs()).ok()?);
        let passed = (time.as_second() - origin_s).max(0) / interval_s;
        Timestamp::from_second(origin_s + (passed + 1) * interval_s).ok()
    }

    /// The most recent scheduled time that has not run, unless it is older than the starting deadline.
    pub(super) fn due(&self, deadline_s: Option<i64>, now: Timestamp) -> Option<Due> {
        let earliest =
            deadline_s.and_then(|seconds| now.checked_sub(SignedDuration::from_secs(seconds)).ok());
        let since = earliest.map_or(self.origin, |earliest| earliest.max(self.origin));
        let (at, missed) = self.latest(since, now)?;
        Some(Due {
            at,
            too_many: (missed > MISSED_MAX).then_some(missed),
        })
    }

    /// The last scheduled time in (since, now], and about how many there were.
    fn latest(&self, since: Timestamp, now: Timestamp) -> Option<(Timestamp, i64)> {
        let passed_after = |time| self.after(time).filter(|next| *next <= now);
        let first = passed_after(since)?;
        let Some(second) = passed_after(first) else {
            return Some((first, 1));
        };
        let missed = now.duration_since(first).as_secs() / second.duration_since(first).as_secs().max(1) + 1;
        // A bisection, because there can be millions of times. None of them is later than `end`.
        let (mut latest, mut end) = (second, now);
        while let Some(later) = passed_after(latest) {
            let middle = later + end.duration_since(later) / 2;
            match passed_after(middle) {
                Some(time) => latest = time,
                None => (latest, end) = (later, middle),
            }
        }
        Some((latest, missed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cronjob::schedule::parse;

    #[test]
    fn finds_the_most_recent_scheduled_time() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let table = [
            (
                "* * * * *",
                "2026-01-01T00:00:30Z",
                "2026-01-01T00:00:59Z",
                None,
                0,
            ),
            (
                "* * * * *",
                "2026-01-01T00:00:30Z",
                "2026-01-01T00:01:00Z",
                Some("2026-01-01T00:01:00Z"),
                1,
            ),
            (
                "* * * * *",
                "2026-01-01T00:00:00Z",
                "2026-01-02T00:00:30Z",
                Some("2026-01-02T00:00:00Z"),
                1440,
            ),
            (
                "30 6-16/4 * * 1-5",
                "2026-01-02T05:00:00Z",
                "2026-01-04T12:00:00Z",
                Some("2026-01-02T14:30:00Z"),
                14,
            ),
            (
                "@every 7s",
                "2026-01-01T00:00:00Z",
                "2026-01-01T00:00:20Z",
                Some("2026-01-01T00:00:14Z"),
                2,
            ),
        ];
        for (text, since, now, expected, missed) in table {
            let schedule = parse(text, Some("UTC")).unwrap();
            let times = Times {
                schedule: &schedule,
                origin: at(since),
            };
            let found = times.latest(at(since), at(now));
            assert_eq!(
                found,
                expected.map(|time| (at(time), missed)),
                "{text} from {since} to {now}"
            );
        }
    }
}
