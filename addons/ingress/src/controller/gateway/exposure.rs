//! Plans the LoadBalancer Service of each Gateway, and the EndpointSlices that lead it to the Gateway's ports on the nodes.
//!
//! They are in the Gateway's namespace, so its quota and its reserved address pools apply. The garbage collector deletes them
//! with the Gateway.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_controller::Action;
use keelson_machinery::names::is_valid_label_value;
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::credentials;
use crate::gateway::layout::{Layout, PortId};
use crate::gateway::model::Model;
use crate::gateway::objects::{Cluster, GROUP, Kind};
use crate::gateway::problem::Problem;
use crate::gateway::service::service_name;
use crate::limits::gateway::NODES_MAX;
use crate::program::COMPONENT;
use crate::publish::{endpoint, family};
use crate::routing::backend::{SERVICE_LABEL, service_of};
use crate::routing::proxy_ports::MANAGED_ANNOTATION;
use crate::routing::quota::Held;

const GATEWAY_LABEL: &str = "gateway.networking.k8s.io/gateway-name";
const ADDRESSES_ANNOTATION: &str = "keelson.io/load-balancer-ips";

/// The addresses and names of the nodes that run the proxy.
pub type Nodes = BTreeSet<(IpAddr, String)>;

#[derive(Default)]
pub struct Exposure {
    /// The objects to apply.
    pub writes: Vec<Value>,
    /// Changes with the Service that is wanted.
    pub digest: String,
    /// In the form of the Gateway's status.
    pub addresses: Vec<Value>,
    /// Why clients cannot reach the Gateway as it asks.
    pub problem: Option<Problem>,
}

fn digest_of(object: &impl ResourceExt) -> Option<&str> {
    object.annotations().get(MANAGED_ANNOTATION).map(String::as_str)
}

/// Adds the metadata, and returns the digest.
fn complete(object: &mut Value, name: &str, layout: &Layout, labels: &[(&str, &str)]) -> String {
    let (gateway, mut own) = (
        &layout.gateway().object,
        layout.gateway().spec.infrastructure.clone(),
    );
    let named = is_valid_label_value(gateway.name())
        .is_empty()
        .then_some((GATEWAY_LABEL, gateway.name()));
    own.labels.extend(
        labels
            .iter()
            .chain(&named)
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
    if !layout.addresses.is_empty() {
        own.annotations.insert(
            ADDRESSES_ANNOTATION.to_owned(),
            Vec::from_iter(layout.addresses.iter().map(IpAddr::to_string)).join(","),
        );
    }
    object["metadata"] = json!({
        "name": name, "labels": own.labels, "annotations": own.annotations,
        "ownerReferences": [{
            "apiVersion": format!("{GROUP}/v1"), "kind": Kind::Gateway.name(), "name": gateway.name(),
            "uid": gateway.uid(),
            "controller": true,
        }],
    });
    let digest = format!("{:032x}", credentials::version([object.to_string()]));
    object["metadata"]["annotations"][MANAGED_ANNOTATION] = digest.clone().into();
    digest
}

fn render_port(id: PortId, number: u16) -> Value {
    json!({"name": format!("{}-{}", id.protocol.to_lowercase(), id.number), "protocol": id.protocol, "port": number})
}

fn render_service(layout: &Layout, ports: &[(PortId, u16)]) -> Value {
    let ports = Value::from_iter(ports.iter().map(|&(id, node_port)| {
        let mut port = render_port(id, id.number);
        port["targetPort"] = node_port.into();
        port
    }));
    let mut spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local",
        "allocateLoadBalancerNodePorts": false, "ports": ports});
    match Vec::from_iter(BTreeSet::from_iter(layout.addresses.iter().map(family)))[..] {
        [] => {}
        [only] => spec["ipFamilies"] = json!([only]),
        _ => spec["ipFamilyPolicy"] = "RequireDualStack".into(),
    }
    json!({"apiVersion": "v1", "kind": "Service", "spec": spec})
}

/// The slices that are missing or outdated.
fn plan_slices(
    layout: &Layout,
    service: &str,
    ports: &[(PortId, u16)],
    nodes: &Nodes,
    current: &Held<EndpointSlice>,
) -> Vec<Value> {
    let plan = |address_type: &str| {
        let name = format!("{service}-{}", address_type.to_lowercase());
        let current = current.get(&name);
        let own = nodes
            .iter()
            .filter(|(address, _)| family(address) == address_type)
            .take(NODES_MAX);
        let endpoints = Vec::from_iter(own.map(|(address, node)| endpoint(node, address)));
        let mut slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": address_type,
            "endpoints": endpoints,
            "ports": Value::from_iter(ports.iter().map(|&(id, node_port)| render_port(id, node_port))),
        });
        let digest = complete(
            &mut slice,
            &name,
            layout,
            &[
                (SERVICE_LABEL, service),
                ("endpointslice.kubernetes.io/managed-by", COMPONENT),
            ],
        );
        current
            .map_or(!endpoints.is_empty(), |current| {
                digest_of(current) != Some(&digest)
            })
            .then_some(slice)
    };
    // While the only proxy restarts, its slices stay, so that it serves before there is a leader again.
    ["IPv4", "IPv6"]
        .into_iter()
        .filter(|_| !nodes.is_empty())
        .filter_map(plan)
        .collect()
}

