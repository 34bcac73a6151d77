//! The `apiserver_flowcontrol_*` metrics. Series are resolved once per FlowSchema, not per request.

use std::time::Duration;

use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Metric;

use crate::Rejection;
use crate::seats::Bounds;

const BUCKETS_S: [f64; 13] = [
    0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0,
];

type Labels = Vec<(&'static str, String)>;
type Gauges = Family<Labels, Gauge>;

pub(crate) struct Metrics {
    dispatched: Family<Labels, Counter>,
    rejected: Family<Labels, Counter>,
    waiting_requests: Gauges,
    waiting_seats: Gauges,
    executing_requests: Gauges,
    executing_seats: Gauges,
    wait: Family<Labels, Histogram>,
    execution: Family<Labels, Histogram>,
    lower: Gauges,
    nominal: Gauges,
    upper: Gauges,
    current: Gauges,
}

fn register<M: Metric + Clone>(registry: &Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(&format!("apiserver_flowcontrol_{name}"), help, metric.clone());
    metric
}

/// Object names may contain characters that end a label value, and the encoder does not escape them.
fn label(key: &'static str, value: &str) -> (&'static str, String) {
    (key, value.replace(['"', '\\', '\n'], "_"))
}

fn with(labels: &Labels, key: &'static str, value: &str) -> Labels {
    labels.iter().cloned().chain([label(key, value)]).collect()
}

impl Metrics {
    pub fn new(registry: &Registry) -> Self {
        let counter = |name, help| register(registry, name, help, Family::default());
        let gauge = |name, help| register(registry, name, help, Gauges::default());
        let buckets: fn() -> Histogram = || histogram(BUCKETS_S);
        let histogram = |name, help| register(registry, name, help, Family::new_with_constructor(buckets));
        Self {
            dispatched: counter("dispatched_requests", "Requests that were given seats"),
            rejected: counter("rejected_requests", "Requests rejected with status 429"),
            waiting_requests: gauge("current_inqueue_requests", "Requests waiting in queues"),
            waiting_seats: gauge("current_inqueue_seats", "Seats that waiting requests need"),
            executing_requests: gauge("current_executing_requests", "Requests that hold seats"),
            executing_seats: gauge("current_executing_seats", "Occupied seats"),
            wait: histogram("request_wait_duration_seconds", "Time spent waiting for seats"),
            execution: histogram("request_execution_seconds", "Time for which seats were held"),
            lower: gauge("lower_limit_seats", "Seats that a priority level never lends"),
            nominal: gauge("nominal_limit_seats", "A priority level's share of the seats"),
            upper: gauge(
                "upper_limit_seats",
                "Most seats a priority level can reach by borrowing",
            ),
            current: gauge(
                "current_limit_seats",
                "A priority level's seats after borrowing and lending",
            ),
        }
    }

    fn limits(&self) -> [&Gauges; 4] {
        [&self.lower, &self.nominal, &self.upper, &self.current]
    }

    pub fn set_limits(&self, level: &str, bounds: Bounds, current: usize) {
        let labels = vec![label("priority_level", level)];
        for (family, seats) in
            self.limits()
                .into_iter()
                .zip([bounds.lower, bounds.nominal, bounds.upper, current])
        {
            family.get_or_create(&labels).set(seats as i64);
        }
    }

    pub fn remove_limits(&self, level: &str) {
        for family in self.limits() {
            family.remove(&vec![label("priority_level", level)]);
        }
    }

    pub fn flow(&self, schema: &str, level: &str) -> FlowMetrics {
        let labels = vec![label("flow_schema", schema), label("priority_level", level)];
        let load = |requests: &Gauges, seats: &Gauges| Load {
            requests: requests.get_or_create(&labels),
            seats: seats.get_or_create(&labels),
        };
        FlowMetrics {
            dispatched: self.dispatched.get_or_create(&labels),
            waiting: load(&self.waiting_requests, &self.waiting_seats),
            executing: load(&self.executing_requests, &self.executing_seats),
            wait: self.wait.get_or_create(&with(&labels, "execute", "true")),
            execution: self.execution.get_or_create(&with(&labels, "type", "regular")),
            labels,
        }
    }

    pub fn rejected(&self, flow: &FlowMetrics, reason: Rejection, waited: Duration) {
        self.rejected
            .get_or_create(&with(&flow.labels, "reason", &reason.to_string()))
            .inc();
        self.wait
            .get_or_create(&with(&flow.labels, "execute", "false"))
            .observe(waited.as_secs_f64());
    }
}

/// The series of one FlowSchema.
pub(crate) struct FlowMetrics {
    labels: Labels,
    dispatched: Counter,
    pub waiting: Load,
    pub executing: Load,
    wait: Histogram,
    execution: Histogram,
}

pub(crate) struct Load {
    requests: Gauge,
    seats: Gauge,
}

impl Load {
    pub fn add(&self, requests: i64, seats_each: usize) {
        self.requests.inc_by(requests);
        self.seats.inc_by(requests * seats_each as i64);
    }
}

impl FlowMetrics {
    pub fn started(&self, seats: usize, waited: Duration) {
        self.dispatched.inc();
        self.executing.add(1, seats);
        self.wait.observe(waited.as_secs_f64());
    }

    pub fn finished(&self, seats: usize, executed_for: Duration) {
        self.executing.add(-1, seats);
        self.execution.observe(executed_for.as_secs_f64());
    }
}
