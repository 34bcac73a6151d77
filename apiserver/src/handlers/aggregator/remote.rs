//! An APIService that gives a group and version to a Service, read for requests.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machinery::{Value, meta};

pub use crate::outbound::service::Service;

/// Always served here: who registers APIs cannot be one of them.
const OWN_GROUP: &str = "apiregistration.k8s.io";
/// The port of a Service that is named without one, as upstream.
const PORT: u16 = 443;

/// How a server is to prove who it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Proof {
    /// `NAME.NAMESPACE.svc`
    pub server_name: String,
    /// What its certificate is signed by; empty: what the system trusts.
    pub ca_bundle: Vec<u8>,
    /// It need not.
    pub is_waived: bool,
}

/// A group and version that another server answers for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remote {
    /// The APIService's.
    pub name: String,
    pub group: String,
    pub version: String,
    pub service: Service,
    pub proof: Proof,
    pub group_priority: i64,
    pub version_priority: i64,
    pub is_available: bool,
}

impl Remote {
    /// `None`: served here.
    pub fn of(api_service: &Value) -> Option<Self> {
        let spec = &api_service["spec"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (group, service) = (text(&spec["group"]), &spec["service"]);
        if !service.is_object() || group.is_empty() || group == OWN_GROUP {
            return None;
        }
        let service = Service {
            namespace: text(&service["namespace"]),
            name: text(&service["name"]),
            port: service["port"]
                .as_u64()
                .and_then(|port| u16::try_from(port).ok())
                .unwrap_or(PORT),
        };
        Some(Self {
            name: meta::name(api_service).to_owned(),
            proof: Proof {
                server_name: format!("{}.{}.svc", service.name, service.namespace),
                ca_bundle: STANDARD
                    .decode(spec["caBundle"].as_str().unwrap_or_default())
                    .unwrap_or_default(),
                is_waived: spec["insecureSkipTLSVerify"] == true,
            },
            group,
            version: text(&spec["version"]),
            service,
            group_priority: spec["groupPriorityMinimum"].as_i64().unwrap_or_default(),
            version_priority: spec["versionPriority"].as_i64().unwrap_or_default(),
            is_available: is_available(api_service),
        })
    }

    /// The same server, whatever is thought of it.
    pub fn is_same_server(&self, other: &Self) -> bool {
        (&self.service, &self.proof) == (&other.service, &other.proof)
    }

    /// Where it tells its resources.
    pub fn discovery_path(&self) -> String {
        format!("/{}", self.schemas())
    }

    /// Its document of OpenAPI v3.
    pub fn schemas(&self) -> String {
        format!("apis/{}/{}", self.group, self.version)
    }
}

fn is_available(api_service: &Value) -> bool {
    let conditions = api_service["status"]["conditions"].as_array();
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Available" && condition["status"] == "True")
}

/// All there are, by name. They are few: a request looks through them.
#[derive(Debug, Default, PartialEq)]
pub struct Remotes(Vec<Arc<Remote>>);

impl Remotes {
    pub fn of(api_services: &[Arc<Value>]) -> Self {
        let remotes = api_services
            .iter()
            .filter_map(|api_service| Remote::of(api_service));
        let mut remotes: Vec<Arc<Remote>> = remotes.map(Arc::new).collect();
        remotes.sort_by(|a, b| a.name.cmp(&b.name));
        Self(remotes)
    }

    pub fn find(&self, group: &str, version: &str) -> Option<&Arc<Remote>> {
        self.0
            .iter()
            .find(|remote| remote.group == group && remote.version == version)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Remote>> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_services_of_others_are_remote() {
        let api_service = |group: &str, service: Value| {
            Arc::new(json!({
                "metadata": {"name": format!("v1.{group}")},
                "spec": {"group": group, "version": "v1", "service": service, "caBundle": "YQ=="},
                "status": {"conditions": [{"type": "Available", "status": "True"}]},
            }))
        };
        let service = json!({"namespace": "ns", "name": "s"});
        let remotes = Remotes::of(&[
            api_service("apps", Value::Null),
            api_service(OWN_GROUP, service.clone()),
            api_service("a.example", service),
        ]);
        assert_eq!(remotes.iter().count(), 1);
        let remote = remotes.find("a.example", "v1").unwrap();
        assert_eq!((remote.service.port, remote.is_available), (443, true));
        assert_eq!(remote.proof.server_name, "s.ns.svc");
        assert_eq!(remote.proof.ca_bundle, b"a");
        assert!(remotes.find("a.example", "v2").is_none());
    }
}
