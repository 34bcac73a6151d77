//! The `AuthorizationConfiguration` file (`--authorization-config`).

use std::time::Duration;

use keelson_machinery::{FieldErrors, Path, names, time};
use serde::Deserialize;

use super::Decision;
use super::webhook::{MatchConditions, Webhook};
use crate::config_file::{ConfigError, decode, validated};
use crate::limits::WEBHOOK_TIMEOUT_MAX;

/// The authorizer types, as named in the file and in `--authorization-mode`.
pub const TYPES: [&str; 6] = ["ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook"];

/// One authorizer of the chain.
#[derive(Debug)]
pub struct Entry {
    /// One of [`TYPES`].
    pub kind: String,
    /// The label in metrics.
    pub name: String,
    /// Set exactly for the type `Webhook`.
    pub webhook: Option<Webhook>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    authorizers: Vec<EntrySpec>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct EntrySpec {
    r#type: String,
    name: String,
    webhook: Option<WebhookSpec>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct WebhookSpec {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: String,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: String,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    timeout: String,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: ConnectionInfo,
    match_conditions: Vec<MatchCondition>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ConnectionInfo {
    r#type: String,
    kube_config_file: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MatchCondition {
    expression: String,
}

/// The authorizers of a file, in order.
///
/// # Errors
/// A syntax error, an unknown field, or every invalid field.
pub fn parse(bytes: &[u8]) -> Result<Vec<Entry>, ConfigError> {
    let file: File = decode(bytes, "AuthorizationConfiguration")?;
    let (path, mut errors) = (Path::new("authorizers"), FieldErrors::default());
    if file.authorizers.is_empty() {
        errors.required(&path, "at least one authorization mode must be defined");
    }
    let mut entries: Vec<Entry> = Vec::new();
    for (
        index,
        EntrySpec {
            r#type: kind,
            name,
            webhook,
        },
    ) in file.authorizers.into_iter().enumerate()
    {
        let at = path.index(index);
        one_of(&kind, &TYPES, &at.child("type"), &mut errors);
        if kind != "Webhook" && entries.iter().any(|other| other.kind == kind) {
            errors.duplicate(&at.child("type"), kind.as_str());
        }
        if name.is_empty() {
            errors.required(&at.child("name"), "");
        } else if entries.iter().any(|other| other.name == name) {
            errors.duplicate(&at.child("name"), name.as_str());
        } else if let Some(problem) = names::is_dns1123_subdomain(&name).first() {
            errors.invalid(
                &at.child("name"),
                name.as_str(),
                format!("authorizer name is invalid: {problem}"),
            );
        }
        let at = at.child("webhook");
        match (kind == "Webhook", webhook.is_some()) {
            (true, false) => errors.required(&at, "required when type=Webhook"),
            (false, true) => errors.invalid(&at, "non-null", "may only be specified when type=Webhook"),
            _ => {}
        }
        let webhook = webhook.map(|spec| spec.compile(&at, &mut errors));
        entries.push(Entry { kind, name, webhook });
    }
    validated(entries, errors)
}

impl WebhookSpec {
    fn check_enumerations(&self, path: &Path, errors: &mut FieldErrors) {
        one_of(
            &self.subject_access_review_version,
            &["v1", "v1beta1"],
            &path.child("subjectAccessReviewVersion"),
            errors,
        );
        one_of(
            &self.failure_policy,
            &["NoOpinion", "Deny"],
            &path.child("failurePolicy"),
            errors,
        );
        let condition_version = &self.match_condition_subject_access_review_version;
        if !self.match_conditions.is_empty() || !condition_version.is_empty() {
            one_of(
                condition_version,
                &["v1"],
                &path.child("matchConditionSubjectAccessReviewVersion"),
                errors,
            );
        }
    }

    fn compile(self, path: &Path, errors: &mut FieldErrors) -> Webhook {
        let timeout = duration(&self.timeout, &path.child("timeout"), errors);
        if timeout.is_none_or(|timeout| timeout > WEBHOOK_TIMEOUT_MAX) {
            errors.invalid(
                &path.child("timeout"),
                self.timeout.as_str(),
                "must be > 0s and <= 30s",
            );
        }
        self.check_enumerations(path, errors);
        let (connection, at) = (self.connection_info, path.child("connectionInfo"));
        one_of(&connection.r#type, &["KubeConfigFile"], &at.child("type"), errors);
        if !connection.kube_config_file.starts_with('/') {
            errors.invalid(
                &at.child("kubeConfigFile"),
                connection.kube_config_file.as_str(),
                "must be an absolute path",
            );
        }
        let mut ttl = |field: &str, text: &str, is_cached: Option<bool>, default_s| {
            let ttl = duration(text, &path.child(field), errors).unwrap_or(Duration::from_secs(default_s));
            if is_cached == Some(false) {
                Duration::ZERO
            } else {
                ttl
            }
        };
        let sources: Vec<&str> = self
            .match_conditions
            .iter()
            .map(|one| one.expression.as_str())
            .collect();
        Webhook {
            kubeconfig: connection.kube_config_file.into(),
            version: self.subject_access_review_version,
            timeout: timeout.unwrap_or_default(),
            authorized_ttl: ttl(
                "authorizedTTL",
                &self.authorized_ttl,
                self.cache_authorized_requests,
                300,
            ),
            unauthorized_ttl: ttl(
                "unauthorizedTTL",
                &self.unauthorized_ttl,
                self.cache_unauthorized_requests,
                30,
            ),
            on_failure: if self.failure_policy == "NoOpinion" {
                Decision::NoOpinion
            } else {
                Decision::Deny
            },
            conditions: MatchConditions::compile(&sources, &path.child("matchConditions"), errors),
        }
    }
}

fn one_of(value: &str, supported: &[&str], path: &Path, errors: &mut FieldErrors) {
    if value.is_empty() {
        errors.required(path, "");
    } else if !supported.contains(&value) {
        errors.not_supported(path, value, supported);
    }
}

/// `None` for an unset field. As in Go, zero means unset.
fn duration(text: &str, path: &Path, errors: &mut FieldErrors) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }
    let parsed =
        time::parse_std_duration(text).map_err(|error| errors.invalid(path, text, error.to_string()));
    parsed.ok().filter(|duration| !duration.is_zero())
}
