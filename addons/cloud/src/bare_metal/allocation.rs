//! Chooses a Service's addresses. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Service};
use keelson_client::Key;
use kube::ResourceExt;

use super::SETTINGS;
use super::pools::{self, InvalidPool, Pools, Range};
use crate::objects::{load_balancer_ips, primary_ips};

const POOL_ANNOTATIONS: [&str; 3] = [
    "keelson.io/address-pool",
    "metallb.io/address-pool",
    "metallb.universe.tf/address-pool",
];
const ADDRESS_ANNOTATIONS: [&str; 3] = [
    "keelson.io/load-balancer-ips",
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
];
const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
pub(super) const DEFAULT_POOL: &str = "default";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "there is no address pool {0:?}; add one to ConfigMap kube-system/{SETTINGS}, as in {0}=FIRST_IP-LAST_IP"
    )]
    NoPool(String),
    #[error(transparent)]
    InvalidPool(#[from] InvalidPool),
    #[error("address pool {pool:?} has no free {family} address")]
    Exhausted { pool: String, family: String },
    #[error("address pool {0:?} is reserved for other namespaces")]
    ReservedPool(String),
    #[error("the requested address {0} is reserved for other namespaces")]
    ReservedAddress(IpAddr),
    #[error("the requested address {0} is in use")]
    InUse(IpAddr),
    #[error("the requested address {0} is not in a pool that this Service uses")]
    NotInPool(IpAddr),
    #[error("the request must be at most one address for each of the Service's IP families")]
    InvalidRequest,
    #[error("annotation {SOURCE_RANGES_ANNOTATION} is not enforced; use spec.loadBalancerSourceRanges")]
    SourceRanges,
}

/// The addresses that `service` may not have. Of two Services with the same address, the older keeps it.
///
/// A Node's address is not handed out, but takes none away either, because its kubelet can claim any.
pub fn taken(
    service: &Service,
    services: &[Arc<Service>],
    nodes: &[Arc<Node>],
    reserved: &BTreeMap<Key, Vec<IpAddr>>,
) -> BTreeSet<IpAddr> {
    let seniority = |service: &Service| (service.creation_timestamp(), Key::of(service));
    let (key, own) = (Key::of(service), BTreeSet::from_iter(load_balancer_ips(service)));
    let mut taken = BTreeSet::new();
    for other in services {
        taken.extend(
            load_balancer_ips(other).filter(|ip| !own.contains(ip) || seniority(other) < seniority(service)),
        );
    }
    taken.extend(
        reserved
            .iter()
            .filter(|(holder, _)| **holder != key)
            .flat_map(|(_, ips)| ips),
    );
    let of_node =
        |node: &Arc<Node>| [primary_ips(node, "InternalIP"), primary_ips(node, "ExternalIP")].concat();
    taken.extend(nodes.iter().flat_map(of_node).filter(|ip| !own.contains(ip)));
    taken
}

/// Reserves the addresses of a comma-separated list under a key that no Service has.
pub(super) fn held_elsewhere(list: &str) -> BTreeMap<Key, Vec<IpAddr>> {
    BTreeMap::from([(Key::new("", ""), pools::addresses(list).unwrap_or_default())])
}

/// Whether `ip` is reserved for other namespaces than that of `service`.
pub fn is_reserved(service: &Service, pools: &Pools, ip: IpAddr) -> bool {
    let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
    pools
        .reserved_for_others(namespace)
        .any(|range| range.contains(ip))
}

/// Whether the Service restricts its clients only in a way that kube-proxy does not enforce.
pub(super) fn has_unenforced_source_ranges(service: &Service) -> bool {
    let field = service
        .spec
        .as_ref()
        .and_then(|spec| spec.load_balancer_source_ranges.as_ref());
    service.annotations().contains_key(SOURCE_RANGES_ANNOTATION) && field.is_none()
}

/// Whether the Service names a pool or an address.
pub(super) fn has_request(service: &Service) -> bool {
    let address = service
        .spec
        .as_ref()
        .and_then(|spec| spec.load_balancer_ip.as_ref());
    let mut keys = POOL_ANNOTATIONS.iter().chain(&ADDRESS_ANNOTATIONS);
    address.is_some_and(|text| !text.is_empty()) || keys.any(|key| service.annotations().contains_key(*key))
}

