//! The configuration file of `--config`. Unknown fields are errors; fields without effect produce a warning.

mod args;
mod doubtful;
mod migrate;
mod types;
pub mod validate;
mod volumes;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use keelson_machinery::yaml;
use serde_json::{Value, json};

use super::shorthands::KeelsonFile;
use super::{later_settings, merge};

pub use args::{flag_value, merge_flags, parse_flags, split_flags};
pub use migrate::to_current;
pub use types::*;
pub use volumes::path_on_host;

const API_VERSION: &str = "kubeadm.k8s.io/v1beta4";
/// The API version of the kinds that upstream does not have.
pub(crate) const KEELSON_API_VERSION: &str = "kubeadm.keelson.io/v1alpha1";
const FILE_BYTES_MAX: u64 = 1 << 20;
const NO_DOCUMENT: &str = "it is empty, or has only comments";

/// Each kind with its API version.
const KINDS: [(&str, &str); 8] = [
    ("InitConfiguration", API_VERSION),
    ("ClusterConfiguration", API_VERSION),
    ("JoinConfiguration", API_VERSION),
    ("ResetConfiguration", API_VERSION),
    ("UpgradeConfiguration", API_VERSION),
    ("KubeletConfiguration", "kubelet.config.k8s.io/v1beta1"),
    ("KubeProxyConfiguration", "kubeproxy.config.k8s.io/v1alpha1"),
    ("KeelsonConfiguration", KEELSON_API_VERSION),
];

/// Upstream fields that have no effect here, mostly because components are not run from images.
const WITHOUT_EFFECT: [&str; 10] = [
    "/imageRepository",
    "/dns/imageRepository",
    "/dns/imageTag",
    "/etcd/local/imageRepository",
    "/etcd/local/imageTag",
    "/etcd/external/httpEndpoints",
    "/nodeRegistration/imagePullPolicy",
    "/nodeRegistration/imagePullSerial",
    "/timeouts/kubernetesAPICall",
    "/caCertPath",
];

/// All documents of a file.
#[derive(Clone, Debug, Default)]
pub struct Configuration {
    pub init: InitConfiguration,
    pub cluster: ClusterConfiguration,
    pub join: JoinConfiguration,
    pub reset: ResetConfiguration,
    pub keelson: Option<KeelsonConfiguration>,
    pub kubelet: Option<Value>,
    pub proxy: Option<Value>,
    /// The fields that the file names, by kind.
    documents: BTreeMap<String, Value>,
    replaces: bool,
    without_effect: Vec<String>,
    /// The source of `keelson`, with its shorthands.
    pub(crate) keelson_file: KeelsonFile,
    /// The same of the machine's defaults.
    pub(crate) keelson_defaults: KeelsonFile,
}

impl Configuration {
    /// Whether the file has a document of this kind.
    pub fn has(&self, kind: &str) -> bool {
        self.documents.contains_key(kind)
    }

    /// Makes each document replace the stored one of its kind, instead of being merged into it.
    #[doc(hidden)]
    pub fn replacing(self, replaces: bool) -> Self {
        Self { replaces, ..self }
    }

    #[doc(hidden)]
    pub fn replaces(&self) -> bool {
        self.replaces
    }

    /// Takes the shorthands of a machine's defaults, which [`Self::merge`] does not see.
    #[doc(hidden)]
    pub fn inherit_shorthands(&mut self, defaults: &Self) {
        if !(self.replaces && self.has("KeelsonConfiguration")) {
            self.keelson_defaults = defaults.keelson_file.clone();
        }
    }

