//! The checks of the bridge and of the path to other nodes' pods.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::Context;
use ipnet::IpNet;

use super::blocking;
use crate::host::health::{self, Endpoint};
use crate::host::probe::pod::{self, BRIDGE, Pod};
use crate::host::probe::traffic::{SMALL_BYTES, echo, persist};
use crate::model::addons::NETWORK;
use crate::model::checks::{Check, PEERS_MAX, State};
use crate::model::settings::{Settings, source_towards};
use crate::operations::status::advice;

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("this node has no route to them; {}", advice::log(NETWORK.unit))]
    NoRoute,
    #[error(
        "this node reaches them, but does not forward its pods' packets, or the network drops them; allow the pod \
        range in its firewall, or use the VXLAN backend"
    )]
    NotForwarded,
    #[error(
        "neither does this node; if that node is running, allow the pod range and UDP port 8472 in the \
         firewalls of both nodes and between them; with encryption, UDP port 8473"
    )]
    Unreachable,
    #[error(
        "small packets arrive, but those of {0} bytes are lost; allow UDP port 8472 between the nodes, so that they \
        can measure the path, or lower the MTU of their interfaces"
    )]
    TooLarge(u16),
}

pub(super) fn broken_bridge(cause: &str) -> Check {
    Check::failed(format!(
        "this node does not reach its own pods through {BRIDGE}: {cause}; {}",
        advice::log(NETWORK.unit)
    ))
}

/// The path of the kubelet's probes.
pub(super) fn bridge(pod: &Pod) -> Check {
    for address in &pod.addresses {
        if source_towards(address.addr()) != pod::gateway(*address) {
            return broken_bridge(&format!("{} is not routed to it", address.trunc()));
        }
        if let Err(error) = persist(|timeout| echo(address.addr(), pod.network.mtu, timeout)) {
            return broken_bridge(&format!("{error}; check its firewall"));
        }
    }
    Check::passed()
}

/// Which nodes are reached through VXLAN. Before 0.5, keelson-network does not say.
async fn tunnels(port: &Endpoint) -> String {
    let (_, text) = port.get("/tunnels").await.unwrap_or_default();
    if text.starts_with("VXLAN") {
        text
    } else {
        String::new()
    }
}

/// Tries the probes that keelson-network, the process `pid`, has chosen.
pub(super) async fn other_nodes(
    settings: &Settings,
    pod: &Arc<Pod>,
    pid: Option<u32>,
) -> anyhow::Result<Check> {
    let command = health::command_line(pid.context("keelson-network is not running")?);
    let port = Endpoint::of(NETWORK.unit, &command, &serde_json::Value::Null);
    let port = port.context("keelson-network has no health port")?;
    let (_, body) = port.get("/peers").await?;
    let listed: Option<BTreeMap<String, Vec<IpAddr>>> = serde_json::from_str(&body)
        .ok()
        .context("keelson-network is too old to name other nodes")?;
    let Some(peers) = listed else {
        return Ok(Check::new(
            State::Pending,
            "keelson-network has not set its routes yet",
        ));
    };
    let ranges: Vec<IpNet> = settings
        .cluster
        .pod_cidr()
        .split(',')
        .flat_map(str::parse)
        .collect();
    let is_pod = |address: &&IpAddr| ranges.iter().any(|range| range.contains(*address));
    let mut attempts = Vec::new();
    for (name, addresses) in peers.iter().take(PEERS_MAX) {
        for own in &pod.addresses {
            let address = addresses
                .iter()
                .filter(is_pod)
                .find(|address| address.is_ipv6() == own.addr().is_ipv6());
            attempts.extend(address.copied().map(|address| {
                let (name, pod) = (name.clone(), pod.clone());
                blocking(move || Ok(try_peer(&pod, address)?.map(|fault| (name, address, fault))))
            }));
        }
    }
    if attempts.is_empty() {
        return Ok(Check::not_measured("no other ready node has a probe"));
    }
    let faults = futures::future::join_all(attempts)
        .await
        .into_iter()
        .filter_map(Result::transpose);
    let faults = faults.collect::<anyhow::Result<Vec<_>>>()?;
    let Some((name, address, fault)) = faults.first() else {
        return Ok(Check::new(State::Passed, tunnels(&port).await));
    };
    let mut peers = Vec::from_iter(faults.iter().map(|(name, ..)| name.clone()));
    peers.dedup();
    let others = peers[1..]
        .iter()
        .fold(String::new(), |text, name| text + ", " + name);
    let detail = format!("pods do not reach those of {name} ({address}){others}: {fault}");
    Ok(Check {
        peers,
        ..Check::failed(detail)
    })
}

fn try_peer(pod: &Pod, address: IpAddr) -> anyhow::Result<Option<Fault>> {
    if source_towards(address).is_none() {
        return Ok(Some(Fault::NoRoute));
    }
    let send = |bytes| persist(|timeout| echo(address, bytes, timeout));
    let Ok(peer_mtu) = pod.namespace.enter(|| send(SMALL_BYTES))? else {
        return Ok(Some(
            send(SMALL_BYTES).map_or(Fault::Unreachable, |_| Fault::NotForwarded),
        ));
    };
    // TCP also uses the smaller MTU of its two ends.
    let bytes = peer_mtu.min(pod.network.mtu);
    Ok(pod
        .namespace
        .enter(|| send(bytes))?
        .err()
        .map(|_| Fault::TooLarge(bytes)))
}
