//! The preflight check that the pod and Service ranges overlap neither each other nor the host's networks.

use std::net::IpAddr;
use std::process::Command;

use ipnet::IpNet;
use serde_json::Value;

use super::preflight::{Failure, Finding};
use crate::io::output::warn;
use crate::io::process;
use crate::model::cluster::Cluster;
use crate::model::settings::{Settings, nth_address, source_towards};

/// Interfaces of pod networks and service proxies, which are meant to have addresses in these ranges.
const CLUSTER_INTERFACES: [&str; 11] = [
    "cni0",
    "keelson.",
    "flannel",
    "cali",
    "tunl0",
    "vxlan.calico",
    "cilium_",
    "lxc",
    "weave",
    "kube-",
    "antrea",
];
/// The protocol number that marks keelson-network's routes.
const OWN_ROUTES: &str = "75";

/// A network that this host can reach.
#[derive(Clone, Debug, PartialEq)]
struct Network {
    range: IpNet,
    interface: String,
    /// False for a route.
    connected: bool,
}

/// Checks this host, and prints the warnings.
pub(super) fn check(settings: &Settings) -> Vec<Failure> {
    let mut networks = connected_networks();
    for family in ["-4", "-6"] {
        // A missing `ip` fails a check of its own.
        let listed = process::find("ip")
            .map(|ip| process::output(Command::new(ip).args([family, "-N", "-json", "route"])));
        networks.extend(parse_routes(&listed.and_then(Result::ok).unwrap_or_default()));
    }
    let failures = Finding::failures(judge(&settings.cluster, &networks));
    for range in ranges(settings.cluster.service_cidr()) {
        if range.hosts().nth(1).and_then(source_towards).is_none() {
            warn(format!(
                "this host has no route to the Service range, so it cannot reach Services or aggregated APIs: \
                 add a default route, or run 'ip route add {range} dev INTERFACE' and make that permanent"
            ));
        }
    }
    failures
}

/// For a running cluster, whose ranges cannot be changed.
pub(crate) fn warn_about_overlaps(settings: &Settings) {
    check(settings).into_iter().for_each(|failure| warn(failure.why));
}

fn ranges(list: &str) -> impl Iterator<Item = IpNet> {
    list.split(',')
        .filter_map(|range| range.parse().ok())
        .map(|range: IpNet| range.trunc())
}

fn connected_networks() -> Vec<Network> {
    let network = |(interface, own): (String, IpNet)| Network {
        range: own.trunc(),
        interface,
        connected: true,
    };
    crate::host::system::addresses()
        .into_iter()
        .map(network)
        .collect()
}

/// The unicast routes in the output of `ip -N -json route`, except default routes and keelson-network's.
fn parse_routes(json: &str) -> Vec<Network> {
    let route = |route: Value| {
        let destination = route["dst"].as_str()?;
        let range: IpNet = destination
            .parse()
            .or_else(|_| destination.parse::<IpAddr>().map(Into::into))
            .ok()?;
        // VPN clients replace the default route with two halves.
        (route["protocol"] != OWN_ROUTES && route["type"].is_null() && range.prefix_len() > 1).then(|| {
            Network {
                range,
                interface: route["dev"].as_str().unwrap_or("several interfaces").to_owned(),
                connected: false,
            }
        })
    };
    let routes: Vec<Value> = serde_json::from_str(json).unwrap_or_default();
    routes.into_iter().filter_map(route).collect()
}

fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