    /// Sets `target` to the stored document with the file's merged in, unless the file has none or replaces it.
    #[doc(hidden)]
    pub fn merge<T>(&self, kind: &'static str, stored: &T, target: &mut T) -> anyhow::Result<()>
    where
        T: serde::Serialize + serde::de::DeserializeOwned,
    {
        if let Some(patch) = self.documents.get(kind).filter(|_| !self.replaces) {
            *target = merge::typed(stored, patch).context(kind)?;
        }
        Ok(())
    }

    fn add(&mut self, kind: &str, mut value: Value) -> anyhow::Result<()> {
        ensure!(!self.has(kind), "the kind is specified twice");
        if kind == "KeelsonConfiguration" {
            later_settings::restore::<KeelsonConfiguration>(&mut value);
        }
        let is_typed = !kind.starts_with("Kube");
        if is_typed {
            drop_fields(&mut value, |field| *field == "");
            take(&mut value, "/metadata");
            let ignored = WITHOUT_EFFECT
                .iter()
                .filter(|pointer| take(&mut value, pointer).is_some_and(|field| !field.is_null()));
            self.without_effect
                .extend(ignored.map(|pointer| pointer[1..].replace('/', ".")));
        }
        if kind == "KeelsonConfiguration" {
            self.keelson_file = yaml::from_value(value)?;
            value = self.keelson_file.stored.clone().into();
        }
        self.documents.insert(kind.to_owned(), value.clone());
        let mut value = merge::without_deletions(value);
        if is_typed {
            drop_unset(&mut value);
        }
        match kind {
            "InitConfiguration" => self.init = yaml::from_value(value)?,
            "ClusterConfiguration" => self.cluster = yaml::from_value(value)?,
            "JoinConfiguration" => self.join = yaml::from_value(value)?,
            "ResetConfiguration" => {
                for field in ["timeouts", "unmountFlags", "ignorePreflightErrors"] {
                    let ignored = take(&mut value, &format!("/{field}"));
                    self.without_effect
                        .extend(ignored.map(|_| format!("{kind}.{field}")));
                }
                self.reset = yaml::from_value(value)?;
            }
            "KeelsonConfiguration" => self.keelson = Some(yaml::from_value(value)?),
            "KubeletConfiguration" => self.kubelet = Some(value),
            "KubeProxyConfiguration" => self.proxy = Some(value),
            _ => self.without_effect.push(kind.to_owned()),
        }
        Ok(())
    }
}

/// Reads and validates a file; no file is an empty configuration.
pub fn read(path: Option<&Path>) -> anyhow::Result<Configuration> {
    let all = read_partial(path)?;
    path.map_or(Ok(()), |path| {
        validate::validate(&all).with_context(|| invalid(path))
    })?;
    Ok(all)
}

/// As [`read`], but an empty file or a repeated key is an error, and an incomplete file causes warnings.
pub fn check(path: &Path) -> anyhow::Result<()> {
    let (documents, repeated) = read_with_repeated_keys(path)?;
    ensure!(!documents.is_empty(), "{}: {NO_DOCUMENT}", invalid(path));
    ensure!(repeated.is_empty(), "{}: {}", invalid(path), repeated.join("\n"));
    let all = from_documents(documents).with_context(|| invalid(path))?;
    warn_about_fields(&all);
    doubtful::of_whole_file(&all)
        .into_iter()
        .for_each(crate::io::output::warn);
    Ok(())
}

/// Reads a file that is validated only together with the settings that it changes.
pub fn read_partial(path: Option<&Path>) -> anyhow::Result<Configuration> {
    let Some(path) = path else {
        return Ok(Configuration::default());
    };
    let documents = read_documents(path)?;
    if documents.is_empty() {
        crate::io::output::warn(format!("{}: {NO_DOCUMENT}", path.display()));
    }
    let all = convert(documents).with_context(|| invalid(path))?;
    warn_about_fields(&all);
    Ok(all)
}

fn invalid(path: &Path) -> String {
    format!("invalid configuration file {}", path.display())
}

fn warn_about_fields(all: &Configuration) {
    for field in all.without_effect.iter().chain(all.cluster.feature_gates.keys()) {
        crate::io::output::warn(format!("{field} has no effect in Keelson"));
    }
    doubtful::of_fields(all)
        .into_iter()
        .for_each(crate::io::output::warn);
    warn_about_version(all.cluster.kubernetes_version.as_deref());
}

/// Warns if an operator asks for an earlier Kubernetes version than this release installs.
pub fn warn_about_version(requested: Option<&str>) {
    if let Some(warning) = requested.and_then(super::versions::warning) {
        crate::io::output::warn(warning);
    }
}

/// Reads the YAML documents of a file of bounded size.
pub fn read_documents(path: &Path) -> anyhow::Result<Vec<Value>> {
    let (documents, repeated) = read_with_repeated_keys(path)?;
    for key in repeated {
        crate::io::output::warn(format!("{}: {key}; only the last counts", path.display()));
    }
    Ok(documents)
}

fn read_with_repeated_keys(path: &Path) -> anyhow::Result<(Vec<Value>, Vec<String>)> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .with_context(|| format!("read {}", path.display()))?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "{} is too large: at most {FILE_BYTES_MAX} bytes are allowed",
        path.display()
    );
    let text = crate::io::text::decode(&bytes).unwrap_or_default();
    let documents = yaml::documents(&bytes)
        .with_context(|| format!("{} is not YAML{}", path.display(), pasting_hint(&text)))?;
    let mut repeated = Vec::new();
    for (first, part) in crate::io::yaml::split(&text) {
        for key in yaml::document_with_duplicates(part.as_bytes())
            .unwrap_or_default()
            .1
        {
            repeated.push(format!(
                "line {}: {} occurs twice",
                first - 1 + key.line as usize,
                key.path
            ));
        }
    }
    Ok((documents, repeated))
}

