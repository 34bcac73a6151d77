//! `workqueue_*` metrics, with upstream's names and one label, the queue's.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use keelson_base::metrics::{Registry, histogram};
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;

/// The label all of them have.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Labels {
    name: &'static str,
}

type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

/// Metrics of all queues of a process; clones share them.
#[derive(Clone)]
pub struct Metrics {
    depth: Family<Labels, Gauge>,
    adds: Family<Labels, Counter>,
    retries: Family<Labels, Counter>,
    waits: Histograms,
    work: Histograms,
    running: Running,
}

impl Metrics {
    /// Registers them.
    pub fn new(registry: &Registry) -> Self {
        let metrics = Self {
            depth: Family::default(),
            adds: Family::default(),
            retries: Family::default(),
            waits: Family::new_with_constructor(durations),
            work: Family::new_with_constructor(durations),
            running: Running::default(),
        };
        registry.register(
            "workqueue_depth",
            "Current depth of workqueue",
            metrics.depth.clone(),
        );
        registry.register(
            "workqueue_adds",
            "Total number of adds handled by workqueue",
            metrics.adds.clone(),
        );
        registry.register(
            "workqueue_retries",
            "Total number of retries handled by workqueue",
            metrics.retries.clone(),
        );
        registry.register(
            "workqueue_queue_duration_seconds",
            "How long in seconds an item stays in workqueue before being requested",
            metrics.waits.clone(),
        );
        registry.register(
            "workqueue_work_duration_seconds",
            "How long in seconds processing an item from workqueue takes.",
            metrics.work.clone(),
        );
        registry.register(
            "workqueue_unfinished_work_seconds",
            "How many seconds of work has done that is in progress and hasn't been observed by work_duration",
            Figure(metrics.running.clone(), total),
        );
        registry.register(
            "workqueue_longest_running_processor_seconds",
            "How many seconds has the longest running processor for workqueue been running",
            Figure(metrics.running.clone(), longest),
        );
        metrics
    }

    /// Work on a key begins, which waited this long; `depth` others wait.
    pub(crate) fn begins(&self, name: &'static str, depth: usize, waited: Duration) -> Work {
        let labels = Labels { name };
        self.set_depth(&labels, depth);
        self.adds.get_or_create(&labels).inc();
        self.waits.get_or_create(&labels).observe(waited.as_secs_f64());
        let start = Instant::now();
        let id = self.running.begin(name, start);
        Work {
            metrics: self.clone(),
            labels,
            id,
            start,
        }
    }

    fn set_depth(&self, labels: &Labels, depth: usize) {
        let depth = i64::try_from(depth).unwrap_or(i64::MAX);
        self.depth.get_or_create(labels).set(depth);
    }
}

/// Work under way; it ends when this is dropped.
pub(crate) struct Work {
    metrics: Metrics,
    labels: Labels,
    id: u64,
    start: Instant,
}

impl Work {
    /// It ended, and `depth` others wait.
    pub(crate) fn ended(self, depth: usize, failed: bool) {
        let metrics = &self.metrics;
        metrics.set_depth(&self.labels, depth);
        let took = self.start.elapsed().as_secs_f64();
        metrics.work.get_or_create(&self.labels).observe(took);
        // The series exists before the first failure, as upstream's does.
        metrics.retries.get_or_create(&self.labels).inc_by(failed.into());
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        self.metrics.running.end(self.id);
    }
}

/// A queue's name, and when the work began.
type Started = (&'static str, Instant);

/// What is being worked on; as many as there are workers.
#[derive(Clone, Debug, Default)]
struct Running {
    next: Arc<AtomicU64>,
    /// Guards the start of each piece of work, by its number.
    starts: Arc<Mutex<HashMap<u64, Started>>>,
}

impl Running {
    fn begin(&self, name: &'static str, at: Instant) -> u64 {
        let id = self.next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        self.starts.lock().insert(id, (name, at));
        id
    }

    fn end(&self, id: u64) {
        self.starts.lock().remove(&id);
    }
}

/// A figure about what is running, made when it is asked for: from the seconds so far to one number.
#[derive(Clone)]
struct Figure(Running, fn(f64, f64) -> f64);

impl fmt::Debug for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Figure")
    }
}

fn total(sum: f64, one: f64) -> f64 {
    sum + one
}

fn longest(longest: f64, one: f64) -> f64 {
    longest.max(one)
}

impl EncodeMetric for Figure {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let mut figures: HashMap<&'static str, f64> = HashMap::new();
        for (name, start) in self.0.starts.lock().values() {
            let figure = figures.entry(name).or_default();
            *figure = (self.1)(*figure, start.elapsed().as_secs_f64());
        }
        for (name, figure) in figures {
            let labels = Labels { name };
            let encoder = encoder.encode_family(&labels)?;
            ConstGauge::new(figure).encode(encoder)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

fn durations() -> Histogram {
    histogram([1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 1e-2, 0.1, 1.0, 10.0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_seen_while_it_runs_and_counted_when_it_ends() {
        let registry = Registry::default();
        let metrics = Metrics::new(&registry);
        let work = metrics.begins("q", 2, Duration::from_millis(5));
        let text = registry.render();
        for line in [
            "workqueue_depth{name=\"q\"} 2\n",
            "workqueue_adds_total{name=\"q\"} 1\n",
            "workqueue_queue_duration_seconds_sum{name=\"q\"} 0.005\n",
            "workqueue_unfinished_work_seconds{name=\"q\"} ",
            "workqueue_longest_running_processor_seconds{name=\"q\"} ",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
        assert!(!text.contains("workqueue_work_duration_seconds_count{"), "{text}");
        work.ended(0, true);
        let text = registry.render();
        for line in [
            "workqueue_depth{name=\"q\"} 0\n",
            "workqueue_retries_total{name=\"q\"} 1\n",
            "workqueue_work_duration_seconds_count{name=\"q\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
        assert!(!text.contains("workqueue_unfinished_work_seconds{"), "{text}");
        metrics.begins("sound", 0, Duration::ZERO).ended(0, false);
        assert!(
            registry
                .render()
                .contains("workqueue_retries_total{name=\"sound\"} 0\n")
        );
    }
}
