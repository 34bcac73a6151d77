//! Keeps one route to each pod CIDR, through the Node that has it.
//!
//! Kubelets write their own ranges and addresses, so both are checked first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{EventType, Key};
use keelson_controller::Queue;
use keelson_hostnet::ranges::{Claims, is_remote_host};
use keelson_rules::node_addresses::routing_ips;
use kube::ResourceExt;
use parking_lot::Mutex;

use super::{Context, Synced, failed};
use crate::provider::{Provider, Route};

const PERIOD_MIN: Duration = Duration::from_secs(1);

/// Why a Node's range gets no route.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error, Debug)]
enum Refusal {
    #[error("pod range {0} is outside --cluster-cidr")]
    Outside(IpNet),
    #[error("pod range {0} overlaps that of the older node {1}")]
    Overlap(IpNet, String),
    #[error("{0} cannot be a node's address")]
    Gateway(IpAddr),
}

/// With the names of their Nodes.
type Refusals = BTreeSet<(String, Refusal)>;

pub async fn run<P: Provider>(context: Arc<Context<P>>, cluster: Vec<IpNet>, period: Duration) {
    let queue = Queue::default();
    queue.add(Key::default());
    let reported = Arc::new(Mutex::default());
    context
        .work(
            "route",
            queue,
            |_: &Node| Key::default(),
            |_| sync(context.clone(), cluster.clone(), period, reported.clone()),
        )
        .await;
}

async fn sync<P: Provider>(
    context: Arc<Context<P>>,
    cluster: Vec<IpNet>,
    period: Duration,
    reported: Arc<Mutex<Refusals>>,
) -> Synced {
    let in_cluster = |route: &Route| cluster.iter().any(|cidr| cidr.contains(&route.destination));
    let nodes = context.informers.get::<Node>();
    let present = context.provider.routes().await.map_err(failed)?;
    let (mut missing, refusals) = plan_routes(nodes.list(), &cluster, &present);
    let earlier = std::mem::replace(&mut *reported.lock(), refusals.clone());
    for (name, refusal) in refusals.difference(&earlier) {
        let message = format!("Could not create route: {refusal}");
        tracing::warn!(node = name, "{message}");
        if let Some(node) = nodes.get("", name) {
            context
                .recorder
                .event(&*node, EventType::Warning, "FailedToCreateRoute", message);
        }
    }
    let mut deleted = Ok(());
    for route in present {
        if in_cluster(&route) && missing.remove(&route).is_none() {
            deleted = deleted.and(context.provider.delete_route(route).await.map_err(failed));
        }
    }
    for (route, node) in missing {
        if let Err(error) = context.provider.create_route(route).await.map_err(failed) {
            let message = format!(
                "Could not create route {} via {}: {error}",
                route.destination, route.gateway
            );
            context
                .recorder
                .event(node.as_ref(), EventType::Warning, "FailedToCreateRoute", message);
        }
    }
    deleted.map(|()| Some(period.max(PERIOD_MIN)))
}

/// Of two overlapping ranges the older Node's is routed, and at the same age the one that already is.
fn plan_routes(
    mut nodes: Vec<Arc<Node>>,
    cluster: &[IpNet],
    present: &BTreeSet<Route>,
) -> (BTreeMap<Route, Arc<Node>>, Refusals) {
    nodes.sort_by_cached_key(|node| {
        let is_routed =
            ranges(node).any(|range| route_to(node, range).is_some_and(|route| present.contains(&route)));
        (node.creation_timestamp(), !is_routed, node.name_any())
    });
    let (mut claims, mut routes, mut refusals) = (Claims::default(), BTreeMap::new(), Refusals::new());
    for node in &nodes {
        let is_enabled = |range: &IpNet| {
            cluster
                .iter()
                .any(|all| all.addr().is_ipv6() == range.addr().is_ipv6())
        };
        for range in ranges(node).filter(is_enabled) {
            if !cluster.iter().any(|all| all.contains(&range)) {
                refusals.insert((node.name_any(), Refusal::Outside(range)));
            } else if let Err((_, holder)) = claims.claim(range, node.name_any()) {
                refusals.insert((node.name_any(), Refusal::Overlap(range, holder)));
            } else {
                routes.extend(route_to(node, range).map(|route| (route, node.clone())));
            }
        }
    }
    routes.retain(|Route { gateway, .. }, node| {
        let is_valid = is_remote_host(*gateway) && claims.overlapping((*gateway).into()).is_none();
        refusals.extend((!is_valid).then(|| (node.name_any(), Refusal::Gateway(*gateway))));
        is_valid
    });
    (routes, refusals)
}

fn ranges(node: &Node) -> impl Iterator<Item = IpNet> {
    let cidrs = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten());
    cidrs.filter_map(|cidr| Some(cidr.parse::<IpNet>().ok()?.trunc()))
}

fn route_to(node: &Node, destination: IpNet) -> Option<Route> {
    let mut addresses = routing_ips(node).into_iter();
    let gateway = addresses.find(|ip| ip.is_ipv6() == destination.addr().is_ipv6())?;
    Some(Route { destination, gateway })
}
