//! The fields of the Gateway API's specs. The API server has validated them and filled in their defaults.

use std::collections::BTreeMap;

use keelson_client::Key;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Declares structs whose fields are all public and may be absent.
macro_rules! specs {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Default, PartialEq, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name {
            $(pub $field: $type,)*
        }
    )*};
}

type Strings = BTreeMap<String, String>;

/// Any kind of reference to an object, or to a part of it.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reference {
    pub group: String,
    pub kind: String,
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub section_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

impl Reference {
    pub fn key(&self, own_namespace: &str) -> Key {
        Key::new(self.namespace.as_deref().unwrap_or(own_namespace), &self.name)
    }

    pub fn is_core(&self, kind: &str) -> bool {
        self.group.is_empty() && self.kind == kind
    }
}

#[derive(Clone, PartialEq, Deserialize)]
pub struct BackendRef {
    #[serde(flatten)]
    pub reference: Reference,
    pub weight: Option<u32>,
    #[serde(default)]
    pub filters: Vec<Filter>,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(untagged)]
pub enum MethodMatch {
    Http(String),
    Grpc(GrpcMethod),
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PolicyValidation {
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known_ca_certificates: String,
    pub hostname: String,
    pub subject_alt_names: Vec<SubjectAltName>,
}

specs! {
    Class { controller_name: String, parameters_ref: Option<IgnoredAny> }

    /// A Gateway, or a ListenerSet, which has only `parent_ref` and `listeners`.
    Parent {
        gateway_class_name: String,
        parent_ref: Reference,
        listeners: Vec<Listener>,
        addresses: Vec<TypedValue>,
        allowed_listeners: Allowed,
        infrastructure: Infrastructure,
        tls: GatewayTls,
    }
    Infrastructure { labels: Strings, annotations: Strings, parameters_ref: Option<IgnoredAny> }
    GatewayTls { backend: BackendTls, frontend: FrontendTls }
    BackendTls { client_certificate_ref: Option<Reference> }
    FrontendTls { default: PortTls, per_port: Vec<PerPort> }
    PerPort { port: u16, tls: PortTls }
    PortTls { validation: Option<ClientValidation> }
    ClientValidation { ca_certificate_refs: Vec<Reference>, mode: String }
    Listener { name: String, hostname: String, port: u16, protocol: String, tls: ListenerTls, allowed_routes: Allowed }
    ListenerTls { mode: String, certificate_refs: Vec<Reference>, options: Strings }
    Allowed { namespaces: Namespaces, kinds: Vec<Reference> }
    Namespaces { from: String, selector: Value }

    /// Each kind of route has a part of these fields.
    Route { parent_refs: Vec<Reference>, hostnames: Vec<String>, rules: Vec<Rule> }
    /// `retry` and `session_persistence` belong to the experimental channel.
    Rule {
        matches: Vec<Match>,
        filters: Vec<Filter>,
        backend_refs: Vec<BackendRef>,
        timeouts: Timeouts,
        retry: Option<Retry>,
        session_persistence: Option<IgnoredAny>,
    }
    Retry { codes: Vec<u16>, attempts: Option<i64>, backoff: Option<String> }
    Timeouts { request: Option<String>, backend_request: Option<String> }
    Match { path: Option<TypedValue>, method: Option<MethodMatch>, headers: Vec<NamedValue>,
        query_params: Vec<NamedValue> }
    GrpcMethod { r#type: String, service: String, method: String }
    TypedValue { r#type: String, value: String }
    NamedValue { r#type: String, name: String, value: String }
    Filter {
        r#type: String,
        request_header_modifier: HeaderModifier,
        response_header_modifier: HeaderModifier,
        request_mirror: Mirror,
        request_redirect: UrlChange,
        url_rewrite: UrlChange,
        cors: Cors,
        extension_ref: Reference,
    }
    HeaderModifier { set: Vec<NamedValue>, add: Vec<NamedValue>, remove: Vec<String> }
    Mirror { backend_ref: Reference, percent: Option<u32>, fraction: Option<Fraction> }
    Fraction { numerator: u32, denominator: u32 }
    UrlChange { scheme: Option<String>, hostname: Option<String>, port: Option<u16>, path: Option<PathModifier>,
        status_code: u16 }
    PathModifier { r#type: String, replace_full_path: String, replace_prefix_match: String }
    Cors {
        allow_origins: Vec<String>,
        allow_credentials: bool,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        max_age: u32,
    }

    Grant { from: Vec<Reference>, to: Vec<Reference> }
    Policy { target_refs: Vec<Reference>, validation: PolicyValidation, options: Strings }
    SubjectAltName { r#type: String, hostname: String, uri: String }
}
