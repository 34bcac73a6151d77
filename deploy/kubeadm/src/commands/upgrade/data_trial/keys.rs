//! Compares the encryption keys of two versions of a node's settings.
//!
//! The old API server writes until it stops, and the new one writes until a rollback. The other control nodes run both
//! versions side by side. So each version must be able to read what the other writes.

use std::fmt;
use std::path::Path;

use anyhow::anyhow;
use serde_json::Value;

use crate::commands::replica::KEYS_FLAG;
use crate::commands::replica::flags::Flags;
use crate::io::{files, yaml};
use crate::model::encryption::is_managed;
use crate::model::settings::Settings;

const CIPHERS: [&str; 3] = ["aescbc", "aesgcm", "secretbox"];

/// The API server's EncryptionConfiguration.
#[derive(Default)]
pub(super) struct Keys {
    /// `None`: there is no file, so nothing is encrypted.
    pub(super) path: Option<String>,
    pub(super) text: String,
    rules: Vec<Rule>,
}

struct Rule {
    resources: Vec<String>,
    providers: Vec<Provider>,
}

/// It has no `Debug`, so that no message can show a secret.
#[derive(Clone, PartialEq)]
enum Provider {
    Identity,
    Key {
        cipher: &'static str,
        name: String,
        secret: String,
    },
    /// Stored values name the provider, and its socket may move.
    Kms(String),
}

impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity => write!(f, "the provider identity (no encryption)"),
            Self::Key { cipher, name, .. } => write!(f, "the {cipher} key {name}"),
            Self::Kms(name) => write!(f, "the KMS provider {name}"),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UnsafeKeys {
    #[error(
        "encryption-provider-config: {new} cannot read {resource}, which are now written with {current} of {old}. \
         Copy that provider unchanged into the new file, in first place. If it is lost for good, edit the file in \
         use, and restart the API servers yourself"
    )]
    Dropped {
        resource: String,
        current: String,
        old: String,
        new: String,
    },
    #[error(
        "encryption-provider-config: {resource} would be written with {next}, which only {new} has. Neither a \
         rollback to {old} nor a control node that has yet to change could read them. First roll out a copy of \
         the new file that has {current} in first place, and then the file itself"
    )]
    Unknown {
        resource: String,
        current: String,
        next: String,
        old: String,
        new: String,
    },
}

impl Keys {
    pub(super) fn load(settings: &Settings, server: &Flags) -> anyhow::Result<Self> {
        // An upgrade writes kubeadm's missing file without a key.
        let is_written = |path: &&str| !is_managed(&settings.cluster) || Path::new(path).exists();
        match server.value(KEYS_FLAG).filter(is_written) {
            Some(path) => Self::parse(path, files::read(Path::new(path))?),
            None => Ok(Self::default()),
        }
    }

    /// The API server validates the file. A parser's error could quote a key, so it is left out.
    fn parse(path: &str, text: String) -> anyhow::Result<Self> {
        let file: Value = yaml::parse(&text).map_err(|_| anyhow!("{path} is not valid YAML"))?;
        let rule = |rule: &Value| Rule {
            resources: items(&rule["resources"]).map(text_of).collect(),
            providers: items(&rule["providers"]).flat_map(providers_of).collect(),
        };
        Ok(Self {
            path: Some(path.to_owned()),
            rules: items(&file["resources"]).map(rule).collect(),
            text,
        })
    }

    /// The file, for messages.
    pub(super) fn name(&self) -> String {
        self.path
            .clone()
            .unwrap_or_else(|| "the settings without a file".to_owned())
    }

    fn patterns(&self) -> impl Iterator<Item = &str> {
        self.rules
            .iter()
            .flat_map(|rule| &rule.resources)
            .map(String::as_str)
    }

    /// The providers that read a resource. There is at least one, and the first also writes.
    fn providers(&self, resource: &str) -> Vec<Provider> {
        let pattern = self.patterns().find(|pattern| covers(pattern, resource));
        let lists_it = |rule: &&Rule| {
            let mut listed = rule.resources.iter();
            listed.any(|listed| Some(split(listed)) == pattern.map(split))
        };
        let rules = self.rules.iter().filter(lists_it);
        let mut all = Vec::from_iter(rules.flat_map(|rule| rule.providers.iter().cloned()));
        if all.is_empty() {
            all.push(Provider::Identity);
        }
        all
    }

