//! Rebuilds the node port bitmap from the Services, keeping recent allocations.

use std::collections::HashSet;
use std::sync::Arc;

use keelson_machinery::{ObjectReader, Status, Value};

use super::{ATTEMPTS, Finding, SERVICES, Unused};
use crate::registry::Backend;
use crate::registry::allocators::Held;
use crate::registry::allocators::node_port::{Bitmap, NodePorts};

/// Repairs the bitmap, with a bounded number of retries on conflict.
pub(super) async fn pass(backend: &Backend, unused: &mut Unused<u16>) -> Result<Vec<Finding>, Status> {
    let ports = &backend.allocators.ports;
    for _ in 0..ATTEMPTS {
        let (taken, revision) = ports.read(backend).await?;
        // Read later than the bitmap: a Service that has given a port up before is not taken for its holder.
        backend.progress.wait_current().await?;
        let services = backend.reader.list(&SERVICES, None);
        let mut counted = unused.clone();
        let (repaired, findings) = plan(ports, &taken, &services, &mut counted);
        if repaired == taken || ports.write(backend, &repaired, revision).await? {
            *unused = counted;
            return Ok(findings);
        }
    }
    Err(Status::internal(
        "too many conflicts while repairing the node port allocations",
    ))
}

/// The corrected bitmap, and the findings.
fn plan(
    ports: &NodePorts,
    taken: &Bitmap,
    services: &[Arc<Value>],
    unused: &mut Unused<u16>,
) -> (Bitmap, Vec<Finding>) {
    let (mut repaired, mut findings, mut held) = (taken.clone(), Vec::new(), HashSet::new());
    for service in services {
        for port in Held::by(service).ports {
            let is_first = held.insert(port);
            let (error, reason, why) = match ports.bit(port) {
                None => {
                    let range = ports.range();
                    let why = format!("is not within the port range {range}; please recreate service");
                    ("outOfRange", "PortOutOfRange", why)
                }
                Some(_) if !is_first => {
                    let why = "was assigned to multiple services; please recreate service".to_owned();
                    ("duplicate", "PortAlreadyAllocated", why)
                }
                Some(bit) if taken.has(bit) => continue,
                Some(bit) => {
                    repaired.set(bit, true);
                    (
                        "repair",
                        "PortNotAllocated",
                        "is not allocated; repairing".to_owned(),
                    )
                }
            };
            findings.push(Finding::of(service, error, reason, format!("Port {port} {why}")));
        }
    }
    let is_unused = |port: &u16| !held.contains(port) && ports.bit(*port).is_some_and(|bit| taken.has(bit));
    for port in unused.found(ports.all().filter(is_unused)) {
        if let Some(bit) = ports.bit(port) {
            repaired.set(bit, false);
        }
        findings.push(Finding::leak(format!(
            "the node port {port} appears to have leaked: cleaning up"
        )));
    }
    (repaired, findings)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::PASSES;
    use super::*;

    fn service(name: &str, port: u16) -> Arc<Value> {
        Arc::new(json!({"metadata": {"name": name}, "spec": {"ports": [{"nodePort": port}]}}))
    }

    fn bitmap(bits: &[usize]) -> Bitmap {
        let mut bitmap = Bitmap::default();
        bits.iter().for_each(|bit| bitmap.set(*bit, true));
        bitmap
    }

    fn errors(findings: &[Finding]) -> Vec<&str> {
        findings.iter().map(|finding| finding.error).collect()
    }

    #[test]
    fn what_services_hold_is_taken_at_once() {
        let ports = NodePorts::new((30_000, 30_010), String::new());
        let services = [
            service("a", 30_001),
            service("b", 30_002),
            service("c", 30_002),
            service("d", 80),
        ];
        let (repaired, findings) = plan(&ports, &bitmap(&[1]), &services, &mut Unused::default());
        assert_eq!(repaired, bitmap(&[1, 2]));
        assert_eq!(errors(&findings), ["repair", "duplicate", "outOfRange"]);
    }

    #[test]
    fn what_nobody_holds_may_have_been_taken_just_now() {
        let ports = NodePorts::new((30_000, 30_010), String::new());
        let (taken, mut unused) = (bitmap(&[1, 2]), Unused::default());
        let services = [service("a", 30_001)];
        for pass in 1..PASSES {
            let (repaired, findings) = plan(&ports, &taken, &services, &mut unused);
            assert_eq!((repaired, findings.len()), (taken.clone(), 0), "pass {pass}");
        }
        let (repaired, findings) = plan(&ports, &taken, &services, &mut unused);
        assert!(!repaired.has(2) && repaired.has(1));
        assert_eq!(errors(&findings), ["leak"]);
    }
}
