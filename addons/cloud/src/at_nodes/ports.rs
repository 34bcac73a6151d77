//! Decides which Service gets a port on the nodes. No I/O.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use keelson_client::Key;
use keelson_rules::node_balancer::{Grant, NAMESPACE_PORTS_MAX, Port, SOURCE_RANGES_MAX};
use kube::ResourceExt;

/// The granted ports of all Services. A node compares each new connection to its addresses with all of them.
const CLUSTER_PORTS_MAX: usize = 2000;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("port {0} of the nodes is reserved for {1}; choose another port, or define an address pool")]
    Reserved(Port, &'static str),
    #[error(
        "port {0} of the nodes is used by the ingress; use an Ingress or another port, or define an address pool"
    )]
    Ingress(Port),
    #[error(
        "port {0} of the nodes is used by another Service; choose another port, or define an address pool"
    )]
    Taken(Port),
    #[error("port {0} is not among the load balancer's --node-address-ports")]
    NotAllowed(Port),
    #[error("only TCP and UDP are served at the nodes' addresses; define an address pool")]
    Protocol,
    #[error(
        "the nodes serve at most {NAMESPACE_PORTS_MAX} ports of a namespace, and {CLUSTER_PORTS_MAX} in all"
    )]
    TooMany,
    #[error("the nodes serve no Service with more than {SOURCE_RANGES_MAX} loadBalancerSourceRanges")]
    TooManyRanges,
    #[error(
        "another implementation changes status.loadBalancer; set --node-address-ports=none to leave Services to it"
    )]
    Contested,
}

/// The ports that Services may have, apart from other Services' claims.
pub(super) struct Offer<'a> {
    pub allowed: &'a [RangeInclusive<u16>],
    pub of_ingress: BTreeSet<Port>,
}

/// `None` for a port that is neither TCP nor UDP.
pub(super) fn ports_of(service: &Service) -> impl Iterator<Item = Option<Port>> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| {
        Port::new(
            u16::try_from(port.port).ok()?,
            port.protocol.as_deref().unwrap_or("TCP"),
        )
    })
}

impl Offer<'_> {
    fn check(&self, port: Option<Port>) -> Result<Port, Refusal> {
        let port = port.ok_or(Refusal::Protocol)?;
        match port.reserved_for() {
            Some(purpose) => Err(Refusal::Reserved(port, purpose)),
            None if self.of_ingress.contains(&port) => Err(Refusal::Ingress(port)),
            None if self.allowed.iter().any(|range| range.contains(&port.number)) => Ok(port),
            None => Err(Refusal::NotAllowed(port)),
        }
    }

    /// All ports of `service`, or none. A port stays with the Service that has it.
    ///
    /// `holders` gives the Services that have one port, or any. Those that only wait cost nothing here.
    pub(super) fn plan(
        &self,
        service: &Service,
        holders: impl Fn(Option<Port>) -> Vec<Arc<Service>>,
    ) -> Result<BTreeSet<Port>, Refusal> {
        let ranges = service
            .spec
            .as_ref()
            .and_then(|spec| spec.load_balancer_source_ranges.as_ref());
        if ranges.is_some_and(|ranges| ranges.len() > SOURCE_RANGES_MAX) {
            return Err(Refusal::TooManyRanges);
        }
        let wanted = ports_of(service)
            .map(|port| self.check(port))
            .collect::<Result<BTreeSet<_>, _>>()?;
        let (key, own) = (Key::of(service), Grant::of(service).unwrap_or_default().ports);
        let others = |port: Option<Port>| {
            let mut found = holders(port);
            found.retain(|holder| Key::of(&**holder) != key);
            found
        };
        let seniority = |one: &Service| (one.creation_timestamp(), Key::of(one));
        for port in &wanted {
            // A late cache can let two Services have a port. The older keeps it.
            let wins = |other: &Arc<Service>| !own.contains(port) || seniority(other) < seniority(service);
            if others(Some(*port)).iter().any(wins) {
                return Err(Refusal::Taken(*port));
            }
        }
        if wanted.is_subset(&own) {
            return Ok(wanted);
        }
        let (mut in_namespace, mut in_cluster) = (wanted.len(), wanted.len());
        for other in others(None) {
            let count = Grant::recorded(&other).unwrap_or_default().ports.len();
            in_cluster += count;
            if other.metadata.namespace == service.metadata.namespace {
                in_namespace += count;
            }
        }
        if in_namespace > NAMESPACE_PORTS_MAX || in_cluster > CLUSTER_PORTS_MAX {
            return Err(Refusal::TooMany);
        }
        Ok(wanted)
    }
}

