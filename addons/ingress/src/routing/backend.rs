//! Resolves a Service port to the addresses of its pods.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::Key;
use parking_lot::RwLock;
use rustls::pki_types::ServerName;
use sha2::{Digest, Sha256};

use super::proxy_ports::{ProxyPorts, is_own};
pub use super::proxy_ports::{SERVICE_LABEL, service_of};
use super::quota::{Exceeded, Held, Resource, Usage};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Name(String),
    Number(i32),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Protocol {
    pub http2: bool,
    pub tls: bool,
}

impl Protocol {
    /// From an `appProtocol` or the `backend-protocol` annotation.
    pub fn named(name: &str) -> Option<Self> {
        let (http2, tls) = match name.to_ascii_lowercase().trim_start_matches("kubernetes.io/") {
            "http" | "ws" => (false, false),
            "https" | "wss" => (false, true),
            "grpc" | "h2c" => (true, false),
            "grpcs" => (true, true),
            _ => return None,
        };
        Some(Self { http2, tls })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    #[error("does not exist")]
    NoService,
    #[error("has no {0} port {1}")]
    NoPort(&'static str, String),
    #[error("needs a ReferenceGrant in its namespace")]
    NotPermitted,
    /// The proxy runs in the node's network, where a name could lead to the node's private services.
    #[error("has type ExternalName, which is not supported")]
    ExternalName,
    #[error("leads back to the proxy, which could make requests loop")]
    Loop,
    #[error("has no ready endpoints")]
    NoEndpoints,
    #[error("is ignored: {0}")]
    Quota(#[from] Exceeded),
}

pub struct Endpoints {
    /// Never empty.
    pub addresses: Vec<SocketAddr>,
    pub protocol: Protocol,
    /// Whether they are ports of the proxy itself, so that a request to them counts as a hop.
    pub is_proxy: bool,
    service_port: i32,
    ids: OnceLock<Vec<u64>>,
}

impl Endpoints {
    pub fn new(addresses: Vec<SocketAddr>, service_port: i32, protocol: Protocol) -> Option<Self> {
        (!addresses.is_empty()).then(|| Self {
            addresses,
            protocol,
            is_proxy: false,
            service_port,
            ids: OnceLock::new(),
        })
    }

    /// One for each address. They are the same on every node and in every release, because cookies hold them.
    pub fn ids(&self) -> &[u64] {
        let id = |address: &SocketAddr| hash(address.to_string().as_bytes());
        self.ids.get_or_init(|| self.addresses.iter().map(id).collect())
    }

    /// Rendezvous hashing: a key moves only to a new endpoint, or away from a removed one.
    pub fn position_for(&self, key: &[u8]) -> usize {
        let key = hash(key);
        let score = |id: u64| {
            let product = u128::from(id ^ key) * 0x9e37_79b9_7f4a_7c15;
            ((product >> 64) as u64 ^ product as u64).wrapping_mul(0xbf58_476d_1ce4_e5b9)
        };
        let best = self.ids().iter().enumerate().max_by_key(|(_, id)| score(**id));
        best.map_or(0, |(position, _)| position)
    }
}

fn hash(bytes: &[u8]) -> u64 {
    Sha256::digest(bytes)
        .iter()
        .fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// How a backend's certificate is checked.
#[derive(Debug)]
pub enum Verification {
    /// The policy cannot be enforced, so no connection is made.
    Impossible,
    Required {
        server_name: ServerName<'static>,
        /// ConfigMaps. Without any, the node's CAs apply.
        authorities: Vec<Key>,
        /// The certificate must have one of them.
        names: Vec<SubjectName>,
    },
}

#[derive(Clone, Debug)]
pub enum SubjectName {
    Host(String),
    Uri(String),
}

pub struct Backend {
    pub service: Key,
    port: Port,
    /// As a Service names it.
    pub transport: &'static str,
    /// Whether it may be the Service of a Gateway or of the ingress. Only a request that counts its hops can go there.
    pub may_be_proxy: bool,
    /// From its BackendTLSPolicy. Like the endpoints, it changes without a new route.
    pub verification: RwLock<Option<Arc<Verification>>>,
    endpoints: RwLock<Result<Arc<Endpoints>, BackendError>>,
    turn: AtomicUsize,
}

impl Backend {
    pub fn new(service: Key, port: Port) -> Self {
        Self {
            service,
            port,
            transport: "TCP",
            may_be_proxy: false,
            verification: None.into(),
            endpoints: RwLock::new(Err(BackendError::NoService)),
            turn: AtomicUsize::new(0),
        }
    }

    pub fn endpoints(&self) -> Result<Arc<Endpoints>, BackendError> {
        self.endpoints.read().clone()
    }

    /// Whether it is this port of the Service. Without endpoints, a named port may be any.
    pub fn may_be_port(&self, number: u16) -> bool {
        match self.port {
            Port::Number(own) => own == i32::from(number),
            Port::Name(_) => self
                .endpoints()
                .ok()
                .is_none_or(|found| found.service_port == i32::from(number)),
        }
    }

    /// Advances the round-robin counter.
    pub fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    pub fn update(&self, service: Option<&Service>, slices: &[Arc<EndpointSlice>]) {
        let resolved = self.resolve(service, slices).map(Arc::new);
        *self.endpoints.write() = resolved;
    }

    pub fn fail(&self, error: BackendError) {
        *self.endpoints.write() = Err(error);
    }

    pub fn is_permitted(&self) -> bool {
        !matches!(*self.endpoints.read(), Err(BackendError::NotPermitted))
    }

    pub fn port_of<'a>(&self, service: &'a Service) -> Result<&'a ServicePort, BackendError> {
        let spec = service.spec.as_ref().ok_or(BackendError::NoService)?;
        if spec.type_.as_deref() == Some("ExternalName") {
            return Err(BackendError::ExternalName);
        }
        let mut ports = spec
            .ports
            .iter()
            .flatten()
            .filter(|port| port.protocol.as_deref().unwrap_or("TCP") == self.transport);
        let port = match &self.port {
            Port::Name(name) => ports
                .find(|port| port.name.as_ref() == Some(name))
                .ok_or_else(|| name.clone()),
            Port::Number(number) => ports
                .find(|port| port.port == *number)
                .ok_or_else(|| number.to_string()),
        };
        port.map_err(|name| BackendError::NoPort(self.transport, name))
    }

    fn resolve(
        &self,
        service: Option<&Service>,
        slices: &[Arc<EndpointSlice>],
    ) -> Result<Endpoints, BackendError> {
        let service = service.ok_or(BackendError::NoService)?;
        let port = self.port_of(service)?;
        // A dual-stack pod is listed once per family, and may listen on the primary one only.
        let primary = service
            .spec
            .as_ref()
            .and_then(|spec| spec.ip_families.as_ref()?.first());
        let primary = primary.map_or("IPv4", String::as_str);
        let addresses = [primary, "IPv4", "IPv6"]
            .into_iter()
            .map(|family| addresses(slices, family, port.name.as_deref().unwrap_or_default()))
            .find(|addresses| !addresses.is_empty());
        let protocol = port.app_protocol.as_deref().and_then(Protocol::named);
        let mut endpoints = Endpoints::new(
            addresses.unwrap_or_default(),
            port.port,
            protocol.unwrap_or_default(),
        )
        .ok_or(BackendError::NoEndpoints)?;
        endpoints.is_proxy = is_own(service);
        Ok(endpoints)
    }
}

/// Updates the backends of one namespace, as far as its limit on endpoints allows.
pub fn update_all<'a>(
    backends: impl Iterator<Item = &'a Arc<Backend>>,
    services: &Held<Service>,
    slices: &Held<EndpointSlice>,
    proxy: &ProxyPorts,
    limit_factor: usize,
) {
    let mut by_service: HashMap<_, (Vec<_>, usize)> = HashMap::new();
    for slice in &slices.objects {
        let (slices, size) = by_service.entry(service_of(slice)).or_default();
        slices.push(slice.clone());
        *size += 1 + slice.ports.as_ref().map_or(0, Vec::len) + slice.endpoints.as_ref().map_or(0, Vec::len);
    }
    let mut usage = Usage::new(limit_factor);
    for backend in backends {
        let name = Some(&backend.service.name);
        let service = services.get(&backend.service.name);
        let (own, size) = by_service
            .get(&name)
            .map_or((&[][..], 0), |(own, size)| (own, *size));
        let size = size
            + service
                .and_then(|service| service.spec.as_ref()?.ports.as_ref())
                .map_or(0, Vec::len);
        if let Err(exceeded) = usage.plus(Resource::Endpoints, size).map(|sum| usage = sum) {
            backend.fail(exceeded.into());
            continue;
        }
        // Other endpoints at the proxy would reach a Gateway without its namespace's ReferenceGrant.
        let is_hop = backend.may_be_proxy
            && service.is_some_and(is_own)
            && own.iter().all(|slice| is_own(slice.as_ref()));
        if let Some(port) = service.and_then(|service| backend.port_of(service).ok())
            && !is_hop
            && (service.is_some_and(is_own)
                || own
                    .iter()
                    .any(|slice| proxy.is_in(slice, port.name.as_deref().unwrap_or_default())))
        {
            backend.fail(BackendError::Loop);
            continue;
        }
        backend.update(service, own);
        let omitted = match backend.endpoints() {
            Err(BackendError::NoService) => services.overflow.as_ref().map(|overflow| overflow.exceeded),
            Err(BackendError::NoEndpoints) => slices.overflow.as_ref().map(|overflow| overflow.exceeded),
            _ => None,
        };
        if let Some(exceeded) = omitted {
            backend.fail(exceeded.into());
        }
    }
}

/// The ready endpoints, or else the terminating ones that still serve.
fn addresses(slices: &[Arc<EndpointSlice>], family: &str, port_name: &str) -> Vec<SocketAddr> {
    let (mut ready, mut serving) = (BTreeSet::new(), BTreeSet::new());
    for slice in slices.iter().filter(|slice| slice.address_type == family) {
        let port = slice
            .ports
            .iter()
            .flatten()
            .find(|port| port.name.as_deref().unwrap_or_default() == port_name);
        let Some(port) = port.and_then(|port| u16::try_from(port.port?).ok()) else {
            continue;
        };
        for endpoint in slice.endpoints.iter().flatten() {
            let address = endpoint
                .addresses
                .first()
                .and_then(|ip| Some(SocketAddr::new(ip.parse().ok()?, port)));
            let conditions = endpoint.conditions.clone().unwrap_or_default();
            if conditions.ready != Some(false) {
                ready.extend(address);
            } else if conditions.serving == Some(true) {
                serving.extend(address);
            }
        }
    }
    Vec::from_iter(if ready.is_empty() { serving } else { ready })
}
