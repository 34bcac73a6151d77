//! Parses and validates an `EncryptionConfiguration`.
//!
//! Errors name a field and never quote a value, which may be a misplaced key. That is why serde's messages are not used.

use std::time::Duration;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use keelson_machinery::{Cursor, GroupResource, Value, time, yaml};

use crate::cipher::Cipher;

/// Accepts what Go's decoder accepts.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);
const KMS_TIMEOUT: Duration = Duration::from_secs(3);
const PROVIDERS: [&str; 5] = ["aescbc", "aesgcm", "secretbox", "kms", "identity"];

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read the file: {0}")]
    Read(std::io::Error),
    #[error("the file is not valid YAML or JSON{}", line.map(|line| format!(" at line {line}")).unwrap_or_default())]
    Syntax { line: Option<u64> },
    #[error("{field}: {problem}")]
    Invalid { field: String, problem: String },
}

/// One entry of `resources`. The first provider encrypts; all decrypt.
pub struct Rule {
    pub resources: Vec<GroupResource>,
    pub providers: Vec<Provider>,
}

/// A provider with several keys is one `Key` for each.
pub enum Provider {
    Identity,
    Key {
        cipher: Cipher,
        name: String,
        secret: Vec<u8>,
    },
    Kms {
        name: String,
        socket: String,
        timeout: Duration,
    },
}

/// Whether a pattern (`*.*`, `*.group` or a name) includes a resource or another pattern.
pub fn covers(pattern: &GroupResource, resource: &GroupResource) -> bool {
    pattern == resource
        || pattern.resource == "*" && (pattern.group == "*" || pattern.group == resource.group)
}

pub fn parse(file: &[u8]) -> Result<Vec<Rule>, ConfigError> {
    let document = yaml::document(file).map_err(|error| match error {
        yaml::Error::Syntax { line, .. } => ConfigError::Syntax { line },
        _ => ConfigError::Syntax { line: None },
    })?;
    let root = Cursor::root(&document);
    let is_legacy = document["kind"] == "EncryptionConfig" && document["apiVersion"] == "v1";
    for (field, expected) in [
        ("kind", "EncryptionConfiguration"),
        ("apiVersion", "apiserver.config.k8s.io/v1"),
    ] {
        if !is_legacy && document[field] != expected {
            return Err(invalid(&root.child(field), format!("must be {expected}")));
        }
    }
    only_fields(&root, &["kind", "apiVersion", "resources"])?;
    let mut rules = Vec::new();
    for entry in non_empty(&root.child("resources"))?.items() {
        rules.push(rule(&entry, &rules)?);
    }
    let providers = rules.iter().flat_map(|rule| &rule.providers);
    let mut names = std::collections::HashSet::new();
    for provider in providers {
        if let Provider::Kms { name, .. } = provider
            && !names.insert(name)
        {
            return Err(invalid(
                &root.child("resources"),
                "KMS provider names must be unique",
            ));
        }
    }
    Ok(rules)
}

fn rule(at: &Cursor, earlier: &[Rule]) -> Result<Rule, ConfigError> {
    only_fields(at, &["resources", "providers"])?;
    let mut resources = Vec::new();
    for item in non_empty(&at.child("resources"))?.items() {
        let new = resource(&item)?;
        if resources
            .iter()
            .any(|other| covers(other, &new) || covers(&new, other))
        {
            return Err(invalid(&item, "overlaps another resource in the same list"));
        }
        let mut earlier = earlier.iter().flat_map(|rule| &rule.resources);
        if earlier.any(|other| other.resource == "*" && covers(other, &new)) {
            return Err(invalid(&item, "is masked by an earlier wildcard"));
        }
        resources.push(new);
    }
    let mut providers = Vec::new();
    for item in non_empty(&at.child("providers"))?.items() {
        providers.extend(provider(&item)?);
    }
    Ok(Rule { resources, providers })
}

fn resource(at: &Cursor) -> Result<GroupResource, ConfigError> {
    let name = text(at)?;
    let (resource, group) = name.split_once('.').unwrap_or((&name, ""));
    let problem = match (resource, group) {
        _ if name == "*" => "use '*.' for the core group or '*.*' for all resources",
        _ if name.contains(char::is_uppercase) => "must be lowercase",
        ("apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations", _) => {
            "has no REST API and cannot be encrypted"
        }
        (_, "events.k8s.io") => "Events are stored in the core group: use 'events'",
        (_, "extensions") => "the extensions group was removed",
        (_, "*") if resource != "*" => "the group can be a wildcard only in '*.*'",
        _ => {
            return Ok(GroupResource {
                group: group.to_owned().into(),
                resource: resource.to_owned().into(),
            });
        }
    };
    Err(invalid(at, problem))
}

fn provider(at: &Cursor) -> Result<Vec<Provider>, ConfigError> {
    only_fields(at, &PROVIDERS)?;
    let given: Vec<&str> = PROVIDERS
        .into_iter()
        .filter(|name| !at.value()[*name].is_null())
        .collect();
    let cipher = match given[..] {
        ["aescbc"] => Cipher::AesCbc,
        ["aesgcm"] => Cipher::AesGcm,
        ["secretbox"] => Cipher::Secretbox,
        ["kms"] => return Ok(vec![kms(&at.child("kms"))?]),
        ["identity"] => return only_fields(&at.child("identity"), &[]).map(|()| vec![Provider::Identity]),
        _ => {
            return Err(invalid(
                at,
                "must set exactly one provider, such as `identity: {}`",
            ));
        }
    };
    let at = at.child(cipher.name());
    only_fields(&at, &["keys"])?;
    non_empty(&at.child("keys"))?
        .items()
        .map(|item| key(&item, cipher))
        .collect()
}

