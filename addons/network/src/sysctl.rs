//! Enables forwarding, and netfilter for traffic between pods on the bridge, which Services and policies depend on.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use ipnet::IpNet;
use keelson_base::health::Condition;
use keelson_hostnet::command;

use crate::holds::{Holds, IP_FORWARDING};
use crate::render::{BRIDGE, VXLAN, WIREGUARD};
use crate::repairs;

const ROOT: &str = "/proc/sys/net";
const FILTER_IPV6: &str = "bridge/bridge-nf-call-ip6tables";
/// The host's settings whose repair leaves an event.
const KEPT: [&str; 4] = [
    "ipv4/ip_forward",
    "ipv6/conf/all/forwarding",
    "bridge/bridge-nf-call-iptables",
    FILTER_IPV6,
];
/// The kernel does not announce changes of the bridge's settings.
const INTERVAL: Duration = Duration::from_secs(3);

pub async fn prepare(cluster_cidrs: &[IpNet], holds: &Holds) -> Result<()> {
    apply(cluster_cidrs, holds)?;
    if let Err(error) = load_bridge_filter(cluster_cidrs).await {
        tracing::info!("traffic between this node's pods will be routed instead of bridged: {error:#}");
    } else if let Err(error) = set(FILTER_IPV6, "1") {
        tracing::warn!("NetworkPolicy will not cover IPv6 link-local traffic: {error:#}");
    }
    Ok(())
}

/// Makes netfilter see bridged traffic in the families of `cidrs`.
pub fn filter_bridge(cidrs: &[IpNet]) -> Result<()> {
    set("bridge/bridge-nf-call-iptables", "1").context("br_netfilter is not available")?;
    // Pods have IPv6 link-local addresses even in an IPv4 cluster, and those must not bypass policies.
    let filters_ipv6 = set(FILTER_IPV6, "1");
    if cidrs.iter().any(|cidr| cidr.addr().is_ipv6()) {
        filters_ipv6
    } else {
        Ok(())
    }
}

async fn load_bridge_filter(cluster_cidrs: &[IpNet]) -> Result<()> {
    if !Path::new(ROOT).join("bridge").exists() {
        // If this fails, the write below reports it.
        _ = command::run("modprobe", &["br_netfilter"], "").await;
    }
    filter_bridge(cluster_cidrs)
}

/// WireGuard checks sources itself. A strict reverse path filter would drop the replies of a kubelet behind NAT.
pub fn prepare_wireguard() -> Result<()> {
    set(&format!("ipv4/conf/{WIREGUARD}/rp_filter"), "2")
}

/// Call this before one of our devices comes up. Otherwise a pod could become the node's IPv6 router.
pub fn refuse_router_advertisements(device: &str) -> Result<()> {
    let key = format!("ipv6/conf/{device}/accept_ra");
    // It is missing if the device is, or if the host has no IPv6.
    set(&key, "0").or_else(|error| {
        if Path::new(ROOT).join(&key).exists() {
            Err(error)
        } else {
            Ok(())
        }
    })
}

/// Restores the settings when another program changes them.
pub async fn keep(cluster_cidrs: &[IpNet], holds: &Holds, ready: &Condition) -> Result<()> {
    let mut uses_filter = filter_bridge(cluster_cidrs).is_ok();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let lost = Vec::from_iter(KEPT.into_iter().filter(|key| is(key, "0")));
        let mut outcome = apply(cluster_cidrs, holds);
        if uses_filter {
            outcome = outcome.and(load_bridge_filter(cluster_cidrs).await);
        } else {
            uses_filter = filter_bridge(cluster_cidrs).is_ok();
        }
        for key in lost.into_iter().filter(|key| is(key, "1")) {
            repairs::note("SysctlRestored", &format!("Set {ROOT}/{key} back to 1"));
        }
        match outcome {
            Ok(()) => ready.pass(),
            Err(error) => ready.fail(format!("{error:#}")),
        }
    }
}

fn apply(cluster_cidrs: &[IpNet], holds: &Holds) -> Result<()> {
    if holds.has(IP_FORWARDING) {
        return [BRIDGE, VXLAN, WIREGUARD]
            .into_iter()
            .try_for_each(refuse_router_advertisements);
    }
    set("ipv4/ip_forward", "1")?;
    for device in [BRIDGE, VXLAN, WIREGUARD] {
        // The device may not exist.
        _ = set(&format!("ipv4/conf/{device}/forwarding"), "1");
        refuse_router_advertisements(device)?;
    }
    if cluster_cidrs.iter().any(|cidr| cidr.addr().is_ipv6()) && !is("ipv6/conf/all/forwarding", "1") {
        keep_router_advertisements()?;
        set("ipv6/conf/all/forwarding", "1")?;
    }
    Ok(())
}

/// With forwarding on, `accept_ra=1` ignores router advertisements and the host would lose its default route.
fn keep_router_advertisements() -> Result<()> {
    for entry in
        std::fs::read_dir(Path::new(ROOT).join("ipv6/conf")).context("IPv6 is disabled on this host")?
    {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_uplink = !["all", "default", BRIDGE, VXLAN, WIREGUARD].contains(&name.as_str())
            && !name.starts_with("veth");
        let key = |setting| format!("ipv6/conf/{name}/{setting}");
        if is_uplink && is(&key("accept_ra"), "1") && is(&key("forwarding"), "0") {
            set(&key("accept_ra"), "2")?;
        }
    }
    Ok(())
}

fn is(key: &str, value: &str) -> bool {
    std::fs::read_to_string(Path::new(ROOT).join(key)).is_ok_and(|present| present.trim() == value)
}

fn set(key: &str, value: &str) -> Result<()> {
    // In a container, a sysctl may be read-only and already correct.
    if is(key, value) {
        return Ok(());
    }
    std::fs::write(Path::new(ROOT).join(key), value).with_context(|| format!("cannot set {ROOT}/{key}"))?;
    tracing::info!("set {ROOT}/{key} to {value}, which the pod network needs");
    Ok(())
}
