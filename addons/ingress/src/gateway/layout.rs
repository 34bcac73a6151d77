//! Validates the listeners of one Gateway and of its ListenerSets, and groups them by port.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use keelson_client::Key;
use keelson_machinery::labels::Selector;

use super::objects::{Cluster, GROUP, Kind};
use super::problem::Problem;
use super::references::Grants;
use super::spec;
use super::tenant::Parent;
use crate::limits::gateway::PORTS_MAX;
use crate::routing::frontend::{self, ClientValidation, ListenerProtocol, Listeners, Transport};
use crate::routing::ownership::HostOwner;
use crate::routing::settings::Settings;

pub type Labels = BTreeMap<String, String>;

#[derive(PartialEq)]
pub struct Layout {
    /// The Gateway, and then its ListenerSets in order of precedence.
    pub groups: Vec<Group>,
    /// The position of each ListenerSet in `groups`.
    pub sets: HashMap<Key, usize>,
    /// Empty if the Gateway is refused.
    pub ports: BTreeMap<PortId, Port>,
    pub refusal: Option<Problem>,
    pub addresses: Vec<IpAddr>,
    pub client_certificate: Option<Result<Key, Problem>>,
    /// The namespaces that may use any host.
    pub exempt: HostOwner,
}

/// The listeners that one object declares, in the order of its spec.
#[derive(PartialEq)]
pub struct Group {
    pub parent: Arc<Parent>,
    pub listeners: Vec<Listener>,
}

#[derive(PartialEq)]
pub struct Listener {
    pub id: Listeners,
    pub namespaces: NamespaceRule,
    pub kinds: Vec<Kind>,
    pub invalid_kind: Option<Problem>,
    pub certificates: Vec<Result<Key, Problem>>,
    pub authorities: Vec<Result<Key, Problem>>,
    pub refusal: Option<Problem>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortId {
    pub number: u16,
    /// As a Service names it.
    pub protocol: &'static str,
}

#[derive(PartialEq)]
pub struct Port {
    pub transport: Transport,
    pub listeners: HashMap<String, frontend::Listener>,
}

#[derive(PartialEq)]
pub enum NamespaceRule {
    Only(String),
    Selected(Selector),
}

impl NamespaceRule {
    pub fn new(spec: &spec::Namespaces, own: &str) -> Self {
        match &*spec.from {
            "Same" => Self::Only(own.to_owned()),
            "All" => Self::Selected(Selector::everything()),
            "Selector" => Self::Selected(
                Selector::from_label_selector(&spec.selector).unwrap_or_else(|_| Selector::nothing()),
            ),
            _ => Self::Selected(Selector::nothing()),
        }
    }

    pub fn admits(&self, namespace: &str, labels: &Labels) -> bool {
        match self {
            Self::Only(own) => own == namespace,
            Self::Selected(selector) => selector.matches_by(|key| labels.get(key).map(String::as_str)),
        }
    }
}

impl PortId {
    pub fn of(listener: &spec::Listener) -> Self {
        Self {
            number: listener.port,
            protocol: if listener.protocol == "UDP" { "UDP" } else { "TCP" },
        }
    }
}

impl Group {
    pub fn listeners(&self) -> impl Iterator<Item = (&spec::Listener, &Listener)> {
        self.parent.spec.listeners.iter().zip(&self.listeners)
    }
}

impl Layout {
    /// `sets` are those that the Gateway allows, oldest first.
    pub fn new(
        gateway: &Arc<Parent>,
        class: Option<&Problem>,
        sets: &[Arc<Parent>],
        cluster: &dyn Cluster,
        settings: &Settings,
    ) -> Self {
        let (spec, namespace) = (&gateway.spec, gateway.object.namespace());
        let mut grants = Grants::new(cluster, Kind::Gateway, namespace);
        let addresses = addresses(&spec.addresses);
        let parameters = spec.infrastructure.parameters_ref.map(|_| no_parameters());
        let client_certificate = spec.tls.backend.client_certificate_ref.as_ref();
        let mut layout = Self {
            groups: Vec::new(),
            sets: sets.iter().map(|set| set.object.key()).zip(1..).collect(),
            ports: BTreeMap::new(),
            refusal: gateway
                .refusal
                .as_ref()
                .or(class)
                .cloned()
                .or(parameters)
                .or(addresses.clone().err()),
            addresses: addresses.unwrap_or_default(),
            client_certificate: client_certificate
                .map(|secret| grants.resolve(secret, "Secret", "InvalidClientCertificateRef")),
            exempt: HostOwner {
                namespace: namespace.to_owned(),
                guests: gateway.object.guests().into_iter().collect(),
            },
        };
        for parent in [gateway].into_iter().chain(sets) {
            let mut own_grants = Grants::new(cluster, parent.kind, parent.object.namespace());
            let mut listeners = Vec::new();
            for (index, declared) in parent.spec.listeners.iter().enumerate() {
                let id = Listeners {
                    parent: layout.groups.len(),
                    mask: 1 << index,
                };
                let mut listener = Listener::new(id, parent, declared, &mut own_grants);
                let validation = client_validation(spec, declared);
                let authorities = validation
                    .iter()
                    .flat_map(|validation| &validation.ca_certificate_refs);
                listener.authorities = authorities
                    .map(|map| grants.resolve(map, "ConfigMap", "InvalidCACertificateKind"))
                    .collect();
                listener.refusal = layout
                    .serve(parent, declared, &listener, validation, settings)
                    .err();
                listeners.push(listener);
            }
            layout.groups.push(Group {
                parent: parent.clone(),
                listeners,
            });
        }
        if layout.refusal.is_some() {
            layout.ports.clear();
        }
        layout
    }

