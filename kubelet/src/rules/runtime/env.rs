//! Environment of a container: `env`, `envFrom`, service variables, field and resource references.
//!
//! Pure: config maps, secrets and services were fetched before. Precedence is upstream's: `envFrom` in order, then
//! `env` in order (later wins, earlier may be referenced), then service variables for names not taken.

use super::env_file::Index;
use super::expansion::expand_within;
use super::service_env;
use crate::quantity;
use crate::rules::budget::{Budget, TooLarge};
use crate::rules::pod;
use crate::settings::limits;
use k8s_openapi::api::core::v1::{
    ConfigMap, Container, EnvFromSource, EnvVarSource, Pod, ResourceFieldSelector, Secret, Service,
};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::OnceLock;

/// Why a variable or a downward API file has no value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("configmap \"{0}\" not found")]
    NoConfigMap(String),
    #[error("secret \"{0}\" not found")]
    NoSecret(String),
    #[error("couldn't find key {key} in {kind} {object}")]
    NoKey {
        key: String,
        kind: &'static str,
        object: String,
    },
    #[error("environment variable key {0:?} not found in file {1:?}")]
    NoFileKey(String, String),
    #[error("couldn't parse env file {0:?}: {1}")]
    File(String, super::env_file::SyntaxError),
    #[error("fieldPath \"{0}\" does not support subscript")]
    Subscript(String),
    #[error("unsupported fieldPath: {0}")]
    FieldPath(String),
    #[error("container {0} not found")]
    NoContainer(String),
    #[error("unsupported container resource : {0}")]
    Resource(String),
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
}

/// Everything outside the pod that its environment may name.
#[derive(Default)]
pub(crate) struct Sources {
    pub config_maps: HashMap<String, Arc<ConfigMap>>,
    pub secrets: HashMap<String, Arc<Secret>>,
    /// Contents of the `fileKeyRef` files that exist, by volume name and path.
    pub files: HashMap<(String, String), String>,
    /// Services of the pod's namespace, and `kubernetes` of `default`.
    pub services: Vec<Arc<Service>>,
    pub host_ips: Vec<String>,
    pub pod_ips: Vec<String>,
    /// Allocatable of the node: the value of a limit that is not set.
    pub allocatable: BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>,
}

/// The variables in the order they are set, or why they cannot be made (a `CreateContainerConfigError`).
pub(crate) fn of_container(
    pod: &Pod,
    container: &Container,
    from: &Sources,
) -> Result<Vec<(String, String)>, Error> {
    let mut vars = Variables::new();
    let linked = service_env::count_at_least(pod, &from.services) * limits::VARIABLE_OVERHEAD_BYTES;
    vars.size.charge(linked)?;
    vars.size.refund(linked);
    let services = service_env::variables(pod, &from.services);
    for source in last_occurrences(container.env_from.as_deref().unwrap_or_default()) {
        env_from(source, from, &mut vars)?;
    }
    let files = index_files(container, from);
    let containers = Containers::of(pod);
    for var in container.env.iter().flatten() {
        let value = match &var.value_from {
            Some(source) => value_from(&containers, container, source, from, &files)?,
            None => {
                let lookup = |name: &str| vars.get(name).or_else(|| services.get(name).map(String::as_str));
                Some(expand_within(
                    var.value.as_deref().unwrap_or_default(),
                    &size_budget(),
                    lookup,
                )?)
            }
        };
        if let Some(value) = value {
            vars.set(var.name.clone(), value)?;
        }
    }
    for (name, value) in services {
        if vars.get(&name).is_none() {
            vars.set(name, value)?;
        }
    }
    Ok(vars.list)
}

fn size_budget() -> Budget {
    Budget::new("the container's environment", limits::PROCESS_TEXT_BYTES_MAX)
}

/// An environment that is being built.
struct Variables {
    list: Vec<(String, String)>,
    /// The index in `list` of each name.
    positions: HashMap<String, usize>,
    size: Budget,
    work: Budget,
}

impl Variables {
    fn new() -> Self {
        Self {
            list: Vec::new(),
            positions: HashMap::new(),
            size: size_budget(),
            work: Budget::new(
                "the values of the container's variables, including replaced ones,",
                limits::ENV_WORK_BYTES_MAX,
            ),
        }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.positions.get(name).map(|at| self.list[*at].1.as_str())
    }

