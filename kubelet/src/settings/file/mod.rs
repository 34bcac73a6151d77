//! The KubeletConfiguration file format (kubelet.config.k8s.io/v1beta1). An unknown field is an error.

pub(crate) mod defaults;
pub mod implemented;
pub mod unimplemented;

use keelson_base::settings::{Refused, check_fields};
use keelson_machinery::{time, yaml};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A field, flag or file, and what is wrong with it.
    #[error("{setting}: {reason}")]
    Invalid { setting: String, reason: String },
    #[error(
        "no kind {kind:?} is registered for version {version:?}: want KubeletConfiguration of \
         kubelet.config.k8s.io/v1beta1"
    )]
    WrongKind { version: String, kind: String },
    #[error(transparent)]
    Syntax(#[from] yaml::Error),
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// Shorthand for [`Error::Invalid`].
pub fn invalid(setting: impl ToString, reason: impl ToString) -> Error {
    Error::Invalid {
        setting: setting.to_string(),
        reason: reason.to_string(),
    }
}

/// The implemented fields; `implemented::FIELDS` describes them.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct KubeletConfiguration {
    pub api_version: String,
    pub kind: String,
    pub address: Option<String>,
    pub port: Option<u16>,
    pub enable_server: Option<bool>,
    pub enable_debugging_handlers: Option<bool>,
    pub enable_system_log_handler: Option<bool>,
    pub healthz_bind_address: Option<String>,
    pub healthz_port: Option<u16>,
    pub tls_cert_file: Option<String>,
    pub tls_private_key_file: Option<String>,
    pub tls_cipher_suites: Vec<String>,
    pub tls_min_version: String,
    pub tls_curve_preferences: Vec<u16>,
    pub rotate_certificates: Option<bool>,
    #[serde(rename = "serverTLSBootstrap")]
    pub server_tls_bootstrap: Option<bool>,
    pub authentication: Authentication,
    pub authorization: Authorization,
    pub cluster_domain: Option<String>,
    #[serde(rename = "clusterDNS")]
    pub cluster_dns: Option<Vec<String>>,
    pub resolv_conf: Option<String>,
    pub container_runtime_endpoint: Option<String>,
    pub cgroup_driver: Option<String>,
    pub cgroup_root: Option<String>,
    #[serde(rename = "cgroupsPerQOS")]
    pub cgroups_per_qos: Option<bool>,
    pub fail_cgroup_v1: Option<bool>,
    #[serde(rename = "cpuCFSQuota")]
    pub cpu_cfs_quota: Option<bool>,
    pub max_pods: Option<usize>,
    pub pods_per_core: Option<usize>,
    #[serde(rename = "podCIDR")]
    pub pod_cidr: Option<String>,
    pub pod_pids_limit: Option<i64>,
    pub pod_logs_dir: Option<String>,
    pub static_pod_path: Option<String>,
    pub crash_loop_back_off: CrashLoopBackOff,
    pub container_log_max_size: Option<String>,
    pub container_log_max_files: Option<usize>,
    pub node_status_update_frequency: Option<String>,
    pub node_status_report_frequency: Option<String>,
    pub node_status_max_images: Option<i64>,
    pub node_lease_duration_seconds: Option<i32>,
    pub register_node: Option<bool>,
    pub register_with_taints: Option<Vec<k8s_openapi::api::core::v1::Taint>>,
    #[serde(rename = "providerID")]
    pub provider_id: Option<String>,
    pub seccomp_default: Option<bool>,
    pub allowed_unsafe_sysctls: Vec<String>,
    pub system_reserved: BTreeMap<String, String>,
    pub kube_reserved: BTreeMap<String, String>,
    #[serde(rename = "reservedSystemCPUs")]
    pub reserved_system_cpus: String,
    pub enforce_node_allocatable: Option<Vec<String>>,
    #[serde(rename = "imageGCHighThresholdPercent")]
    pub image_gc_high_threshold_percent: Option<i32>,
    #[serde(rename = "imageGCLowThresholdPercent")]
    pub image_gc_low_threshold_percent: Option<i32>,
    pub eviction_hard: Option<BTreeMap<String, String>>,
    pub merge_default_eviction_settings: Option<bool>,
    pub eviction_soft: BTreeMap<String, String>,
    pub eviction_soft_grace_period: BTreeMap<String, String>,
    pub eviction_minimum_reclaim: BTreeMap<String, String>,
    pub eviction_pressure_transition_period: Option<String>,
    pub eviction_max_pod_grace_period: i64,
    pub local_storage_capacity_isolation: Option<bool>,
    pub fail_swap_on: bool,
    pub memory_swap: MemorySwap,
    pub protect_kernel_defaults: bool,
    pub oom_score_adj: Option<i32>,
    #[serde(rename = "singleProcessOOMKill")]
    pub single_process_oom_kill: bool,
    pub image_service_endpoint: Option<String>,
    pub runtime_request_timeout: Option<String>,
    #[serde(rename = "imageMinimumGCAge")]
    pub image_minimum_gc_age: Option<String>,
    #[serde(rename = "imageMaximumGCAge")]
    pub image_maximum_gc_age: Option<String>,
    pub image_pull_credentials_verification_policy: String,
    pub preloaded_images_verification_allowlist: Vec<String>,
    pub serialize_image_pulls: bool,
    pub max_parallel_image_pulls: Option<u16>,
    pub sync_frequency: Option<String>,
    pub cpu_manager_policy: String,
    pub cpu_manager_policy_options: BTreeMap<String, String>,
    pub shutdown_grace_period: Option<String>,
    pub shutdown_grace_period_critical_pods: Option<String>,
    pub shutdown_grace_period_by_pod_priority: Vec<crate::settings::shutdown_stages::Stage>,
    #[serde(rename = "cpuCFSQuotaPeriod")]
    pub cpu_cfs_quota_period: Option<String>,
    pub enable_system_log_query: bool,
    #[serde(rename = "makeIPTablesUtilChains")]
    pub make_iptables_util_chains: Option<bool>,
    pub memory_manager_policy: String,
    pub memory_reservation_policy: String,
    pub memory_throttling_factor: f64,
    pub reserved_memory: Vec<MemoryReservation>,
    pub topology_manager_policy: String,
    pub topology_manager_policy_options: BTreeMap<String, String>,
    pub topology_manager_scope: String,
}

