//! Node lifecycle controller: detects missed heartbeats and taints nodes by their conditions.
//!
//! A heartbeat is a Lease renewal or a status update, timed by this process's monotonic clock. After the grace period
//! without one, the node's conditions become Unknown. An outage of the API server restarts that period. NoSchedule
//! taints follow at once, and NoExecute taints at a limited rate per zone. While no node is ready, none has such a taint,
//! because the control plane is more likely at fault. `monitor` makes the decisions.

mod health;
mod lease_check;
mod monitor;
#[cfg(test)]
mod tests;
mod writes;
mod zones;

use std::sync::Arc;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{Event, EventType, Informer, Key, Recorder};
use keelson_controller::{Failure, Plan, Planner, Queue};
use kube::Api;
use kube::runtime::watcher;
use parking_lot::Mutex;

pub(in crate::controllers) use self::health::{is_readiness_taint, ready};
use self::monitor::{Monitor, Settings};
use self::zones::Rates;
use crate::clock::Now;
#[expect(deprecated, reason = "the earlier path")]
pub use crate::compat::by_node;
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{pods, triggers};

/// Source of its events.
pub const SOURCE: &str = "node-controller";
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// Index of pods by node.
pub const BY_NODE: &str = "node";

/// Starts the controller.
pub fn start(context: &Context) {
    let nodes = context.nodes();
    let pods = context.cached_pods();
    pods.add_index(BY_NODE, pods::by_node);
    let lease_api: Api<Lease> = Api::namespaced(context.watch_client(), LEASE_NAMESPACE);
    let leases = context.filtered(lease_api.clone(), watcher::Config::default());
    let config = &context.config;
    let monitor = Arc::new(Mutex::new(Monitor::new(Settings {
        grace: config.node_monitor_grace_period,
        startup_grace: config.node_startup_grace_period,
        taint_delay: config.node_monitor_period,
        rates: Rates {
            normal: config.node_eviction_rate,
            secondary: config.secondary_node_eviction_rate,
            unhealthy_share: config.unhealthy_zone_threshold,
            large: config.large_cluster_size_threshold,
        },
    })));
    let (shared, recorder) = (monitor.clone(), context.recorder.for_source(SOURCE));
    nodes.on(move |event| {
        shared.lock().observe(event, Now::monotonic());
        record_membership(&recorder, event);
    });
    let queue = Queue::default();
    triggers::on_self(&nodes, &queue);
    let (shared, watch) = (monitor.clone(), leases.clone());
    leases.on(move |event| {
        let name = event.object().metadata.name.as_deref().unwrap_or_default();
        let mut monitor = shared.lock();
        monitor.note_answer(watch.unanswered_requests(), Now::monotonic());
        if lease_check::is_renewal(event)
            && let Some(heartbeat) = monitor.heartbeat(name)
        {
            heartbeat.renew(Now::monotonic());
        }
    });
    let controller = Nodes {
        nodes,
        pods,
        queue: queue.clone(),
        lease_checks: lease_check::start(context, lease_api, leases, monitor.clone(), queue.clone()),
        monitor,
    };
    context.run_planner(controller, queue, SOURCE, 1);
}

/// Records events for added and removed nodes.
fn record_membership(recorder: &Recorder, event: &Event<Node>) {
    let node = event.object();
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let (reason, change) = match event {
        Event::Added(_) => ("RegisteredNode", format!("Registered Node {name} in Controller")),
        Event::Deleted(_) => ("RemovingNode", format!("Removing Node {name} from Controller")),
        Event::Modified { .. } => return,
    };
    let message = format!("Node {name} event: {change}");
    recorder.event_on(writes::reference(node), EventType::Normal, reason, message);
}

struct Nodes {
    nodes: Informer<Node>,
    pods: Informer<CachedPod>,
    queue: Queue<Key>,
    lease_checks: Queue<Key>,
    monitor: Arc<Mutex<Monitor>>,
}

impl Planner for Nodes {
    fn name(&self) -> &'static str {
        "node-lifecycle-controller"
    }

    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan> {
        vec![self.plan(key, now, !failures.is_empty())]
    }
}

impl Nodes {
    fn plan(&self, key: &Key, now: Now, has_failed: bool) -> Plan {
        let mut monitor = self.monitor.lock();
        // Every change of the zones comes with a node's event, and thus with a plan, also if that node is gone.
        let was_all_down = monitor.is_all_down();
        for name in monitor.refresh(now.monotonic) {
            self.queue.add(Key::new("", &name));
        }
        match (was_all_down, monitor.is_all_down()) {
            (false, true) => tracing::info!("no node is ready; evictions from unready nodes are suspended"),
            (true, false) => tracing::info!("evictions from unready nodes are no longer suspended"),
            _ => {}
        }
        let Some(node) = self.nodes.get_key(key) else {
            return Plan::nothing();
        };
        if monitor.needs_lease_check(&node, now) {
            self.lease_checks.add(key.clone());
        }
        let pods = self.pods.by_index(BY_NODE, &key.name);
        monitor.plan(&node, &pods, has_failed, now)
    }
}
