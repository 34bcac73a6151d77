//! Limits what one Service, and one namespace, adds to a node's tables. Pure.
//!
//! `nft` loads a transaction in one system call, and the kernel checks the whole table again after every change of a
//! rule. A Service that costs more than its share is therefore served in part.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use crate::limits::{ADDRESSES_MAX, NAMESPACE_ENTRIES_MAX, SERVICE_ENTRIES_MAX};
use crate::model::{Entry, Family, ServiceInfo, ServiceName, Slice};

/// An endpoint with session affinity needs a set, and the kernel's time grows with the square of the sets.
const ENTRIES_PER_AFFINITY_SET: usize = 50;
/// The kernel checks a port's rules once for each address. This many checks cost as much as one entry.
const CHECKS_PER_ENTRY: usize = 32;
/// Endpoints are left out before the external addresses fall below this number.
const ADDRESSES_PREFERRED: usize = 16;

/// How much of a Service is served in each family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub ports: usize,
    /// Load balancer and external addresses.
    pub addresses: usize,
    /// For each port.
    pub endpoints: usize,
    has_affinity: bool,
}

impl Size {
    fn of(info: &ServiceInfo, slices: &BTreeMap<String, Slice>) -> Self {
        let longest = |slice: &Slice| slice.ports.iter().map(|(.., all)| all.len()).max();
        Self {
            ports: info.ports.len(),
            addresses: info.load_balancer_ips.len() + info.external_ips.len(),
            endpoints: slices.values().filter_map(longest).sum(),
            has_affinity: info.affinity_s.is_some(),
        }
    }

    fn entries(self) -> usize {
        let weight = if self.has_affinity {
            ENTRIES_PER_AFFINITY_SET
        } else {
            1
        };
        let of_addresses = (1 + self.addresses).saturating_mul(1 + self.endpoints / CHECKS_PER_ENTRY);
        self.ports
            .saturating_mul(of_addresses.saturating_add(self.endpoints * weight))
    }

    /// Halves what traffic needs least, until the Service fits. One port, endpoint and address always remain.
    fn within(mut self, share: usize) -> Self {
        self.addresses = self.addresses.min(ADDRESSES_MAX);
        while self.entries() > share {
            let (count, floor) = match self {
                _ if self.addresses > ADDRESSES_PREFERRED => (&mut self.addresses, ADDRESSES_PREFERRED),
                _ if self.endpoints > 1 => (&mut self.endpoints, 1),
                _ if self.addresses > 1 => (&mut self.addresses, 1),
                _ if self.ports > 1 => (&mut self.ports, 1),
                _ => break,
            };
            *count = floor.max(*count / 2);
        }
        self
    }
}

/// The Services that are served in part.
#[derive(Debug, Default)]
pub(crate) struct Reduced(BTreeMap<ServiceName, Size>);

impl Reduced {
    /// The share of a namespace's Services is halved until their sum fits, so its small Services stay whole.
    pub fn of(model: &BTreeMap<ServiceName, Entry>) -> Self {
        let mut namespaces: HashMap<&str, Vec<(&ServiceName, Size)>> = HashMap::new();
        for (name, entry) in model {
            let size = entry
                .info
                .as_ref()
                .map(|info| (name, Size::of(info, &entry.slices)));
            namespaces.entry(&name.namespace).or_default().extend(size);
        }
        let mut reduced = Self::default();
        for services in namespaces.into_values() {
            let sum = |share: usize| {
                services
                    .iter()
                    .map(|(_, size)| size.entries().min(share))
                    .sum::<usize>()
            };
            let mut share = SERVICE_ENTRIES_MAX;
            while sum(share) > NAMESPACE_ENTRIES_MAX {
                share /= 2;
            }
            for (name, size) in services {
                let served = size.within(share);
                reduced.0.extend((served != size).then(|| (name.clone(), served)));
            }
        }
        reduced
    }

