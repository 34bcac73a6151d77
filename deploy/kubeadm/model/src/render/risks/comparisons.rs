//! Compares the settings that must agree with another setting, with the host or with its pods.
//!
//! A mismatch names both sides and nothing else, because one whose text the old settings also yield is not reported.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::HostFacts;
use super::resulting::{API_SERVER, CONTROLLERS, KUBEADM, KUBELET, PROXY, Resulting, STORE};
use super::table::seconds;
use crate::model::addons::{DNS, NETWORK, optional};

const NODE_PORTS: &str = "--service-node-port-range";
const ISSUER: &str = "--service-account-issuer";
/// The ports on which others reach a node, besides those of the API server and the kubelet.
const OWN_PORTS: [u16; 15] = [
    22, 53, 80, 443, 2379, 2380, 8472, 8473, 9153, 10254, 10256, 10262, 10266, 10268, 10269,
];

#[derive(PartialEq)]
pub(super) struct Mismatch {
    pub(super) text: String,
    /// False if an unusual cluster may be meant to run this way.
    pub(super) is_certain: bool,
}

#[derive(Default)]
struct Found(Vec<Mismatch>);

impl Found {
    fn add(&mut self, is_certain: bool, text: String) {
        self.0.push(Mismatch { text, is_certain });
    }

    fn conflict(&mut self, text: String) {
        self.add(true, text);
    }

    fn doubt(&mut self, text: String) {
        self.add(false, text);
    }
}

/// The mismatches within one node's settings.
pub(super) fn within(all: &Resulting, host: &HostFacts) -> Vec<Mismatch> {
    let mut found = Found::default();
    names(all, &mut found);
    ranges(all, &mut found);
    heartbeats(all, &mut found);
    api_address(all, &mut found);
    store(all, &mut found);
    node_name(all, &mut found);
    node_port_addresses(all, host, &mut found);
    node_port_range(all, &mut found);
    pod_limit(all, host, &mut found);
    audit_retention(all, &mut found);
    found.0
}

/// The mismatches between new settings and what the old ones have left in the cluster.
pub(super) fn across(old: &Resulting, new: &Resulting, host: &HostFacts) -> Vec<Mismatch> {
    let mut found = Found::default();
    tokens(old, new, &mut found);
    controllers(old, new, &mut found);
    lost_thresholds(old, new, &mut found);
    lost_entrances(old, new, host, &mut found);
    if let (Some(was), Some(is)) = (node_ports(old), node_ports(new))
        && (is.start() > was.start() || is.end() < was.end())
    {
        found.doubt(format!(
            "{API_SERVER} {NODE_PORTS} is {}, but Services have node ports from {}: those outside the new range \
             may be closed by the firewall, and cannot be created again",
            span(&is),
            span(&was)
        ));
    }
    found.0
}

fn shown(value: &str) -> &str {
    if value.is_empty() { "unset" } else { value }
}

fn names(all: &Resulting, found: &mut Found) {
    let domain = all.settings.cluster.dns_domain();
    let is_domain = |given: &str| {
        given
            .trim_end_matches('.')
            .eq_ignore_ascii_case(domain.trim_end_matches('.'))
    };
    let of_kubelet = all.value(KUBELET, "clusterDomain").unwrap_or_default();
    let served = all.value(DNS.unit, "--cluster-domain");
    if !is_domain(of_kubelet) {
        // Another DNS server may answer for the kubelet's domain.
        found.add(
            served.is_some_and(is_domain),
            format!(
                "kubelet clusterDomain is {}, but networking.dnsDomain is {domain}: new pods would not resolve \
                 the short names of Services",
                shown(of_kubelet)
            ),
        );
    }
    if let Some(served) = served.filter(|served| !is_domain(served)) {
        found.doubt(format!(
            "cluster-dns --cluster-domain is {served}, but networking.dnsDomain is {domain}: names in that domain \
             would not resolve"
        ));
    }
    let Ok(service) = all.settings.service_address(10) else {
        return;
    };
    for (program, name) in [(KUBELET, "clusterDNS"), (DNS.unit, "--cluster-dns")] {
        let given = all.list(program, name);
        // Resolvers share the queries or give up after a refusal, so a second one must know the Services too.
        let is_foreign = |text: &&str| {
            text.parse::<IpAddr>()
                .is_ok_and(|ip| ip != service && ip.is_ipv4() == service.is_ipv4())
        };
        if all.runs(program) && (given.is_empty() || given.iter().any(is_foreign)) {
            found.doubt(format!(
                "{program} {name} is {}, but the Service kube-dns has {service}: pods resolve Services only if \
                 every listed server knows them",
                shown(&given.join(","))
            ));
        }
    }
}