fn render_address(assigned: &LoadBalancerIngress) -> Option<Value> {
    Some(match &assigned.ip {
        Some(ip) => json!({"type": "IPAddress", "value": ip}),
        None => json!({"type": "Hostname", "value": assigned.hostname.as_ref()?}),
    })
}

/// Notices the edits that would make the Gateway unreachable.
fn is_intact(service: &Service, ports: &[(PortId, u16)]) -> bool {
    let Some(spec) = &service.spec else { return false };
    let has = |id: &PortId| {
        spec.ports
            .iter()
            .flatten()
            .any(|port| port.port == i32::from(id.number) && port.protocol.as_deref() == Some(id.protocol))
    };
    spec.type_.as_deref() == Some("LoadBalancer") && ports.iter().all(|(id, _)| has(id))
}

pub fn plan(
    model: &Model,
    layout: &Layout,
    nodes: &Nodes,
    services: &Held<Service>,
    slices: &Held<EndpointSlice>,
) -> Exposure {
    let name = service_name(layout.gateway().object.name());
    let ports = Vec::from_iter(
        layout
            .ports
            .keys()
            .filter_map(|id| Some((*id, *model.ports.get(&layout.record_id(*id))?))),
    );
    let (current, mut service) = (services.get(&name), render_service(layout, &ports));
    let mut exposure = Exposure {
        digest: complete(&mut service, &name, layout, &[]),
        ..Exposure::default()
    };
    if current.is_some_and(|current| digest_of(current).is_none()) {
        exposure.problem = Some(Problem::new(
            "NoResources",
            format_args!("Service {name} already exists; rename it or the Gateway"),
        ));
        return exposure;
    }
    if ports.is_empty() {
        exposure.problem = Some(Problem::new("NoResources", "No listener has a port"));
        return exposure;
    }
    let is_current = current
        .is_some_and(|current| digest_of(current) == Some(&exposure.digest) && is_intact(current, &ports));
    exposure.writes.extend((!is_current).then_some(service));
    exposure
        .writes
        .extend(plan_slices(layout, &name, &ports, nodes, slices));
    let assigned = current
        .and_then(|service| {
            service
                .status
                .as_ref()?
                .load_balancer
                .as_ref()?
                .ingress
                .as_deref()
        })
        .unwrap_or_default();
    exposure.addresses = assigned.iter().filter_map(render_address).collect();
    let is_assigned = |wanted: &&IpAddr| {
        assigned
            .iter()
            .any(|one| one.ip.as_ref().is_some_and(|ip| ip.parse() == Ok(**wanted)))
    };
    let advice = format!("`kubectl describe service {name}` gives the cause");
    exposure.problem = if let Some(missing) = layout.addresses.iter().find(|wanted| !is_assigned(wanted)) {
        Some(Problem::new(
            "AddressNotUsable",
            format_args!("The load balancer has not assigned {missing}; {advice}"),
        ))
    } else if !is_current {
        Some(Problem::new(
            "Pending",
            format_args!("Service {name} is being written"),
        ))
    } else if assigned.is_empty() {
        Some(Problem::new(
            "AddressNotAssigned",
            format_args!("The load balancer needs a pool with a free address; {advice}"),
        ))
    } else {
        let has_slice = slices
            .objects
            .iter()
            .any(|slice| service_of(slice) == Some(&name));
        (!has_slice).then(|| Problem::new("NoResources", "No node runs the ingress"))
    };
    exposure
}

/// A Gateway that is not served loses its slices, because its ports may go to another. It keeps its Service, and so its
/// address, unless another controller has taken it over.
pub fn plan_removals(model: &Model, cluster: &dyn Cluster, namespace: &str) -> Vec<Action> {
    let (classes, services) = (
        cluster.objects(Kind::GatewayClass, ""),
        cluster.services(namespace),
    );
    let ours = crate::gateway::model::our_classes(cluster);
    let parents = model
        .tenants
        .get(namespace)
        .into_iter()
        .flat_map(|tenant| tenant.parents.values());
    let (mut actions, mut served) = (Vec::new(), BTreeSet::new());
    for gateway in parents.filter(|parent| parent.kind == Kind::Gateway) {
        let (name, class) = (
            service_name(gateway.object.name()),
            &gateway.spec.gateway_class_name,
        );
        if let Some(own) = model.gateways.get(&gateway.object.key()) {
            served.extend((!own.layout.ports.is_empty()).then_some(name));
        } else if classes.get(class).is_some() && !ours.contains_key(class) {
            actions.extend(
                services
                    .get(&name)
                    .filter(|service| digest_of(*service).is_some())
                    .map(Action::delete),
            );
        }
    }
    for slice in cluster.slices(namespace).objects.iter().map(AsRef::as_ref) {
        if digest_of(slice).is_some() && service_of(slice).is_some_and(|name| !served.contains(name)) {
            actions.push(Action::delete(slice));
        }
    }
    actions
}
