//! The configuration kinds: upstream's `kubeadm.k8s.io/v1beta4`, and `KeelsonConfiguration`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Taint;
use keelson_machinery::time;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

/// Declares structs whose fields are all optional, in camel case, and that reject unknown fields.
macro_rules! sections {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
        #[serde(default, deny_unknown_fields, rename_all = "camelCase")]
        $item
    )*};
}

sections! {
    /// Settings of `kubeadm init` for this machine.
    pub struct InitConfiguration {
        #[serde(rename = "localAPIEndpoint")]
        pub local_api_endpoint: LocalApiEndpoint,
        pub node_registration: NodeRegistration,
        pub bootstrap_tokens: Vec<BootstrapToken>,
        pub certificate_key: Option<String>,
        pub skip_phases: Vec<String>,
        pub dry_run: bool,
        pub patches: Patches,
        pub timeouts: Timeouts,
    }

    /// Where this machine's API server listens.
    pub struct LocalApiEndpoint {
        pub advertise_address: Option<IpAddr>,
        pub bind_port: Option<u16>,
    }

    /// How this machine registers as a Node.
    pub struct NodeRegistration {
        pub name: Option<String>,
        pub cri_socket: Option<String>,
        /// Unset: the control plane taint on control nodes.
        pub taints: Option<Vec<Taint>>,
        pub kubelet_extra_args: Vec<Arg>,
        pub ignore_preflight_errors: Vec<String>,
    }

    /// A token that `init` creates.
    pub struct BootstrapToken {
        pub token: Option<String>,
        pub ttl: Option<String>,
        pub expires: Option<String>,
        pub description: Option<String>,
        pub usages: Option<Vec<String>>,
        pub groups: Option<Vec<String>>,
    }

    pub struct Patches {
        pub directory: Option<PathBuf>,
    }

    pub struct Timeouts {
        pub control_plane_component_health_check: Option<Period>,
        pub kubelet_health_check: Option<Period>,
        #[serde(rename = "etcdAPICall")]
        pub etcd_api_call: Option<Period>,
        pub tls_bootstrap: Option<Period>,
        pub discovery: Option<Period>,
        pub upgrade_manifests: Option<Period>,
    }

    /// Cluster-wide settings.
    pub struct ClusterConfiguration {
        pub kubernetes_version: Option<String>,
        pub cluster_name: Option<String>,
        pub control_plane_endpoint: Option<String>,
        pub certificates_dir: Option<PathBuf>,
        pub encryption_algorithm: KeyAlgorithm,
        pub certificate_validity_period: Option<Period>,
        pub ca_certificate_validity_period: Option<Period>,
        pub feature_gates: BTreeMap<String, bool>,
        pub networking: Networking,
        pub api_server: ApiServer,
        pub controller_manager: Component,
        pub scheduler: Component,
        pub etcd: Etcd,
        pub dns: Switch,
        pub proxy: Switch,
    }

    /// A feature that is on by default.
    pub struct Switch {
        pub disabled: bool,
    }

    pub struct Networking {
        pub dns_domain: Option<String>,
        pub pod_subnet: Option<String>,
        pub service_subnet: Option<String>,
    }

    /// Additions to a control plane unit.
    pub struct Component {
        pub extra_args: Vec<Arg>,
        pub extra_envs: Vec<Arg>,
        pub extra_volumes: Vec<Volume>,
    }

    pub struct ApiServer {
        pub extra_args: Vec<Arg>,
        pub extra_envs: Vec<Arg>,
        pub extra_volumes: Vec<Volume>,
        #[serde(rename = "certSANs")]
        pub cert_sans: Vec<String>,
    }

    /// A host path that is mounted into a unit's sandbox.
    pub struct Volume {
        pub name: String,
        pub host_path: String,
        pub mount_path: String,
        pub read_only: bool,
        pub path_type: Option<String>,
    }

    pub struct Etcd {
        pub local: LocalEtcd,
        pub external: Option<ExternalEtcd>,
    }

    /// One store member on each control node.
    pub struct LocalEtcd {
        pub data_dir: Option<PathBuf>,
        pub extra_args: Vec<Arg>,
        pub extra_envs: Vec<Arg>,
        #[serde(rename = "serverCertSANs")]
        pub server_cert_sans: Vec<String>,
        #[serde(rename = "peerCertSANs")]
        pub peer_cert_sans: Vec<String>,
    }

    /// An etcd cluster that kubeadm does not manage.
    pub struct ExternalEtcd {
        pub endpoints: Vec<String>,
        pub ca_file: PathBuf,
        pub cert_file: PathBuf,
        pub key_file: PathBuf,
    }

    /// A flag or an environment variable.
    pub struct Arg {
        pub name: String,
        pub value: String,
    }

    /// Settings of `kubeadm join` for this machine.
    pub struct JoinConfiguration {
        pub discovery: Discovery,
        pub node_registration: NodeRegistration,
        pub control_plane: Option<JoinControlPlane>,
        pub skip_phases: Vec<String>,
        pub dry_run: bool,
        pub patches: Patches,
        pub timeouts: Timeouts,
    }

    pub struct JoinControlPlane {
        #[serde(rename = "localAPIEndpoint")]
        pub local_api_endpoint: LocalApiEndpoint,
        pub certificate_key: Option<String>,
    }

    /// How a joining machine finds and verifies the cluster.
    pub struct Discovery {
        pub bootstrap_token: BootstrapTokenDiscovery,
        pub file: FileDiscovery,
        pub tls_bootstrap_token: Option<String>,
    }

    pub struct FileDiscovery {
        pub kube_config_path: Option<PathBuf>,
    }

    pub struct BootstrapTokenDiscovery {
        pub token: Option<String>,
        pub api_server_endpoint: Option<String>,
        pub ca_cert_hashes: Vec<String>,
        #[serde(rename = "unsafeSkipCAVerification")]
        pub unsafe_skip_ca_verification: bool,
    }

    /// Settings of `kubeadm reset`.
    pub struct ResetConfiguration {
        pub certificates_dir: Option<PathBuf>,
        pub cri_socket: Option<String>,
        pub cleanup_tmp_dir: bool,
        pub dry_run: bool,
        pub force: bool,
        pub skip_phases: Vec<String>,
    }

    /// Cluster-wide settings that upstream does not have.
    // It may gain fields, but its existing sections may not. See `docs/internals/add-a-setting.md`.
    pub struct KeelsonConfiguration {
        pub network: PodNetwork,
        pub network_policy: Switch,
        pub dns: AddonFlags,
        pub proxy: AddonFlags,
        pub secrets_encryption: Switch,
        pub certificate_renewal: Switch,
        /// An address that one healthy control node holds at a time.
        #[serde(rename = "virtualIP")]
        pub virtual_ip: Option<Ipv4Addr>,
        pub backup: BackupSchedule,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub addons: BTreeMap<String, OptionalAddon>,
    }

    pub struct OptionalAddon {
        /// Read by `init` only; `kubeadm addon` switches it afterwards.
        pub enabled: Option<bool>,
        pub extra_args: Vec<Arg>,
    }

    pub struct PodNetwork {
        pub disabled: bool,
        pub extra_args: Vec<Arg>,
    }

    pub struct AddonFlags {
        pub extra_args: Vec<Arg>,
    }

    pub struct BackupSchedule {
        pub disabled: bool,
        pub interval: Option<Period>,
        #[serde(deserialize_with = "count")]
        pub keep: Option<NonZeroUsize>,
        pub directory: Option<PathBuf>,
    }
}

