//! `--runtime-config`: switches built-in API versions and resources off.
//!
//! The most specific key wins. Objects of a disabled resource stay in the store and the cache.

use std::collections::BTreeMap;

use keelson_schema::resources::{self, ResourceInfo};

#[derive(Debug, thiserror::Error)]
pub enum RuntimeConfigError {
    #[error("--runtime-config: invalid item {0:?}: expected GROUP/VERSION[/RESOURCE]=true|false")]
    Syntax(String),
    #[error("--runtime-config: cannot disable {0}: there is no such built-in group or resource")]
    Unknown(String),
}

/// The built-in resources that are not served.
#[derive(Clone, Debug, Default)]
pub struct RuntimeConfig {
    disabled: Vec<&'static ResourceInfo>,
    /// One line for each API that was enabled and is not implemented.
    pub warnings: Vec<String>,
}

fn served() -> impl Iterator<Item = &'static ResourceInfo> {
    resources::all().iter().filter(|info| info.by_default)
}

/// The keys that apply to a resource, most specific first. Every served version is stable.
fn keys(info: &ResourceInfo) -> [String; 4] {
    let version = format!("{}/{}", info.group, info.version);
    [
        format!("{version}/{}", info.resource),
        version,
        "api/ga".to_owned(),
        "api/all".to_owned(),
    ]
}

/// The key, with the core group spelled as an empty name, and its value.
fn setting(item: &str) -> Option<(String, bool)> {
    let (key, value) = item.split_once('=').unwrap_or((item, ""));
    let enabled = match value.trim().to_lowercase().as_str() {
        "" | "1" | "t" | "true" => true,
        "0" | "f" | "false" => false,
        _ => return None,
    };
    let key = match key.trim().split('/').collect::<Vec<_>>()[..] {
        ["v1"] | ["api", "v1"] => "/v1".to_owned(),
        ["v1", resource] | ["api", "v1", resource] => format!("/v1/{resource}"),
        [_, _] | [_, _, _] => key.trim().to_owned(),
        _ => return None,
    };
    Some((key, enabled))
}

/// Whether a key that matches nothing names a pre-release version, which is off anyway, rather than a mistake.
fn is_prerelease(key: &str) -> bool {
    key.split('/')
        .nth(1)
        .is_some_and(|version| version.contains("alpha") || version.contains("beta"))
}

impl RuntimeConfig {
    /// # Errors
    /// A malformed item, or one that disables something unknown and so would leave the intended API served.
    pub fn parse(items: &[String]) -> Result<Self, RuntimeConfigError> {
        let items = items.iter().filter(|item| !item.trim().is_empty());
        let settings =
            items.map(|item| setting(item).ok_or_else(|| RuntimeConfigError::Syntax(item.clone())));
        let settings: BTreeMap<String, bool> = settings.collect::<Result<_, _>>()?;
        let mut warnings = Vec::new();
        for (key, &enabled) in &settings {
            let is_known = served().any(|info| keys(info).contains(key));
            if enabled && (!is_known || key == "api/all") {
                warnings.push(format!(
                    "--runtime-config={key} adds no API: only stable versions are served"
                ));
            } else if !is_known && !is_prerelease(key) {
                return Err(RuntimeConfigError::Unknown(key.clone()));
            }
        }
        let is_disabled =
            |info: &&ResourceInfo| keys(info).iter().find_map(|key| settings.get(key)) == Some(&false);
        Ok(Self {
            disabled: served().filter(is_disabled).collect(),
            warnings,
        })
    }

    pub fn disables(&self, group: &str, version: &str, resource: &str) -> bool {
        self.disabled
            .iter()
            .any(|info| info.resource == resource && info.group == group && info.version == version)
    }

    /// Whether every resource of a built-in version is disabled.
    pub fn disables_version(&self, group: &str, version: &str) -> bool {
        let mut members = served()
            .filter(|info| info.group == group && info.version == version)
            .peekable();
        members.peek().is_some() && members.all(|info| self.disables(group, version, &info.resource))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<RuntimeConfig, RuntimeConfigError> {
        RuntimeConfig::parse(&text.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_most_specific_key_wins() {
        for (text, pods_jobs_cronjobs) in [
            ("api/alpha=false,batch/v1beta1=false,", [false, false, false]),
            ("batch/v1=False", [false, true, true]),
            ("batch/v1/jobs,batch/v1=false", [false, false, true]),
            ("api/v1=true,api/all=false", [false, true, true]),
            ("api/all=false,api/ga=true,v1/pods=false", [true, false, false]),
        ] {
            let config = parse(text).unwrap();
            let resources = [("", "pods"), ("batch", "jobs"), ("batch", "cronjobs")];
            assert_eq!(
                resources.map(|(group, name)| config.disables(group, "v1", name)),
                pods_jobs_cronjobs,
                "{text}"
            );
        }
    }

    #[test]
    fn mistakes_are_reported() {
        for text in [
            "batch=false",
            "btach/v1=false",
            "batch/v1/Jobs=false",
            "batch/v1=no",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(parse("storage.k8s.io/v1alpha1=true").unwrap().warnings.len(), 1);
    }
}
