//! Accepts pod traffic in iptables' FORWARD chain when its policy is DROP, as Docker sets it.
//!
//! An accept in our own table cannot override a drop in another. The rules are appended, so the administrator's come
//! first, and NetworkPolicy still applies.

use std::time::Duration;

use anyhow::Result;
use ipnet::IpNet;
use keelson_hostnet::command;
use keelson_hostnet::monitor::Monitor;
use keelson_hostnet::nft::{self, Family};

use crate::holds::{FIREWALL, Holds};
use crate::repairs;

const MARKED_ACCEPT: &str = "-m comment --comment keelson-network -j ACCEPT";
/// Legacy iptables has no change notifications.
const LEGACY_INTERVAL: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);

/// Keeps the rules in place.
pub async fn run(cluster_cidrs: &[IpNet], holds: &Holds) -> Result<()> {
    let monitor = Monitor::nftables()?;
    let (mut nftables_changed, mut failed) = (true, false);
    loop {
        if holds.has(FIREWALL) {
            nftables_changed = true;
            tokio::time::sleep(LEGACY_INTERVAL).await;
            continue;
        }
        let outcome = reconcile(cluster_cidrs, nftables_changed || failed).await;
        if let (Err(error), false) = (&outcome, failed) {
            tracing::warn!("cannot check whether the iptables FORWARD chain drops pod traffic: {error:#}");
        }
        failed = outcome.is_err();
        tokio::time::sleep(PAUSE).await;
        nftables_changed = tokio::time::timeout(LEGACY_INTERVAL, monitor.changed())
            .await
            .is_ok();
    }
}

/// Removes the rules. A chain that iptables cannot list has none of ours.
pub async fn remove() {
    if let Err(error) = reconcile(&[], true).await {
        tracing::warn!("cannot clean up the iptables FORWARD chain: {error:#}");
    }
}

/// Runs iptables only for backends that have a filter table, because running it may create one.
async fn reconcile(cluster_cidrs: &[IpNet], with_nftables: bool) -> Result<()> {
    let mut outcome = Ok(());
    for (family, ip) in [(Family::Ip, "ip"), (Family::Ip6, "ip6")] {
        let mut cidrs = cluster_cidrs.to_vec();
        cidrs.retain(|cidr| cidr.addr().is_ipv6() == (family == Family::Ip6));
        if with_nftables && nft::has_table(family, "filter")? {
            outcome = outcome.and(update(&format!("{ip}tables-nft"), &cidrs).await);
        }
        let legacy = std::fs::read_to_string(format!("/proc/self/net/{ip}_tables_names"));
        if legacy.is_ok_and(|tables| tables.contains("filter")) {
            outcome = outcome.and(update(&format!("{ip}tables-legacy"), &cidrs).await);
        }
    }
    outcome
}

async fn update(program: &str, cidrs: &[IpNet]) -> Result<()> {
    let listing = command::run(program, &["-w", "5", "-S", "FORWARD"], "").await?;
    for change in plan(&listing, cidrs) {
        let args: Vec<&str> = ["-w", "5"].into_iter().chain(change.split(' ')).collect();
        command::run(program, &args, "").await?;
        tracing::info!("ran {program} {change}");
        repairs::note("ForwardRuleChanged", &format!("Ran {program} {change}"));
    }
    Ok(())
}

/// The iptables commands needed, given the output of `iptables -S FORWARD`.
fn plan(listing: &str, cidrs: &[IpNet]) -> Vec<String> {
    let rules =
        |cidr: &IpNet| ["-s", "-d"].map(|side| format!("-A FORWARD {side} {} {MARKED_ACCEPT}", cidr.trunc()));
    let wanted: Vec<String> = cidrs.iter().flat_map(rules).collect();
    let ours = listing.lines().filter(|line| line.ends_with(MARKED_ACCEPT));
    let obsolete = ours.filter(|line| !wanted.iter().any(|rule| rule == line));
    let drops = listing.lines().any(|line| line == "-P FORWARD DROP");
    let missing = wanted
        .iter()
        .filter(|rule| drops && !listing.contains(rule.as_str()));
    obsolete
        .map(|line| line.replacen("-A", "-D", 1))
        .chain(missing.cloned())
        .collect()
}