/// One address per IP family: the requested one, or else the current one, or else the first free one.
pub fn allocate(service: &Service, pools: &Pools, taken: &BTreeSet<IpAddr>) -> Result<Vec<IpAddr>, Error> {
    let spec = service.spec.clone().unwrap_or_default();
    if has_unenforced_source_ranges(service) {
        return Err(Error::SourceRanges);
    }
    let annotation = |keys: [&str; 3]| keys.into_iter().find_map(|key| service.annotations().get(key));
    let named = annotation(POOL_ANNOTATIONS).map(|name| name.trim());
    let requested = annotation(ADDRESS_ANNOTATIONS).or(spec.load_balancer_ip.as_ref());
    let requested = pools::addresses(requested.map_or("", String::as_str)).ok_or(Error::InvalidRequest)?;
    let in_pool = |ip| {
        let usable = pools
            .valid
            .iter()
            .filter(|(name, _)| named.is_none_or(|named| named == *name));
        usable
            .flat_map(|(_, pool)| &pool.ranges)
            .any(|range| range.contains(ip))
    };
    let is_closed = |ip| pools.closed.iter().any(|range| range.contains(ip));
    let namespace = service.namespace().unwrap_or_default();
    let mut chosen = Vec::new();
    for family in spec.ip_families.iter().flatten() {
        let of_family = |ip: &IpAddr| ip.is_ipv6() == (family == "IPv6");
        // A typing error in a pool must not renumber its Services.
        let keepable = |ip: &IpAddr| !taken.contains(ip) && (in_pool(*ip) || !pools.invalid.is_empty());
        let current = load_balancer_ips(service).find(of_family).filter(keepable);
        let current = current.filter(|ip| !is_reserved(service, pools, *ip));
        let optional = !chosen.is_empty() && spec.ip_family_policy.as_deref() == Some("PreferDualStack");
        chosen.push(match (requested.iter().copied().find(of_family), current) {
            (Some(ip), _) if is_reserved(service, pools, ip) => return Err(Error::ReservedAddress(ip)),
            (Some(ip), _) if is_closed(ip) && current != Some(ip) => return Err(Error::NotInPool(ip)),
            (Some(ip), _) if taken.contains(&ip) => return Err(Error::InUse(ip)),
            (Some(ip), _) if !in_pool(ip) => return Err(Error::NotInPool(ip)),
            (Some(ip), _) | (None, Some(ip)) => ip,
            (None, None) => match first_free(pools, named.unwrap_or(DEFAULT_POOL), &namespace, family, taken)
            {
                Err(_) if optional => continue,
                found => found?,
            },
        });
    }
    if requested.iter().any(|ip| !chosen.contains(ip)) {
        return Err(Error::InvalidRequest);
    }
    Ok(chosen)
}