    fn set(&mut self, name: String, value: String) -> Result<(), TooLarge> {
        let bytes = name.len() + value.len() + limits::VARIABLE_OVERHEAD_BYTES;
        self.work.charge(bytes)?;
        if let Some(&at) = self.positions.get(&name) {
            self.size.refund(self.list[at].1.len());
            self.size.charge(value.len())?;
            self.list[at].1 = value;
        } else {
            self.size.charge(bytes)?;
            self.positions.insert(name.clone(), self.list.len());
            self.list.push((name, value));
        }
        Ok(())
    }
}

/// Leaves out each source that an equal later one overrides.
fn last_occurrences(sources: &[EnvFromSource]) -> impl Iterator<Item = &EnvFromSource> {
    let mut later = HashSet::new();
    let mut kept = Vec::new();
    for source in sources.iter().rev() {
        let map = source.config_map_ref.as_ref().map(|it| (&it.name, it.optional));
        let secret = source.secret_ref.as_ref().map(|it| (&it.name, it.optional));
        if later.insert((&source.prefix, map, secret)) {
            kept.push(source);
        }
    }
    kept.into_iter().rev()
}

fn env_from(source: &EnvFromSource, from: &Sources, vars: &mut Variables) -> Result<(), Error> {
    let prefix = source.prefix.as_deref().unwrap_or_default();
    let mut set = |key: &str, value: &[u8]| {
        let name = format!("{prefix}{key}");
        match is_env_name(&name) {
            true => vars.set(name, String::from_utf8_lossy(value).into_owned()),
            false => vars.work.charge(name.len() + limits::VARIABLE_OVERHEAD_BYTES),
        }
    };
    if let Some(reference) = &source.config_map_ref {
        match from.config_maps.get(&reference.name) {
            Some(map) => map
                .data
                .iter()
                .flatten()
                .try_for_each(|(key, value)| set(key, value.as_bytes()))?,
            None if reference.optional.unwrap_or(false) => {}
            None => return Err(Error::NoConfigMap(reference.name.clone())),
        }
    }
    if let Some(reference) = &source.secret_ref {
        match from.secrets.get(&reference.name) {
            Some(secret) => secret
                .data
                .iter()
                .flatten()
                .try_for_each(|(key, value)| set(key, &value.0))?,
            None if reference.optional.unwrap_or(false) => {}
            None => return Err(Error::NoSecret(reference.name.clone())),
        }
    }
    Ok(())
}

/// The files of `Sources`, by volume name and path.
type Files<'a> = HashMap<(&'a str, &'a str), Index<'a>>;

fn index_files<'a>(container: &Container, from: &'a Sources) -> Files<'a> {
    let variables = container.env.iter().flatten();
    let references = variables.filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref());
    let keys: HashSet<&str> = references.map(|reference| reference.key.as_str()).collect();
    let files = from.files.iter();
    files
        .map(|((volume, path), text)| {
            (
                (volume.as_str(), path.as_str()),
                Index::new(text, |key| keys.contains(key)),
            )
        })
        .collect()
}

/// What the API accepts as a variable's name: printable ASCII without `=`.
fn is_env_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| (0x20..0x7f).contains(&b) && b != b'=')
}

