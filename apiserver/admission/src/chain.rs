//! The enabled plugins and the stages in which they run.
//!
//! The order for a write is [`Chain::early_effects`], [`Chain::mutate`], mutating policies and webhooks, object
//! validation, [`Chain::validate`], validating policies and webhooks, [`Chain::charge`], storage.

use std::sync::Arc;

use keelson_machinery::{GroupVersion, ObjectReader, Status};
use keelson_schema::resources;
use serde_json::Value;

use crate::plugins::event_rate_limit::Limit;
use crate::plugins::owner_references::ResourceOf;
use crate::plugins::{ACCEPT_ABRIDGED_PODS, ELSEWHERE, PLUGINS, Stage};
use crate::settings::Settings;
use crate::{Admission, AdmissionAttributes, Effect, Finding};

/// The enabled plugins and their settings.
#[derive(Clone)]
pub struct Config {
    /// `--enable-admission-plugins`.
    pub enable: Vec<String>,
    /// `--disable-admission-plugins`.
    pub disable: Vec<String>,
    /// The limits of EventRateLimit.
    pub event_rate_limits: Vec<Limit>,
    /// Finds the group and plural of `apiVersion` and `kind`; the built-in resources by default.
    pub resource_of: Arc<ResourceOf>,
    pub settings: Settings,
}

impl Config {
    /// Whether a plugin is on by default or enabled, and not disabled.
    pub fn is_enabled(&self, name: &str) -> bool {
        let listed = |names: &[String]| names.iter().any(|listed| listed == name);
        let default_on = PLUGINS
            .iter()
            .any(|plugin| plugin.name == name && plugin.default_on);
        (default_on || listed(&self.enable)) && !listed(&self.disable)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enable: Vec::new(),
            disable: Vec::new(),
            event_rate_limits: Vec::new(),
            resource_of: Arc::new(built_in),
            settings: Settings::default(),
        }
    }
}

fn built_in(api_version: &str, kind: &str) -> Option<(String, String)> {
    let version = GroupVersion::parse(api_version)?;
    let found = resources::all().iter().find(|resource| {
        resource.group == version.group && resource.version == version.version && resource.kind == kind
    })?;
    Some((found.group.to_string(), found.resource.to_string()))
}

/// The flags name a plugin wrongly.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{flag} plugin {name:?} is unknown")]
    Unknown { flag: &'static str, name: String },
    #[error("{0:?} in enable-admission-plugins and disable-admission-plugins overlapped")]
    Both(String),
}

/// The enabled plugins in order.
pub struct Chain {
    early: Vec<Box<dyn Admission>>,
    /// Policies and webhooks, which the server runs.
    dynamic: Vec<&'static str>,
    late: Vec<Box<dyn Admission>>,
    accepts_abridged_pods: bool,
}

/// Proof that a write that leaves a pod's spec unchanged may be admitted without the large fields of that spec.
/// Only a [`Chain`] issues it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct AbridgePermit;

/// Upstream's plugins for gated features that this server lacks. They can be disabled, but not enabled.
const ABSENT: &[&str] = &["JobValidation", "PodGroupProtection", "PodGroupWorkloadExists"];

/// Makes the plugins that are on by default or enabled, and not disabled.
///
/// # Errors
/// A name is unknown, or both enabled and disabled.
pub fn chain(config: &Config) -> Result<Chain, ConfigError> {
    let known = |name: &String| {
        PLUGINS.iter().any(|plugin| plugin.name == name) || ELSEWHERE.contains(&name.as_str())
    };
    for (flag, names, absent) in [
        ("enable-admission-plugins", &config.enable, &[][..]),
        ("disable-admission-plugins", &config.disable, ABSENT),
    ] {
        if let Some(name) = names
            .iter()
            .find(|name| !known(name) && !absent.contains(&name.as_str()))
        {
            let name = name.clone();
            return Err(ConfigError::Unknown { flag, name });
        }
    }
    if let Some(both) = config.enable.iter().find(|name| config.disable.contains(name)) {
        return Err(ConfigError::Both(both.clone()));
    }
    let mut chain = Chain {
        early: Vec::new(),
        dynamic: Vec::new(),
        late: Vec::new(),
        accepts_abridged_pods: true,
    };
    for plugin in PLUGINS.iter().filter(|plugin| config.is_enabled(plugin.name)) {
        chain.accepts_abridged_pods &= ACCEPT_ABRIDGED_PODS.contains(&plugin.name);
        match (plugin.make, plugin.stage) {
            (None, _) | (_, Stage::Dynamic) => chain.dynamic.push(plugin.name),
            (Some(make), Stage::Early) => chain.early.push(make(config)),
            (Some(make), Stage::Late) => chain.late.push(make(config)),
        }
    }
    Ok(chain)
}

impl Chain {
    /// The same plugins, each as `around` gives it back: for what looks on while they work.
    #[must_use]
    pub fn each(self, around: impl Fn(Box<dyn Admission>) -> Box<dyn Admission>) -> Self {
        Self {
            early: self.early.into_iter().map(&around).collect(),
            late: self.late.into_iter().map(&around).collect(),
            ..self
        }
    }

