//! Reconciles allocations with Services at start, every three minutes, and when a Service appears without its address.
//!
//! A missing allocation is added at once. An unused one may belong to a Service that is about to be written, so it is
//! released only after several passes.

mod addresses;
mod ports;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_machinery::{GroupResource, Status, Value, meta, time};
use serde_json::json;
use sha2::{Digest, Sha256};

use crate::cache::Selection;
use crate::metrics::Repaired;
use crate::registry::Backend;

const SERVICES: GroupResource = GroupResource::new("", "services");
const EVENTS: GroupResource = GroupResource::new("", "events");

/// Between two passes, as upstream.
const INTERVAL: Duration = Duration::from_secs(180);
/// Passes in a row that find something unused before it is given back, as upstream.
const PASSES: u8 = 3;
/// Before a pass for a Service without its address, so that one pass covers many.
const DELAY: Duration = Duration::from_secs(1);
/// Attempts of one pass while node ports are being given out.
const ATTEMPTS: usize = 10;

/// Allocations that recent passes found unused.
#[derive(Debug, Default)]
pub struct Repair {
    ports: Unused<u16>,
    /// IPAddresses by UID, so that a recreated one starts from zero.
    addresses: Unused<String>,
}

impl Repair {
    /// One pass.
    ///
    /// # Errors
    /// A store request failed.
    pub async fn pass(&mut self, backend: &Backend) -> Result<(), Status> {
        if let Err(error) = backend.reader.check(&SERVICES, None) {
            // The addresses and ports of an unreadable Service would look leaked.
            tracing::warn!(%error, "skipping the repair of cluster IPs and node ports");
            return Ok(());
        }
        let addresses = addresses::pass(backend, &mut self.addresses).await;
        let ports = ports::pass(backend, &mut self.ports).await;
        report(backend, Repaired::Addresses, addresses).await?;
        report(backend, Repaired::Ports, ports).await
    }

    /// Passes until shutdown, after the first.
    pub async fn keep(mut self, backend: Arc<Backend>) {
        let periodic = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                if let Err(error) = self.pass(&backend).await {
                    tracing::warn!(%error, "cannot repair cluster IP and node port allocations; retrying");
                }
            }
        };
        tokio::select! {
            () = backend.shutdown.wait() => {}
            () = periodic => {}
            () = follow_services(&backend) => {}
        }
    }
}

/// Reserves the address of a Service that was stored without one, before another Service can take it. Never returns.
async fn follow_services(backend: &Backend) {
    loop {
        wait_for_missing_address(backend).await;
        tokio::time::sleep(DELAY).await;
        if backend.reader.check(&SERVICES, None).is_err() {
            continue;
        }
        // Only the periodic passes count towards releasing an address.
        let findings = addresses::pass(backend, &mut Unused::default()).await;
        if let Err(error) = report(backend, Repaired::Addresses, findings).await {
            tracing::warn!(%error, "cannot repair cluster IP allocations; retrying");
        }
    }
}

/// Also returns if the watch falls behind. The periodic pass finds what is written between two calls.
async fn wait_for_missing_address(backend: &Backend) {
    let served = backend.registry.cached(&SERVICES);
    let watch = served.and_then(|served| served.hub.cache.watch(None, &Selection::all(None)).ok());
    let Some(mut watch) = watch else {
        return tokio::time::sleep(INTERVAL).await;
    };
    while let Some(event) = watch.events.recv().await {
        let service = event.new.as_ref().filter(|entry| entry.unreadable().is_none());
        if service.is_some_and(|service| addresses::is_missing(backend, &service.value())) {
            return;
        }
    }
}

/// The number of consecutive passes in which each allocation was unused.
#[derive(Clone, Debug)]
struct Unused<K>(HashMap<K, u8>);

impl<K> Default for Unused<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Clone + Eq + Hash> Unused<K> {
    /// Records this pass's unused allocations and returns those unused for long enough.
    fn found(&mut self, unused: impl IntoIterator<Item = K>) -> Vec<K> {
        let before = std::mem::take(&mut self.0);
        let mut given_up = Vec::new();
        for one in unused {
            let passes = before.get(&one).copied().unwrap_or(0) + 1;
            match passes >= PASSES {
                true => given_up.push(one),
                false => drop(self.0.insert(one, passes)),
            }
        }
        given_up
    }
}