fn key(at: &Cursor, cipher: Cipher) -> Result<Provider, ConfigError> {
    only_fields(at, &["name", "secret"])?;
    let field = at.child("secret");
    let secret = BASE64
        .decode(text(&field)?.replace(['\r', '\n'], ""))
        .map_err(|_| invalid(&field, "must be base64"))?;
    let (length, lengths) = (secret.len(), cipher.key_lengths());
    if !lengths.contains(&length) {
        return Err(invalid(
            &field,
            format!("has {length} bytes, expected one of {lengths:?}"),
        ));
    }
    Ok(Provider::Key {
        cipher,
        name: text(&at.child("name"))?,
        secret,
    })
}

fn kms(at: &Cursor) -> Result<Provider, ConfigError> {
    if at.value()["apiVersion"] != "v2" {
        return Err(invalid(
            &at.child("apiVersion"),
            "must be v2: KMS v1 is not supported",
        ));
    }
    only_fields(at, &["apiVersion", "name", "endpoint", "timeout"])?;
    let name = text(&at.child("name"))?;
    if name.contains(':') {
        return Err(invalid(&at.child("name"), "must not contain ':'"));
    }
    let endpoint = at.child("endpoint");
    let path = endpoint
        .str()
        .strip_prefix("unix://")
        .filter(|path| path.starts_with('/'));
    let path = path.ok_or_else(|| invalid(&endpoint, "must have the form unix:///PATH"))?;
    if !is_same_in_a_url(path) {
        let field = endpoint.path();
        tracing::warn!(
            "{field} should have no control character, '%', '?' or '#'; using the path as it is written"
        );
    }
    // `unix:///@name` is an abstract socket.
    let socket = path
        .strip_prefix("/@")
        .map_or_else(|| path.to_owned(), |name| format!("\0{name}"));
    let field = at.child("timeout");
    let timeout = match field.value() {
        Value::Null => Some(KMS_TIMEOUT),
        _ => time::parse_std_duration(field.str())
            .ok()
            .filter(|timeout| !timeout.is_zero()),
    };
    let timeout = timeout.ok_or_else(|| invalid(&field, "must be a positive duration, such as 3s"))?;
    Ok(Provider::Kms {
        name,
        socket,
        timeout,
    })
}

/// Upstream reads an endpoint as a URL, so it refuses other paths or finds another socket.
fn is_same_in_a_url(path: &str) -> bool {
    !path.contains(|letter: char| letter.is_ascii_control() || "%?#".contains(letter))
}

fn only_fields(at: &Cursor, known: &[&str]) -> Result<(), ConfigError> {
    match at.value().as_object() {
        Some(fields) if fields.keys().all(|name| known.contains(&name.as_str())) => Ok(()),
        _ => Err(invalid(
            at,
            format!("must be a map with no fields other than {known:?}"),
        )),
    }
}

fn non_empty<'a, 'v>(at: &'a Cursor<'v>) -> Result<&'a Cursor<'v>, ConfigError> {
    match at.value().as_array() {
        Some(items) if !items.is_empty() => Ok(at),
        _ => Err(invalid(at, "must be a list with at least one item")),
    }
}

fn text(at: &Cursor) -> Result<String, ConfigError> {
    match at.str() {
        "" => Err(invalid(at, "must be a non-empty string")),
        text => Ok(text.to_owned()),
    }
}

fn invalid(at: &Cursor, problem: impl Into<String>) -> ConfigError {
    ConfigError::Invalid {
        field: at.path().to_string(),
        problem: problem.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = include_str!("../../fuzz/seeds/encryption/config.yaml");

    #[test]
    fn names_the_invalid_field() {
        assert_eq!(parse(FILE.as_bytes()).unwrap().len(), 2);
        for (from, to, expected) in [
            ("aescbc", "secretbox", "secretbox.keys[0].secret: has 16 bytes"),
            ("aescbc", "aesctr", "providers[0]: must be a map"),
            ("==", "!", "must be base64"),
            ("identity: {}", "identity:", "exactly one provider"),
            ("secrets", "Secrets", "lowercase"),
            ("secrets", "'*'", "use '*.'"),
            ("secrets", "'*.*'", "masked"),
            ("secrets", "secrets, '*.'", "overlaps"),
            ("secrets", "", "at least one"),
            ("v2", "v1", "must be v2"),
            ("unix:", "tcp:", "unix:///PATH"),
            ("3s", "0s", "positive"),
            ("kind: E", "kind: e", "kind: must be"),
        ] {
            let error = parse(FILE.replace(from, to).as_bytes())
                .err()
                .unwrap()
                .to_string();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }

    #[test]
    fn errors_never_quote_a_key() {
        keelson_testkit::mutations::feed(
            &[FILE.as_bytes()],
            &[":", "\n", "- ", "*", "\""],
            2_000,
            |bytes| {
                if let Err(error) = parse(bytes) {
                    assert!(!error.to_string().contains("MDEy"), "{error}");
                }
            },
        );
    }

    #[test]
    fn socket_path_that_a_url_cannot_hold_is_doubtful_but_used() {
        assert!(is_same_in_a_url("/run/kms plugin.sock"));
        for path in ["/a\tb", "/100%", "/a?b", "/a#b"] {
            assert!(!is_same_in_a_url(path), "{path}");
            let mut provider = Value::Null;
            provider["apiVersion"] = "v2".into();
            provider["name"] = "a".into();
            provider["endpoint"] = format!("unix://{path}").into();
            assert!(
                matches!(kms(&Cursor::root(&provider)), Ok(Provider::Kms { socket, .. }) if socket == path)
            );
        }
    }
}
