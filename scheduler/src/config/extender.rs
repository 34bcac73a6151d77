//! The `extenders` section of the configuration.

use serde::Deserialize;
use serde_json::{Value, json};

use super::ConfigError;

/// One entry of `extenders`. An empty verb is not called.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ExtenderConfig {
    url_prefix: String,
    pub filter_verb: String,
    pub prioritize_verb: String,
    pub bind_verb: String,
    #[serde(rename = "preemptVerb")]
    pub(crate) preempt_verb: String,
    pub weight: i64,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: Tls,
    pub http_timeout: Option<String>,
    pub node_cache_capable: bool,
    pub managed_resources: Vec<ManagedResource>,
    pub ignorable: bool,
}

/// An extended resource. The extender is consulted only for pods that request one of its resources.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ManagedResource {
    pub name: String,
    pub ignored_by_scheduler: bool,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Tls {
    insecure: bool,
    server_name: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    ca_file: Option<String>,
    cert_data: Option<String>,
    key_data: Option<String>,
    ca_data: Option<String>,
}

/// Leaves out the private key.
impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl ExtenderConfig {
    /// An extender without verbs only makes the scheduler ignore its resources.
    pub(crate) fn is_called(&self) -> bool {
        let verbs = [
            &self.filter_verb,
            &self.prioritize_verb,
            &self.bind_verb,
            &self.preempt_verb,
        ];
        verbs.iter().any(|verb| !verb.is_empty())
    }

    /// As upstream, `enableHTTPS` without a CA turns verification off.
    pub(super) fn skips_verification(&self) -> bool {
        let tls = &self.tls_config;
        tls.insecure || (self.enable_https && tls.ca_file.is_none() && tls.ca_data.is_none())
    }

    /// The address and TLS settings in the form that the HTTP client reads.
    pub fn as_kubeconfig(&self) -> Value {
        let tls = &self.tls_config;
        json!({
            "current-context": "extender",
            "contexts": [{"name": "extender", "context": {"cluster": "extender", "user": "extender"}}],
            "clusters": [{"name": "extender", "cluster": {
                "server": self.url_prefix.trim_end_matches('/'),
                "insecure-skip-tls-verify": self.skips_verification(), "tls-server-name": tls.server_name,
                "certificate-authority": tls.ca_file, "certificate-authority-data": tls.ca_data,
            }}],
            "users": [{"name": "extender", "user": {
                "client-certificate": tls.cert_file, "client-certificate-data": tls.cert_data,
                "client-key": tls.key_file, "client-key-data": tls.key_data,
            }}],
        })
    }
}

pub(super) fn validate(extenders: &[ExtenderConfig]) -> Result<(), ConfigError> {
    for (at, extender) in extenders.iter().enumerate() {
        let binds = |extender: &ExtenderConfig| !extender.bind_verb.is_empty();
        let problem = if extender.is_called()
            && !["http://", "https://"]
                .iter()
                .any(|scheme| extender.url_prefix.starts_with(scheme))
        {
            "urlPrefix: must be an http or https URL"
        } else if !extender.prioritize_verb.is_empty() && extender.weight <= 0 {
            "weight: must have a positive weight applied to it"
        } else if binds(extender) && extenders[..at].iter().any(binds) {
            "bindVerb: only one extender can implement bind"
        } else {
            continue;
        };
        return Err(ConfigError::Invalid(format!("extenders[{at}].{problem}")));
    }
    Ok(())
}