#[cfg(test)]
mod tests {
    use keelson_rules::node_balancer::CONDITION;
    use serde_json::{Value, from_value, json};

    use super::*;

    fn service(year: u16, ports: &[u16], granted: &str) -> Arc<Service> {
        let time = format!("{year}-01-01T00:00:00Z");
        let ports = Value::from_iter(ports.iter().map(|port| json!({"port": port})));
        let condition = json!({"type": CONDITION, "status": "True", "reason": "Granted", "message": granted,
            "lastTransitionTime": time});
        let metadata =
            json!({"namespace": "ns", "name": format!("s{}", 3000 - year), "creationTimestamp": time});
        let service = json!({"metadata": metadata, "spec": {"type": "LoadBalancer", "ports": ports},
            "status": {"conditions": [condition]}});
        Arc::new(from_value(service).unwrap())
    }

    fn refusals<const N: usize>(services: &[Arc<Service>; N]) -> [Option<Refusal>; N] {
        let offer = Offer {
            allowed: &[1..=100, 443..=9999],
            of_ingress: [tcp(443)].into(),
        };
        let holders = |port: Option<Port>| {
            let mut found = services.to_vec();
            found.retain(|one| {
                let held = Grant::of(one).unwrap().ports;
                port.is_none_or(|port| held.contains(&port))
            });
            found
        };
        services
            .each_ref()
            .map(|service| offer.plan(service, holders).err())
    }

    fn tcp(number: u16) -> Port {
        Port {
            number,
            is_udp: false,
        }
    }

    #[test]
    fn refuses_ports_that_are_not_on_offer() {
        for (port, expected) in [
            (22, Refusal::Reserved(tcp(22), "SSH")),
            (6443, Refusal::Reserved(tcp(6443), "the API server")),
            (443, Refusal::Ingress(tcp(443))),
            (200, Refusal::NotAllowed(tcp(200))),
        ] {
            assert_eq!(
                refusals(&[service(2020, &[80, port], "80/TCP")]),
                [Some(expected)]
            );
        }
    }

    #[test]
    fn a_port_stays_with_its_oldest_holder() {
        let taken = || Some(Refusal::Taken(tcp(80)));
        for (older, younger, expected) in [
            ("80/TCP", "", [None, taken()]),
            ("80/TCP", "80/TCP", [None, taken()]),
            ("81/TCP", "80/TCP", [taken(), None]),
        ] {
            assert_eq!(
                refusals(&[service(2020, &[80], older), service(2021, &[80], younger)]),
                expected
            );
        }
    }

    #[test]
    fn looks_only_at_its_own_ports_unless_it_gains_one() {
        let offer = Offer {
            allowed: &[80..=81, 443..=444],
            of_ingress: BTreeSet::new(),
        };
        let holder = service(2020, &[80], "80/TCP");
        let holders = |port: Option<Port>| {
            assert_eq!(port, Some(tcp(80)));
            vec![holder.clone()]
        };
        assert_eq!(offer.plan(&holder, holders), Ok([tcp(80)].into()));
        assert_eq!(
            offer.plan(&service(2021, &[80], ""), holders),
            Err(Refusal::Taken(tcp(80)))
        );
    }

    #[test]
    fn limits_the_source_ranges() {
        for (count, expected) in [
            (SOURCE_RANGES_MAX, None),
            (SOURCE_RANGES_MAX + 1, Some(Refusal::TooManyRanges)),
        ] {
            let mut one = Arc::unwrap_or_clone(service(2020, &[80], "80/TCP"));
            one.spec.as_mut().unwrap().load_balancer_source_ranges =
                Some(vec!["10.0.0.0/8".to_owned(); count]);
            assert_eq!(refusals(&[Arc::new(one)]), [expected]);
        }
    }

    #[test]
    fn limits_the_ports_of_a_namespace() {
        let numbers = Vec::from_iter(1000..1100);
        let granted = Vec::from_iter(numbers.iter().map(|number| tcp(*number).to_string()));
        let services = [
            service(2021, &numbers, &granted.join(" ")),
            service(2020, &[80], ""),
        ];
        assert_eq!(refusals(&services), [None, Some(Refusal::TooMany)]);
    }
}