fn networks<'a>(texts: impl IntoIterator<Item = &'a str>) -> Vec<IpNet> {
    let parsed = texts
        .into_iter()
        .filter_map(|text| text.trim().parse::<IpNet>().ok());
    parsed.map(|network| network.trunc()).collect()
}

fn ranges(all: &Resulting, found: &mut Found) {
    let cluster = &all.settings.cluster;
    let pods = ("networking.podSubnet", cluster.pod_cidr());
    let services = ("networking.serviceSubnet", cluster.service_cidr());
    // The programs that assign addresses need the very range. The others only have to recognise its addresses.
    for (program, name, (field, ranges), assigns) in [
        (API_SERVER, "--service-cluster-ip-range", services, true),
        (CONTROLLERS, "--service-cluster-ip-range", services, true),
        (CONTROLLERS, "--cluster-cidr", pods, true),
        (PROXY, "clusterCIDR", pods, false),
        (NETWORK.unit, "--cluster-cidr", pods, false),
        (DNS.unit, "--cluster-cidr", pods, false),
    ] {
        let texts = all.list(program, name);
        let given = networks(texts.iter().copied());
        for (index, range) in networks(ranges.split(',')).into_iter().enumerate() {
            let fits = if assigns {
                given.get(index) == Some(&range)
            } else {
                given.iter().any(|network| network.contains(&range))
            };
            if !given.is_empty() && !fits {
                // Another pod network may have a pool of its own.
                found.add(
                    index == 0 && (assigns || all.runs(NETWORK.unit)),
                    format!(
                        "{program} {name} is {}, but {field} has {range}, from which the addresses in use come",
                        texts.join(",")
                    ),
                );
            }
        }
    }
}

fn heartbeats(all: &Resulting, found: &mut Found) {
    let Some(grace) = all
        .value(CONTROLLERS, "--node-monitor-grace-period")
        .and_then(seconds)
    else {
        return;
    };
    let lease = all
        .value(KUBELET, "nodeLeaseDurationSeconds")
        .and_then(|text| text.parse::<f64>().ok());
    // A kubelet takes 0 for its default, and renews its Lease after a quarter of the duration.
    let lease = lease.filter(|lease| *lease > 0.0).unwrap_or(40.0);
    let renewal = lease / 4.0;
    if grace < 2.0 * renewal {
        found.add(
            grace < 1.5 * renewal,
            format!(
                "{CONTROLLERS} --node-monitor-grace-period is {grace}s, but with nodeLeaseDurationSeconds {lease} \
                 a kubelet reports only every {renewal}s: healthy nodes would become NotReady; allow at least {}s",
                2.0 * renewal
            ),
        );
    }
}

fn api_address(all: &Resulting, found: &mut Found) {
    let node = &all.settings.node;
    if !node.control_plane {
        return;
    }
    let port = all.value(API_SERVER, "--secure-port");
    if let Some(port) = port.filter(|port| *port != node.bind_port.to_string()) {
        found.conflict(format!(
            "{API_SERVER} --secure-port is {port}, but the other components connect to this node's bindPort, {}",
            node.bind_port
        ));
    }
    // A file that is checked away from its node has no address to compare with.
    let is_foreign =
        |ip: &IpAddr| !node.address.is_unspecified() && !ip.is_unspecified() && *ip != node.address;
    for (flag, is_certain) in [("--bind-address", true), ("--advertise-address", false)] {
        let given = all
            .value(API_SERVER, flag)
            .and_then(|text| text.parse::<IpAddr>().ok());
        if let Some(address) = given.filter(is_foreign) {
            found.add(
                is_certain,
                format!(
                    "{API_SERVER} {flag} is {address}, but this node is reached at {}",
                    node.address
                ),
            );
        }
    }
}

