//! Builds the admission configuration from the flags and the files they name.

use anyhow::Context;
use keelson_admission::Config;
use keelson_admission::plugins::default_toleration_seconds::DefaultTolerationSeconds;
use keelson_admission::plugins::{MUTATING_WEBHOOK, PLUGINS, VALIDATING_WEBHOOK};
use keelson_admission::settings::{ManifestDirectories, Settings};
use keelson_machinery::{Cursor, FieldErrors, Value};

use super::Configured;
use super::image_policy::ImagePolicyClient;
use crate::options::Options;
use crate::outbound::identities::Identities;

const FLAG: &str = "--admission-control-config-file";

/// # Errors
/// The configuration file is invalid, or lacks the section of an enabled plugin that needs one.
pub fn config(options: &Options) -> anyhow::Result<Config> {
    Ok(load(options)?.0)
}

/// The configuration, and the webhooks and policies of the manifests that it names.
pub(crate) fn load(options: &Options) -> anyhow::Result<(Config, Configured)> {
    let mut directories = ManifestDirectories::new();
    let flags = &options.admission;
    let named =
        |names: &[String]| -> Vec<String> { names.iter().filter(|name| !name.is_empty()).cloned().collect() };
    let mut config = Config {
        enable: named(&options.enable_admission_plugins),
        disable: named(&options.disable_admission_plugins),
        ..Config::default()
    };
    if !flags.admission_control.is_empty() {
        config.enable = named(&flags.admission_control);
        let all = PLUGINS.iter().map(|plugin| plugin.name.to_owned());
        config.disable = all.filter(|name| !config.enable.contains(name)).collect();
    }
    if let Some(path) = &flags.admission_control_config_file {
        let loaded =
            Settings::load_with_manifests(path, |path| std::fs::read(path), |name| config.is_enabled(name));
        (config.settings, directories) = loaded.with_context(|| format!("{FLAG} {}", path.display()))?;
    }
    config
        .settings
        .check_complete(|name| config.is_enabled(name))
        .context(FLAG)?;
    for plugin in &config.settings.unused {
        tracing::warn!(
            plugin,
            "{FLAG}: section has no effect: it is empty or repeated, or the plugin is disabled or takes no settings"
        );
    }
    for error in invalid_tolerations(&config.settings.pod_toleration_restriction.lists()).0 {
        tracing::warn!("{FLAG}: plugin PodTolerationRestriction: no pod can have this toleration: {error}");
    }
    config.settings.default_toleration_seconds = DefaultTolerationSeconds {
        not_ready_s: flags.default_not_ready_toleration_seconds,
        unreachable_s: flags.default_unreachable_toleration_seconds,
    };
    Ok((config, Configured::with_manifests(&directories).context(FLAG)?))
}

/// Upstream refuses these, but earlier releases started with them.
fn invalid_tolerations(lists: &Value) -> FieldErrors {
    let mut errors = FieldErrors::default();
    for list in ["default", "whitelist"] {
        keelson_kinds::check_tolerations(&mut errors, &Cursor::root(lists).child(list));
    }
    errors
}

/// The backends and credentials that the configuration file names.
pub struct Remotes {
    pub(super) image_policy: Option<ImagePolicyClient>,
    pub(super) mutating: Identities,
    pub(super) validating: Identities,
}

impl Remotes {
    /// # Errors
    /// A kubeconfig is unreadable or invalid.
    pub fn load(settings: &Settings) -> anyhow::Result<Self> {
        let identities = |plugin: &str| match settings.webhook_kubeconfigs.get(plugin) {
            Some(path) => {
                Identities::load(path).with_context(|| format!("{plugin}: kubeConfigFile {}", path.display()))
            }
            None => Ok(Identities::default()),
        };
        Ok(Self {
            image_policy: settings
                .image_policy
                .clone()
                .map(ImagePolicyClient::new)
                .transpose()?,
            mutating: identities(MUTATING_WEBHOOK)?,
            validating: identities(VALIDATING_WEBHOOK)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_tolerations_that_no_pod_can_have() {
        let lists = serde_json::json!({"default": [{"operator": "Exists"}], "whitelist": [{"value": "a"}]});
        let errors = invalid_tolerations(&lists).0;
        assert!(
            matches!(&errors[..], [only] if only.field == "whitelist[0].operator"),
            "{errors:?}"
        );
    }
}
