//! KubeSchedulerConfiguration (kubescheduler.config.k8s.io/v1), the file given with `--config`.
//!
//! Unknown fields, and unknown plugins that are enabled, are errors. Fields without effect, and unknown or invalid arguments of a
//! plugin, cause a warning.

mod doubtful;
mod extender;
pub mod flags;
mod plugin_args;
mod unimplemented;

use std::path::Path;

use keelson_rules::time::parse_std_duration;
use keelson_rules::yaml;
use serde::Deserialize;

pub use self::extender::{ExtenderConfig, ManagedResource};
use self::plugin_args::{set_args, storage_shape};
pub use self::unimplemented::help;
use crate::framework::args::Args;
use crate::framework::plugins::volume_binding::{self, StorageScore};
use crate::framework::plugins::{PLUGINS, Row};
use crate::framework::profile::{Choice, Profile};
use crate::queue::Backoff;

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}")]
    Read { path: String, source: std::io::Error },
    #[error("{path} is not a KubeSchedulerConfiguration: {reason}")]
    Parse { path: String, reason: String },
    #[error("{0}")]
    Invalid(String),
}

/// The file, as far as it concerns us.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct File {
    #[serde(rename = "apiVersion")]
    api_version: String,
    kind: String,
    #[serde(default)]
    pub client_connection: ClientConnection,
    #[serde(default)]
    pub leader_election: LeaderElection,
    #[serde(default)]
    profiles: Vec<ProfileFile>,
    pod_initial_backoff_seconds: Option<u64>,
    pod_max_backoff_seconds: Option<u64>,
    #[serde(default)]
    pub extenders: Vec<ExtenderConfig>,
    /// To be logged at start.
    #[serde(skip)]
    pub warnings: Vec<String>,
    #[serde(default, rename = "percentageOfNodesToScore")]
    _percentage_of_nodes_to_score: Option<u32>,
    #[serde(default, rename = "parallelism")]
    _parallelism: Option<u32>,
    #[serde(default, rename = "enableProfiling")]
    _enable_profiling: Option<bool>,
    #[serde(default, rename = "enableContentionProfiling")]
    _enable_contention_profiling: Option<bool>,
    #[serde(default, rename = "delayCacheUntilActive")]
    _delay_cache_until_active: Option<bool>,
}

/// How to reach the API server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClientConnection {
    #[serde(default)]
    pub kubeconfig: String,
}

/// Leader election; absent fields keep the flags' values.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaderElection {
    pub leader_elect: Option<bool>,
    pub lease_duration: Option<String>,
    pub renew_deadline: Option<String>,
    pub retry_period: Option<String>,
    pub resource_name: Option<String>,
    pub resource_namespace: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ProfileFile {
    scheduler_name: Option<String>,
    #[serde(default)]
    plugins: PluginsFile,
    #[serde(default)]
    plugin_config: Vec<PluginConfig>,
    #[serde(default, rename = "percentageOfNodesToScore")]
    _percentage_of_nodes_to_score: Option<u32>,
}

/// Plugins per point; points we fold into filter or score count for those.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct PluginsFile {
    multi_point: PluginSetFile,
    pre_enqueue: PluginSetFile,
    queue_sort: PluginSetFile,
    pre_filter: PluginSetFile,
    filter: PluginSetFile,
    post_filter: PluginSetFile,
    pre_score: PluginSetFile,
    score: PluginSetFile,
    reserve: PluginSetFile,
    permit: PluginSetFile,
    pre_bind: PluginSetFile,
    bind: PluginSetFile,
    post_bind: PluginSetFile,
    // Pod groups are not scheduled here, but every file that upstream's tools write has their points.
    placement_generate: PluginSetFile,
    placement_score: PluginSetFile,
    pod_group_post_filter: PluginSetFile,
}