fn value_from(
    containers: &Containers<'_>,
    container: &Container,
    source: &EnvVarSource,
    from: &Sources,
    files: &Files<'_>,
) -> Result<Option<String>, Error> {
    if let Some(field) = &source.field_ref {
        return field_value(containers.pod, &field.field_path, &from.host_ips, &from.pod_ips).map(Some);
    }
    if let Some(resource) = &source.resource_field_ref {
        return resource_value(containers, container, resource, &from.allocatable).map(Some);
    }
    if let Some(r) = &source.file_key_ref {
        let file = files.get(&(r.volume_name.as_str(), r.path.as_str()));
        return match file.map_or(Ok(None), |file| file.get(&r.key)) {
            Ok(None) if r.optional != Some(true) => Err(Error::NoFileKey(r.key.clone(), r.path.clone())),
            Ok(value) => Ok(value.map(str::to_owned)),
            Err(error) => Err(Error::File(r.path.clone(), error)),
        };
    }
    let namespace = pod::namespace(containers.pod);
    if let Some(r) = &source.config_map_key_ref {
        let optional = r.optional.unwrap_or(false);
        let Some(map) = from.config_maps.get(&r.name) else {
            return if optional {
                Ok(None)
            } else {
                Err(Error::NoConfigMap(r.name.clone()))
            };
        };
        return match map.data.as_ref().and_then(|d| d.get(&r.key)) {
            Some(value) => Ok(Some(value.clone())),
            None if optional => Ok(None),
            None => Err(Error::NoKey {
                key: r.key.clone(),
                kind: "ConfigMap",
                object: format!("{namespace}/{}", r.name),
            }),
        };
    }
    if let Some(r) = &source.secret_key_ref {
        let optional = r.optional.unwrap_or(false);
        let Some(secret) = from.secrets.get(&r.name) else {
            return if optional {
                Ok(None)
            } else {
                Err(Error::NoSecret(r.name.clone()))
            };
        };
        return match secret.data.as_ref().and_then(|d| d.get(&r.key)) {
            Some(value) => Ok(Some(String::from_utf8_lossy(&value.0).into_owned())),
            None if optional => Ok(None),
            None => Err(Error::NoKey {
                key: r.key.clone(),
                kind: "Secret",
                object: format!("{namespace}/{}", r.name),
            }),
        };
    }
    Ok(None)
}

/// The value of a downward API field path.
pub(crate) fn field_value(
    pod: &Pod,
    path: &str,
    host_ips: &[String],
    pod_ips: &[String],
) -> Result<String, Error> {
    let metadata = &pod.metadata;
    let spec = pod::spec(pod);
    if let Some((map, key)) = subscript(path) {
        let from = match map {
            "metadata.labels" => &metadata.labels,
            "metadata.annotations" => &metadata.annotations,
            _ => return Err(Error::Subscript(path.into())),
        };
        return Ok(from
            .as_ref()
            .and_then(|m| m.get(key))
            .cloned()
            .unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => pod::name(pod).to_owned(),
        "metadata.namespace" => pod::namespace(pod).to_owned(),
        "metadata.uid" => pod::uid(pod).to_owned(),
        "metadata.labels" => format_map(&metadata.labels),
        "metadata.annotations" => format_map(&metadata.annotations),
        "spec.nodeName" => spec.node_name.clone().unwrap_or_default(),
        "spec.serviceAccountName" => spec.service_account_name.clone().unwrap_or_default(),
        "status.hostIP" => host_ips.first().cloned().unwrap_or_default(),
        "status.hostIPs" => host_ips.join(","),
        "status.podIP" => pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => pod_ips.join(","),
        _ => return Err(Error::FieldPath(path.into())),
    })
}

fn subscript(path: &str) -> Option<(&str, &str)> {
    let (map, rest) = path.split_once("['")?;
    Some((map, rest.strip_suffix("']")?))
}

/// `key="value"` lines, values quoted as Go's `%q` quotes them.
fn format_map(map: &Option<BTreeMap<String, String>>) -> String {
    map.iter()
        .flatten()
        .map(|(k, v)| format!("{k}={}", keelson_machinery::go::quote(v)))
        .collect::<Vec<_>>()
        .join("\n")
}

/// A pod's containers, for the resource references that name them. The first look-up builds the index.
pub(crate) struct Containers<'a> {
    pub pod: &'a Pod,
    by_name: OnceLock<HashMap<String, pod::Member<'a>>>,
}

