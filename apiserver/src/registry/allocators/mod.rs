//! Allocates cluster IPs (one IPAddress object each) and node ports (one bitmap in the store).
//!
//! Both are reserved in the store before the Service is written, so two servers cannot allocate the same one. A failed write
//! releases them, and `repair` releases those leaked by a crash.

pub mod cluster_ip;
pub mod node_port;
pub mod repair;

use keelson_machinery::{FieldErrors, GroupKind, Path, Status, Value, meta};

use crate::options::{Options, port_range};
use crate::registry::Backend;
use crate::storage::keys::Keys;
use cluster_ip::{AddressError, ClusterIps};
use node_port::{NodePorts, PortError};

/// Where Services are stored.
pub const SERVICES: &str = "services/specs";

/// The allocators.
#[derive(Debug)]
pub struct Allocators {
    pub ips: ClusterIps,
    pub ports: NodePorts,
}

/// What one write took, and what it gives up. Whoever decides on the write hands it on with the decision, and whoever
/// carries that out settles it: until then nobody knows which of the two the stored Service holds.
#[derive(Debug, Default)]
#[must_use]
pub struct Reservation {
    pub(super) taken: Held,
    pub(super) given_up: Held,
}

/// Addresses and ports.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Held {
    pub ips: Vec<String>,
    pub ports: Vec<u16>,
}

impl Held {
    /// The allocations of a Service.
    pub fn by(service: &Value) -> Self {
        let spec = &service["spec"];
        let ips = spec["clusterIPs"].as_array().into_iter().flatten();
        let ports = spec["ports"].as_array().into_iter().flatten();
        let mut held = Self {
            ips: ips
                .filter_map(Value::as_str)
                .filter(|ip| *ip != "None" && !ip.is_empty())
                .map(str::to_owned)
                .collect(),
            ports: ports
                .map(|port| &port["nodePort"])
                .chain(std::iter::once(&spec["healthCheckNodePort"]))
                .filter_map(Value::as_u64)
                .filter_map(|port| u16::try_from(port).ok())
                .filter(|port| *port != 0)
                .collect(),
        };
        held.ports.sort_unstable();
        held.ports.dedup();
        held
    }

    pub(super) fn without(&self, other: &Self) -> Self {
        Self {
            ips: self
                .ips
                .iter()
                .filter(|ip| !other.ips.contains(ip))
                .cloned()
                .collect(),
            ports: self
                .ports
                .iter()
                .filter(|port| !other.ports.contains(port))
                .copied()
                .collect(),
        }
    }

    pub(super) async fn give_back(&self, backend: &Backend) {
        for ip in &self.ips {
            if let Err(error) = backend.allocators.ips.release(backend, ip).await {
                tracing::warn!(ip, %error, "cannot release a cluster IP; the repair loop will retry");
            }
        }
        if !self.ports.is_empty()
            && let Err(error) = backend.allocators.ports.release(backend, &self.ports).await
        {
            tracing::warn!(ports = ?self.ports, %error, "cannot release node ports; the repair loop will retry");
        }
    }
}

impl Reservation {
    /// There is no write.
    pub async fn release(self, backend: &Backend) {
        self.taken.give_back(backend).await;
    }
}

impl Allocators {
    /// # Errors
    /// A range that is none.
    pub fn new(options: &Options, keys: &Keys) -> anyhow::Result<Self> {
        let range = port_range(&options.services.service_node_port_range).map_err(anyhow::Error::msg)?;
        Ok(Self {
            ips: ClusterIps::new(&options.services.service_cluster_ip_range)?,
            ports: NodePorts::new(range, keys.other("ranges/servicenodeports")),
        })
    }

    /// Releases the allocations of a deleted Service.
    pub async fn after_delete(&self, backend: &Backend, json: &[u8]) {
        if let Ok(service) = serde_json::from_slice::<Value>(json) {
            Held::by(&service).give_back(backend).await;
        }
    }

    pub(super) async fn give(
        &self,
        backend: &Backend,
        service: &mut Value,
        before: &Held,
        dry_run: bool,
    ) -> Result<Reservation, Status> {
        let mut reservation = Reservation::default();
        match self
            .try_give(backend, service, before, dry_run, &mut reservation.taken)
            .await
        {
            Ok(Ok(())) => Ok(reservation),
            Ok(Err(refused)) => {
                reservation.release(backend).await;
                Err(refused.status(service))
            }
            Err(status) => {
                reservation.release(backend).await;
                Err(status)
            }
        }
    }

