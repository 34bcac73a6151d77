//! Decides which Service gets a port on the nodes. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use keelson_client::Key;
use keelson_rules::node_balancer::{Grant, NAMESPACE_PORTS_MAX, Port};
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

    fn wanted_by(&self, service: &Service) -> Result<BTreeSet<Port>, Refusal> {
        ports_of(service).map(|port| self.check(port)).collect()
    }

    /// All ports of `service`, or none. A port stays with the Service that has it, and a free one goes to the oldest.
    pub(super) fn plan(&self, service: &Service, rivals: &[Arc<Service>]) -> Result<BTreeSet<Port>, Refusal> {
        let (own_key, wanted) = (Key::of(service), self.wanted_by(service)?);
        let others = rivals
            .iter()
            .map(|rival| &**rival)
            .filter(|rival| Key::of(*rival) != own_key);
        let mut claims =
            Vec::from_iter(others.filter_map(|rival| Some((rival, self.wanted_by(rival).ok()?))));
        claims.push((service, wanted.clone()));
        claims.sort_by_cached_key(|(one, _)| (one.creation_timestamp(), Key::of(*one)));
        let mut owners = Owners::default();
        for (one, ports) in &claims {
            owners.take(one, Grant::of(one).unwrap_or_default().ports.intersection(ports));
        }
        for (one, ports) in claims.iter().take_while(|(one, _)| Key::of(*one) != own_key) {
            if owners.admit(one, ports).is_ok() {
                owners.take(one, ports.iter());
            }
        }
        owners.admit(service, &wanted).map(|()| wanted)
    }
}

#[derive(Default)]
struct Owners {
    by_port: BTreeMap<Port, Key>,
    counts: BTreeMap<Option<String>, usize>,
}

impl Owners {
    fn take<'a>(&mut self, service: &Service, ports: impl Iterator<Item = &'a Port>) {
        for port in ports {
            self.by_port.entry(*port).or_insert_with(|| {
                *self.counts.entry(service.namespace()).or_default() += 1;
                Key::of(service)
            });
        }
    }

    fn admit(&self, service: &Service, ports: &BTreeSet<Port>) -> Result<(), Refusal> {
        let (key, mut new) = (Key::of(service), 0);
        for port in ports {
            match self.by_port.get(port) {
                Some(owner) if *owner != key => return Err(Refusal::Taken(*port)),
                Some(_) => {}
                None => new += 1,
            }
        }
        let in_namespace = self.counts.get(&service.namespace()).copied().unwrap_or(0);
        let fits = in_namespace + new <= NAMESPACE_PORTS_MAX && self.by_port.len() + new <= CLUSTER_PORTS_MAX;
        if new == 0 || fits {
            Ok(())
        } else {
            Err(Refusal::TooMany)
        }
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
        services
            .each_ref()
            .map(|service| offer.plan(service, services).err())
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
            // The refused Service also gives up the port that it had.
            let services = [service(2020, &[80, port], "80/TCP"), service(2021, &[80], "")];
            assert_eq!(refusals(&services), [Some(expected), None]);
        }
    }

    #[test]
    fn a_port_stays_with_its_holder_and_otherwise_goes_to_the_oldest() {
        let taken = || Some(Refusal::Taken(tcp(80)));
        for (older, younger, expected) in [
            ("", "", [None, taken()]),
            ("80/TCP", "80/TCP", [None, taken()]),
            ("81/TCP", "80/TCP", [taken(), None]),
        ] {
            assert_eq!(
                refusals(&[service(2020, &[80], older), service(2021, &[80], younger)]),
                expected
            );
        }
        let chain = [
            service(2020, &[80], ""),
            service(2021, &[80, 81], ""),
            service(2022, &[81], ""),
        ];
        assert_eq!(refusals(&chain), [None, taken(), None]);
    }

    #[test]
    fn limits_the_ports_of_a_namespace() {
        let services = [
            service(2020, &Vec::from_iter(1000..1100), ""),
            service(2021, &[80], ""),
        ];
        assert_eq!(refusals(&services), [None, Some(Refusal::TooMany)]);
    }
}
