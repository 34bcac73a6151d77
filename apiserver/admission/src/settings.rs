//! The `AdmissionConfiguration` file of `--admission-control-config-file`.
//!
//! Each plugin defines its own section. Unknown fields are refused, since a misspelt restriction would otherwise be lost.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use keelson_machinery::yaml;
use serde::Deserialize;
use serde_json::Value;

use crate::plugins::default_toleration_seconds::DefaultTolerationSeconds;
use crate::plugins::pod_node_selector::PodNodeSelector;
use crate::plugins::pod_security::PodSecurity;
use crate::plugins::resource_quota::ResourceQuota;
use crate::plugins::tolerations::PodTolerationRestriction;
use crate::plugins::{
    IMAGE_POLICY_WEBHOOK, MUTATING_POLICY, MUTATING_WEBHOOK, VALIDATING_POLICY, VALIDATING_WEBHOOK,
    event_rate_limit, image_policy,
};
pub use crate::section::Error;
use crate::section::{API_VERSION, Format, require, versioned};

const FORMATS: &[Format] = &[
    (API_VERSION, "AdmissionConfiguration"),
    ("apiserver.k8s.io/v1alpha1", "AdmissionConfiguration"),
];
const WEBHOOK_FORMATS: &[Format] = &[
    (API_VERSION, "WebhookAdmissionConfiguration"),
    ("apiserver.config.k8s.io/v1alpha1", "WebhookAdmission"),
];

