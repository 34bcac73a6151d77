//! The scheduler's metrics, under upstream's names.

use std::sync::atomic::AtomicU64;

use keelson_base::metrics::{Registry, histogram};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::queue::Depths;

/// How an attempt ended, for which profile.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Attempt {
    pub result: &'static str,
    pub profile: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabel {
    queue: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AttemptsLabel {
    attempts: String,
}

/// From this number on, attempts share one label value.
const ATTEMPTS_LABEL_MAX: u32 = 15;

/// All of them.
#[derive(Clone)]
pub struct Metrics {
    pub attempts: Family<Attempt, Counter<u64, AtomicU64>>,
    /// Seconds per attempt, including the binding.
    pub attempt_duration: Family<Attempt, Histogram>,
    /// Attempts per scheduled pod.
    pub attempts_per_pod: Histogram,
    /// Seconds per decision.
    pub algorithm: Histogram,
    /// Seconds from creation to binding. The exported series are those of `sli_by_attempts`.
    pub sli: Histogram,
    sli_by_attempts: Family<AttemptsLabel, Histogram>,
    pub preemption_victims: Histogram,
    pub preemption_attempts: Counter,
    pub(crate) scheduled_after_flush: Counter,
    pending: Family<QueueLabel, Gauge>,
}

impl Metrics {
    /// Registers them.
    pub fn new(registry: &Registry) -> Self {
        let metrics = Self {
            attempts: Family::default(),
            attempt_duration: Family::new_with_constructor(|| histogram(exponential_buckets(0.001, 2.0, 15))),
            attempts_per_pod: histogram(exponential_buckets(1.0, 2.0, 5)),
            algorithm: histogram(exponential_buckets(0.00001, 2.0, 15)),
            sli: histogram(exponential_buckets(0.01, 2.0, 20)),
            sli_by_attempts: Family::new_with_constructor(|| histogram(exponential_buckets(0.01, 2.0, 20))),
            preemption_victims: histogram(exponential_buckets(1.0, 2.0, 7)),
            preemption_attempts: Counter::default(),
            scheduled_after_flush: Counter::default(),
            pending: Family::default(),
        };
        let attempts = "Number of attempts to schedule pods, by the result";
        registry.register("scheduler_schedule_attempts", attempts, metrics.attempts.clone());
        registry.register(
            "scheduler_scheduling_attempt_duration_seconds",
            "Scheduling attempt latency in seconds, including binding",
            metrics.attempt_duration.clone(),
        );
        registry.register(
            "scheduler_pod_scheduling_attempts",
            "Number of attempts to successfully schedule a pod",
            metrics.attempts_per_pod.clone(),
        );
        let algorithm = "Scheduling algorithm latency in seconds";
        registry.register(
            "scheduler_scheduling_algorithm_duration_seconds",
            algorithm,
            metrics.algorithm.clone(),
        );
        let sli = "E2e latency for a pod being scheduled, from first queued to bound";
        registry.register(
            "scheduler_pod_scheduling_sli_duration_seconds",
            sli,
            metrics.sli_by_attempts.clone(),
        );
        let victims = "Number of selected preemption victims";
        registry.register(
            "scheduler_preemption_victims",
            victims,
            metrics.preemption_victims.clone(),
        );
        let attempts = "Total preemption attempts in the cluster till now";
        registry.register(
            "scheduler_preemption_attempts",
            attempts,
            metrics.preemption_attempts.clone(),
        );
        registry.register(
            "scheduler_pod_scheduled_after_flush",
            "Pods that the periodic retry placed, although no event had woken them",
            metrics.scheduled_after_flush.clone(),
        );
        let pending = "Number of pending pods, by the queue type";
        registry.register("scheduler_pending_pods", pending, metrics.pending.clone());
        metrics
    }

    /// Records a pod that was bound.
    pub(crate) fn observe_scheduled(&self, attempts: u32, age_s: f64) {
        self.attempts_per_pod.observe(attempts.into());
        self.sli.observe(age_s);
        let attempts = match attempts {
            ..ATTEMPTS_LABEL_MAX => attempts.to_string(),
            _ => format!("{ATTEMPTS_LABEL_MAX}+"),
        };
        self.sli_by_attempts
            .get_or_create(&AttemptsLabel { attempts })
            .observe(age_s);
    }

    /// Shows the queue's depths.
    pub fn show(&self, depths: Depths) {
        let Depths {
            active,
            backoff,
            unschedulable,
            gated,
        } = depths;
        let all = [
            ("active", active),
            ("backoff", backoff),
            ("unschedulable", unschedulable),
            ("gated", gated),
        ];
        for (queue, depth) in all {
            self.pending
                .get_or_create(&QueueLabel { queue })
                .set(depth as i64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduling_duration_is_labelled_with_the_attempts() {
        let registry = Registry::default();
        let metrics = Metrics::new(&registry);
        [14, 15, 99]
            .into_iter()
            .for_each(|attempts| metrics.observe_scheduled(attempts, 1.0));
        let text = registry.render();
        for series in [r#"{attempts="14"} 1"#, r#"{attempts="15+"} 2"#] {
            assert!(
                text.contains(&format!(
                    "scheduler_pod_scheduling_sli_duration_seconds_count{series}"
                )),
                "{text}"
            );
        }
    }
}
