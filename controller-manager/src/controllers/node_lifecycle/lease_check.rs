//! Reads a node's Lease from the API server before the node is marked unhealthy, because the cache may be behind.

use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Now, Queue};
use kube::Api;
use kube::api::ListParams;
use parking_lot::Mutex;

use super::monitor::{Heartbeat, Monitor};
use crate::context::Context;

/// Leases that are read at once.
const WORKERS: usize = 8;

/// Returns the queue of nodes to check. Each is added to `nodes` afterwards.
pub(super) fn start(
    context: &Context,
    api: Api<Lease>,
    cache: Informer<Lease>,
    monitor: Arc<Mutex<Monitor>>,
    nodes: Queue<Key>,
) -> Queue<Key> {
    let queue = Queue::default();
    context.drive("node_lease_check", queue.clone(), WORKERS, move |node: Key| {
        let (api, cache, monitor, nodes) = (api.clone(), cache.clone(), monitor.clone(), nodes.clone());
        async move {
            let expired = monitor.lock().heartbeat(&node.name).map(|heartbeat| heartbeat.at);
            // The controller manager may list all Leases, but get only its own.
            let named = ListParams::default().fields(&format!("metadata.name={}", node.name));
            let listed = api.list(&named).await;
            let listed = listed.inspect_err(|_| monitor.lock().note_unanswered_check())?;
            let live = listed.items.first().and_then(renewal);
            monitor
                .lock()
                .note_answer(cache.unanswered_requests(), Now::monotonic());
            let cached = cache
                .get(super::LEASE_NAMESPACE, &node.name)
                .and_then(|lease| renewal(&lease));
            if let Some(heartbeat) = monitor.lock().heartbeat(&node.name)
                && Some(heartbeat.at) == expired
            {
                *heartbeat = checked(*heartbeat, live, cached, Now::monotonic());
            }
            nodes.add(node);
            Ok(None)
        }
    });
    queue
}

fn renewal(lease: &Lease) -> Option<Timestamp> {
    Some(lease.spec.as_ref()?.renew_time.as_ref()?.0)
}

/// Whether a change of a Lease is a heartbeat. Others, such as the node's agent, also write to its metadata.
pub(super) fn is_renewal(event: &Event<Lease>) -> bool {
    match event {
        Event::Added(_) => true,
        Event::Modified { old, new } => renewal(old) != renewal(new),
        Event::Deleted(_) => false,
    }
}

/// A renewal that neither the cache nor the last check has shown is a heartbeat.
fn checked(before: Heartbeat, live: Option<Timestamp>, cached: Option<Timestamp>, now: Instant) -> Heartbeat {
    let is_renewed = live.is_some() && live != cached && live != before.checked_renewal;
    let mut after = Heartbeat {
        confirmed_last: (!is_renewed).then_some(before.at),
        checked_renewal: live,
        ..before
    };
    if is_renewed {
        after.renew(now);
    }
    after
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, instant};

    #[test]
    fn only_a_new_renewal_time_is_a_heartbeat() {
        let lease = |renewed: &str, note: &str| -> Arc<Lease> {
            let spec = json!({"renewTime": format!("2001-01-01T00:00:{renewed}.000000Z")});
            let lease = json!({"metadata": {"annotations": {"note": note}}, "spec": spec});
            Arc::new(serde_json::from_value(lease).unwrap())
        };
        let counts = |new| {
            let old = lease("10", "a");
            is_renewal(&Event::Modified { old, new })
        };
        assert!(counts(lease("20", "a")));
        assert!(!counts(lease("10", "b")));
    }

    #[test]
    fn renewal_that_the_cache_lacks_counts_once() {
        let (cached, live) = (Some(at(1)), Some(at(40)));
        assert!(checked(Heartbeat::new(instant(0)), cached, cached, instant(50)).is_confirmed_last());
        assert!(checked(Heartbeat::new(instant(0)), None, cached, instant(50)).is_confirmed_last());
        let renewed = checked(Heartbeat::new(instant(0)), live, cached, instant(50));
        assert_eq!((renewed.at, renewed.is_confirmed_last()), (instant(50), false));
        assert!(checked(renewed, live, cached, instant(100)).is_confirmed_last());
    }
}
