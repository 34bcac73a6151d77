//! Cluster IPs: one IPAddress for each, that names its Service.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use keelson_machinery::{ObjectReader, Status, Value, meta};

use super::{Finding, SERVICES, Unused};
use crate::registry::Backend;
use crate::registry::allocators::Held;
use crate::registry::allocators::cluster_ip::{ADDRESSES, object};

/// The actions of a pass, in order.
#[derive(Debug, Default)]
struct Plan {
    /// IPAddresses that name no Service which holds them.
    removed: Vec<Arc<Value>>,
    /// Addresses that a Service uses without an IPAddress object.
    taken: Vec<(Arc<Value>, IpAddr)>,
    findings: Vec<Finding>,
}

pub(super) async fn pass(backend: &Backend, unused: &mut Unused<String>) -> Result<Vec<Finding>, Status> {
    backend.progress.wait_current().await?;
    // Read first: the address of a Service that is made meanwhile was there before it.
    let addresses = backend.reader.list(&ADDRESSES, None);
    let services = backend.reader.list(&SERVICES, None);
    let ranges = backend.allocators.ips.all(backend, true);
    let plan = plan(&ranges, &addresses, &services, unused);
    for address in &plan.removed {
        let (uid, name) = (meta::uid(address), meta::name(address));
        backend
            .delete_own(&ADDRESSES, "", name, |stored| meta::uid(stored) == uid)
            .await?;
    }
    for (service, ip) in &plan.taken {
        // One that was deleted meanwhile has given its address back.
        let stored = backend
            .reader
            .get(&SERVICES, Some(meta::namespace(service)), meta::name(service));
        if stored.is_some_and(|stored| ips(&stored).any(|held| held == *ip)) {
            backend.create_own(&ADDRESSES, object(service, ip)).await?;
        }
    }
    Ok(plan.findings)
}

/// Whether the Service has a cluster IP without an IPAddress.
pub(super) fn is_missing(backend: &Backend, service: &Value) -> bool {
    ips(service).any(|ip| backend.reader.get(&ADDRESSES, None, &ip.to_string()).is_none())
}

fn plan(
    ranges: &[IpNet],
    addresses: &[Arc<Value>],
    services: &[Arc<Value>],
    unused: &mut Unused<String>,
) -> Plan {
    let mut plan = Plan::default();
    let by_ip: HashMap<&str, &Arc<Value>> = addresses
        .iter()
        .map(|address| (meta::name(address), address))
        .collect();
    let mut holders: HashMap<IpAddr, Vec<&Arc<Value>>> = HashMap::new();
    for service in services {
        ips(service).for_each(|ip| holders.entry(ip).or_default().push(service));
    }
    for service in services {
        for ip in ips(service) {
            let address = by_ip.get(&*ip.to_string());
            let is_named = |service: &Value| address.is_some_and(|address| names(address, service));
            let (error, reason, why) = if !ranges.iter().any(|range| range.contains(&ip)) {
                let why = "is not within any configured Service CIDR; please recreate service";
                ("outOfRange", "ClusterIPOutOfRange", why)
            } else if is_named(service) {
                continue;
            } else if holders[&ip].iter().any(|other| is_named(other)) {
                let why = "was assigned to multiple services; please recreate service";
                ("duplicate", "ClusterIPAlreadyAllocated", why)
            } else {
                plan.removed.extend(address.copied().cloned());
                plan.taken.push((service.clone(), ip));
                ("repair", "ClusterIPNotAllocated", "is not allocated; repairing")
            };
            let family = if ip.is_ipv6() { "IPv6" } else { "IPv4" };
            let note = format!("Cluster IP [{family}]: {ip} {why}");
            plan.findings.push(Finding::of(service, error, reason, note));
        }
    }
    let is_unused = |address: &&Arc<Value>| {
        let ip = meta::name(address).parse::<IpAddr>();
        is_ours(address) && ip.is_ok_and(|ip| !holders.contains_key(&ip))
    };
    let uids = addresses
        .iter()
        .filter(is_unused)
        .map(|one| meta::uid(one).to_owned());
    for uid in unused.found(uids) {
        let leaked = addresses.iter().find(|address| meta::uid(address) == uid);
        plan.findings.extend(leaked.map(|address| {
            let name = meta::name(address);
            Finding::leak(format!(
                "the cluster IP {name} appears to have leaked: cleaning up"
            ))
        }));
        plan.removed.extend(leaked.cloned());
    }
    plan
}

fn ips(service: &Value) -> impl Iterator<Item = IpAddr> + use<> {
    let held = Held::by(service).ips;
    held.into_iter().filter_map(|ip| ip.parse().ok())
}

/// Whether the IPAddress was taken for this Service.
fn names(address: &Value, service: &Value) -> bool {
    let parent = &address["spec"]["parentRef"];
    parent["resource"] == "services"
        && parent["namespace"] == meta::namespace(service)
        && parent["name"] == meta::name(service)
}

fn is_ours(address: &Value) -> bool {
    meta::label(address, "ipaddress.kubernetes.io/managed-by") == Some("ipallocator.k8s.io")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::PASSES;
    use super::*;

    fn service(name: &str, ip: &str) -> Arc<Value> {
        Arc::new(json!({"metadata": {"name": name, "namespace": "n"}, "spec": {"clusterIPs": [ip]}}))
    }

    /// As taken for a Service.
    fn address(ip: &str, service: &Value) -> Arc<Value> {
        let mut address = object(service, &ip.parse().unwrap());
        meta::set_str(&mut address, "uid", ip);
        Arc::new(address)
    }

    fn range() -> Vec<IpNet> {
        vec!["10.0.0.0/24".parse().unwrap()]
    }

    fn errors(plan: &Plan) -> Vec<&str> {
        plan.findings.iter().map(|finding| finding.error).collect()
    }

    #[test]
    fn every_service_gets_the_address_it_holds() {
        let (fine, lost, same) = (
            service("fine", "10.0.0.1"),
            service("lost", "10.0.0.2"),
            service("same", "10.0.0.1"),
        );
        let (stolen, outside) = (service("stolen", "10.0.0.3"), service("outside", "10.1.0.1"));
        let gone = service("gone", "10.0.0.3");
        let addresses = [address("10.0.0.1", &fine), address("10.0.0.3", &gone)];
        let services = [fine, lost, same, stolen, outside];
        let plan = plan(&range(), &addresses, &services, &mut Unused::default());
        assert_eq!(errors(&plan), ["repair", "duplicate", "repair", "outOfRange"]);
        let taken: Vec<String> = plan.taken.iter().map(|(_, ip)| ip.to_string()).collect();
        assert_eq!(taken, ["10.0.0.2", "10.0.0.3"]);
        assert_eq!(plan.removed, [addresses[1].clone()]);
    }

    #[test]
    fn an_address_that_nobody_holds_stays_for_a_while() {
        let addresses = [address("10.0.0.9", &service("soon", "10.0.0.9"))];
        let mut unused = Unused::default();
        for pass in 1..PASSES {
            let plan = plan(&range(), &addresses, &[], &mut unused);
            assert!(plan.removed.is_empty(), "pass {pass}");
        }
        let plan = plan(&range(), &addresses, &[], &mut unused);
        assert_eq!((plan.removed.len(), errors(&plan)), (1, vec!["leak"]));
    }
}