fn first_free(
    pools: &Pools,
    pool: &str,
    namespace: &str,
    family: &str,
    taken: &BTreeSet<IpAddr>,
) -> Result<IpAddr, Error> {
    if let Some(invalid) = pools.invalid.iter().find(|invalid| invalid.pool == pool) {
        return Err(invalid.clone().into());
    }
    let found = pools
        .valid
        .get(pool)
        .ok_or_else(|| Error::NoPool(pool.to_owned()))?;
    if !found.admits(namespace) {
        return Err(Error::ReservedPool(pool.to_owned()));
    }
    let excluded: Vec<&Range> = pools
        .reserved_for_others(namespace)
        .chain(&pools.closed)
        .collect();
    found
        .ranges
        .iter()
        .filter(|range| range.is_ipv6() == (family == "IPv6"))
        .find_map(|range| range.first_free(taken, &excluded))
        .ok_or_else(|| Error::Exhausted {
            pool: pool.to_owned(),
            family: family.to_owned(),
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn service(name: &str, current: &str, mut spec: Value) -> Service {
        spec["ipFamilies"] = if spec["ipFamilyPolicy"].is_null() {
            json!(["IPv4"])
        } else {
            json!(["IPv4", "IPv6"])
        };
        from_value(json!({"metadata": {"name": name}, "spec": spec,
            "status": {"loadBalancer": {"ingress": [{"ip": current}]}}}))
        .unwrap()
    }

    /// Service `m` has 10.0.0.1, a Node has 10.0.0.2, and 10.0.0.3 is reserved.
    #[track_caller]
    fn check(subject: &Service, default_pool: &str, expected: &str) {
        let services = [service("m", "10.0.0.1", json!({})), subject.clone()].map(Arc::new);
        let node =
            from_value(json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.2"}]}}))
                .unwrap();
        let reserved = BTreeMap::from([(Key::new("", "r"), vec!["10.0.0.3".parse().unwrap()])]);
        let pools = Pools::read(
            &from_value(json!({"data": {"default": default_pool, "public": "192.0.2.1"}})).unwrap(),
        );
        let outcome = allocate(
            subject,
            &pools,
            &taken(subject, &services, &[Arc::new(node)], &reserved),
        );
        let outcome = outcome.map_or_else(|error| error.to_string(), |ips| format!("{ips:?}"));
        assert!(outcome.contains(expected), "{outcome}");
    }

    #[test]
    fn assigns_the_first_free_address_of_each_family() {
        let with_policy = |policy: Option<&str>| service("a", "", json!({"ipFamilyPolicy": policy}));
        check(&with_policy(None), "fd00::/64, 10.0.0.0/24", "[10.0.0.4]");
        check(&with_policy(None), "10.0.0.0/30", "no free IPv4");
        check(&with_policy(None), "10.0.0", "is not a unicast address");
        check(
            &with_policy(Some("RequireDualStack")),
            "fd00::/64, 10.0.0.9",
            "[10.0.0.9, fd00::1]",
        );
        check(&with_policy(Some("RequireDualStack")), "10.0.0.9", "no free IPv6");
        check(&with_policy(Some("PreferDualStack")), "10.0.0.9", "[10.0.0.9]");
    }

    #[test]
    fn keeps_an_address_unless_it_left_the_pools_or_an_older_service_has_it() {
        check(&service("a", "10.0.0.9", json!({})), "10.0.0.0/24", "[10.0.0.9]");
        check(&service("a", "10.0.0.9", json!({})), "mistyped", "[10.0.0.9]");
        check(&service("a", "10.0.0.9", json!({})), "10.0.1.0/24", "[10.0.1.1]");
        check(&service("a", "10.0.0.1", json!({})), "10.0.0.0/24", "[10.0.0.1]");
        check(&service("z", "10.0.0.1", json!({})), "10.0.0.0/24", "[10.0.0.4]");
    }

    #[test]
    fn no_service_gets_or_keeps_an_address_that_is_held_elsewhere() {
        let pools = Pools::read(&from_value(json!({"data": {"default": "10.0.0.1-10.0.0.2"}})).unwrap());
        let outcome = |subject: Service| {
            let taken = taken(&subject, &[], &[], &held_elsewhere("10.0.0.1"));
            allocate(&subject, &pools, &taken)
        };
        let [held, free] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse::<IpAddr>().unwrap());
        assert_eq!(outcome(service("a", "", json!({}))), Ok(vec![free]));
        assert_eq!(outcome(service("a", "10.0.0.1", json!({}))), Ok(vec![free]));
        let request = json!({"loadBalancerIP": "10.0.0.1"});
        assert_eq!(outcome(service("a", "", request)), Err(Error::InUse(held)));
    }

    #[test]
    fn never_keeps_the_address_of_a_node_as_its_own() {
        let mut subject = service("a", "", json!({}));
        let ingress = json!([{"ip": "10.0.0.2", "ipMode": "Proxy"}]);
        subject.status = from_value(json!({"loadBalancer": {"ingress": ingress}})).unwrap();
        check(&subject, "10.0.0.0/24", "[10.0.0.4]");
        check(&subject, "mistyped", "is not a unicast address");
    }

    #[test]
    fn honours_or_rejects_requests() {
        for (ip, expected) in [
            ("192.0.2.1", "[192.0.2.1]"),
            ("10.0.0.1", "in use"),
            ("10.0.1.1", "not in a pool"),
            ("fd00::1", "at most one"),
        ] {
            check(
                &service("a", "10.0.0.9", json!({"loadBalancerIP": ip})),
                "10.0.0.0/24",
                expected,
            );
        }
        for (key, value, expected) in [
            ("metallb.io/address-pool", "public", "[192.0.2.1]"),
            ("keelson.io/address-pool", "other", "no address pool \"other\""),
            (SOURCE_RANGES_ANNOTATION, "10.0.0.0/8", "not enforced"),
        ] {
            let mut service = service("a", "10.0.0.9", json!({}));
            service.annotations_mut().insert(key.into(), value.into());
            check(&service, "10.0.0.0/24", expected);
        }
    }

    #[test]
    fn a_node_cannot_take_an_address_away_or_block_a_pool() {
        check(&service("a", "10.0.0.2", json!({})), "10.0.0.0/24", "[10.0.0.2]");
        let listed = (1..=9).map(|host| json!({"type": "ExternalIP", "address": format!("10.0.0.{host}")}));
        let node = from_value(json!({"status": {"addresses": Value::from_iter(listed)}})).unwrap();
        let taken = taken(
            &service("a", "", json!({})),
            &[],
            &[Arc::new(node)],
            &BTreeMap::new(),
        );
        assert_eq!(taken, [[10, 0, 0, 1].into()].into());
    }

    /// `default` includes the addresses of `own`.
    fn allocate_in(namespace: &str, own: &str, mut service: Service) -> String {
        service.metadata.namespace = Some(namespace.to_owned());
        let data = json!({"default": "10.0.0.1-10.0.0.9, fd00::/63",
            "own": format!("10.0.0.1-10.0.0.4, fd00::/64, {own}")});
        let pools = Pools::read(&from_value(json!({"data": data})).unwrap());
        allocate(&service, &pools, &BTreeSet::new())
            .map_or_else(|error| error.to_string(), |ips| format!("{ips:?}"))
    }

    fn from_own_pool() -> Service {
        let mut service = service("s", "", json!({}));
        service
            .annotations_mut()
            .insert(POOL_ANNOTATIONS[0].into(), "own".into());
        service
    }

    #[test]
    fn reserved_addresses_go_only_to_their_namespaces() {
        let own = "namespace=a\nnamespace = b";
        let requesting = service("s", "", json!({"loadBalancerIP": "10.0.0.2"}));
        let dual = service("s", "", json!({"ipFamilyPolicy": "RequireDualStack"}));
        for (service, owner, other) in [
            (
                from_own_pool(),
                "[10.0.0.1]",
                "address pool \"own\" is reserved for other namespaces",
            ),
            (
                requesting,
                "[10.0.0.2]",
                "the requested address 10.0.0.2 is reserved for other namespaces",
            ),
            (service("s", "10.0.0.2", json!({})), "[10.0.0.2]", "[10.0.0.5]"),
            (dual, "[10.0.0.1, fd00::1]", "[10.0.0.5, fd00:0:0:1::]"),
        ] {
            assert_eq!(allocate_in("b", own, service.clone()), owner);
            assert_eq!(allocate_in("c", own, service), other);
        }
    }

    #[test]
    fn a_mistyped_reservation_closes_the_pool_and_renumbers_nothing() {
        for own in [
            "namespace=",
            "namespace=A",
            "namespaces=a",
            "namespace: a",
            "namespace=a,b",
            "namespace=a b",
            "namespace=*",
        ] {
            assert!(
                allocate_in("a", own, from_own_pool()).contains("or namespace=NAME"),
                "{own}"
            );
            let requesting = service("s", "", json!({"loadBalancerIP": "10.0.0.2"}));
            assert!(
                allocate_in("c", own, requesting).contains("not in a pool"),
                "{own}"
            );
            assert_eq!(allocate_in("c", own, service("s", "", json!({}))), "[10.0.0.5]");
            assert_eq!(
                allocate_in("a", own, service("s", "10.0.0.2", json!({}))),
                "[10.0.0.2]"
            );
        }
    }
}