/// Reads a positive number, with an error that names no Rust type.
pub fn count<'de, D: Deserializer<'de>>(input: D) -> Result<Option<NonZeroUsize>, D::Error> {
    Option::deserialize(input)
        .map_err(|_| D::Error::custom("must be a whole number of at least 1, without quotes, such as 28"))
}

/// The type of generated keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub enum KeyAlgorithm {
    #[default]
    #[serde(rename = "ECDSA-P256")]
    P256,
    #[serde(rename = "ECDSA-P384")]
    P384,
    #[serde(rename = "RSA-2048")]
    Rsa2048,
    #[serde(rename = "RSA-3072")]
    Rsa3072,
    #[serde(rename = "RSA-4096")]
    Rsa4096,
}

/// A duration in Go's syntax.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(into = "String")]
pub struct Period(pub Duration);

impl<'de> Deserialize<'de> for Period {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Self::try_from(String::deserialize(input)?)
            .map_err(|error| D::Error::custom(format!("{error}; use a duration such as 90s, 30m or 24h")))
    }
}

impl TryFrom<String> for Period {
    type Error = time::DurationError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        time::parse_std_duration(&text).map(Self)
    }
}

impl From<Period> for String {
    fn from(period: Period) -> Self {
        time::format_std_duration(period.0)
    }
}

/// The configured duration, or the default.
pub fn or_seconds(period: Option<Period>, default: u64) -> Duration {
    period.map_or(Duration::from_secs(default), |period| period.0)
}

impl Timeouts {
    pub fn control_plane(&self) -> Duration {
        or_seconds(self.control_plane_component_health_check, 240)
    }

    pub fn kubelet(&self) -> Duration {
        or_seconds(self.kubelet_health_check, 240)
    }

    pub fn bootstrap(&self) -> Duration {
        or_seconds(self.tls_bootstrap, 300)
    }

    pub fn store(&self) -> Duration {
        or_seconds(self.etcd_api_call, 120)
    }
}
