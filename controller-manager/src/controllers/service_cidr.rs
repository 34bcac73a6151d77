//! ServiceCIDR controller: marks ranges Ready, and keeps a deleted range while it holds addresses that no other covers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use keelson_controller::{Action, Plan, Queue};
use kube::Api;
use kube::runtime::watcher;

use crate::clock::Now;
use crate::context::Context;
use crate::unchanged::Unchanged;
use crate::{protection, triggers};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const ALLOCATED_TO_SERVICES: &str = "ipaddress.kubernetes.io/managed-by=ipallocator.k8s.io";
/// Time for all API servers to stop allocating from a deleted range.
const DELETION_GRACE: Duration = Duration::from_secs(10);

/// Starts the controller.
pub fn start(context: &Context) {
    let (ranges, queue) = (context.informer::<ServiceCIDR>(), Queue::default());
    let selected = watcher::Config::default().labels(ALLOCATED_TO_SERVICES);
    let addresses = context.filtered::<IPAddress>(Api::all(context.watch_client()), selected);
    let all = ranges.clone();
    triggers::on_change(&ranges, &queue, move |_| triggers::keys(&all.list()));
    let all = ranges.clone();
    triggers::on_change(&addresses, &queue, move |_| triggers::keys(&all.list()));
    triggers::on_slow_pass(&ranges, &queue, |_| true);
    let (all, unchanged) = (ranges.clone(), Unchanged::follow(&ranges));
    context.run_each("service-cidr-controller", &ranges, queue, 1, move |range, now| {
        if range.metadata.deletion_timestamp.is_none() || is_needed(range, &all.list(), &addresses.list()) {
            return plan_staying(range, now);
        }
        let release = protection::reconcile(range, FINALIZER, false);
        unchanged.delay(range, DELETION_GRACE, release, Now::monotonic())
    });
}

fn networks(range: &ServiceCIDR) -> Vec<IpNet> {
    let cidrs = range.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten());
    cidrs.filter_map(|cidr| cidr.parse().ok()).collect()
}

fn is_needed(range: &ServiceCIDR, all: &[Arc<ServiceCIDR>], addresses: &[Arc<IPAddress>]) -> bool {
    let staying = all
        .iter()
        .filter(|other| other.metadata.deletion_timestamp.is_none());
    let (own, staying): (_, Vec<_>) = (
        networks(range),
        staying.flat_map(|other| networks(other)).collect(),
    );
    let covers = |networks: &[IpNet], ip: IpAddr| networks.iter().any(|network| is_allocatable(network, ip));
    let mut ips = addresses
        .iter()
        .filter_map(|address| address.metadata.name.as_ref()?.parse().ok());
    ips.any(|ip| covers(&own, ip) && !covers(&staying, ip))
}

/// API servers give a Service neither the first address of a range nor its IPv4 broadcast address.
fn is_allocatable(network: &IpNet, ip: IpAddr) -> bool {
    network.contains(&ip) && ip != network.network() && (ip.is_ipv6() || ip != network.broadcast())
}

/// For a range that is live, or deleted but still needed.
fn plan_staying(range: &ServiceCIDR, now: Timestamp) -> Plan {
    if range.metadata.deletion_timestamp.is_some() {
        let message = "There are still IPAddresses referencing the ServiceCIDR, please remove them or \
            create a new ServiceCIDR";
        return set_ready(range, "False", "Terminating", message, now);
    }
    match protection::reconcile(range, FINALIZER, true) {
        finalizer if finalizer.actions.is_empty() => {
            set_ready(range, "True", "", "Kubernetes Service CIDR is ready", now)
        }
        finalizer => finalizer,
    }
}

fn set_ready(range: &ServiceCIDR, status: &str, reason: &str, message: &str, now: Timestamp) -> Plan {
    let mut updated = range.clone();
    let conditions = updated
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    if conditions
        .iter()
        .any(|c| c.type_ == "Ready" && c.status == status)
    {
        return Plan::nothing();
    }
    conditions.retain(|c| c.type_ != "Ready");
    conditions.push(Condition {
        type_: "Ready".to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message: message.to_owned(),
        last_transition_time: Time(now),
        observed_generation: None,
    });
    Plan::of(vec![Action::update_status(&updated)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};
    use serde_json::json;

    #[test]
    fn deleted_range_stays_until_its_addresses_are_covered() {
        let metadata = json!({"deletionTimestamp": at(0), "finalizers": [FINALIZER]});
        let range = object(json!({"metadata": metadata, "spec": {"cidrs": ["10.1.0.0/24"]}}));
        let addresses = [Arc::new(object(json!({"metadata": {"name": "10.1.0.5"}})))];
        let wider = [Arc::new(object(json!({"spec": {"cidrs": ["10.1.0.0/16"]}})))];
        assert!(is_needed(&range, &[], &addresses));
        assert!(!is_needed(&range, &wider, &addresses));
        let status = &plan_staying(&range, at(60)).actions[0].body["status"];
        assert_eq!(status["conditions"][0]["reason"], "Terminating");
    }

    #[test]
    fn first_and_broadcast_addresses_are_not_covered() {
        let range = |cidr: &str| Arc::new(object(json!({"spec": {"cidrs": [cidr]}})));
        for (deleted, staying, address, expected) in [
            ("10.1.0.0/16", "10.1.4.0/24", "10.1.4.0", true),
            ("10.1.0.0/16", "10.1.4.0/24", "10.1.4.255", true),
            ("10.1.0.0/16", "10.1.4.0/24", "10.1.4.254", false),
            ("10.1.0.0/16", "10.2.0.0/24", "10.1.0.0", false),
            ("fd00::/108", "fd00::100/120", "fd00::100", true),
            ("fd00::/108", "fd00::100/120", "fd00::1ff", false),
        ] {
            let addresses = [Arc::new(object(json!({"metadata": {"name": address}})))];
            let is_held = is_needed(&range(deleted), &[range(staying)], &addresses);
            assert_eq!(is_held, expected, "{address}");
        }
    }
}
