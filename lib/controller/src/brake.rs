//! Slows down an owner that keeps creating objects and losing them.
//!
//! Such a loop has no failed write, so the queue's backoff never sees it. An admission policy that changes the labels
//! of new pods causes one, and so does a node that rejects every pod that is bound to it.

use std::time::{Duration, Instant};

use crate::action::{Action, Note, Verb};
use crate::limits::{BRAKE_MEMORY, BRAKE_PAUSE_MAX, BRAKE_PAUSE_PER_LOSS, BRAKE_TRACKED_MAX, BRAKE_WARNING};
use crate::plan::Plan;
use crate::planner::Goal;

/// The recent creations of one owner.
#[derive(Debug)]
pub(crate) struct Brake {
    owner_uid: Option<String>,
    progress: i64,
    kind: &'static str,
    /// The UIDs of the created objects that were useful when last seen, with the times of their creation.
    created: Vec<(String, Instant)>,
    /// The number of created objects that were lost since the last progress.
    lost: u32,
    last_creation: Instant,
}

impl Brake {
    /// Continues with `earlier`, unless the owner has made progress since.
    pub(crate) fn towards(goal: &Goal, earlier: Option<Self>, now: Instant) -> Self {
        let is_same = |brake: &Self| brake.progress == goal.progress && brake.owner_uid == goal.owner.uid;
        let mut brake = earlier.filter(is_same).unwrap_or(Self {
            owner_uid: goal.owner.uid.clone(),
            progress: goal.progress,
            kind: goal.kind,
            created: Vec::new(),
            lost: 0,
            last_creation: now,
        });
        let lost = brake
            .created
            .extract_if(.., |(uid, _)| !goal.useful.contains(uid));
        brake.lost = brake.lost.saturating_add(lost.count() as u32);
        // An object that has lasted is progress too.
        let lasting = brake.created.extract_if(.., |(_, at)| now - *at >= BRAKE_MEMORY);
        if lasting.count() > 0 {
            brake.lost = 0;
        }
        brake
    }

    /// During the pause, removes the creations from `plans`, with the actions that follow them.
    pub(crate) fn apply(&self, goal: &Goal, plans: &mut [Plan], now: Instant) {
        let left = self.pause().saturating_sub(now - self.last_creation);
        if left.is_zero() {
            return;
        }
        let is_held = |action: &Action| action.verb == Verb::Create && action.target.kind == self.kind;
        let mut warning = (self.pause() >= BRAKE_WARNING).then(|| {
            let message = format!(
                "New {}s are created more slowly, because the last ones failed, were deleted or were changed at once",
                self.kind
            );
            Note {
                object: goal.owner.clone(),
                type_: keelson_client::EventType::Warning,
                reason: "CreationSlowed",
                message,
            }
        });
        for plan in plans {
            if let Some(first) = plan.actions.iter().position(is_held) {
                plan.actions.truncate(first);
                plan.again_after(left);
                plan.report.notes.extend(warning.take());
            }
        }
    }

    /// Records that an object was created.
    pub(crate) fn record(&mut self, kind: &str, uid: &str, now: Instant) {
        if kind != self.kind {
            return;
        }
        self.last_creation = now;
        if self.created.len() < BRAKE_TRACKED_MAX {
            self.created.push((uid.to_owned(), now));
        }
    }

    /// How much longer this record is needed, unless the owner creates again.
    pub(crate) fn time_left(&self, now: Instant) -> Option<Duration> {
        let left = (self.pause() + BRAKE_MEMORY).saturating_sub(now - self.last_creation);
        let is_empty = self.created.is_empty() && self.lost == 0;
        (!left.is_zero() && !is_empty).then_some(left)
    }

