//! Which Service gets an address that several name. Pure.
//!
//! Whoever can create a Service can write any address into `externalIPs`. So a cluster IP always belongs to its Service,
//! and a load balancer address to its Service's namespace, on all ports and in whatever order they were created.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use crate::model::{Entry, ServiceName};

/// The external and load balancer addresses that get no rules, by Service.
#[derive(Debug, Default)]
pub(crate) struct Denied(BTreeMap<ServiceName, BTreeSet<IpAddr>>);

impl Denied {
    pub fn of(model: &BTreeMap<ServiceName, Entry>) -> Self {
        let services = || {
            model
                .iter()
                .filter_map(|(name, entry)| Some((name, entry.info.as_ref()?)))
        };
        let mut claims: HashMap<IpAddr, Vec<&ServiceName>> = HashMap::new();
        let mut balanced: HashMap<IpAddr, BTreeSet<&str>> = HashMap::new();
        for (name, info) in services() {
            for ip in info.external_ips.iter().chain(&info.load_balancer_ips) {
                claims.entry(*ip).or_default().push(name);
            }
            for ip in &info.load_balancer_ips {
                balanced.entry(*ip).or_default().insert(&name.namespace);
            }
        }
        let mut denied = Self::default();
        let mut deny = |name: &ServiceName, ip| denied.0.entry(name.clone()).or_default().insert(ip);
        for ip in services().flat_map(|(_, info)| &info.cluster_ips) {
            for name in claims.get(ip).into_iter().flatten() {
                deny(name, *ip);
            }
        }
        for (ip, namespaces) in balanced {
            for name in claims[&ip]
                .iter()
                .filter(|name| !namespaces.contains(name.namespace.as_str()))
            {
                deny(name, ip);
            }
        }
        denied
    }

    /// `entry` without the addresses that are denied to it.
    pub fn apply<'a>(&self, name: &ServiceName, entry: &'a Entry) -> Cow<'a, Entry> {
        let mut entry = Cow::Borrowed(entry);
        if let Some(denied) = self.0.get(name)
            && let Some(info) = &mut entry.to_mut().info
        {
            info.external_ips.retain(|ip| !denied.contains(ip));
            info.load_balancer_ips.retain(|ip| !denied.contains(ip));
        }
        entry
    }

    /// What is denied here and not in `other`.
    pub fn beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a ServiceName, IpAddr)> {
        let all = self
            .0
            .iter()
            .flat_map(|(name, ips)| ips.iter().map(move |ip| (name, *ip)));
        all.filter(|(name, ip)| other.0.get(name).is_none_or(|ips| !ips.contains(ip)))
    }
}