fn judge(cluster: &Cluster, networks: &[Network]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for pods in ranges(cluster.pod_cidr()) {
        findings.extend(
            ranges(cluster.service_cidr())
                .filter(|services| overlap(pods, *services))
                .map(|services| {
                    let fix = "choose another --pod-network-cidr or --service-cidr";
                    Finding::Refuse(
                        "ServiceSubnet",
                        format!("the Service range {services} overlaps the pod range {pods}: {fix}"),
                    )
                }),
        );
    }
    let is_foreign = |network: &&Network| {
        let is_connected_too = |other: &Network| other.connected && other.range == network.range;
        !CLUSTER_INTERFACES
            .iter()
            .any(|prefix| network.interface.starts_with(prefix))
            && (network.connected || !networks.iter().any(is_connected_too))
    };
    for network in networks.iter().filter(is_foreign) {
        let Network {
            range: own,
            interface,
            connected,
        } = network;
        let kind = if *connected { "network" } else { "route to" };
        let finding = |check, name, flag, range: IpNet, tolerated: bool| {
            let why = format!(
                "the {name} range {range} overlaps this host's {kind} {own} on {interface}: \
                 create the cluster with another {flag}, or move that network"
            );
            // A wider route loses only the addresses that the cluster takes.
            if tolerated || !(*connected || range.contains(own)) {
                Finding::Warn(why)
            } else {
                Finding::Refuse(check, why)
            }
        };
        // Another pod network may rely on static routes to other nodes' pods.
        if *connected || !cluster.keelson.network.disabled {
            let pods = ranges(cluster.pod_cidr()).filter(|range| overlap(*range, *own));
            findings
                .extend(pods.map(|range| finding("PodSubnet", "pod", "--pod-network-cidr", range, false)));
        }
        // A route to exactly the Service range is how a host without a default route reaches Services.
        for range in ranges(cluster.service_cidr())
            .filter(|range| overlap(*range, *own) && (*connected || range != own))
        {
            // Clusters with the default range exist on such hosts, and it cannot be changed. Of its million
            // addresses, only those of the API server and of DNS are certain to be used.
            let is_default = range.to_string() == Cluster::default().service_cidr();
            let is_taken = |n| nth_address(&range.to_string(), n).is_ok_and(|address| own.contains(&address));
            let tolerated = is_default && !is_taken(1) && !is_taken(10);
            findings.push(finding(
                "ServiceSubnet",
                "Service",
                "--service-cidr",
                range,
                tolerated,
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The refused checks, and `warn` for each warning. A host network is `RANGE INTERFACE [via]`.
    fn outcome(pods: &str, services: &str, host: &[&str]) -> String {
        let mut cluster = Cluster::default();
        cluster.config.networking.pod_subnet = Some(pods.into());
        cluster.config.networking.service_subnet = Some(services.into());
        let network = |text: &&str| {
            let words: Vec<_> = text.split(' ').collect();
            Network {
                range: words[0].parse().unwrap(),
                interface: words[1].into(),
                connected: words.len() == 2,
            }
        };
        let name = |finding: Finding| match finding {
            Finding::Refuse(name, _) => name,
            Finding::Warn(_) => "warn",
        };
        let findings = judge(&cluster, &Vec::from_iter(host.iter().map(network)));
        Vec::from_iter(findings.into_iter().map(name)).join(" ")
    }

    #[test]
    fn refuses_overlapping_ranges() {
        let (pods, services) = ("10.244.0.0/16", "10.96.0.0/12");
        let cases: [(&str, &str, &[&str], &str); 13] = [
            (pods, services, &["192.168.1.0/24 eth0", "10.244.0.0/24 cni0"], ""),
            (
                "10.98.6.0/23",
                "172.20.0.0/16",
                &["10.98.7.0/24 eth0", "10.98.7.0/24 eth0 via"],
                "PodSubnet",
            ),
            ("192.168.0.0/16", services, &["192.168.1.7/32 eth0"], "PodSubnet"),
            (pods, "172.20.0.0/16", &["10.0.0.0/8 eth0"], "PodSubnet"),
            (
                "10.244.0.0/16,fd00::/56",
                services,
                &["fd00::/64 eth0"],
                "PodSubnet",
            ),
            (pods, services, &["10.244.9.0/24 tun0 via"], "PodSubnet"),
            (pods, services, &["10.0.0.0/8 tun0 via"], "warn warn"),
            (pods, "172.17.0.0/16", &["172.17.0.0/16 docker0"], "ServiceSubnet"),
            (pods, services, &["10.96.0.0/24 eth0"], "ServiceSubnet"),
            (pods, services, &["10.98.7.0/24 eth0"], "warn"),
            (pods, services, &["10.96.0.0/12 eth0 via"], ""),
            ("10.100.0.0/16", services, &[], "ServiceSubnet"),
            ("10.0.0.0/8", services, &[], "ServiceSubnet"),
        ];
        for (pods, services, host, expected) in cases {
            assert_eq!(
                outcome(pods, services, host),
                expected,
                "{pods} {services} {host:?}"
            );
        }
    }

    #[test]
    fn ignores_default_routes_and_the_pod_networks_own() {
        let json = r#"[{"dst": "default", "dev": "eth0"}, {"dst": "0.0.0.0/1", "dev": "tun0"},
            {"dst": "10.244.1.0/24", "dev": "eth0", "protocol": "75"}, {"dst": "192.0.2.9", "dev": "eth0"}]"#;
        let ranges = parse_routes(json)
            .into_iter()
            .map(|route| route.range.to_string());
        assert_eq!(Vec::from_iter(ranges), ["192.0.2.9/32"]);
    }
}
