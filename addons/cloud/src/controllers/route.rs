//! Keeps one route to each pod CIDR, through the Node that has it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{EventType, Key};
use keelson_controller::Queue;

use super::{Context, Synced, failed};
use crate::objects::node_ips;
use crate::provider::{Provider, Route};

const PERIOD_MIN: Duration = Duration::from_secs(1);

pub async fn run<P: Provider>(context: Arc<Context<P>>, cluster: Vec<IpNet>, period: Duration) {
    let queue = Queue::default();
    queue.add(Key::default());
    context
        .work(
            "route",
            queue,
            |_: &Node| Key::default(),
            |_| sync(context.clone(), cluster.clone(), period),
        )
        .await;
}

async fn sync<P: Provider>(context: Arc<Context<P>>, cluster: Vec<IpNet>, period: Duration) -> Synced {
    let in_cluster = |route: &Route| cluster.iter().any(|cidr| cidr.contains(&route.destination));
    let mut missing = BTreeMap::new();
    for node in context.informers.get::<Node>().list() {
        missing.extend(
            routes_to(&node)
                .filter(in_cluster)
                .map(|route| (route, node.clone())),
        );
    }
    let present = context.provider.routes().await.map_err(failed)?;
    for route in present {
        if in_cluster(&route) && missing.remove(&route).is_none() {
            context.provider.delete_route(route).await.map_err(failed)?;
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
    Ok(Some(period.max(PERIOD_MIN)))
}

fn routes_to(node: &Node) -> impl Iterator<Item = Route> {
    let cidrs = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten());
    cidrs.filter_map(|cidr| {
        let destination = cidr.parse::<IpNet>().ok()?.trunc();
        let gateway = node_ips(node, "InternalIP").find(|ip| ip.is_ipv6() == destination.addr().is_ipv6())?;
        Some(Route { destination, gateway })
    })
}