/// Something a pass found wrong.
#[derive(Clone, Debug)]
struct Finding {
    /// Whose; `None`: nobody's.
    service: Option<Arc<Value>>,
    /// As upstream's metrics name it.
    error: &'static str,
    /// As upstream's events name it.
    reason: &'static str,
    note: String,
}

impl Finding {
    fn of(service: &Arc<Value>, error: &'static str, reason: &'static str, note: String) -> Self {
        Self {
            service: Some(service.clone()),
            error,
            reason,
            note,
        }
    }

    fn leak(note: String) -> Self {
        Self {
            service: None,
            error: "leak",
            reason: "",
            note,
        }
    }

    /// The servers write their own Service without taking anything for it, and leave that to the first pass.
    fn is_expected(&self) -> bool {
        let service = self.service.as_deref().unwrap_or(&Value::Null);
        self.error == "repair" && (meta::namespace(service), meta::name(service)) == ("default", "kubernetes")
    }
}

/// Reports a finding as a metric and an Event.
async fn report(
    backend: &Backend,
    what: Repaired,
    findings: Result<Vec<Finding>, Status>,
) -> Result<(), Status> {
    let findings = findings.inspect_err(|_| backend.metrics.repairs.failed(what))?;
    for finding in findings.iter().filter(|finding| !finding.is_expected()) {
        backend.metrics.repairs.found(what, finding.error);
        tracing::warn!(reason = finding.reason, "{}", finding.note);
        if let Some(service) = &finding.service {
            let event = event(service, what, finding, Timestamp::now());
            backend.create_own(&EVENTS, event).await?;
        }
    }
    Ok(())
}

/// The event of a finding. One that is found again has the name of the first, and is none as long as that one lives.
fn event(service: &Value, what: Repaired, finding: &Finding, now: Timestamp) -> Value {
    let (controller, action) = match what {
        Repaired::Addresses => ("ipallocator-repair-controller", "ClusterIPAllocation"),
        Repaired::Ports => ("portallocator-repair-controller", "PortAllocation"),
    };
    let digest = Sha256::digest(format!("{}/{}", meta::uid(service), finding.note));
    let hash = hex::encode(&digest[..8]);
    json!({
        "metadata": {"name": format!("{}.{hash}", meta::name(service)), "namespace": meta::namespace(service)},
        "involvedObject": {
            "kind": "Service", "apiVersion": "v1", "namespace": meta::namespace(service), "name": meta::name(service),
            "uid": meta::uid(service), "resourceVersion": meta::resource_version(service),
        },
        "type": "Warning", "reason": finding.reason, "message": finding.note, "action": action,
        "eventTime": time::format_micro(now),
        "reportingComponent": controller, "reportingInstance": controller,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_unused_for_so_many_passes_is_given_up() {
        let mut unused = Unused::default();
        for pass in 1..PASSES {
            assert!(unused.found([1, 2]).is_empty(), "pass {pass}");
        }
        assert_eq!(unused.found([2]), [2]);
        assert!(
            unused.found([1, 2]).is_empty(),
            "both were in use meanwhile, or given up"
        );
    }

    #[test]
    fn a_finding_has_one_event_as_long_as_that_lives() {
        let service = Arc::new(json!({"metadata": {"name": "a", "namespace": "b", "uid": "u"}}));
        let finding = Finding::of(&service, "duplicate", "PortAlreadyAllocated", "Port 1".to_owned());
        let named = |at: &str, finding: &Finding| {
            let event = event(&service, Repaired::Ports, finding, at.parse().unwrap());
            assert_eq!(event["involvedObject"]["name"], "a");
            meta::name(&event).to_owned()
        };
        let first = named("2026-01-01T00:00:00Z", &finding);
        assert_eq!(first, named("2026-01-01T00:03:00Z", &finding));
        let other = Finding::of(&service, "duplicate", "PortAlreadyAllocated", "Port 2".to_owned());
        assert_ne!(first, named("2026-01-01T00:00:00Z", &other));
    }
}