/// The settings of every configurable plugin.
#[derive(Clone, Default)]
pub struct Settings {
    pub default_toleration_seconds: DefaultTolerationSeconds,
    pub event_rate_limits: Vec<event_rate_limit::LimitSettings>,
    pub image_policy: Option<image_policy::ImagePolicy>,
    pub pod_node_selector: PodNodeSelector,
    pub pod_security: PodSecurity,
    pub pod_toleration_restriction: PodTolerationRestriction,
    pub resource_quota: ResourceQuota,
    /// By plugin name: the kubeconfig with the credentials that its webhooks receive.
    pub webhook_kubeconfigs: BTreeMap<String, PathBuf>,
    /// Sections without effect: the plugin is disabled, unknown, not configurable or listed twice.
    pub unused: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    plugins: Vec<Section>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    name: String,
    path: String,
    configuration: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct WebhookSection {
    kube_config_file: String,
    static_manifests_dir: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct PolicySection {
    static_manifests_dir: String,
}

/// The `staticManifestsDir` of each plugin that has one.
pub type ManifestDirectories = BTreeMap<String, PathBuf>;

impl Settings {
    /// Reads the sections of the enabled plugins. `read` returns a file's content.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or has a `staticManifestsDir`, which the caller would not enforce.
    pub fn load(
        path: &Path,
        read: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
        is_enabled: impl Fn(&str) -> bool,
    ) -> Result<Self, Error> {
        let (settings, directories) = Self::load_with_manifests(path, read, is_enabled)?;
        let Some(plugin) = directories.into_keys().next() else {
            return Ok(settings);
        };
        let (field, problem) = ("staticManifestsDir".to_owned(), "is not supported");
        Err(Error::Plugin(plugin, Box::new(Error::Invalid { field, problem })))
    }

    /// As [`Self::load`], for a caller that reads the manifests.
    ///
    /// # Errors
    /// A file is unreadable or invalid.
    pub fn load_with_manifests(
        path: &Path,
        read: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
        is_enabled: impl Fn(&str) -> bool,
    ) -> Result<(Self, ManifestDirectories), Error> {
        let mut directories = ManifestDirectories::new();
        let document = |path: &Path| parse(&read(path).map_err(|error| Error::Read(path.to_owned(), error))?);
        let (mut settings, mut seen) = (Self::default(), Vec::new());
        for Section {
            name,
            path: own_file,
            configuration,
        } in sections(document(path)?)?
        {
            if !is_enabled(&name) || seen.contains(&name) || configuration.is_null() && own_file.is_empty() {
                settings.unused.push(name);
                continue;
            }
            let own_file = path.with_file_name("").join(own_file);
            // As upstream, Pod Security takes its defaults from an empty file.
            if name == "PodSecurity"
                && configuration.is_null()
                && read(&own_file).is_ok_and(|bytes| bytes.is_empty())
            {
                settings.unused.push(name);
                continue;
            }
            let content = match configuration {
                Value::Null => document(&own_file),
                inline => Ok(inline),
            };
            let applied = content.and_then(|content| settings.apply(&name, content, &mut directories));
            applied.map_err(|error| Error::Plugin(name.clone(), Box::new(error)))?;
            seen.push(name);
        }
        Ok((settings, directories))
    }

    /// # Errors
    /// A plugin is enabled that would restrict nothing without its configuration.
    pub fn check_complete(&self, is_enabled: impl Fn(&str) -> bool) -> Result<(), Error> {
        let needed = [
            ("EventRateLimit", self.event_rate_limits.is_empty()),
            (IMAGE_POLICY_WEBHOOK, self.image_policy.is_none()),
        ];
        let missing = needed
            .into_iter()
            .find(|(name, absent)| *absent && is_enabled(name));
        missing.map_or(Ok(()), |(name, _)| Err(Error::Missing(name)))
    }

    fn apply(
        &mut self,
        plugin: &str,
        section: Value,
        directories: &mut ManifestDirectories,
    ) -> Result<(), Error> {
        let mut directory = String::new();
        match plugin {
            "EventRateLimit" => {
                self.event_rate_limits = event_rate_limit::LimitSettings::from_section(section)?
            }
            "PodNodeSelector" => self.pod_node_selector = PodNodeSelector::from_section(section)?,
            "PodSecurity" => self.pod_security = PodSecurity::from_section(section)?,
            "PodTolerationRestriction" => {
                self.pod_toleration_restriction = PodTolerationRestriction::from_section(section)?
            }
            "ResourceQuota" => self.resource_quota = ResourceQuota::from_section(section)?,
            IMAGE_POLICY_WEBHOOK => {
                self.image_policy = Some(image_policy::ImagePolicy::from_section(section)?)
            }
            MUTATING_WEBHOOK | VALIDATING_WEBHOOK => {
                let section: WebhookSection = versioned(section, WEBHOOK_FORMATS)?;
                directory = section.static_manifests_dir;
                if !section.kube_config_file.is_empty() {
                    let path = PathBuf::from(section.kube_config_file);
                    require(
                        path.is_absolute(),
                        "kubeConfigFile",
                        "must be an absolute file path",
                    )?;
                    self.webhook_kubeconfigs.insert(plugin.to_owned(), path);
                }
            }
            MUTATING_POLICY | VALIDATING_POLICY if !section["staticManifestsDir"].is_null() => {
                let kind = match plugin {
                    MUTATING_POLICY => "MutatingAdmissionPolicyConfiguration",
                    _ => "ValidatingAdmissionPolicyConfiguration",
                };
                directory = versioned::<PolicySection>(section, &[(API_VERSION, kind)])?.static_manifests_dir;
            }
            _ => {
                require(
                    section["staticManifestsDir"].is_null(),
                    "staticManifestsDir",
                    "is not supported",
                )?;
                self.unused.push(plugin.to_owned());
            }
        }
        if !directory.is_empty() {
            require(
                directory.starts_with('/'),
                "staticManifestsDir",
                "must be an absolute file path",
            )?;
            directories.insert(plugin.to_owned(), directory.into());
        }
        Ok(())
    }
}

fn parse(bytes: &[u8]) -> Result<Value, Error> {
    let documents = <[Value; 1]>::try_from(yaml::documents(bytes)?);
    if let Some(key) = yaml::repeated_keys(bytes).first() {
        require(false, key, "each key may appear only once")?;
    }
    documents
        .ok()
        .map(|[only]| only)
        .filter(Value::is_object)
        .ok_or(Error::NotOneMapping)
}

/// A file without a `kind` is the older form, which holds the settings of two plugins directly.
fn sections(file: Value) -> Result<Vec<Section>, Error> {
    let older = [
        (IMAGE_POLICY_WEBHOOK, "imagePolicy"),
        ("PodNodeSelector", "podNodeSelectorPluginConfig"),
    ];
    let present = older
        .iter()
        .filter(|(_, key)| file["kind"].is_null() && !file[key].is_null());
    let found: Vec<Section> = present
        .map(|(name, _)| Section {
            name: (*name).to_owned(),
            path: String::new(),
            configuration: file.clone(),
        })
        .collect();
    match found.is_empty() {
        true => Ok(versioned::<File>(file, FORMATS)?.plugins),
        false => Ok(found),
    }
}
