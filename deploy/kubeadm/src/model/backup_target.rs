//! The backup target: the bucket that backups are sent to, and the keys that they are encrypted for.

use std::num::NonZeroUsize;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use super::configuration::KEELSON_API_VERSION as API_VERSION;
use crate::io::age::Recipient;
use crate::io::{files, https, yaml};

/// A control node's copy of the setting, in the certificate directory.
pub(crate) const FILE: &str = "backup-target.json";
const KIND: &str = "BackupTarget";
const BYTES_MAX: u64 = 64 << 10;
const RECIPIENTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 255;
const KEEP_DEFAULT: usize = 28;

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Target {
    api_version: String,
    kind: String,
    pub recipients: Vec<Recipient>,
    pub endpoint: String,
    pub bucket: String,
    /// Empty, or ends with a slash.
    pub prefix: String,
    pub region: String,
    pub virtual_hosted_style: bool,
    #[serde(rename = "accessKeyID")]
    pub access_key_id: String,
    pub secret_access_key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "super::configuration::count"
    )]
    keep: Option<NonZeroUsize>,
}

impl Target {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        Self::read_onto(path, None)
    }

    /// Reads a file, and takes what it omits from `stored`.
    pub(crate) fn read_onto(path: &Path, stored: Option<&Self>) -> anyhow::Result<Self> {
        Self::parse(&files::read_at_most(path, BYTES_MAX)?, stored)
            .with_context(|| path.display().to_string())
    }

    fn parse(bytes: &[u8], stored: Option<&Self>) -> anyhow::Result<Self> {
        let given = yaml::only_document(bytes, KIND)?;
        ensure!(
            given["apiVersion"] == API_VERSION && given["kind"] == KIND,
            "it must begin with 'apiVersion: {API_VERSION}' and 'kind: {KIND}'"
        );
        let mut document = serde_json::json!(stored);
        super::merge::apply(&mut document, &given);
        // The decoder's messages would quote these values.
        ensure!(
            document.get("recipients").is_none_or(Value::is_array),
            "recipients must be a list"
        );
        for field in ["endpoint", "bucket", "accessKeyID", "secretAccessKey"] {
            let text = document[field].as_str().unwrap_or_default();
            ensure!(
                !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()),
                "{field} must be set, as ASCII text without spaces; put a number in quotes"
            );
        }
        let mut target: Self = keelson_machinery::yaml::from_value(document)?;
        target.prefix = target
            .prefix
            .split('/')
            .filter(|part| !part.is_empty())
            .flat_map(|part| [part, "/"])
            .collect();
        if target.region.is_empty() {
            target.region = "us-east-1".to_owned();
        }
        target.validate()?;
        Ok(target)
    }

    fn validate(&self) -> anyhow::Result<()> {
        self.url()?;
        https::certificates(self.ca.as_deref())?;
        ensure!(
            self.recipients.len() <= RECIPIENTS_MAX,
            "it has more than {RECIPIENTS_MAX} recipients"
        );
        ensure!(
            self.prefix.len() <= NAME_BYTES_MAX,
            "prefix is longer than {NAME_BYTES_MAX} bytes"
        );
        let folders = self.prefix.split_terminator('/').map(|part| ("prefix", part));
        for (field, text) in folders.chain([("bucket", &*self.bucket), ("region", &*self.region)]) {
            ensure!(
                is_plain_name(text),
                "{field}: {text:?} must consist of letters, digits, '-', '_' and inner dots"
            );
        }
        Ok(())
    }

    pub(crate) fn url(&self) -> anyhow::Result<Url> {
        let url = Url::parse(&self.endpoint)
            .ok()
            .filter(|url| ["http", "https"].contains(&url.scheme()));
        url.filter(|_| !self.endpoint.contains(['@', '?', '#']))
            .context("endpoint must be a URL such as https://s3.example.com, without a login or query")
    }

    /// How many scheduled backups of each control node stay in the bucket.
    pub(crate) fn keep(&self) -> usize {
        self.keep.map_or(KEEP_DEFAULT, usize::from)
    }

    /// The setting without its secret.
    pub(crate) fn render_public(&self) -> String {
        yaml::render(&Self {
            secret_access_key: "HIDDEN".to_owned(),
            ..self.clone()
        })
    }
}

/// Whether a name is safe in a URL's path and on a terminal.
pub(crate) fn is_plain_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    pub(crate) fn target_with(fields: &Value) -> anyhow::Result<Target> {
        let mut document = json!({
            "apiVersion": API_VERSION, "kind": KIND, "endpoint": "https://s3.example", "bucket": "b",
            "accessKeyID": "id", "secretAccessKey": "s3cret",
        });
        crate::model::configuration::overlay(&mut document, fields);
        Target::parse(document.to_string().as_bytes(), None)
    }

    #[test]
    fn explains_mistakes_without_quoting_secrets() {
        for (fields, expected) in [
            (json!({"recipients": ["AGE-SECRET-KEY-1s3cret"]}), "public key"),
            (json!({"recipients": "s3cret"}), "must be a list"),
            (json!({"secretAccessKey": "s3cret\n"}), "without spaces"),
            (json!({"accessKeyID": null}), "accessKeyID must be set"),
            (
                json!({"endpoint": "https://a:s3cret@s3.example"}),
                "without a login",
            ),
            (json!({"endpoint": "s3.example:9000"}), "must be a URL"),
            (json!({"prefix": "a/../b"}), "prefix"),
            (json!({"keep": 0}), "at least 1"),
            (json!({"ca": "text"}), "PEM"),
            (json!({"buckt": "b"}), "buckt"),
        ] {
            let error = format!("{:#}", target_with(&fields).err().unwrap());
            assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn normalizes_the_prefix_and_hides_the_secret() {
        let target = target_with(&json!({"prefix": "/a//b"})).unwrap();
        assert_eq!(target.prefix, "a/b/");
        assert!(!target.render_public().contains("s3cret"));
    }
}