impl<'a> Containers<'a> {
    pub(crate) fn of(pod: &'a Pod) -> Self {
        Self {
            pod,
            by_name: OnceLock::new(),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Container, Error> {
        let named = |member: pod::Member<'a>| (member.container.name.clone(), member);
        let by_name = self
            .by_name
            .get_or_init(|| pod::members(self.pod).map(named).collect());
        let member = by_name.get(name).ok_or_else(|| Error::NoContainer(name.into()))?;
        Ok(&member.container)
    }
}

/// The value of a resource reference, divided and rounded up.
pub(crate) fn resource_value(
    containers: &Containers<'_>,
    container: &Container,
    selector: &ResourceFieldSelector,
    allocatable: &BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>,
) -> Result<String, Error> {
    let target = match &selector.container_name {
        Some(name) if !name.is_empty() && *name != container.name => containers.get(name)?,
        _ => container,
    };
    let (side, name) = selector
        .resource
        .split_once('.')
        .ok_or_else(|| Error::Resource(selector.resource.clone()))?;
    let amount = match side {
        "limits" => {
            super::resources::effective_limit(containers.pod, target, name).or_else(|| allocatable.get(name))
        }
        "requests" => target
            .resources
            .as_ref()
            .and_then(|own| quantity::get(&own.requests, name)),
        _ => return Err(Error::Resource(selector.resource.clone())),
    };
    let milli = amount.map_or(0, quantity::milli);
    let divisor = selector
        .divisor
        .as_ref()
        .map(quantity::milli)
        .filter(|d| *d > 0)
        .unwrap_or(1000);
    Ok((i128::from(milli) + i128::from(divisor) - 1)
        .div_euclid(i128::from(divisor))
        .to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn precedence_references_and_errors() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "1500m", "memory": "64Mi"}},
                "envFrom": [{"prefix": "X_", "configMapRef": {"name": "cm"}}],
                "env": [
                    {"name": "A", "value": "1"},
                    {"name": "B", "value": "$(A)-$(X_k)-$(NO)"},
                    {"name": "N", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
                    {"name": "L", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['app']"}}},
                    {"name": "CPU", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}},
                    {"name": "MEM", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}},
                    {"name": "S", "valueFrom": {"configMapKeyRef": {"name": "none", "key": "k", "optional": true}}}
                ]}]}
        })).unwrap();
        let cm: ConfigMap = serde_json::from_value(json!({"data": {"k": "v", "bad=": "x"}})).unwrap();
        let mut from = Sources::default();
        from.config_maps.insert("cm".into(), Arc::new(cm));
        let c = &pod::containers(&pod)[0];
        let vars = of_container(&pod, c, &from).unwrap();
        let text: Vec<_> = vars.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(
            text,
            ["X_k=v", "A=1", "B=1-v-$(NO)", "N=p", "L=web", "CPU=2", "MEM=64"]
        );
        from.config_maps.clear();
        assert_eq!(
            of_container(&pod, c, &from).unwrap_err().to_string(),
            "configmap \"cm\" not found"
        );
    }

    #[test]
    fn quotes_annotations_as_go_does() {
        let map = BTreeMap::from([("k".to_owned(), "\x1b[1m\u{a0}é\"\n".to_owned())]);
        assert_eq!(format_map(&Some(map)), r#"k="\x1b[1m\u00a0é\"\n""#);
    }

    /// The result for a container that can see the ConfigMap `map`, whose key `k` has 100,000 bytes.
    fn variables_of(mut container: serde_json::Value) -> Result<usize, String> {
        container["name"] = "c".into();
        let container = serde_json::from_value(container).unwrap();
        let map = json!({"data": {"k": "x".repeat(100_000)}});
        let mut from = Sources::default();
        from.config_maps
            .insert("map".into(), Arc::new(serde_json::from_value(map).unwrap()));
        let variables = of_container(&Pod::default(), &container, &from);
        variables.map(|all| all.len()).map_err(|error| error.to_string())
    }

    fn key_ref(name: &str) -> serde_json::Value {
        json!({"name": name, "valueFrom": {"configMapKeyRef": {"name": "map", "key": "k"}}})
    }

    #[test]
    fn refuses_an_environment_that_no_kernel_would_take() {
        let mut doubling = vec![json!({"name": "A", "value": "$(A)$(A)"}); 8];
        doubling.insert(0, key_ref("A"));
        let prefixed = |at| json!({"prefix": format!("P{at}"), "configMapRef": {"name": "map"}});
        for container in [
            json!({"env": doubling}),
            json!({"env": Vec::from_iter((0..100).map(|at| key_ref(&format!("A{at}"))))}),
            json!({"envFrom": Vec::from_iter((0..100).map(prefixed))}),
        ] {
            let refusal = "the container's environment would exceed the limit of 8388608 bytes";
            assert_eq!(variables_of(container), Err(refusal.into()));
        }
    }

    #[test]
    fn replaced_values_count_only_as_work() {
        let sources = vec![json!({"configMapRef": {"name": "map"}}); 5000];
        assert_eq!(
            variables_of(json!({"envFrom": sources, "env": vec![key_ref("A"); 500]})),
            Ok(2)
        );
        let refusal = variables_of(json!({"env": vec![key_ref("A"); 3000]})).unwrap_err();
        assert!(refusal.ends_with("the limit of 268435456 bytes"), "{refusal}");
    }
}