impl PluginsFile {
    fn sets(&self) -> [&PluginSetFile; 16] {
        [
            &self.multi_point,
            &self.pre_enqueue,
            &self.queue_sort,
            &self.pre_filter,
            &self.filter,
            &self.post_filter,
            &self.pre_score,
            &self.score,
            &self.reserve,
            &self.permit,
            &self.pre_bind,
            &self.bind,
            &self.post_bind,
            &self.placement_generate,
            &self.placement_score,
            &self.pod_group_post_filter,
        ]
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PluginSetFile {
    enabled: Vec<PluginFile>,
    disabled: Vec<PluginFile>,
}

impl PluginSetFile {
    fn enables(&self, name: &str) -> Option<&PluginFile> {
        self.enabled.iter().find(|p| p.name == name)
    }

    fn disables(&self, name: &str) -> bool {
        self.disabled.iter().any(|p| p.name == name || p.name == "*")
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginFile {
    name: String,
    #[serde(default)]
    weight: i64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginConfig {
    name: String,
    #[serde(default)]
    args: serde_json::Value,
}

impl Choice for PluginsFile {
    fn filters(&self, row: &Row) -> bool {
        let point = match row.name {
            "SchedulingGates" => &self.pre_enqueue,
            "DefaultPreemption" => &self.post_filter,
            _ => &self.filter,
        };
        enabled(&self.multi_point, point, row.name).is_some()
    }

    fn weight(&self, row: &Row) -> Option<i64> {
        // As upstream, a plugin that is listed without a weight has the weight 1, not its default one.
        let listed = enabled(&self.multi_point, &self.score, row.name)?;
        Some(listed.map_or(row.weight, |plugin| plugin.weight.max(1)))
    }
}

/// `None` if a plugin is disabled at a point, and otherwise the entry that enables it, if it is listed. A point's own
/// list wins over `multiPoint`; a plugin that a list both disables and enables is enabled.
fn enabled<'a>(
    multi: &'a PluginSetFile,
    point: &'a PluginSetFile,
    name: &str,
) -> Option<Option<&'a PluginFile>> {
    for set in [point, multi] {
        if let Some(plugin) = set.enables(name) {
            return Some(Some(plugin));
        }
        if set.disables(name) {
            return None;
        }
    }
    Some(None)
}

fn is_known(plugin: &str) -> bool {
    plugin == "*" || PLUGINS.iter().any(|row| row.name == plugin) || FOREIGN.contains(&plugin)
}

impl LeaderElection {
    /// Go writes an unset field as an empty string or a zero duration.
    fn forget_zero_values(&mut self) {
        for name in [&mut self.resource_name, &mut self.resource_namespace] {
            name.take_if(|name| name.is_empty());
        }
        for period in [
            &mut self.lease_duration,
            &mut self.renew_deadline,
            &mut self.retry_period,
        ] {
            period.take_if(|text| parse_std_duration(text).is_ok_and(|period| period.is_zero()));
        }
    }
}

impl File {
    /// Reads and checks the file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let shown = path.display().to_string();
        let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
            path: shown.clone(),
            source,
        })?;
        Self::parse(&text).map_err(|reason| ConfigError::Parse { path: shown, reason })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut file: Self = yaml::from_str(text).map_err(|e| e.to_string())?;
        if file.kind != "KubeSchedulerConfiguration" || file.api_version != "kubescheduler.config.k8s.io/v1" {
            return Err(format!(
                "no kind \"{}\" is registered for version \"{}\"",
                file.kind, file.api_version
            ));
        }
        let document = yaml::document(text.as_bytes()).map_err(|e| e.to_string())?;
        file.warnings = unimplemented::warnings(&document).map_err(|e| e.to_string())?;
        file.warnings.extend(doubtful::warnings(&file));
        file.leader_election.forget_zero_values();
        if file.extenders.iter().any(ExtenderConfig::skips_verification) {
            file.warnings
                .push("an extender's certificate is not verified; set tlsConfig.caFile".to_owned());
        }
        Ok(file)
    }

    /// Backoff of failed pods.
    pub fn backoff(&self) -> Backoff {
        let default = Backoff::default();
        let seconds = std::time::Duration::from_secs;
        Backoff {
            initial: self.pod_initial_backoff_seconds.map_or(default.initial, seconds),
            max: self.pod_max_backoff_seconds.map_or(default.max, seconds),
            ..default
        }
    }

    /// The profiles; the default one where none is given.
    pub fn profiles(&self) -> Result<Vec<Profile>, ConfigError> {
        let invalid = ConfigError::Invalid;
        extender::validate(&self.extenders)?;
        let default = self.profiles.is_empty().then(ProfileFile::default);
        let mut profiles: Vec<Profile> = Vec::new();
        for (at, file) in self.profiles.iter().chain(&default).enumerate() {
            let name = file.scheduler_name.as_deref().unwrap_or(DEFAULT_NAME);
            if profiles.iter().any(|p| *p.name == *name) {
                return Err(invalid(format!(
                    "profiles[{at}].schedulerName: Duplicate value: \"{name}\""
                )));
            }
            let enabled = file.plugins.sets().into_iter().flat_map(|s| &s.enabled);
            if let Some(unknown) = enabled.map(|p| &p.name).find(|name| !is_known(name)) {
                return Err(invalid(format!(
                    "profiles[{at}]: {unknown} does not exist in the plugin registry"
                )));
            }
            let (mut args, mut shape) = (Args::default(), None);
            for config in &file.plugin_config {
                let refused =
                    |reason| invalid(format!("profiles[{at}].pluginConfig {}: {reason}", config.name));
                set_args(&mut args, &config.name, config.args.clone()).map_err(refused)?;
                if config.name == volume_binding::ROW.name {
                    shape = storage_shape(&config.args).map_err(refused)?;
                }
            }
            let managed = self
                .extenders
                .iter()
                .flat_map(|extender| &extender.managed_resources);
            args.ignored_resources.extend(
                managed
                    .filter(|r| r.ignored_by_scheduler)
                    .map(|r| r.name.as_str().into()),
            );
            let mut profile = Profile::new(name, &file.plugins, args);
            let mut scores = profile.cluster_scores.iter_mut();
            let storage = scores.find(|enabled| PLUGINS[enabled.row].name == volume_binding::ROW.name);
            if let Some((enabled, shape)) = storage.zip(shape) {
                enabled.score = Box::new(StorageScore(shape));
            }
            profiles.push(profile);
        }
        Ok(profiles)
    }
}

/// The profile that pods without a `schedulerName` ask for.
pub const DEFAULT_NAME: &str = "default-scheduler";

/// Upstream plugins that files name and that have nothing to do here: they can be enabled or disabled without effect.
const FOREIGN: &[&str] = &["EBSLimits", "GCEPDLimits", "AzureDiskLimits"];

#[cfg(test)]
mod tests;
