//! Computes usage from consecutive samples.

use jiff::{SignedDuration, Timestamp};

use crate::samples::{PerNode, Sample};

/// A container of this age is averaged since its start, so that one sample suffices. A shorter window would overstate the
/// startup load, and a longer one would not be current.
const FRESH_AGE_S: std::ops::Range<i64> = 10..60;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Usage {
    /// The end of the window.
    pub time: Timestamp,
    pub window: SignedDuration,
    pub cpu_nanocores: i64,
    pub memory_bytes: i64,
}

/// The latest sample of a node or container, and its usage once that is known.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reading {
    sample: Sample,
    pub usage: Option<Usage>,
}

/// The readings after a scrape. Containers that it does not list are dropped.
pub fn next_readings(previous: &PerNode<Reading>, samples: PerNode<Sample>) -> PerNode<Reading> {
    let pods = samples.pods.into_iter().map(|(pod, containers)| {
        let before = previous.pods.get(&pod);
        let containers = containers.into_iter().map(|(name, sample)| {
            let before = before.and_then(|before| before.get(&name).copied());
            (name, before.unwrap_or_default().next(sample))
        });
        (pod, containers.collect())
    });
    PerNode {
        node: previous.node.next(samples.node),
        pods: pods.collect(),
    }
}

impl Reading {
    fn next(self, sample: Sample) -> Self {
        // Kubelets cache statistics and may return a sample twice.
        if sample.time == self.sample.time {
            return self;
        }
        let usage = match sample.started.filter(|started| *started > self.sample.time) {
            None => between(self.sample, sample),
            Some(time) => between(
                Sample {
                    time,
                    cpu_s: Some(0.0),
                    ..sample
                },
                sample,
            )
            .filter(|usage| FRESH_AGE_S.contains(&usage.window.as_secs())),
        };
        Self { sample, usage }
    }
}

/// `None` if a value is missing, or the counter or the clock went backwards.
fn between(first: Sample, last: Sample) -> Option<Usage> {
    let (window, cpu_s) = (last.time.duration_since(first.time), last.cpu_s? - first.cpu_s?);
    (window.is_positive() && cpu_s >= 0.0).then_some(Usage {
        time: last.time,
        window,
        cpu_nanocores: (cpu_s / window.as_secs_f64() * 1e9).round() as i64,
        memory_bytes: last.memory_bytes? as i64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Millicores after samples of (start time, time, CPU seconds).
    fn millicores(samples: &[(i64, i64, f64)]) -> Option<i64> {
        let samples = samples.iter().map(|&(started, time, cpu_s)| Sample {
            time: Timestamp::constant(time, 0),
            cpu_s: Some(cpu_s),
            memory_bytes: Some(1.0),
            started: Some(Timestamp::constant(started, 0)),
        });
        Some(
            samples
                .fold(Reading::default(), Reading::next)
                .usage?
                .cpu_nanocores
                / 1_000_000,
        )
    }

    #[test]
    fn rate_spans_the_last_two_distinct_samples() {
        assert_eq!(millicores(&[(1, 100, 5.0)]), None);
        assert_eq!(millicores(&[(1, 100, 5.0), (1, 110, 7.5)]), Some(250));
        assert_eq!(
            millicores(&[(1, 100, 5.0), (1, 110, 7.5), (1, 110, 7.5)]),
            Some(250)
        );
    }

    #[test]
    fn restarted_container_is_measured_from_its_start() {
        assert_eq!(millicores(&[(1, 100, 1.0), (105, 115, 5.0)]), Some(500));
        assert_eq!(millicores(&[(1, 100, 1.0), (113, 115, 2.0)]), None);
    }

    #[test]
    fn recovers_after_counter_or_clock_goes_backwards() {
        assert_eq!(millicores(&[(1, 100, 5.0), (1, 110, 1.0)]), None);
        assert_eq!(millicores(&[(1, 100, 5.0), (1, 90, 6.0)]), None);
        assert_eq!(
            millicores(&[(1, 100, 5.0), (1, 90, 6.0), (1, 100, 7.0)]),
            Some(100)
        );
    }
}
