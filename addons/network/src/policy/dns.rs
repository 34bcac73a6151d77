//! Finds where cluster DNS listens outside the pod network. Pure.
//!
//! A cloud's controller manager can rewrite a Node's addresses, while the DNS server keeps the one that it publishes.
//! DNS pods need nothing from here, because policies select them like any others.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use keelson_hostnet::ranges::is_remote_host;

use super::peer::Addresses;
use crate::plan::Member;

/// Selects the slices of the DNS Service in `kube-system`.
pub const SELECTOR: &str = "kubernetes.io/service-name=kube-dns";

/// The Service's endpoints on nodes, and the nodes' own addresses unless only pods serve it.
///
/// The nodes' addresses keep a restarting server admitted while its slice is gone.
pub fn host_addresses(
    slices: &[Arc<EndpointSlice>],
    members: &[Member],
    cluster_cidrs: &[IpNet],
) -> Addresses {
    let address = |endpoint: &Endpoint| endpoint.addresses.first()?.parse::<IpAddr>().ok();
    let is_pod_address = |ip: &IpAddr| cluster_cidrs.iter().any(|all| all.contains(ip));
    let is_pod = |endpoint: &&Endpoint| {
        endpoint.target_ref.is_some() && address(endpoint).is_some_and(|ip| is_pod_address(&ip))
    };
    let endpoints: Vec<&Endpoint> = slices
        .iter()
        .flat_map(|slice| slice.endpoints.iter().flatten())
        .collect();
    if !endpoints.is_empty() && endpoints.iter().all(is_pod) {
        return Addresses::new();
    }
    let names: HashSet<&String> = members.iter().map(|member| &member.name).collect();
    let published = endpoints
        .into_iter()
        .filter(|endpoint| {
            endpoint
                .node_name
                .as_ref()
                .is_some_and(|name| names.contains(name))
        })
        .filter_map(address)
        .filter(|ip| is_remote_host(*ip) && !is_pod_address(ip));
    let reported = members.iter().flat_map(|member| member.addresses.iter().copied());
    reported.chain(published).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn follows_the_endpoints_of_the_service() {
        let members = [Member {
            name: "one".to_owned(),
            pod_cidrs: Vec::new(),
            addresses: vec![[10, 0, 0, 1].into()],
        }];
        let on = |node: &str, address: &str| json!({"addresses": [address], "nodeName": node});
        let pod = json!({"addresses": ["10.244.1.2"], "nodeName": "one", "targetRef": {"kind": "Pod"}});
        for (endpoints, expected) in [
            (json!([]), "10.0.0.1"),
            (json!([on("one", "192.0.2.1")]), "10.0.0.1 192.0.2.1"),
            (json!([on("gone", "192.0.2.1")]), "10.0.0.1"),
            (
                json!([on("one", "10.244.1.2"), on("one", "169.254.1.1")]),
                "10.0.0.1",
            ),
            (json!([pod, on("one", "192.0.2.1")]), "10.0.0.1 192.0.2.1"),
            (json!([pod]), ""),
        ] {
            let slice = json!({"addressType": "IPv4", "endpoints": endpoints});
            let slices = [Arc::new(serde_json::from_value(slice).unwrap())];
            let found = host_addresses(&slices, &members, &["10.244.0.0/16".parse().unwrap()]);
            let found = Vec::from_iter(found.iter().map(IpAddr::to_string)).join(" ");
            assert_eq!(found, expected, "{endpoints}");
        }
    }
}
