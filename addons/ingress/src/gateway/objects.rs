//! The kinds of the Gateway API, and the form in which their objects are cached.

use std::borrow::Cow;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::Key;
use kube::api::ObjectMeta;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::routing::ownership::{Guests, SHARE_ANNOTATION};
use crate::routing::protection::{OWN_PREFIX, is_restriction};
use crate::routing::proxy_ports::ProxyPorts;
use crate::routing::quota::Held;
use crate::routing::route::Source;

pub const GROUP: &str = "gateway.networking.k8s.io";

/// Read access to the caches, by namespace.
pub trait Cluster {
    fn objects(&self, kind: Kind, namespace: &str) -> Held<Object>;
    fn services(&self, namespace: &str) -> Held<Service>;
    fn slices(&self, namespace: &str) -> Held<EndpointSlice>;
    fn proxy_ports(&self) -> Arc<ProxyPorts>;
    fn namespace(&self, name: &str) -> Option<Arc<Namespace>>;
    /// A ConfigMap in the add-on's namespace.
    fn record(&self, name: &str) -> Option<Arc<ConfigMap>>;
}

/// Text is smaller than a tree, and an object that does not fit our types cannot break the watch of the others.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JsonText(pub Box<str>);

impl<'de> Deserialize<'de> for JsonText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(
            serde_json::Value::deserialize(deserializer)?.to_string().into(),
        ))
    }
}

impl JsonText {
    /// Text that the standard CRDs do not allow reads as an empty value, which serves nothing.
    pub fn parse<T: DeserializeOwned + Default>(&self) -> T {
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct Object {
    pub metadata: ObjectMeta,
    pub spec: JsonText,
    pub status: JsonText,
}

impl Object {
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub fn key(&self) -> Key {
        Key::new(self.namespace(), self.name())
    }

    /// In a conflict, the lesser value wins.
    pub fn seniority(&self) -> (Option<Timestamp>, &str, &str) {
        (
            self.metadata.creation_timestamp.as_ref().map(|time| time.0),
            self.namespace(),
            self.name(),
        )
    }

    /// Whether only the status differs.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let (a, b) = (&self.metadata, &other.metadata);
        (&a.uid, a.generation, &a.annotations) == (&b.uid, b.generation, &b.annotations)
    }

    /// The annotations that set options, without their prefix.
    pub fn options(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self
            .metadata
            .annotations
            .iter()
            .flatten()
            .filter(|(key, _)| *key != SHARE_ANNOTATION);
        all.filter_map(|(key, value)| Some((key.strip_prefix(OWN_PREFIX)?, value.trim())))
    }

    pub fn has_restriction(&self) -> bool {
        self.options().any(|(name, value)| is_restriction(name, value))
    }

    /// The namespaces, or `*`, that may also use its hosts.
    pub fn guests(&self) -> Option<Guests> {
        let list = self.metadata.annotations.as_ref()?.get(SHARE_ANNOTATION)?;
        Some(Guests::parse(list))
    }
}

impl Source for Object {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

/// One type serves all kinds, so each cache is told which one to watch.
impl kube::Resource for Object {
    type DynamicType = Kind;
    type Scope = NamespaceResourceScope;

    fn kind(kind: &Kind) -> Cow<'_, str> {
        kind.name().into()
    }

    fn group(_: &Kind) -> Cow<'_, str> {
        GROUP.into()
    }

    /// Releases before 1.5 serve ReferenceGrant only as v1beta1.
    fn version(kind: &Kind) -> Cow<'_, str> {
        Cow::Borrowed(if *kind == Kind::ReferenceGrant {
            "v1beta1"
        } else {
            "v1"
        })
    }

    fn plural(kind: &Kind) -> Cow<'_, str> {
        kind.names().1.into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    GatewayClass,
    Gateway,
    ListenerSet,
    ReferenceGrant,
    BackendTlsPolicy,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
    TcpRoute,
    UdpRoute,
}

impl Kind {
    pub const ROUTES: [Self; 5] = [
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
    ];

    pub fn all() -> impl Iterator<Item = Self> {
        let others = [
            Self::GatewayClass,
            Self::Gateway,
            Self::ListenerSet,
            Self::ReferenceGrant,
            Self::BackendTlsPolicy,
        ];
        others.into_iter().chain(Self::ROUTES)
    }

    pub fn name(self) -> &'static str {
        self.names().0
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::GatewayClass => ("GatewayClass", "gatewayclasses"),
            Self::Gateway => ("Gateway", "gateways"),
            Self::ListenerSet => ("ListenerSet", "listenersets"),
            Self::ReferenceGrant => ("ReferenceGrant", "referencegrants"),
            Self::BackendTlsPolicy => ("BackendTLSPolicy", "backendtlspolicies"),
            Self::HttpRoute => ("HTTPRoute", "httproutes"),
            Self::GrpcRoute => ("GRPCRoute", "grpcroutes"),
            Self::TlsRoute => ("TLSRoute", "tlsroutes"),
            Self::TcpRoute => ("TCPRoute", "tcproutes"),
            Self::UdpRoute => ("UDPRoute", "udproutes"),
        }
    }
}
