//! What upstream's kube-proxy keeps in the kernel in IPVS mode, apart from its iptables chains.

use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use ipnet::IpNet;
use serde_json::Value;

use super::run_script;
use crate::host::system;
use crate::io::output::warn;
use crate::io::process;

/// The programs that `remove` needs, each from the package of the same name.
pub const PROGRAMS: [&str; 2] = ["ipvsadm", "ipset"];
/// The dummy device that has every Service's addresses.
const DEVICE: &str = "kube-ipvs0";
/// How the names of the proxy's sets continue after `KUBE-` or `KUBE-6-`. kube-router has others.
const SET_PREFIXES: [&str; 7] = [
    "CLUSTER-IP",
    "EXTERNAL-IP",
    "HEALTH-CHECK-",
    "IPVS-IPS",
    "LOAD-BALANCER",
    "LOOP-BACK",
    "NODE-PORT-",
];
/// The addresses in one filter of `ss`.
const FILTER_ADDRESSES_MAX: usize = 100;

fn command(program: &str) -> Command {
    Command::new(process::find(program).unwrap_or_else(|| program.into()))
}

pub fn is_in_use() -> bool {
    nix::net::if_::if_nametoindex(DEVICE).is_ok()
}

pub(super) fn service_addresses() -> Vec<IpAddr> {
    let all = system::addresses().into_iter();
    all.filter_map(|(device, address)| (device == DEVICE).then(|| address.addr()))
        .collect()
}

/// Removes the virtual servers, the sets and the device. No iptables rule may refer to the sets any more.
///
/// The kernel forgets a virtual server's connections with it, so their next packet meets our rules.
pub fn remove(proxy_config: &Value) -> anyhow::Result<()> {
    if proxy_config["mode"] != "ipvs" || !is_in_use() {
        return Ok(());
    }
    let servers = process::output(command("ipvsadm").args(["--save", "-n"]))?;
    let script = render_server_removal(&servers, proxy_config);
    run_script(command("ipvsadm").arg("--restore"), &script)?;
    let sets = process::output(command("ipset").args(["list", "-name"]))?;
    for set in sets.lines().filter(|name| is_proxy_set(name)) {
        if let Err(error) = process::output(command("ipset").args(["destroy", set])) {
            warn(format!("the IP set {set} stays: {error:#}"));
        }
    }
    let mut addresses = service_addresses();
    process::output(command("ip").args(["link", "delete", DEVICE]))?;
    // A Service's external IP can be the node's own address.
    let kept = system::addresses();
    addresses.retain(|address| kept.iter().all(|(_, own)| own.addr() != *address));
    if let Err(error) = addresses.chunks(FILTER_ADDRESSES_MAX).try_for_each(close_sockets) {
        warn(format!(
            "the node's connections to Services must time out: {error:#}"
        ));
    }
    Ok(())
}

/// The node's own connections to a Service have the Service's address as their source, and would hang without it.
fn close_sockets(sources: &[IpAddr]) -> anyhow::Result<()> {
    let terms = Vec::from_iter(sources.iter().map(|source| format!("src [{source}]")));
    let options = ["--kill", "--numeric", "--tcp", "--udp"];
    process::output(command("ss").args(options).arg(terms.join(" or "))).map(drop)
}

fn is_proxy_set(name: &str) -> bool {
    let rest = name.strip_prefix("KUBE-6-").or(name.strip_prefix("KUBE-"));
    rest.is_some_and(|rest| SET_PREFIXES.iter().any(|prefix| rest.starts_with(prefix)))
}

/// As in upstream, every virtual server outside `excludeCIDRs` belongs to the proxy.
fn render_server_removal(saved: &str, proxy_config: &Value) -> String {
    let ranges = proxy_config["ipvs"]["excludeCIDRs"]
        .as_array()
        .into_iter()
        .flatten();
    let excluded: Vec<IpNet> = ranges.filter_map(|range| range.as_str()?.parse().ok()).collect();
    let removal = |line: &str| {
        let mut words = line.strip_prefix("-A ")?.split_whitespace();
        let (protocol, server) = (words.next()?, words.next()?.parse::<SocketAddr>().ok()?);
        let is_excluded = excluded.iter().any(|range| range.contains(&server.ip()));
        (!is_excluded).then(|| format!("-D {protocol} {server}\n"))
    };
    saved.lines().filter_map(removal).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_excluded_and_marked_virtual_servers() {
        let saved = "-A -t 10.96.0.1:443 -s rr\n-a -t 10.96.0.1:443 -r 10.0.0.1:6443 -m -w 1\n\
            -A -u [fd00::a]:53 -s rr\n-A -t 192.0.2.1:6443 -s rr\n-A -f 7 -s rr\n";
        let config = serde_json::json!({"ipvs": {"excludeCIDRs": ["192.0.2.0/24"]}});
        let expected = "-D -t 10.96.0.1:443\n-D -u [fd00::a]:53\n";
        assert_eq!(render_server_removal(saved, &config), expected);
    }

    #[test]
    fn keeps_the_sets_of_network_plugins() {
        assert!(
            ["KUBE-CLUSTER-IP", "KUBE-6-NODE-PORT-TCP"]
                .into_iter()
                .all(is_proxy_set)
        );
        assert!(
            !["KUBE-SRC-ABC", "cali40all-ipam-pools"]
                .into_iter()
                .any(is_proxy_set)
        );
    }
}