    fn pause(&self) -> Duration {
        BRAKE_PAUSE_PER_LOSS
            .saturating_mul(self.lost)
            .min(BRAKE_PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference, Pod};

    use super::*;

    /// An owner that asks for `batch` pods every 10 ms.
    struct Owner {
        batch: usize,
        brake: Option<Brake>,
        now: Instant,
        useful: HashSet<String>,
        progress: i64,
        created: usize,
        warnings: usize,
    }

    impl Owner {
        fn new(batch: usize) -> Self {
            Self {
                batch,
                brake: None,
                now: Instant::now(),
                useful: HashSet::new(),
                progress: 0,
                created: 0,
                warnings: 0,
            }
        }

        /// Returns the number of pods created. `then` decides what becomes of each.
        fn run(&mut self, seconds: u64, then: fn(&mut Self, String)) -> usize {
            let (end, before) = (self.now + Duration::from_secs(seconds), self.created);
            while self.now < end {
                let goal = Goal::new(
                    ObjectReference::default(),
                    "Pod",
                    self.progress,
                    self.useful.clone(),
                );
                let earlier = self.brake.take().filter(|b| b.time_left(self.now).is_some());
                let mut brake = Brake::towards(&goal, earlier, self.now);
                let mut plans = [Plan::of(vec![Action::create(&Pod::default()); self.batch])];
                brake.apply(&goal, &mut plans, self.now);
                self.warnings += plans[0].report.notes.len();
                for _ in &plans[0].actions {
                    self.created += 1;
                    brake.record("Pod", &self.created.to_string(), self.now);
                    then(self, self.created.to_string());
                }
                self.brake = Some(brake);
                self.now += plans[0].retry_after.unwrap_or(Duration::from_millis(10));
            }
            self.created - before
        }
    }

    fn lose(_: &mut Owner, _: String) {}

    fn keep(owner: &mut Owner, uid: String) {
        owner.useful.insert(uid);
    }

    #[test]
    fn slows_down_an_owner_that_loses_every_pod() {
        let mut owner = Owner::new(10);
        // The pauses are 0.5 s, 1 s, 1.5 s and so on.
        assert_eq!(owner.run(15, lose), 80);
        assert!(owner.warnings > 0);
        owner.run(2 * 3600, lose);
        assert_eq!(owner.run(600, lose), 100, "one batch a minute");
    }

    #[test]
    fn does_not_slow_down_a_scale_up() {
        let mut owner = Owner::new(5);
        assert_eq!(owner.run(2, keep), 1000);
        assert_eq!(owner.warnings, 0);
    }

    #[test]
    fn does_not_slow_down_pods_that_complete() {
        assert_eq!(Owner::new(1).run(10, |owner, _| owner.progress += 1), 1000);
    }

    #[test]
    fn new_goal_ends_the_pause() {
        let mut owner = Owner::new(1);
        owner.run(600, lose);
        owner.progress += 1;
        assert_eq!(owner.run(1, keep), 100);
    }

    #[test]
    fn lasting_pod_resets_the_losses() {
        let start = Instant::now();
        let goal = Goal::new(ObjectReference::default(), "Pod", 0, ["kept".to_owned()].into());
        let mut brake = Brake::towards(&goal, None, start);
        brake.record("Pod", "lost", start);
        brake.record("Pod", "kept", start);
        let brake = Brake::towards(&goal, Some(brake), start);
        assert_eq!(brake.lost, 1);
        assert_eq!(Brake::towards(&goal, Some(brake), start + BRAKE_MEMORY).lost, 0);
    }

    #[test]
    fn pause_holds_back_only_creations_and_what_follows_them() {
        let now = Instant::now();
        let goal = Goal::new(ObjectReference::default(), "Pod", 0, HashSet::new());
        let mut brake = Brake::towards(&goal, None, now);
        brake.record("Pod", "lost", now);
        let (pod, map) = (Pod::default(), ConfigMap::default());
        let mut plans = [
            Plan::of(vec![
                Action::create(&map),
                Action::create(&pod),
                Action::delete(&pod),
            ]),
            Plan::of(vec![Action::delete(&pod)]),
        ];
        Brake::towards(&goal, Some(brake), now).apply(&goal, &mut plans, now);
        assert_eq!(plans[0].actions, [Action::create(&map)]);
        assert_eq!(plans[0].retry_after, Some(BRAKE_PAUSE_PER_LOSS));
        assert_eq!(plans[1], Plan::of(vec![Action::delete(&pod)]));
    }
}