fn store(all: &Resulting, found: &mut Found) {
    if all
        .value(STORE, "--force-new-cluster")
        .is_some_and(|given| given != "false")
    {
        found.conflict(format!(
            "{STORE} --force-new-cluster is set, but the store is running: every start would remove its other \
             members; after a lost quorum, use 'kubeadm repair quorum'"
        ));
    }
    let (servers, listeners) = (
        all.list(API_SERVER, "--etcd-servers"),
        all.list(STORE, "--listen-client-urls"),
    );
    let is_local = |server: &&str| {
        let server = server
            .trim_end_matches('/')
            .replace("//localhost:", "//127.0.0.1:");
        listeners
            .iter()
            .any(|url| *url == server || url.contains("//0.0.0.0:") || url.contains("//[::]:"))
    };
    if all.settings.has_store() && !servers.iter().any(is_local) {
        found.doubt(format!(
            "{API_SERVER} --etcd-servers is {}, but this node's store listens on {}: in another store, the API \
             server would not find the cluster's objects",
            servers.join(","),
            listeners.join(",")
        ));
    }
}

fn node_name(all: &Resulting, found: &mut Found) {
    let own = &all.settings.node.name;
    let addons = optional::ALL
        .map(|addon| addon.unit)
        .into_iter()
        .chain([DNS.unit, NETWORK.unit]);
    for (program, name) in addons
        .map(|unit| (unit, "--node-name"))
        .chain([(PROXY, "hostnameOverride")])
    {
        let given = all.value(program, name);
        if let Some(given) = given.filter(|given| !own.is_empty() && *given != own.as_str()) {
            found.conflict(format!("{program} {name} is {given}, but this node is {own}"));
        }
    }
}

fn node_port_addresses(all: &Resulting, host: &HostFacts, found: &mut Found) {
    let texts = all.list(PROXY, "nodePortAddresses");
    let given = networks(texts.iter().copied());
    // Loopback addresses serve no node ports.
    let own = Vec::from_iter(host.addresses.iter().filter(|address| !address.is_loopback()));
    let is_served = |address: &IpAddr| given.iter().any(|network| network.contains(address));
    let address = all.settings.node.address;
    if given.is_empty() || own.is_empty() || is_served(&address) {
        return;
    }
    let has_another = own.into_iter().any(is_served);
    found.add(
        !has_another,
        format!(
            "kube-proxy nodePortAddresses is {}, but this node's address is {address}: node ports would not \
             answer there",
            texts.join(",")
        ),
    );
}

/// Reads `FIRST-LAST` and `FIRST+MORE`.
fn node_ports(all: &Resulting) -> Option<RangeInclusive<u16>> {
    let text = all.value(API_SERVER, NODE_PORTS)?;
    let (first, second) = text.split_once(['-', '+'])?;
    let (first, second) = (
        first.trim().parse::<u16>().ok()?,
        second.trim().parse::<u16>().ok()?,
    );
    Some(
        first..=if text.contains('+') {
            first.saturating_add(second)
        } else {
            second
        },
    )
}

fn span(ports: &RangeInclusive<u16>) -> String {
    format!("{}-{}", ports.start(), ports.end())
}

fn node_port_range(all: &Resulting, found: &mut Found) {
    let Some(range) = node_ports(all) else { return };
    let chosen = [all.value(API_SERVER, "--secure-port"), all.value(KUBELET, "port")];
    let mut own = Vec::from(OWN_PORTS);
    own.extend(
        chosen
            .into_iter()
            .flatten()
            .filter_map(|port| port.parse::<u16>().ok()),
    );
    own.retain(|port| range.contains(port));
    own.sort_unstable();
    if !own.is_empty() {
        found.doubt(format!(
            "{API_SERVER} {NODE_PORTS} is {}, but the nodes themselves use {}: a Service with such a node port \
             takes it over on every node",
            span(&range),
            Vec::from_iter(own.iter().map(u16::to_string)).join(", ")
        ));
    }
}

fn pod_limit(all: &Resulting, host: &HostFacts, found: &mut Found) {
    let limit = all
        .value(KUBELET, "maxPods")
        .and_then(|text| text.parse::<usize>().ok());
    if let Some(limit) = limit.filter(|limit| (1..host.pods).contains(limit)) {
        found.doubt(format!(
            "kubelet maxPods is {limit}, but this node has {} pods, including finished ones: replacements for \
             those beyond the limit would not fit",
            host.pods
        ));
    }
}

