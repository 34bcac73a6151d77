//! The hosts that an Ingress names, and how host names relate to each other.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_machinery::names::is_dns1123_subdomain;
use kube::ResourceExt;

pub(crate) const ALIAS_ANNOTATIONS: [&str; 2] = [
    "ingress.keelson.io/server-alias",
    "nginx.ingress.kubernetes.io/server-alias",
];
const DOMAIN_BYTES_MAX: usize = 253;

pub fn namespace(ingress: &Ingress) -> &str {
    ingress.metadata.namespace.as_deref().unwrap_or_default()
}

/// Orders Ingresses, oldest first.
pub(crate) fn age(ingress: &Ingress) -> (Option<Timestamp>, &str, Option<&str>) {
    let created = ingress.metadata.creation_timestamp.as_ref().map(|time| time.0);
    (created, namespace(ingress), ingress.metadata.name.as_deref())
}

/// The host of each rule; empty for a rule without one.
pub fn rule_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.map(|rule| rule.host.as_deref().unwrap_or_default())
}

/// Every mention of a host, in rules, in `spec.tls` and as an alias.
pub fn named_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    let tls = tls.flat_map(|tls| tls.hosts.iter().flatten().map(String::as_str));
    rule_hosts(ingress)
        .chain(tls)
        .chain(aliases(ingress))
        .filter(|host| !host.is_empty())
}

/// Each TLS host with the name of its Secret. The first entry without hosts applies to the hosts that no entry names.
pub fn tls_hosts(ingress: &Ingress) -> BTreeMap<&str, Option<&str>> {
    let (mut hosts, mut unnamed) = (BTreeMap::new(), None);
    for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
        let secret = tls.secret_name.as_deref().filter(|name| !name.is_empty());
        let named = tls.hosts.as_deref().unwrap_or_default();
        hosts.extend(named.iter().map(|host| (host.as_str(), secret)));
        unnamed = unnamed.or(named.is_empty().then_some(secret));
    }
    if let Some(secret) = unnamed {
        let catch_all = rule_hosts(ingress).next().is_none().then_some("");
        for host in rule_hosts(ingress).chain(catch_all) {
            hosts.entry(host).or_insert(secret);
        }
    }
    hosts
}

/// Whether the Ingress has a rule, default backend or certificate for requests to any host.
pub fn has_hostless_part(ingress: &Ingress) -> bool {
    let spec = ingress.spec.as_ref();
    spec.is_some_and(|spec| spec.default_backend.is_some()) || rule_hosts(ingress).any(str::is_empty)
}

/// The hosts that the Ingress adds anything to, including the empty one.
pub(crate) fn affected_hosts(ingress: &Ingress) -> BTreeSet<&str> {
    let hostless = has_hostless_part(ingress).then_some("");
    rule_hosts(ingress)
        .chain(tls_hosts(ingress).into_keys())
        .chain(aliases(ingress))
        .chain(hostless)
        .collect()
}

/// The wildcards that the Ingress names, each with the name of its Secret.
pub(crate) fn wildcards(ingress: &Ingress) -> Vec<(String, Option<String>)> {
    let mut hosts = BTreeMap::from_iter(rule_hosts(ingress).map(|host| (host, None)));
    hosts.extend(tls_hosts(ingress));
    let wildcards = hosts.into_iter().filter(|(host, _)| host.starts_with('*'));
    wildcards
        .map(|(host, secret)| (host.to_owned(), secret.map(str::to_owned)))
        .collect()
}

/// The wildcard pattern that covers `host`. A wildcard stands for exactly one label.
pub fn wildcard_for(host: &str) -> Option<String> {
    let (label, parent) = host.split_once('.')?;
    (!label.is_empty()).then(|| format!("*.{parent}"))
}

/// `host` and each domain above it, longest first.
pub fn domains_of(host: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(host), |name| Some(name.split_once('.')?.1))
        .filter(|name| name.len() <= DOMAIN_BYTES_MAX)
}

/// Sorts the hosts of one domain next to each other.
pub(crate) fn backwards(host: &str) -> String {
    host.chars().rev().collect()
}

/// The items of `server-alias`; `None` for an invalid one.
pub(crate) fn parse_aliases(list: &str) -> impl Iterator<Item = Option<&str>> {
    let names = list.split(',').flat_map(str::split_whitespace);
    names.map(|name| is_dns1123_subdomain(name).is_empty().then_some(name))
}

pub(crate) fn aliases(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let lists = ALIAS_ANNOTATIONS
        .iter()
        .filter_map(|key| ingress.annotations().get(*key));
    lists.flat_map(|list| parse_aliases(list).flatten())
}
