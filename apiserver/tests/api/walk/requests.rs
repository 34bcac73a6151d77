//! One request for each verb of each resource that discovery lists.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::{Value, json};

use crate::cluster::Client;
use crate::hook::Hook;
use crate::side_by_side::send;
use crate::wait::until;

const CONNECTIONS: [&str; 4] = ["attach", "exec", "portforward", "proxy"];

/// An entry of discovery.
pub struct Resource {
    /// The path of its group and version.
    root: String,
    /// Without the subresource.
    pub plural: String,
    pub subresource: String,
    is_namespaced: bool,
    verbs: Vec<String>,
}

pub struct Request {
    pub method: Method,
    pub path: String,
    pub content_type: &'static str,
    pub body: String,
    /// Whether it must pass admission.
    pub is_admitted: bool,
    pub verb: String,
}

pub async fn discover(client: &Client) -> Vec<Resource> {
    let get = async |path: &str| send(client, Method::GET, path, &Value::Null).await.body;
    let (groups, mut roots) = (get("/apis").await, vec!["/api/v1".to_owned()]);
    for group in groups["groups"].as_array().unwrap() {
        let versions = group["versions"].as_array().unwrap().iter();
        roots.extend(versions.map(|one| format!("/apis/{}", one["groupVersion"].as_str().unwrap())));
    }
    let mut all = Vec::new();
    for root in roots {
        for entry in get(&root).await["resources"].as_array().into_iter().flatten() {
            let name = entry["name"].as_str().unwrap();
            let (plural, subresource) = name.split_once('/').unwrap_or((name, ""));
            all.push(Resource {
                root: root.clone(),
                plural: plural.to_owned(),
                subresource: subresource.to_owned(),
                is_namespaced: entry["namespaced"] == true,
                verbs: serde_json::from_value(entry["verbs"].clone()).unwrap(),
            });
        }
    }
    all
}

pub struct Samples(Value);

impl Samples {
    pub fn read(hook: &Hook) -> Self {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let request = rcgen::CertificateParams::default()
            .serialize_request(&key)
            .unwrap();
        let ca = String::from_utf8(STANDARD.decode(&hook.ca_bundle).unwrap()).unwrap();
        let text = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/api/walk/samples.yaml"
        ));
        let text = text.unwrap().replace(": CA_PEM", &format!(": {}", json!(ca)));
        let text = text.replace("REQUEST_PEM", &STANDARD.encode(request.pem().unwrap()));
        let text = text.replace("REQUEST_DER", &STANDARD.encode(request.der()));
        Self(keelson_schema::yaml::to_value(text.as_bytes()).unwrap())
    }

    fn of(&self, key: &str) -> Value {
        let mut sample = self
            .0
            .get(key)
            .unwrap_or_else(|| panic!("no sample for {key}"))
            .clone();
        if sample["metadata"]["name"].is_null() {
            sample["metadata"]["name"] = "walk".into();
        }
        if let Some(version) = key.strip_prefix("/apis/walk.test/") {
            sample["apiVersion"] = format!("walk.test/{}", &version[..2]).into();
            sample["kind"] = "Thing".into();
        }
        sample
    }

    /// Stores a sample of each resource, the custom one included.
    pub async fn store(&self, client: &Client) {
        let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        for path in ["/api/v1/namespaces", definitions] {
            let answer = send(client, Method::POST, path, &self.of(path)).await;
            assert_eq!(answer.code, 201, "{answer:?}");
        }
        let has_things = async || discover(client).await.iter().any(|one| one.plural == "things");
        until("the custom resource is served", has_things).await;
        let mut refused = Vec::new();
        for resource in discover(client).await {
            if resource.subresource.is_empty() && resource.verbs.iter().any(|verb| verb == "delete") {
                let answer = send(
                    client,
                    Method::POST,
                    &resource.collection(),
                    &self.of(&resource.key()),
                )
                .await;
                refused.extend((![201, 409].contains(&answer.code)).then(|| answer.body.to_string()));
            }
        }
        assert!(refused.is_empty(), "{refused:#?}");
    }
}

impl Resource {
    /// Its path without a namespace or name.
    pub fn key(&self) -> String {
        format!("{}/{}/{}", self.root, self.plural, self.subresource)
            .trim_end_matches('/')
            .to_owned()
    }

    fn collection(&self) -> String {
        let namespace = if self.is_namespaced {
            "/namespaces/walk"
        } else {
            ""
        };
        format!("{}{namespace}/{}", self.root, self.plural)
    }

    /// Every write is a dry run. `client` reads the objects that updates send back.
    pub async fn requests(&self, samples: &Samples, client: &Client) -> Vec<Request> {
        let name = match self.plural.as_str() {
            "componentstatuses" => json!("missing"),
            plural => samples.of(&format!("{}/{plural}", self.root))["metadata"]["name"].clone(),
        };
        let (collection, name) = (self.collection(), name.as_str().unwrap());
        let whole = format!("{collection}/{name}");
        let own = format!("{whole}/{}", self.subresource)
            .trim_end_matches('/')
            .to_owned();
        let selected = format!("{collection}?fieldSelector=metadata.name%3D{name}");
        let is_connection = CONNECTIONS.contains(&self.subresource.as_str());
        let mut all = Vec::new();
        for verb in &self.verbs {
            let (method, path, body) = match verb.as_str() {
                "list" => (Method::GET, selected.clone(), Value::Null),
                "watch" => (Method::GET, format!("{selected}&watch=true"), Value::Null),
                "deletecollection" => (Method::DELETE, selected.clone(), Value::Null),
                "get" => (Method::GET, own.clone(), Value::Null),
                "delete" => (Method::DELETE, own.clone(), Value::Null),
                "patch" => (
                    Method::PATCH,
                    own.clone(),
                    json!({"metadata": {"annotations": {"walk": "yes"}}}),
                ),
                "create" if is_connection => (Method::POST, own.clone(), Value::Null),
                "update" if is_connection => (Method::PUT, own.clone(), Value::Null),
                "create" if self.subresource.is_empty() => {
                    (Method::POST, collection.clone(), samples.of(&self.key()))
                }
                "create" => (Method::POST, own.clone(), samples.of(&self.key())),
                "update" => {
                    let source = if self.subresource == "scale" { &own } else { &whole };
                    let mut object = send(client, Method::GET, source, &Value::Null).await.body;
                    // The servers write the status of these meanwhile.
                    if ["flowschemas", "prioritylevelconfigurations"].contains(&&*self.plural) {
                        object["metadata"]
                            .as_object_mut()
                            .unwrap()
                            .remove("resourceVersion");
                    }
                    (Method::PUT, own.clone(), object)
                }
                other => panic!("unknown verb {other} of {}", self.key()),
            };
            let is_write = method != Method::GET && !is_connection;
            let separator = if path.contains('?') { '&' } else { '?' };
            all.push(Request {
                path: if is_write {
                    format!("{path}{separator}dryRun=All")
                } else {
                    path
                },
                content_type: if method == Method::PATCH {
                    "application/merge-patch+json"
                } else {
                    "application/json"
                },
                body: if body.is_null() {
                    String::new()
                } else {
                    body.to_string()
                },
                is_admitted: is_write || is_connection,
                verb: verb.clone(),
                method,
            });
        }
        all
    }
}