    pub fn gateway(&self) -> &Parent {
        &self.groups[0].parent
    }

    /// Identifies a port in the record.
    pub fn record_id(&self, port: PortId) -> String {
        format!(
            "{}/{}/{}",
            self.gateway().object.uid(),
            port.protocol,
            port.number
        )
    }

    /// The listener that holds each hostname: of the earliest object that names it, one with TLS, on the lowest port.
    pub fn claims(&self) -> HashMap<String, frontend::Listener> {
        let mut named = Vec::from_iter(self.ports.values().flat_map(|port| port.listeners.values()));
        named.retain(|listener| !listener.hostname.is_empty());
        named.sort_by_key(|listener| (listener.id.parent, listener.protocol == ListenerProtocol::Http));
        let mut claims = HashMap::new();
        for listener in named {
            claims
                .entry(listener.hostname.clone())
                .or_insert_with(|| listener.clone());
        }
        claims
    }

    /// Adds a listener to its port. A conflict within one object has no winner; otherwise the earlier object wins.
    fn serve(
        &mut self,
        parent: &Parent,
        spec: &spec::Listener,
        listener: &Listener,
        validation: Option<&spec::ClientValidation>,
        settings: &Settings,
    ) -> Result<(), Problem> {
        let (id, protocol, namespace) = (PortId::of(spec), protocol(spec)?, parent.object.namespace());
        let transport = protocol.transport();
        let siblings = parent
            .spec
            .listeners
            .iter()
            .filter(|other| other.name != spec.name && PortId::of(other) == id);
        let siblings = siblings.filter_map(|other| {
            Some((
                self::protocol(other).ok()?.transport(),
                other.hostname == spec.hostname,
            ))
        });
        let earlier = self
            .ports
            .get(&id)
            .map(|port| (port.transport, port.listeners.contains_key(&spec.hostname)));
        // Once the port has a protocol, siblings with another one are refused and conflict with nothing.
        let siblings = siblings.filter(|(other, _)| earlier.is_none_or(|(taken, _)| taken == *other));
        let mut others = siblings.chain(earlier);
        if others.clone().any(|(other, _)| other != transport) {
            return Err(Problem::new(
                "ProtocolConflict",
                "Another listener has this port with another protocol",
            ));
        }
        if others.any(|(_, is_same_host)| is_same_host) {
            return Err(Problem::new(
                "HostnameConflict",
                "Another listener has this port and hostname",
            ));
        }
        let reservations = &settings.reservations;
        if namespace != self.exempt.namespace && !reservations.permits(&spec.hostname, namespace) {
            return Err(Problem::new(
                "HostnameConflict",
                "The hostname is reserved for other namespaces",
            ));
        }
        if earlier.is_none() && self.ports.len() == PORTS_MAX {
            return Err(Problem::new(
                "PortUnavailable",
                format_args!("A Gateway can have {PORTS_MAX} ports"),
            ));
        }
        let served = frontend::Listener {
            id: listener.id,
            namespace: namespace.to_owned(),
            hostname: spec.hostname.clone(),
            protocol,
            certificates: listener.certificates.iter().flatten().cloned().collect(),
            client_validation: validation.map(|validation| ClientValidation {
                authorities: listener.authorities.iter().flatten().cloned().collect(),
                is_required: !is_insecure(validation),
            }),
        };
        let port = self.ports.entry(id).or_insert_with(|| Port {
            transport,
            listeners: HashMap::new(),
        });
        port.listeners.insert(spec.hostname.clone(), served);
        Ok(())
    }
}

impl Listener {
    fn new(id: Listeners, parent: &Parent, spec: &spec::Listener, grants: &mut Grants) -> Self {
        let (possible, terminates): (&[Kind], _) = match protocol(spec) {
            Ok(ListenerProtocol::Http) => (&[Kind::HttpRoute, Kind::GrpcRoute], false),
            Ok(ListenerProtocol::Https) => (&[Kind::HttpRoute, Kind::GrpcRoute], true),
            Ok(ListenerProtocol::TlsPassthrough) => (&[Kind::TlsRoute], false),
            Ok(ListenerProtocol::TlsTerminate) => (&[Kind::TlsRoute], true),
            Ok(ListenerProtocol::Tcp) => (&[Kind::TcpRoute], false),
            Ok(ListenerProtocol::Udp) => (&[Kind::UdpRoute], false),
            Err(_) => (&[], false),
        };
        let named = &spec.allowed_routes.kinds;
        let is_kind = |name: &spec::Reference, kind: &Kind| name.group == GROUP && name.kind == kind.name();
        let invalid = named
            .iter()
            .find(|name| !possible.iter().any(|kind| is_kind(name, kind)));
        let secrets = spec.tls.certificate_refs.iter().filter(|_| terminates);
        let mut certificates =
            Vec::from_iter(secrets.map(|secret| grants.resolve(secret, "Secret", "InvalidCertificateRef")));
        if terminates && certificates.is_empty() {
            certificates.push(Err(Problem::new(
                "InvalidCertificateRef",
                "The listener needs tls.certificateRefs",
            )));
        }
        Self {
            id,
            namespaces: NamespaceRule::new(&spec.allowed_routes.namespaces, parent.object.namespace()),
            kinds: possible
                .iter()
                .copied()
                .filter(|kind| named.is_empty() || named.iter().any(|name| is_kind(name, kind)))
                .collect(),
            invalid_kind: invalid.map(|name| {
                Problem::new(
                    "InvalidRouteKinds",
                    format_args!("Protocol {} does not support {}", spec.protocol, name.kind),
                )
            }),
            certificates,
            authorities: Vec::new(),
            refusal: None,
        }
    }
}

fn protocol(spec: &spec::Listener) -> Result<ListenerProtocol, Problem> {
    Ok(match &*spec.protocol {
        "HTTP" => ListenerProtocol::Http,
        "HTTPS" => ListenerProtocol::Https,
        "TLS" if spec.tls.mode == "Passthrough" => ListenerProtocol::TlsPassthrough,
        "TLS" => ListenerProtocol::TlsTerminate,
        "TCP" => ListenerProtocol::Tcp,
        "UDP" => ListenerProtocol::Udp,
        other => {
            return Err(Problem {
                reason: "UnsupportedProtocol",
                ..Problem::unsupported("protocol", other)
            });
        }
    })
}

fn client_validation<'a>(
    gateway: &'a spec::Parent,
    listener: &spec::Listener,
) -> Option<&'a spec::ClientValidation> {
    let frontend = &gateway.tls.frontend;
    let own = frontend.per_port.iter().find(|entry| entry.port == listener.port);
    own.map_or(&frontend.default, |entry| &entry.tls)
        .validation
        .as_ref()
        .filter(|_| listener.protocol == "HTTPS")
}

pub fn is_insecure(validation: &spec::ClientValidation) -> bool {
    validation.mode == "AllowInsecureFallback"
}

pub fn no_parameters() -> Problem {
    Problem::new("InvalidParameters", "parametersRef is not supported; remove it")
}

/// An entry without a value leaves the choice to the load balancer.
fn addresses(specs: &[spec::TypedValue]) -> Result<Vec<IpAddr>, Problem> {
    let unsupported = |what, value| Problem {
        reason: "UnsupportedAddress",
        ..Problem::unsupported(what, value)
    };
    if let Some(other) = specs.iter().find(|spec| spec.r#type != "IPAddress") {
        return Err(unsupported("address type", &other.r#type));
    }
    let values = specs
        .iter()
        .map(|spec| &spec.value)
        .filter(|value| !value.is_empty());
    values
        .map(|value| value.parse().map_err(|_| unsupported("address", value)))
        .collect()
}
