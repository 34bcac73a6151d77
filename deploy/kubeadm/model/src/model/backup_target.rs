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
pub const FILE: &str = "backup-target.json";
const KIND: &str = "BackupTarget";
const BYTES_MAX: u64 = 64 << 10;
const RECIPIENTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 255;
const KEEP_DEFAULT: usize = 28;
const METADATA_ENDPOINT: &str = "http://169.254.169.254";
/// Their endpoints are `s3.REGION.DOMAIN`.
const REGIONAL_DOMAINS: [&str; 5] = [
    ".amazonaws.com",
    ".amazonaws.com.cn",
    ".backblazeb2.com",
    ".scw.cloud",
    ".wasabisys.com",
];

/// Unset fields are not stored, so that earlier releases can read a target that does not use them.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Target {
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
    #[serde(skip_serializing_if = "Option::is_none")]
    prune: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    instance_role: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata_endpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxy: Option<String>,
}

impl Target {
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        Self::read_onto(path, None)
    }

    /// Reads a file, and takes what it omits from `stored`.
    pub fn read_onto(path: &Path, stored: Option<&Self>) -> anyhow::Result<Self> {
        Self::parse(&files::read_at_most(path, BYTES_MAX)?, stored)
            .with_context(|| path.display().to_string())
    }

    pub(crate) fn parse(bytes: &[u8], stored: Option<&Self>) -> anyhow::Result<Self> {
        let given = yaml::only_document(bytes, KIND)?;
        ensure!(
            given["apiVersion"] == API_VERSION && given["kind"] == KIND,
            "it must begin with 'apiVersion: {API_VERSION}' and 'kind: {KIND}'"
        );
        let mut document = serde_json::json!(stored);
        // A region that was derived from the endpoint follows it.
        if stored.is_some_and(|stored| stored.region == stored.default_region())
            && given.get("endpoint").is_some()
        {
            document["region"] = "".into();
        }
        super::merge::apply(&mut document, &given);
        // The decoder's messages would quote these values.
        ensure!(
            document.get("recipients").is_none_or(Value::is_array),
            "recipients must be a list"
        );
        let keys = ["accessKeyID", "secretAccessKey"]
            .into_iter()
            .filter(|_| document["instanceRole"] != true);
        let optional = ["sessionToken", "proxy"]
            .into_iter()
            .filter(|field| !document[field].is_null());
        for field in ["endpoint", "bucket"].into_iter().chain(keys).chain(optional) {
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
            target.region = target.default_region();
        }
        target.validate()?;
        Ok(target)
    }

    fn validate(&self) -> anyhow::Result<()> {
        let url = self.url()?;
        ensure!(
            self.proxy()?.is_none() || url.scheme() == "https" || url.port().is_some(),
            "proxy needs an HTTPS endpoint"
        );
        if self.metadata_url()?.is_some() {
            ensure!(
                self.access_key_id.is_empty()
                    && self.secret_access_key.is_empty()
                    && self.session_token.is_none(),
                "instanceRole replaces accessKeyID, secretAccessKey and sessionToken: set them to null"
            );
        } else {
            ensure!(
                self.metadata_endpoint.is_none(),
                "metadataEndpoint has no effect without instanceRole"
            );
        }
        ensure!(
            self.prunes() || self.keep.is_none(),
            "keep has no effect with 'prune: false': set it to null"
        );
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

    pub fn url(&self) -> anyhow::Result<Url> {
        plain_url(&self.endpoint)
            .context("endpoint must be a URL such as https://s3.example.com, without a login or query")
    }

    /// Where the instance role's credentials come from, if it is used.
    pub fn metadata_url(&self) -> anyhow::Result<Option<Url>> {
        let url = plain_url(self.metadata_endpoint.as_deref().unwrap_or(METADATA_ENDPOINT))
            .context("metadataEndpoint must be a URL without a login or query")?;
        Ok((self.instance_role == Some(true)).then_some(url))
    }

    pub fn proxy(&self) -> Result<Option<https::Proxy>, https::InvalidProxy> {
        self.proxy.as_deref().map(str::parse).transpose()
    }

    fn default_region(&self) -> String {
        let url = self.url().ok();
        let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
        let service = REGIONAL_DOMAINS
            .iter()
            .find_map(|domain| host.strip_suffix(domain));
        let region = service.and_then(|service| service.trim_end_matches(".vpce").rsplit_once('.'));
        region
            .map(|(_, region)| region)
            .filter(|region| region.contains('-'))
            .unwrap_or("us-east-1")
            .to_owned()
    }

    /// Whether anything in the bucket may be deleted.
    pub fn prunes(&self) -> bool {
        self.prune != Some(false)
    }

    /// How many scheduled backups of each control node stay in the bucket.
    pub fn keep(&self) -> usize {
        self.keep.map_or(KEEP_DEFAULT, usize::from)
    }

    /// The setting without its secrets.
    pub fn render_public(&self) -> String {
        yaml::render(&Self {
            secret_access_key: if self.secret_access_key.is_empty() {
                ""
            } else {
                "HIDDEN"
            }
            .to_owned(),
            session_token: self.session_token.as_ref().map(|_| "HIDDEN".to_owned()),
            proxy: self.proxy().ok().flatten().map(|proxy| proxy.address.to_string()),
            ..self.clone()
        })
    }
}

fn plain_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    (["http", "https"].contains(&url.scheme()) && !text.contains(['@', '?', '#'])).then_some(url)
}

/// Whether a name is safe in a URL's path and on a terminal.
pub fn is_plain_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::changes;
    use crate::testing::target_with;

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
            (
                json!({"proxy": "socks5://a:s3cret@proxy.example"}),
                "proxy must be",
            ),
            (json!({"sessionToken": ["s3cret"]}), "sessionToken must be"),
            (json!({"instanceRole": true}), "set them to null"),
            (json!({"metadataEndpoint": "http://a"}), "no effect"),
            (json!({"prune": false, "keep": 3}), "no effect"),
            (json!({"buckt": "b"}), "buckt"),
        ] {
            let error = format!("{:#}", target_with(&fields).err().unwrap());
            assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn region_follows_the_endpoint_unless_it_was_chosen() {
        let [derived, chosen] =
            [json!({}), json!({"region": "own"})].map(|fields| target_with(&fields).unwrap());
        for (host, expected) in [
            ("s3.eu-west-2.amazonaws.com", "eu-west-2"),
            ("s3.dualstack.eu-west-2.amazonaws.com", "eu-west-2"),
            ("s3.us-west-004.backblazeb2.com", "us-west-004"),
            ("s3.amazonaws.com", "us-east-1"),
            ("s3.my-site.example.com", "us-east-1"),
        ] {
            let file =
                json!({"apiVersion": API_VERSION, "kind": KIND, "endpoint": format!("https://{host}")});
            let region = |stored| {
                Target::parse(file.to_string().as_bytes(), Some(stored))
                    .unwrap()
                    .region
            };
            assert_eq!([region(&derived), region(&chosen)], [expected, "own"]);
        }
    }

    #[test]
    fn normalizes_the_prefix_and_hides_the_secret() {
        let fields = json!({"prefix": "/a//b", "sessionToken": "s3cret", "proxy": "http://a:s3cret@p"});
        let target = target_with(&fields).unwrap();
        assert!(!changes::describe(&changes::between(&Value::Null, &json!(target))).contains("s3cret"));
        assert_eq!(target.prefix, "a/b/");
        assert!(!target.render_public().contains("s3cret"));
    }
}