    /// The part of `entry` that is served.
    pub fn apply<'a>(&self, name: &ServiceName, entry: Cow<'a, Entry>) -> Cow<'a, Entry> {
        let Some((size, info)) = self.0.get(name).zip(entry.info.as_ref()) else {
            return entry;
        };
        let mut info = info.clone();
        info.ports.truncate(size.ports);
        let mut counts = HashMap::new();
        let mut fits = |ip: &IpAddr| {
            let count = counts.entry(Family::of(*ip)).or_insert(0);
            *count += 1;
            *count <= size.addresses
        };
        info.load_balancer_ips.retain(&mut fits);
        info.external_ips.retain(&mut fits);
        let by_port = entry.endpoints_by_port();
        let ports = info.ports.iter().map(|port| {
            let of_families = [Family::V4, Family::V6].map(|family| {
                let mut endpoints = by_port.of(port, family);
                // The policy `Local` and the health check depend on this node's endpoints.
                endpoints.sort_by_key(|e| (!(e.local && e.serving), !e.ready, !e.serving));
                endpoints.truncate(size.endpoints);
                endpoints
            });
            (port.name.clone(), port.protocol, of_families.concat())
        });
        let slice = Slice {
            ports: ports.collect(),
        };
        Cow::Owned(Entry {
            slices: [(String::new(), slice)].into(),
            info: Some(info),
        })
    }

    /// The Services that are reduced here, and not in the same way in `other`.
    pub fn beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a ServiceName, Size)> {
        let all = self.0.iter().map(|(name, size)| (name, *size));
        all.filter(|(name, size)| other.0.get(name) != Some(size))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::model::Port;

    /// Only the last endpoint is on this node.
    fn service(ports: u32, addresses: u32, endpoints: u32, affinity: &str) -> Entry {
        let ip = |number: u32| Ipv4Addr::from(0x0a00_0000 + number).to_string();
        let ports =
            Value::from_iter((1..=ports).map(|port| json!({"name": format!("p{port}"), "port": port})));
        let spec = json!({"clusterIP": "10.96.0.5", "ports": ports, "sessionAffinity": affinity,
            "externalIPs": Value::from_iter((0..addresses).map(ip))});
        let service = json!({"metadata": {"namespace": "a", "name": "web"}, "spec": spec});
        let endpoint =
            |number| json!({"addresses": [ip(number)], "nodeName": format!("n{}", endpoints - number)});
        let slice = json!({"addressType": "IPv4", "ports": ports,
            "endpoints": Value::from_iter((1..=endpoints).map(endpoint))});
        Entry {
            info: ServiceInfo::new(&from_value(service).unwrap()),
            slices: [("s".to_owned(), Slice::new(&from_value(slice).unwrap(), "n0"))].into(),
        }
    }

    fn name(namespace: &str, number: usize) -> ServiceName {
        ServiceName {
            namespace: namespace.to_owned(),
            name: number.to_string(),
        }
    }

    /// The ports, addresses and endpoints that get rules, and whether an endpoint is local.
    fn served(entry: Entry) -> ([usize; 3], bool) {
        let model = BTreeMap::from([(name("a", 0), entry)]);
        let entry = Reduced::of(&model).apply(&name("a", 0), Cow::Borrowed(&model[&name("a", 0)]));
        let info = entry.info.as_ref().unwrap();
        let last: &Port = info.ports.last().unwrap();
        let endpoints = entry.endpoints(last, Family::V4);
        let counts = [info.ports.len(), info.external_ips.len(), endpoints.len()];
        (counts, endpoints.iter().any(|endpoint| endpoint.local))
    }

    #[test]
    fn large_ordinary_services_stay_whole() {
        assert_eq!(served(service(10_000, 1, 8, "None")), ([10_000, 1, 8], true));
        assert_eq!(served(service(10, 2, 5_000, "None")), ([10, 2, 5_000], true));
        assert_eq!(served(service(1, 2, 1_000, "ClientIP")), ([1, 2, 1_000], true));
    }

    #[test]
    fn addresses_go_first_then_remote_endpoints_then_ports() {
        assert_eq!(served(service(3, 60_000, 2, "None")), ([3, 8_192, 2], true));
        assert_eq!(served(service(10, 20, 1_000, "ClientIP")), ([10, 16, 125], true));
        assert_eq!(
            served(service(8_000, 8_000, 2, "ClientIP")),
            ([1_000, 1, 1], true)
        );
    }

    #[test]
    fn slice_keeps_a_bounded_number_of_endpoints_for_its_ports() {
        let entry = service(5_000, 0, 1_000, "None");
        let kept: usize = entry.slices["s"].ports.iter().map(|(.., all)| all.len()).sum();
        assert_eq!((kept, served(entry)), (5_000 * 46, ([5_000, 0, 11], true)));
    }

    #[test]
    fn namespace_over_its_limit_spares_its_small_services_and_other_namespaces() {
        let large = service(1, 0, 1_000, "ClientIP");
        let mut model = BTreeMap::from_iter((0..11).map(|number| (name("a", number), large.clone())));
        model.extend([(name("a", 11), service(2, 1, 100, "None")), (name("b", 0), large)]);
        let reduced = Reduced::of(&model).0;
        assert_eq!(reduced.len(), 11);
        assert!(!reduced.contains_key(&name("a", 11)) && !reduced.contains_key(&name("b", 0)));
        assert!(reduced.values().map(|size| size.entries()).sum::<usize>() <= NAMESPACE_ENTRIES_MAX);
    }
}