/// What copying from a web page or typing in an editor often adds, and the parser does not name.
fn pasting_hint(text: &str) -> &'static str {
    let hints = [
        ("```", " (remove the ``` lines)"),
        ("\u{a0}", " (replace its non-breaking spaces)"),
        ("\t", " (indent with spaces, not tabs)"),
    ];
    hints
        .iter()
        .find(|(mark, _)| text.contains(mark))
        .map_or("", |(_, hint)| hint)
}

/// Parses and validates a stream of documents.
pub fn parse(text: &str) -> anyhow::Result<Configuration> {
    from_documents(yaml::documents(text.as_bytes()).context("not YAML")?)
}

/// As [`parse`], for the cluster's ConfigMaps. Their `kubernetesVersion` describes the nodes and is not a setting.
pub fn parse_uploaded(text: &str) -> anyhow::Result<Configuration> {
    let mut documents = yaml::documents(text.as_bytes()).context("not YAML")?;
    for document in &mut documents {
        take(document, "/kubernetesVersion");
    }
    from_documents(documents)
}

/// Converts and validates parsed documents.
pub fn from_documents(documents: Vec<Value>) -> anyhow::Result<Configuration> {
    let all = convert(documents)?;
    validate::validate(&all)?;
    Ok(all)
}

fn convert(mut documents: Vec<Value>) -> anyhow::Result<Configuration> {
    to_current(&mut documents);
    let mut all = Configuration::default();
    for mut value in documents {
        let [kind, version] = ["/kind", "/apiVersion"].map(|key| take(&mut value, key).unwrap_or_default());
        match KINDS.iter().find(|known| kind == known.0) {
            Some((kind, expected)) if version == *expected => all.add(kind, value).context(*kind)?,
            Some((kind, expected)) => bail!("unsupported apiVersion {version} for {kind}: use {expected}"),
            None => bail!(
                "unknown kind {kind}: expected one of {}",
                KINDS.map(|known| known.0).join(", ")
            ),
        }
    }
    Ok(all)
}

/// A document of the given kind, without unset fields.
pub fn document(kind: &str, fields: &impl serde::Serialize) -> Value {
    let version = KINDS.iter().find(|known| known.0 == kind).map(|known| known.1);
    let mut value = json!({"apiVersion": version, "kind": kind});
    overlay(&mut value, &json!(fields));
    drop_unset(&mut value);
    value
}

/// Go treats null and the empty string like an absent field.
pub fn drop_unset(value: &mut Value) {
    drop_fields(value, |field| field.is_null() || *field == "");
}

fn drop_fields(value: &mut Value, is_unset: fn(&Value) -> bool) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !is_unset(field));
            fields.values_mut().for_each(|field| drop_fields(field, is_unset));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| drop_fields(item, is_unset)),
        _ => {}
    }
}

/// Removes and returns the field at a JSON pointer.
pub fn take(value: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, key) = pointer.rsplit_once('/')?;
    value.pointer_mut(parent)?.as_object_mut()?.remove(key)
}

/// Appends extra arguments, which replace defaults of the same name and may repeat.
pub fn with_extra_args(mut flags: Vec<String>, extra: &[Arg]) -> Vec<String> {
    flags.retain(|flag| {
        !extra
            .iter()
            .any(|arg| flag.starts_with(&format!("--{}=", arg.name)))
    });
    flags.extend(
        extra
            .iter()
            .map(|Arg { name, value }| format!("--{name}={value}")),
    );
    flags
}