    async fn try_give(
        &self,
        backend: &Backend,
        service: &mut Value,
        before: &Held,
        dry_run: bool,
        taken: &mut Held,
    ) -> Result<Result<(), Refused>, Status> {
        if needs_ips(&service["spec"])
            && let Err(why) = self.ips.allocate(backend, service, before, dry_run, taken).await
        {
            return Ok(Err(Refused::Ip(why)));
        }
        if !needs_ports(&service["spec"]) {
            return Ok(Ok(()));
        }
        for (index, port) in service["spec"]["ports"]
            .as_array()
            .into_iter()
            .flatten()
            .enumerate()
        {
            if let Some(number) = port["nodePort"]
                .as_i64()
                .filter(|number| u16::try_from(*number).is_err())
            {
                return Ok(Err(Refused::Port(index, number, self.ports.out_of_range())));
            }
        }
        let given = self
            .ports
            .allocate(backend, service, before, dry_run, taken)
            .await?;
        Ok(given.map_err(|error| match error {
            PortError::Exhausted(_) => Refused::NoFreePort,
            PortError::Refused((index, port, why)) => Refused::Port(index, port.into(), why),
        }))
    }
}

/// A failed allocation.
enum Refused {
    Ip(AddressError),
    NoFreePort,
    Port(usize, i64, String),
}

impl Refused {
    fn status(self, service: &Value) -> Status {
        let mut errors = FieldErrors::default();
        let spec = Path::new("spec");
        match self {
            // The Service itself is valid when a range is exhausted.
            Self::NoFreePort => return Status::internal(node_port::EXHAUSTED),
            Self::Ip(error @ (AddressError::Exhausted | AddressError::Store(_))) => {
                return Status::internal(error.to_string());
            }
            Self::Ip(AddressError::Refused(why)) => errors.invalid(
                &spec.child("clusterIPs"),
                service["spec"]["clusterIPs"].clone(),
                why,
            ),
            Self::Port(index, port, why) if service["spec"]["ports"].get(index).is_none() => {
                return Status::internal(format!(
                    "failed to allocate requested HealthCheck NodePort {port}: {why}"
                ));
            }
            Self::Port(index, port, why) => {
                errors.invalid(&spec.child("ports").index(index).child("nodePort"), port, why);
            }
        }
        Status::invalid(&GroupKind::new("", "Service"), meta::name(service), &errors)
    }
}

fn needs_ips(spec: &Value) -> bool {
    let headless = spec["clusterIPs"].get(0).is_some_and(|ip| ip == "None") || spec["clusterIP"] == "None";
    spec["type"] != "ExternalName" && !headless
}

fn needs_ports(spec: &Value) -> bool {
    spec["type"] == "NodePort" || spec["type"] == "LoadBalancer"
}

fn needs_health_check(spec: &Value) -> bool {
    spec["type"] == "LoadBalancer" && spec["externalTrafficPolicy"] == "Local"
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_service_holds_its_addresses_and_ports() {
        let service = json!({"spec": {
            "clusterIPs": ["10.0.0.1"], "healthCheckNodePort": 31000,
            "ports": [{"nodePort": 30001}, {"nodePort": 30001}, {"port": 80}],
        }});
        let held = Held::by(&service);
        assert_eq!(
            (held.ips.as_slice(), held.ports.as_slice()),
            (&["10.0.0.1".to_owned()][..], &[30001, 31000][..])
        );
        assert_eq!(
            Held::by(&json!({"spec": {"clusterIPs": ["None"]}})),
            Held::default()
        );
        assert_eq!(held.without(&held), Held::default());
    }

    #[test]
    fn only_a_refused_request_makes_a_service_invalid() {
        for (refused, code) in [
            (Refused::NoFreePort, 500),
            (Refused::Ip(AddressError::Exhausted), 500),
            (Refused::Ip(AddressError::Store("timed out".to_owned())), 500),
            (Refused::Ip(AddressError::Refused("taken".to_owned())), 422),
        ] {
            assert_eq!(refused.status(&json!({})).code, code);
        }
    }
}