    /// Each resource that either file names, with its providers before and after. A wildcard stands for the resources
    /// that nothing else names.
    fn compared<'a>(&'a self, new: &'a Self) -> Vec<(&'a str, Vec<Provider>, Vec<Provider>)> {
        let resources = self.patterns().chain(new.patterns());
        resources
            .map(|resource| (resource, self.providers(resource), new.providers(resource)))
            .collect()
    }

    /// Fails unless `new` reads what these keys write. With `both_ways`, these must also read what `new` writes.
    pub(super) fn require_compatible(&self, new: &Self, both_ways: bool) -> Result<(), UnsafeKeys> {
        for (resource, before, after) in self.compared(new) {
            let (resource, current) = (resource.to_owned(), before[0].to_string());
            if !after.contains(&before[0]) {
                return Err(UnsafeKeys::Dropped {
                    resource,
                    current,
                    old: self.name(),
                    new: new.name(),
                });
            }
            if both_ways && !before.contains(&after[0]) {
                return Err(UnsafeKeys::Unknown {
                    resource,
                    current,
                    next: after[0].to_string(),
                    old: self.name(),
                    new: new.name(),
                });
            }
        }
        Ok(())
    }

    /// Whether `new` reads what these keys write, but writes with a key that these lack. A KMS does not count, because
    /// only a running server shows whether it reaches the plugin.
    pub(super) fn is_superseded_by(&self, new: &Self) -> bool {
        let is_new_kms = |(_, before, after): &(&str, Vec<Provider>, Vec<Provider>)| {
            matches!(after[0], Provider::Kms(_)) && !before.contains(&after[0])
        };
        self.require_compatible(new, false).is_ok()
            && self.require_compatible(new, true).is_err()
            && !self.compared(new).iter().any(is_new_kms)
    }

    /// Whether `new` writes as these keys do, and reads at least as much. That is safe beside any other server.
    pub(super) fn is_extended_by(&self, new: &Self) -> bool {
        self.compared(new).iter().all(|(_, before, after)| {
            before[0] == after[0] && before.iter().all(|provider| after.contains(provider))
        })
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text_of(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// An entry with several keys gives one provider for each.
fn providers_of(entry: &Value) -> Vec<Provider> {
    if entry["kms"].is_object() {
        return vec![Provider::Kms(text_of(&entry["kms"]["name"]))];
    }
    let Some(cipher) = CIPHERS.into_iter().find(|cipher| entry[*cipher].is_object()) else {
        return vec![Provider::Identity];
    };
    let key = |key: &Value| Provider::Key {
        cipher,
        name: text_of(&key["name"]),
        secret: text_of(&key["secret"]).replace(['\r', '\n'], ""),
    };
    items(&entry[cipher]["keys"]).map(key).collect()
}

/// The resource and its group.
fn split(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or((name, ""))
}

fn covers(pattern: &str, resource: &str) -> bool {
    let (pattern, resource) = (split(pattern), split(resource));
    pattern == resource || pattern.0 == "*" && (pattern.1 == "*" || pattern.1 == resource.1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `rules` has the form `RESOURCE: PROVIDER PROVIDER; ...`. `a'` is key `a` with another secret.
    fn keys(path: &str, rules: &str) -> Keys {
        let provider = |name: &str| match name {
            "plain" => json!({"identity": {}}),
            "kms" => json!({"kms": {"name": "vault", "endpoint": format!("unix://{path}.sock")}}),
            _ => json!({"aescbc": {"keys": [{"name": &name[..1], "secret": format!("hidden-{name}")}]}}),
        };
        let rule = |rule: &str| {
            let (resource, providers) = rule.split_once(':').unwrap();
            let providers = Vec::from_iter(providers.split_whitespace().map(provider));
            json!({"resources": [resource.trim()], "providers": providers})
        };
        let rules = Vec::from_iter(rules.split(';').map(rule));
        Keys::parse(path, json!({"resources": rules}).to_string()).unwrap()
    }

    fn judge(old: &str, new: &str, both_ways: bool) -> &'static str {
        match keys("/old", old).require_compatible(&keys("/new", new), both_ways) {
            Ok(()) => "safe",
            Err(UnsafeKeys::Dropped { .. }) => "dropped",
            Err(UnsafeKeys::Unknown { .. }) => "unknown",
        }
    }

    #[test]
    fn each_version_must_read_what_the_other_writes() {
        for (old, new, expected) in [
            ("secrets: a plain", "secrets: b plain", "dropped"),
            ("secrets: a plain", "secrets: a' plain", "dropped"),
            ("secrets: a plain", "secrets: b a plain", "unknown"),
            ("secrets: a plain", "secrets: kms a", "unknown"),
            ("secrets: a", "secrets: plain a", "unknown"),
            ("secrets: a", "configmaps: plain", "dropped"),
            ("secrets: a", "secrets: a; configmaps: a", "dropped"),
            ("secrets: a", "secrets: a; configmaps: a plain", "unknown"),
            ("secrets: a", "*.*: a plain", "unknown"),
            ("*.apps: a", "deployments.apps: b; *.apps: a", "dropped"),
            ("*.: a", "secrets: a", "dropped"),
            ("secrets: a plain", "secrets: a b plain", "safe"),
            ("secrets: a b plain", "secrets: b a", "safe"),
            ("secrets: b a", "secrets: b", "safe"),
            ("secrets: a; secrets: kms", "secrets: kms a", "safe"),
            ("secrets: a", "secrets: a; *.*: plain b", "safe"),
        ] {
            assert_eq!(judge(old, new, true), expected, "{old} to {new}");
        }
    }

    #[test]
    fn new_first_key_is_safe_without_a_rollback_or_another_server() {
        assert_eq!(judge("secrets: a", "secrets: b a", false), "safe");
        assert_eq!(judge("secrets: a", "secrets: b", false), "dropped");
    }

    #[test]
    fn only_a_new_first_key_in_a_file_that_reads_the_old_writes_supersedes() {
        let old = keys("/old", "secrets: a plain");
        for (new, expected) in [
            ("secrets: b a", true),
            ("secrets: a; configmaps: b plain", true),
            ("secrets: a b", false),
            ("secrets: b plain", false),
            ("secrets: kms a", false),
        ] {
            assert_eq!(old.is_superseded_by(&keys("/new", new)), expected, "{new}");
        }
    }

    #[test]
    fn refusal_names_the_file_with_the_only_key_but_no_secret() {
        let (old, new) = (keys("/old", "secrets: a"), keys("/new", "secrets: b a"));
        let text = old.require_compatible(&new, true).unwrap_err().to_string();
        assert!(
            text.contains("the aescbc key b, which only /new has") && !text.contains("hidden"),
            "{text}"
        );
    }

    #[test]
    fn only_an_added_reader_is_an_extension() {
        let old = keys("/old", "secrets: a b");
        for (new, expected) in [
            ("secrets: a c b", true),
            ("secrets: b a", false),
            ("secrets: a", false),
        ] {
            assert_eq!(old.is_extended_by(&keys("/new", new)), expected, "{new}");
        }
    }
}