/// Merges `over` into `base` recursively.
pub fn overlay(base: &mut Value, over: &Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                overlay(base.entry(key.clone()).or_insert(Value::Null), value);
            }
        }
        (base, over) => base.clone_from(over),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_each_document() {
        let text = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: v1.36.2\n\
                    networking: {podSubnet: 10.9.0.0/16}\napiServer: {certSANs: [a.example]}\n\
                    controllerManager: {extraArgs: [{name: node-monitor-grace-period, value: 20s}]}\n---\n\
                    apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nmaxPods: 7\n";
        let all = parse(text).unwrap();
        assert_eq!(all.cluster.networking.pod_subnet.as_deref(), Some("10.9.0.0/16"));
        assert_eq!(all.cluster.controller_manager.extra_args[0].value, "20s");
        assert_eq!(all.kubelet, Some(json!({"maxPods": 7})));
    }

    #[test]
    fn reports_invalid_fields_by_name() {
        let refused = |text: &str| format!("{:#}", parse(text).unwrap_err());
        for (kind, field, message) in [
            ("Cluster", "featureGates: {A: true}", "A is not a valid feature"),
            ("Cluster", "networkin: {}", "unknown field"),
            ("Cluster", "kubernetesVersion: v1.30.1", "supports v1.36 to"),
            ("Cluster", "encryptionAlgorithm: DSA", "ECDSA-P256"),
            (
                "Cluster",
                "controlPlaneEndpoint: https://a:1",
                "controlPlaneEndpoint",
            ),
            ("Cluster", "networking: {podSubnet: 10.1.0.0}", "podSubnet"),
            ("Cluster", "etcd: {external: {}}", "endpoints is required"),
            ("Init", "bootstrapTokens: [{token: x}]", "bootstrapTokens"),
            ("Join", "nodeRegistration: {name: a_b}", "nodeRegistration.name"),
        ] {
            let text = refused(&format!(
                "apiVersion: {API_VERSION}\nkind: {kind}Configuration\n{field}"
            ));
            assert!(text.contains(message), "{field}: {text}");
        }
        assert!(refused("a: [").contains("not YAML"));
    }

    #[test]
    fn converts_v1beta3_and_notes_fields_without_effect() {
        let all = parse(
            "apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\nkubernetesVersion: 1.36.1\ndns:\n\
             imageRepository: r.example\napiServer: {extraArgs: {profiling: 'false'}, timeoutForControlPlane: 1m}",
        ).unwrap();
        assert_eq!(all.cluster.api_server.extra_args[0].name, "profiling");
        assert_eq!(all.init.timeouts.control_plane().as_secs(), 60);
        assert_eq!(all.without_effect, ["imageRepository"]);
    }

    #[test]
    fn refuses_an_oversized_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.yaml");
        std::fs::write(&path, "\n".repeat(FILE_BYTES_MAX as usize)).unwrap();
        assert!(read(Some(&path)).is_ok());
        std::fs::write(&path, "\n".repeat(FILE_BYTES_MAX as usize + 1)).unwrap();
        assert!(read(Some(&path)).unwrap_err().to_string().contains("at most"));
    }

    #[test]
    fn extra_arguments_replace_ours() {
        let extra = [Arg::new("v", "4")];
        assert_eq!(
            with_extra_args(vec!["--v=2".into(), "--vmodule=x".into()], &extra),
            ["--vmodule=x", "--v=4"]
        );
    }

    #[test]
    fn overlay_merges_recursively() {
        let mut base = json!({"a": {"b": 1, "c": 2}, "d": [1]});
        overlay(&mut base, &json!({"a": {"b": 3}, "d": [2], "e": 4}));
        assert_eq!(base, json!({"a": {"b": 3, "c": 2}, "d": [2], "e": 4}));
    }

    #[test]
    fn accepts_the_usual_upstream_settings() {
        let all = parse(
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\ncertificateValidityPeriod: 8760h\n\
             dns: {}\nscheduler:\netcd: {local: {dataDir: /var/lib/etcd}}\n---\n\
             apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\nnodeRegistration: {taints: []}\n---\n\
             apiVersion: kubeproxy.config.k8s.io/v1alpha1\nkind: KubeProxyConfiguration\nmode: nftables\n",
        )
        .unwrap();
        assert_eq!(
            all.cluster.certificate_validity_period.unwrap().0.as_secs(),
            8760 * 3600
        );
        assert_eq!(all.cluster.etcd.local.data_dir, Some("/var/lib/etcd".into()));
        assert!(all.init.node_registration.taints.unwrap().is_empty());
        assert_eq!(all.proxy, Some(json!({"mode": "nftables"})));
    }

    #[test]
    fn check_explains_repeated_keys_durations_and_counts() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let first = format!("{{apiVersion: {API_VERSION}, kind: ClusterConfiguration}}\n---\n");
        for (body, expected) in [
            ("backup: {keep: 1}\nbackup: {}", "line 6: backup occurs twice"),
            ("backup: {interval: 1d}", "such as 90s, 30m or 24h"),
            ("backup: {interval: '0 3 * * *'}", "such as 90s, 30m or 24h"),
            ("backup: {keep: '28'}", "backup.keep: must be a whole number"),
            ("backup:\n\tkeep: 1", "not tabs"),
            ("backup: {keep: 0}", "at least 1"),
        ] {
            let text =
                format!("{first}apiVersion: {KEELSON_API_VERSION}\nkind: KeelsonConfiguration\n{body}");
            std::fs::write(&path, text).unwrap();
            let error = format!("{:#}", check(&path).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