fn audit_retention(all: &Resulting, found: &mut Found) {
    let is_unlimited = |flag: &str| all.value(API_SERVER, flag) == Some("0");
    if let Some(path) = all
        .value(API_SERVER, "--audit-log-path")
        .filter(|path| path.starts_with('/'))
        && is_unlimited("--audit-log-maxage")
        && is_unlimited("--audit-log-maxbackup")
    {
        found.doubt(format!(
            "{API_SERVER} --audit-log-path is {path}, but neither --audit-log-maxage nor --audit-log-maxbackup is \
             set: the logs would fill the disk"
        ));
    }
}

fn lost_thresholds(old: &Resulting, new: &Resulting, found: &mut Found) {
    for signal in ["memory.available", "nodefs.available"] {
        let has_it = |all: &Resulting| {
            !all.has_below(KUBELET, "evictionHard")
                || all.value(KUBELET, "mergeDefaultEvictionSettings") == Some("true")
                || all.value(KUBELET, &format!("evictionHard.{signal}")).is_some()
        };
        if has_it(old) && !has_it(new) {
            found.doubt(format!(
                "kubelet evictionHard lacks {signal}, but replaces the default thresholds: pods could use all of it; \
                 list it, or set mergeDefaultEvictionSettings"
            ));
        }
    }
}

/// The names and addresses at which clients outside the cluster would no longer be served.
fn lost_entrances(old: &Resulting, new: &Resulting, host: &HostFacts, found: &mut Found) {
    let kept = new.list(KUBEADM, "apiServer.certSANs");
    for name in old.list(KUBEADM, "apiServer.certSANs") {
        if !kept.contains(&name) {
            found.doubt(format!(
                "apiServer.certSANs had {name}, but no longer does: clients that use it may refuse the certificate"
            ));
        }
    }
    let serves = |all: &Resulting, address: &IpAddr| {
        let listed = networks(all.list(PROXY, "nodePortAddresses"));
        listed.iter().any(|network| network.contains(address))
    };
    let is_lost = |address: &&IpAddr| {
        !address.is_loopback()
            && **address != new.settings.node.address
            && serves(old, address)
            && !serves(new, address)
    };
    if let Some(address) = host.addresses.iter().find(is_lost).filter(|_| new.runs(PROXY)) {
        found.doubt(format!(
            "kube-proxy nodePortAddresses covered {address}, but no longer does: node ports would not answer there"
        ));
    }
}

fn tokens(old: &Resulting, new: &Resulting, found: &mut Found) {
    let issuers = new.values(API_SERVER, ISSUER);
    for former in old.values(API_SERVER, ISSUER) {
        if !issuers.contains(&former) {
            found.doubt(format!(
                "{API_SERVER} {ISSUER} is {}, but running pods have tokens from {former}, which the API will \
                 refuse; to keep them valid, give the flag twice, with the new issuer first",
                issuers.join(",")
            ));
            return;
        }
    }
    let (was, is) = (audiences(old), audiences(new));
    if !was.is_empty() && !was.iter().any(|audience| is.contains(audience)) {
        found.doubt(format!(
            "{API_SERVER} --api-audiences is {}, but running pods and the controllers have tokens for {}, which \
             the API will refuse; to keep them valid, list that audience too",
            is.join(","),
            was.join(",")
        ));
    }
}

fn audiences<'a>(all: &'a Resulting) -> Vec<&'a str> {
    let given = all.list(API_SERVER, "--api-audiences");
    if given.is_empty() {
        all.values(API_SERVER, ISSUER)
    } else {
        given
    }
}

/// The health gate would see this only once a changed controller manager leads, which may be after the first node.
fn controllers(old: &Resulting, new: &Resulting, found: &mut Found) {
    let (was, is) = (
        old.list(CONTROLLERS, "--controllers"),
        new.list(CONTROLLERS, "--controllers"),
    );
    let runs_defaults = |names: &[&str]| names.is_empty() || names.contains(&"*");
    if runs_defaults(&was) && !runs_defaults(&is) {
        found.conflict(format!(
            "{CONTROLLERS} --controllers is {}, but was {}: without '*' it turns off every controller that it does \
             not name; write '*,NAME' to add one, and '*,-NAME' to remove one",
            is.join(","),
            was.join(",")
        ));
    }
}
