//! Runs `nft` and `conntrack`, and sets the kernel's limits.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use keelson_hostnet::{Error, command};
use keelson_machinery::time::parse_std_duration;

use crate::census::Census;
use crate::conntrack::{self, Flow, Frontends};
use crate::flags::Flags;
use crate::limits::{CONNTRACK_ENTRIES_MAX, FLOWS_MAX};
use crate::model::Family;
use crate::render::TABLE;

/// Applies one transaction.
pub async fn nft(text: &str) -> Result<()> {
    Ok(keelson_hostnet::nft::apply(text).await?)
}

/// What the kernel's table has.
pub(crate) async fn census(family: Family) -> Result<Census> {
    let family = if family == Family::V4 { "ip" } else { "ip6" };
    let listing = command::run("nft", &["--json", "list", "table", family, TABLE], "").await?;
    Census::parse(&listing).context("cannot parse the output of nft")
}

/// Deletes up to `FLOWS_MAX` stale flows, and leaves in `unchecked` the addresses that have more.
pub async fn clear_stale_flows(unchecked: &mut Frontends) -> Result<()> {
    clear_stale_flows_among(unchecked).await
}

pub(crate) async fn clear_stale_flows_among(
    unchecked: &mut BTreeMap<SocketAddr, impl Borrow<BTreeSet<SocketAddr>>>,
) -> Result<()> {
    let mut frontends = std::mem::take(unchecked);
    let mut stale = Vec::new();
    for (family, is_ipv6) in [("ipv4", false), ("ipv6", true)] {
        if frontends.keys().any(|to| to.is_ipv6() == is_ipv6) {
            let listing = command::run("conntrack", &["-L", "-p", "udp", "-f", family], "").await?;
            stale.extend(conntrack::stale_among(&listing, &frontends));
        }
    }
    let (now, later) = stale.split_at(stale.len().min(FLOWS_MAX));
    unchecked.extend(later.iter().filter_map(|flow| frontends.remove_entry(&flow.to)));
    delete_flows(now).await
}

/// Deletes conntrack entries, ignoring those that have already expired.
pub async fn delete_flows(flows: &[Flow]) -> Result<()> {
    for flow in flows {
        let args = conntrack::arguments(flow);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        match command::run("conntrack", &args, "").await {
            Err(Error::Failed { stderr, .. }) if stderr.contains("0 flow entries") => {}
            outcome => drop(outcome?),
        }
    }
    Ok(())
}

/// Loads the conntrack module, without which its sysctls do not exist.
pub async fn load_conntrack() {
    if !Path::new("/proc/sys/net/netfilter/nf_conntrack_max").exists()
        && let Err(error) = command::run("modprobe", &["nf_conntrack"], "").await
    {
        tracing::info!(%error, "cannot load nf_conntrack; the first rules will load it");
    }
}

/// The conntrack settings that the flags ask for.
pub fn sysctls(flags: &Flags) -> Result<Vec<Sysctl>> {
    let cores = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
    let per_core = u64::from(flags.conntrack_max_per_core);
    let max = if per_core == 0 {
        0
    } else {
        (per_core * cores)
            .min(CONNTRACK_ENTRIES_MAX)
            .max(flags.conntrack_min.into())
    };
    let mut all = vec![Sysctl {
        path: "nf_conntrack_max",
        value: max,
        at_least: true,
    }];
    let timeouts = [
        (
            "nf_conntrack_tcp_timeout_established",
            &flags.conntrack_tcp_timeout_established,
        ),
        (
            "nf_conntrack_tcp_timeout_close_wait",
            &flags.conntrack_tcp_timeout_close_wait,
        ),
        ("nf_conntrack_udp_timeout", &flags.conntrack_udp_timeout),
        (
            "nf_conntrack_udp_timeout_stream",
            &flags.conntrack_udp_timeout_stream,
        ),
    ];
    for (path, text) in timeouts {
        all.push(Sysctl {
            path,
            value: parse_std_duration(text)
                .with_context(|| path.to_owned())?
                .as_secs(),
            at_least: false,
        });
    }
    all.push(Sysctl {
        path: "nf_conntrack_tcp_be_liberal",
        value: flags.conntrack_tcp_be_liberal.into(),
        at_least: false,
    });
    Ok(all)
}

/// A kernel setting and the value it shall have.
#[derive(Clone, Copy, Debug)]
pub struct Sysctl {
    pub path: &'static str,
    pub value: u64,
    /// A larger value that is there stays.
    pub at_least: bool,
}

/// Sets them as far as the kernel lets us; inside a container it may not.
pub fn set(all: &[Sysctl]) {
    if let Err(error) = try_set(all) {
        tracing::info!("{error:#}");
    }
}

/// Tries them all, and returns the first failure.
pub(crate) fn try_set(all: &[Sysctl]) -> Result<()> {
    let mut outcome = Ok(());
    for sysctl in all.iter().filter(|s| s.value > 0) {
        let path = Path::new("/proc/sys/net/netfilter").join(sysctl.path);
        let present: u64 = std::fs::read_to_string(&path)
            .ok()
            .and_then(|t| t.trim().parse().ok())
            .unwrap_or(0);
        if present == sysctl.value || (sysctl.at_least && present > sysctl.value) {
            continue;
        }
        let written = std::fs::write(&path, sysctl.value.to_string());
        if written.is_ok() {
            tracing::info!("changed {} from {present} to {}", sysctl.path, sysctl.value);
        }
        outcome = outcome.and(written.with_context(|| format!("cannot set {}", path.display())));
    }
    outcome
}