impl KubeletConfiguration {
    /// The throttling factor, if it is set, and whether requested memory is protected.
    pub(crate) fn memory_qos(&self) -> Result<(Option<f64>, bool), Error> {
        let factor = self.memory_throttling_factor;
        if !(0.0..=1.0).contains(&factor) {
            return Err(invalid("memoryThrottlingFactor", "must be from 0 to 1"));
        }
        let reserves = match self.memory_reservation_policy.as_str() {
            "" | "None" => false,
            "TieredReservation" => true,
            _ => {
                return Err(invalid(
                    "memoryReservationPolicy",
                    "must be None or TieredReservation",
                ));
            }
        };
        Ok(((factor > 0.0).then_some(factor), reserves))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct MemoryReservation {
    pub numa_node: u16,
    pub limits: BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct MemorySwap {
    pub swap_behavior: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct CrashLoopBackOff {
    pub max_container_restart_period: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
pub struct Authentication {
    pub x509: X509,
    pub webhook: WebhookAuthentication,
    pub anonymous: Anonymous,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct X509 {
    #[serde(rename = "clientCAFile")]
    pub client_ca_file: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct WebhookAuthentication {
    pub enabled: Option<bool>,
    #[serde(rename = "cacheTTL")]
    pub cache_ttl: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
pub struct Anonymous {
    pub enabled: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Authorization {
    pub mode: Option<String>,
    pub webhook: WebhookAuthorization,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct WebhookAuthorization {
    #[serde(rename = "cacheAuthorizedTTL")]
    pub cache_authorized_ttl: Option<String>,
    #[serde(rename = "cacheUnauthorizedTTL")]
    pub cache_unauthorized_ttl: Option<String>,
}

/// Parses a file and checks its kind. `typed` checks the fields.
pub fn read(text: &[u8]) -> Result<Value, Error> {
    if let Some(duplicate) = yaml::document_with_duplicates(text)?.1.first() {
        return Err(invalid(
            format!("line {}", duplicate.line),
            format!("duplicate entry with key {:?}", duplicate.key),
        ));
    }
    let value: Value = yaml::from_slice(text)?;
    let [version, kind] =
        ["apiVersion", "kind"].map(|name| value[name].as_str().unwrap_or_default().to_owned());
    if version != "kubelet.config.k8s.io/v1beta1" || kind != "KubeletConfiguration" {
        return Err(Error::WrongKind { version, kind });
    }
    Ok(value)
}

/// Writes `over` over a configuration: objects field by field, anything else as a whole.
pub fn merge(base: &mut Value, over: Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (name, value) in over {
                merge(base.entry(name).or_insert(Value::Null), value);
            }
        }
        (base, over) => *base = over,
    }
}

/// The configuration, and a warning for each field that has no effect.
pub(crate) fn typed(value: Value) -> Result<(KubeletConfiguration, Vec<String>), Error> {
    let warnings = check_fields(&value, unimplemented::FIELDS)?;
    Ok((decode(value)?, warnings))
}

/// Decodes the implemented fields. As in Go, null means unset.
pub(crate) fn decode(mut value: Value) -> Result<KubeletConfiguration, Error> {
    let is_unimplemented = |name: &str| {
        unimplemented::FIELDS
            .iter()
            .any(|field| field.name().split('.').next() == Some(name))
    };
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, value| !is_unimplemented(name) && !value.is_null());
    }
    yaml::from_value(value).map_err(|error| match error {
        // serde would go on to list every top-level field.
        yaml::Error::Field { path, problem } if path.is_empty() => match problem.split('`').nth(1) {
            Some(name) => invalid(name, format!("unknown field `{name}`")),
            None => invalid("KubeletConfiguration", &problem),
        },
        other => other.into(),
    })
}

/// Parses a duration field. Zero counts as unset, as in upstream's defaulting.
pub fn duration(field: &str, text: Option<&str>) -> Result<Option<Duration>, Error> {
    let parsed = text
        .filter(|text| !text.is_empty())
        .map(time::parse_std_duration)
        .transpose();
    Ok(parsed
        .map_err(|error| invalid(field, error))?
        .filter(|duration| !duration.is_zero()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn parse(fields: &str) -> anyhow::Result<(KubeletConfiguration, Vec<String>)> {
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        read(format!("{head}{fields}\n").as_bytes())
            .and_then(typed)
            .map_err(Into::into)
    }

    #[test]
    fn unknown_fields_are_refused() {
        let good = parse("clusterDNS: [10.96.0.10]\nauthentication: {x509: {clientCAFile: /ca}}");
        assert_eq!(good.unwrap().0.cluster_dns.unwrap(), ["10.96.0.10"]);
        for (wrong, why) in [
            ("nonsense: 1", "nonsense: unknown field `nonsense`"),
            (
                "maxPods: many",
                "maxPods: invalid type: string \"many\", expected usize",
            ),
            ("maxPods: 1\nmaxPods: 2", "duplicate entry with key \"maxPods\""),
        ] {
            let error = parse(wrong).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
        assert!(read(b"kind: Other\n").is_err());
    }

    #[test]
    fn warns_about_unimplemented_fields_that_are_set() {
        let written_by_tools = "logging: {flushFrequency: 0, options: {json: {infoBufferSize: \"0\"}}}\n\
            memorySwap: {}\n\
                                evictionPressureTransitionPeriod: 0s\nimageMaximumGCAge: 0s";
        assert!(parse(written_by_tools).unwrap().1.is_empty());
        let asked = parse("featureGates: {NodeSwap: true}\nkubeAPIQPS: 100\nmaxPods: 7").unwrap();
        let named: Vec<_> = asked
            .1
            .iter()
            .filter_map(|warning| warning.split(' ').next())
            .collect();
        assert_eq!(
            (named, asked.0.max_pods),
            (vec!["featureGates", "kubeAPIQPS"], Some(7))
        );
        assert_eq!(
            parse("featureGates: {NodeSwap: false}\nreadOnlyPort: 10255")
                .unwrap()
                .1
                .len(),
            2
        );
    }

    #[test]
    fn validates_memory_qos() {
        for (factor, policy, expected) in [
            (json!(null), "", Some((None, false))),
            (json!(0), "None", Some((None, false))),
            (json!(1), "TieredReservation", Some((Some(1.0), true))),
            (json!(1.01), "", None),
            (json!(-0.5), "", None),
            (json!(0.9), "HardReservation", None),
        ] {
            let file = json!({"memoryThrottlingFactor": factor, "memoryReservationPolicy": policy});
            assert_eq!(
                decode(file.clone()).unwrap().memory_qos().ok(),
                expected,
                "{file}"
            );
        }
    }

    #[test]
    fn durations() {
        assert_eq!(
            duration("f", Some("1m30s")).unwrap(),
            Some(Duration::from_secs(90))
        );
        assert_eq!(duration("f", Some("0s")).unwrap(), None);
        assert!(duration("f", Some("5x")).is_err());
    }
}
