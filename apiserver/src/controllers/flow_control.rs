//! Keeps priority and fairness in step with its API objects, and moves seats between priority levels.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use keelson_auth::bootstrap::flow_control::{flow_schemas, priority_levels};
use keelson_flowcontrol::{Dispatcher, with_dangling_condition};
use keelson_machinery::{GroupResource, ObjectReader, Status, Value, meta, time};
use tokio::runtime::Handle;

use super::bootstrap::Done;
use crate::limits::START_WAIT;
use crate::long_work;
use crate::registry::Backend;
use crate::registry::changes::Changes;

const SCHEMAS: GroupResource = GroupResource::new("flowcontrol.apiserver.k8s.io", "flowschemas");
const LEVELS: GroupResource =
    GroupResource::new("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations");
const STATUS_WRITES_MAX: usize = 16;
const REBALANCE_INTERVAL: Duration = Duration::from_secs(2);
/// Levels borrow only while the worker threads are busy for less than this share of the time. Extra seats help
/// requests that wait for webhooks or slow clients; on a busy server they only delay the other levels.
const BORROWING_UTILIZATION_MAX: f64 = 0.25;

/// Configures the dispatcher from the cache. A default object that is missing there applies as shipped.
pub fn configure(backend: &Backend, dispatcher: &Dispatcher) {
    let with_defaults = |resource, defaults| {
        let mut objects = backend.reader.list(resource, None);
        let missing = missing(&objects, defaults);
        objects.extend(missing.into_iter().map(Arc::new));
        objects
    };
    dispatcher.configure(
        &with_defaults(&SCHEMAS, flow_schemas()),
        &with_defaults(&LEVELS, priority_levels()),
    );
}

fn missing(stored: &[Arc<Value>], mut defaults: Vec<Value>) -> Vec<Value> {
    defaults.retain(|default| {
        !stored
            .iter()
            .any(|object| meta::name(object) == meta::name(default))
    });
    defaults
}

/// Runs until shutdown.
pub async fn run(backend: Arc<Backend>, dispatcher: Arc<Dispatcher>, bootstrapped: Done) {
    let follow = async {
        while !backend.feed.wait_ready(START_WAIT).await {}
        bootstrapped.wait_policy(START_WAIT).await;
        let mut changes = Changes::new(&backend, vec![SCHEMAS, LEVELS], None);
        loop {
            configure(&backend, &dispatcher);
            changes
                .next_look(write_objects(&backend).await, "flow control objects")
                .await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = rebalance(&dispatcher) => {}
        () = backend.shutdown.wait() => {}
    }
}

/// Restores deleted default objects and updates the status of FlowSchemas.
async fn write_objects(backend: &Backend) -> Result<(), Status> {
    for (resource, defaults) in [(LEVELS, priority_levels()), (SCHEMAS, flow_schemas())] {
        for object in missing(&backend.reader.list(&resource, None), defaults) {
            backend.create_own(&resource, object).await?;
        }
    }
    let (levels, now) = (
        &backend.reader.list(&LEVELS, None),
        &time::format_rfc3339(jiff::Timestamp::now()),
    );
    let write = |schema: Arc<Value>| async move {
        let change = |stored: Option<&Value>| with_dangling_condition(stored?, levels, now);
        backend
            .update_own(&SCHEMAS, "", meta::name(&schema), change)
            .await
    };
    futures::stream::iter(backend.reader.list(&SCHEMAS, None))
        .map(Ok)
        .try_for_each_concurrent(STATUS_WRITES_MAX, write)
        .await
}

/// Sleeps unless a level is short of seats or holds borrowed ones.
async fn rebalance(dispatcher: &Dispatcher) {
    let runtime = Handle::current().metrics();
    let busy = || {
        (0..runtime.num_workers())
            .map(|worker| runtime.worker_total_busy_duration(worker))
            .sum::<Duration>()
            + long_work::busy_duration()
    };
    let mut has_borrowed = false;
    loop {
        if !has_borrowed {
            dispatcher.contended().await;
        }
        let (start, busy_before) = (Instant::now(), busy());
        tokio::time::sleep(REBALANCE_INTERVAL).await;
        let utilization = busy()
            .saturating_sub(busy_before)
            .div_duration_f64(start.elapsed())
            / runtime.num_workers() as f64;
        has_borrowed = dispatcher.rebalance(utilization < BORROWING_UTILIZATION_MAX);
    }
}