    /// The names of the enabled plugins, in order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let names = |plugins: &'_ [Box<dyn Admission>]| -> Vec<&'static str> {
            plugins.iter().map(|plugin| plugin.name()).collect()
        };
        let (early, late) = (names(&self.early), names(&self.late));
        early.into_iter().chain(self.dynamic.iter().copied()).chain(late)
    }

    /// `None` if an enabled plugin needs whole pods.
    pub fn abridge_permit(&self) -> Option<AbridgePermit> {
        self.accepts_abridged_pods.then_some(AbridgePermit)
    }

    /// Whether policies or webhooks of this kind are to be run ([`plugins`](crate::plugins) has their names).
    pub fn runs(&self, name: &str) -> bool {
        self.dynamic.contains(&name)
    }

    fn asked<'a>(
        plugins: &'a [Box<dyn Admission>],
        attributes: &'a AdmissionAttributes<'_>,
    ) -> impl Iterator<Item = &'a dyn Admission> {
        plugins
            .iter()
            .map(AsRef::as_ref)
            .filter(|plugin| plugin.handles(attributes))
    }

    /// Writes to be done before anything else.
    ///
    /// # Errors
    /// A plugin refuses the request.
    pub fn early_effects(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Vec<Effect>, Status> {
        let mut effects = Vec::new();
        for plugin in Self::asked(&self.early, attributes) {
            effects.extend(plugin.early_effects(attributes, object, reader)?);
        }
        Ok(effects)
    }

    /// Changes the object; null for deletes.
    ///
    /// # Errors
    /// A plugin refuses the request.
    pub fn mutate(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &mut Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        for plugin in Self::asked(&self.early, attributes) {
            plugin.mutate(attributes, object, reader)?;
        }
        Ok(())
    }

    /// Looks at the final object. The texts answered are for `Warning` headers.
    ///
    /// # Errors
    /// A plugin refuses the request.
    pub fn validate(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Vec<String>, Status> {
        self.validate_with_findings(attributes, object, reader, &mut Vec::new())
    }

    /// As [`Self::validate`]. Replaces `findings` by those of this run, so that a repeated run is counted once.
    ///
    /// # Errors
    /// A plugin refuses the request.
    pub fn validate_with_findings(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
        findings: &mut Vec<Finding>,
    ) -> Result<Vec<String>, Status> {
        findings.clear();
        let mut warnings = Vec::new();
        for plugin in Self::asked(&self.early, attributes) {
            let outcome = plugin.validate(attributes, object, reader);
            findings.extend(plugin.findings(attributes, object, reader, outcome.is_ok()));
            outcome?;
            warnings.extend(plugin.warnings(attributes, object, reader));
        }
        Ok(warnings)
    }

    /// The plugins' annotations for the request's audit event.
    pub fn audit_annotations(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Vec<(String, String)> {
        Self::asked(&self.early, attributes)
            .flat_map(|plugin| plugin.audit_annotations(attributes, object, reader))
            .collect()
    }

    /// Runs the plugins that follow the webhooks. Returns writes (quota usage) to be done before the object is stored. Where such a
    /// write meets a conflict, the server calls again.
    ///
    /// # Errors
    /// A plugin refuses the request.
    pub fn charge(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Vec<Effect>, Status> {
        let mut effects = Vec::new();
        for plugin in Self::asked(&self.late, attributes) {
            plugin.validate(attributes, object, reader)?;
            effects.extend(plugin.effects(attributes, object, reader)?);
        }
        Ok(effects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(enable: &[&str], disable: &[&str]) -> Result<Vec<&'static str>, String> {
        let owned = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
        let config = Config {
            enable: owned(enable),
            disable: owned(disable),
            ..Config::default()
        };
        let chain = chain(&config).map_err(|error| error.to_string())?;
        Ok(chain.names().collect())
    }

    #[test]
    fn the_default_set_is_upstreams_and_our_own_plugin() {
        let wanted = [
            "NamespaceLifecycle",
            "LimitRanger",
            "ServiceAccount",
            "TaintNodesByCondition",
            "PodSecurity",
            "Priority",
            "DefaultTolerationSeconds",
            "DefaultStorageClass",
            "StorageObjectInUseProtection",
            "PersistentVolumeClaimResize",
            "RuntimeClass",
            "CertificateApproval",
            "CertificateSigning",
            "ClusterTrustBundleAttest",
            "CertificateSubjectRestriction",
            "DefaultIngressClass",
            "PodTopologyLabels",
            "NodeDeclaredFeatureValidator",
            "PodResizeValidator",
            "MutatingAdmissionPolicy",
            "MutatingAdmissionWebhook",
            "ValidatingAdmissionPolicy",
            "ValidatingAdmissionWebhook",
            "NodeEndpointRestriction",
            "ResourceQuota",
        ];
        assert_eq!(names(&[], &[]).unwrap(), wanted);
    }

    #[test]
    fn an_unlisted_plugin_gets_whole_pods() {
        let mut config = Config::default();
        assert!(chain(&config).unwrap().abridge_permit().is_some());
        config.enable.push("AlwaysAdmit".to_owned());
        assert!(chain(&config).unwrap().abridge_permit().is_none());
    }

    #[test]
    fn flags_add_and_remove_but_do_not_reorder() {
        let names = |enable: &[&str], disable: &[&str]| names(enable, disable);
        let enabled = names(
            &["AlwaysDeny", "NodeRestriction", "MutatingAdmissionWebhook"],
            &["LimitRanger"],
        )
        .unwrap();
        assert_eq!(
            enabled[..3],
            ["NamespaceLifecycle", "ServiceAccount", "NodeRestriction"]
        );
        assert_eq!(enabled.last(), Some(&"AlwaysDeny"));
        assert_eq!(
            names(&["Nope"], &[]).unwrap_err(),
            "enable-admission-plugins plugin \"Nope\" is unknown"
        );
        assert_eq!(
            names(&["Priority"], &["Priority"]).unwrap_err(),
            "\"Priority\" in enable-admission-plugins and disable-admission-plugins overlapped"
        );
    }

    #[test]
    fn absent_plugins_of_upstream_can_only_be_disabled() {
        assert_eq!(names(&[], &["PodGroupProtection"]), names(&[], &[]));
        assert!(names(&["PodGroupProtection"], &[]).is_err());
        assert!(names(&[], &["Nope"]).is_err());
    }
}
