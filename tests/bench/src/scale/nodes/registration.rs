//! The objects that exist once workers have joined, and the rights of their programs.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::{Value, json};

use super::heartbeats::{LEASE_DURATION, LEASES};
use super::programs::{NODES_GROUP, OTHERS, Role};
use crate::api::connection::Connection;
use crate::api::{Bench, load, objects};
use crate::scale::samples;

const CLIENTS: usize = 16;
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const INGRESS: &str = "keelson-ingress";
/// In the range that is reserved for benchmarks.
const FIRST_ENDPOINT: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

pub fn name(number: usize) -> String {
    format!("node-{number}")
}

pub async fn create_nodes(bench: &Bench, count: usize) -> anyhow::Result<()> {
    let created = load::run(bench, 0..count, CLIENTS, |connection, number| async move {
        let name = name(number);
        connection
            .ensure("/api/v1/nodes", objects::bytes(&samples::node(&name)))
            .await?;
        // Upstream ignores the renewals of a Lease that it first saw without a time.
        let lease = json!({"metadata": {"name": name}, "spec": {
            "holderIdentity": name, "leaseDurationSeconds": LEASE_DURATION.as_secs(),
            "renewTime": MicroTime(Timestamp::now()),
        }});
        connection.ensure(LEASES, objects::bytes(&lease)).await
    });
    created.await.map(drop)
}

/// Each worker has a CSINode, and an EndpointSlice each for DNS and the ingress.
pub async fn create_add_on_objects(bench: &Bench, count: usize) -> anyhow::Result<()> {
    let namespace = json!({"metadata": {"name": INGRESS}});
    bench.connections[0]
        .ensure("/api/v1/namespaces", objects::bytes(&namespace))
        .await?;
    let created = load::run(bench, 0..count, CLIENTS, |connection, number| async move {
        let drivers = json!({"metadata": {"name": name(number)}, "spec": {"drivers": []}});
        connection
            .ensure("/apis/storage.k8s.io/v1/csinodes", objects::bytes(&drivers))
            .await?;
        for (namespace, service) in [("kube-system", "kube-dns"), (INGRESS, INGRESS)] {
            let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
            connection
                .ensure(&path, objects::bytes(&slice(service, number)))
                .await?;
        }
        Ok(())
    });
    created.await.map(drop)
}

fn slice(service: &str, number: usize) -> Value {
    let (node, address) = (
        name(number),
        Ipv4Addr::from_bits(FIRST_ENDPOINT.to_bits() + number as u32),
    );
    let labels =
        json!({"kubernetes.io/service-name": service, "endpointslice.kubernetes.io/managed-by": "bench"});
    json!({
        "metadata": {"name": format!("{service}-{node}"), "labels": labels},
        "addressType": "IPv4",
        "ports": [{"name": "first", "port": 1053}, {"name": "second", "port": 9153}],
        "endpoints": [{
            "addresses": [address], "conditions": {"ready": true}, "nodeName": node,
            "hints": {"forNodes": [{"name": node}]},
        }],
    })
}

/// In place of kubeadm's many roles. Kubelets keep to the Node authorizer, except for what the agent reads.
pub async fn grant_rights(connection: &Connection) -> anyhow::Result<()> {
    let read = ["get", "list", "watch"];
    let add_ons = OTHERS.iter().filter(|program| program.role == Role::AddOn);
    let add_ons = Vec::from_iter(add_ons.map(|program| program.group));
    let names = [
        "keelson-addons",
        "keelson-control-nodes",
        "keelson-image-offers",
        "keelson-registries",
    ];
    let for_add_ons = json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": read}]);
    let for_agents = json!([
        {"apiGroups": [""], "resources": ["configmaps", "secrets"], "resourceNames": names, "verbs": read},
        {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": ["get"]},
    ]);
    for (name, rules, groups) in [
        ("bench:add-ons", for_add_ons, add_ons),
        ("bench:agents", for_agents, vec![NODES_GROUP]),
    ] {
        let subjects = Vec::from_iter(groups.iter().map(|group| json!({"kind": "Group", "name": group})));
        let role = json!({"metadata": {"name": name}, "rules": rules});
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": subjects});
        connection
            .ensure(&format!("{RBAC}/clusterroles"), objects::bytes(&role))
            .await?;
        connection
            .ensure(&format!("{RBAC}/clusterrolebindings"), objects::bytes(&binding))
            .await?;
    }
    Ok(())
}
