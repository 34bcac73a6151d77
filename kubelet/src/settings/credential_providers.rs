//! Parses and validates CredentialProviderConfig (kubelet.config.k8s.io).

use crate::settings::file;
use keelson_machinery::names::is_qualified_name;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

const GROUP: &str = "kubelet.config.k8s.io/";
const VERSIONS: [&str; 3] = ["v1", "v1alpha1", "v1beta1"];
/// Versions of the protocol spoken with the programs.
const PROTOCOLS: [&str; 3] = [
    "credentialprovider.kubelet.k8s.io/v1",
    "credentialprovider.kubelet.k8s.io/v1alpha1",
    "credentialprovider.kubelet.k8s.io/v1beta1",
];

/// Why the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("plugin binary directory {} did not exist", .0.display())]
    NoProgramDirectory(PathBuf),
    #[error("plugin binary executable {} did not exist", .0.display())]
    NoProgram(PathBuf),
    #[error("no configuration files found in directory {}", .0.display())]
    NoFiles(PathBuf),
    #[error("{}: {}", .0.display(), .1)]
    Unreadable(PathBuf, std::io::Error),
    #[error("{}: {}", .0.display(), .1)]
    InFile(PathBuf, Box<Error>),
    #[error("duplicate provider name {0:?} found in configuration file(s)")]
    Duplicate(String),
    #[error(
        "no kind {kind:?} is registered for version {version:?}: want CredentialProviderConfig of \
         kubelet.config.k8s.io/v1"
    )]
    WrongKind { kind: String, version: String },
    #[error("providers: Required value: at least 1 item in plugins is required")]
    NoProviders,
    #[error(transparent)]
    Syntax(#[from] keelson_machinery::yaml::Error),
    #[error(transparent)]
    Field(#[from] file::Error),
}

/// One program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provider {
    pub name: String,
    pub program: PathBuf,
    pub protocol: String,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    /// `matchImages`.
    pub places: Vec<String>,
    /// `defaultCacheDuration`.
    pub kept_for: Duration,
    pub token: Option<TokenAttributes>,
}

/// `tokenAttributes`: the service account data that a plugin receives.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenAttributes {
    pub service_account_token_audience: String,
    pub cache_type: CacheType,
    pub require_service_account: bool,
    #[serde(default)]
    pub required_service_account_annotation_keys: Vec<String>,
    #[serde(default)]
    pub optional_service_account_annotation_keys: Vec<String>,
}

impl TokenAttributes {
    /// The annotation keys that are invalid or listed again.
    fn doubtful_keys(&self) -> impl Iterator<Item = &String> {
        let mut seen = BTreeSet::new();
        let required = self.required_service_account_annotation_keys.iter();
        let keys = required.chain(&self.optional_service_account_annotation_keys);
        keys.filter(move |key| !seen.insert(*key) || !is_qualified_name(&key.to_lowercase()).is_empty())
    }
}

/// The scope in which a response to a token is reused.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub enum CacheType {
    /// Every pod of the service account.
    ServiceAccount,
    /// Requests with the same token.
    Token,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    providers: Vec<Row>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Row {
    name: String,
    api_version: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    #[serde(default)]
    args: Option<Vec<String>>,
    #[serde(default)]
    env: Option<Vec<Variable>>,
    #[serde(default)]
    token_attributes: Option<TokenAttributes>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Variable {
    name: String,
    #[serde(default)]
    value: String,
}

/// Reads the file, or all files of the directory, and finds the programs.
pub(crate) fn load(config: &Path, programs: &Path) -> Result<Vec<Provider>, Error> {
    if !programs.is_dir() {
        return Err(Error::NoProgramDirectory(programs.into()));
    }
    let mut providers = Vec::new();
    for file in files(config)? {
        let text = std::fs::read_to_string(&file).map_err(|e| Error::Unreadable(file.clone(), e))?;
        providers.extend(read(&text, programs).map_err(|error| Error::InFile(file, Box::new(error)))?);
    }
    let mut names = BTreeSet::new();
    for provider in &providers {
        if !names.insert(&provider.name) {
            return Err(Error::Duplicate(provider.name.clone()));
        }
        if !provider.program.is_file() {
            return Err(Error::NoProgram(provider.program.clone()));
        }
    }
    Ok(providers)
}

fn files(config: &Path) -> Result<Vec<PathBuf>, Error> {
    if !config.is_dir() {
        return Ok(vec![config.to_owned()]);
    }
    let entries = std::fs::read_dir(config).map_err(|e| Error::Unreadable(config.into(), e))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    let known = ["json", "yaml", "yml"];
    files.retain(|path| {
        path.is_file()
            && path
                .extension()
                .is_some_and(|end| known.iter().any(|k| end == *k))
    });
    files.sort();
    if files.is_empty() {
        return Err(Error::NoFiles(config.into()));
    }
    Ok(files)
}

fn read(text: &str, programs: &Path) -> Result<Vec<Provider>, Error> {
    let file: File = keelson_machinery::yaml::from_str(text)?;
    let version = file.api_version.strip_prefix(GROUP).unwrap_or_default();
    if file.kind != "CredentialProviderConfig" || !VERSIONS.contains(&version) {
        return Err(Error::WrongKind {
            kind: file.kind,
            version: file.api_version,
        });
    }
    if file.providers.is_empty() {
        return Err(Error::NoProviders);
    }
    file.providers
        .into_iter()
        .map(|row| provider(row, programs))
        .collect()
}

fn provider(row: Row, programs: &Path) -> Result<Provider, Error> {
    let wrong =
        |field: &str, why: String| Err(file::invalid(format!("providers[{}].{field}", row.name), why).into());
    if matches!(row.name.as_str(), "" | "." | "..") || row.name.contains(['/', ' ']) {
        return wrong(
            "name",
            "must be the name of a program, without '/' and spaces".into(),
        );
    }
    if !PROTOCOLS.contains(&row.api_version.as_str()) {
        let known = PROTOCOLS.join(", ");
        return wrong(
            "apiVersion",
            format!(
                "Unsupported value: {:?}: supported values: {known}",
                row.api_version
            ),
        );
    }
    if row.match_images.is_empty() {
        return wrong(
            "matchImages",
            "Required value: at least 1 item in matchImages is required".into(),
        );
    }
    if let Some(token) = &row.token_attributes {
        if row.api_version != PROTOCOLS[0] {
            return wrong(
                "tokenAttributes",
                format!("Forbidden: only supported for {}", PROTOCOLS[0]),
            );
        }
        if token.service_account_token_audience.is_empty() {
            return wrong(
                "tokenAttributes.serviceAccountTokenAudience",
                "Required value".into(),
            );
        }
        if !token.require_service_account && !token.required_service_account_annotation_keys.is_empty() {
            let why = "Forbidden: requireServiceAccount cannot be false when it is set";
            return wrong("tokenAttributes.requiredServiceAccountAnnotationKeys", why.into());
        }
        for key in token.doubtful_keys() {
            tracing::warn!(
                provider = row.name,
                "tokenAttributes: the annotation key {key:?} is invalid or repeated"
            );
        }
    }
    for pattern in row
        .match_images
        .iter()
        .filter(|pattern| !is_image_pattern(pattern))
    {
        tracing::warn!(provider = row.name, "matchImages: {pattern:?} matches no image");
    }
    let kept_for = file::duration("defaultCacheDuration", Some(&row.default_cache_duration))?;
    let env = row.env.unwrap_or_default();
    Ok(Provider {
        program: programs.join(&row.name),
        name: row.name,
        protocol: row.api_version,
        args: row.args.unwrap_or_default(),
        env: env.into_iter().map(|one| (one.name, one.value)).collect(),
        places: row.match_images,
        kept_for: kept_for.unwrap_or_default(),
        token: row.token_attributes,
    })
}

/// Whether the text has the form `HOST[:PORT][/PATH]`. The host may hold wildcards.
fn is_image_pattern(text: &str) -> bool {
    let authority = text.split('/').next().unwrap_or_default();
    let after_address = authority.rsplit(']').next().unwrap_or_default();
    let port = after_address.split_once(':').map_or("", |(_, port)| port);
    !text.contains([' ', '%']) && port.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(fields: &str) -> anyhow::Result<Vec<Provider>> {
        let head = "apiVersion: kubelet.config.k8s.io/v1\nkind: CredentialProviderConfig\nproviders:\n";
        read(&format!("{head}- {{{fields}}}\n"), Path::new("/bin")).map_err(Into::into)
    }

    #[test]
    fn providers_are_read_and_checked() {
        let common = "apiVersion: credentialprovider.kubelet.k8s.io/v1, defaultCacheDuration: 12h";
        let good = row(&format!(
            "name: ecr, matchImages: ['*.io'], {common}, args: [get], env: [{{name: A, value: b}}, {{name: C}}]"
        ));
        let good = good.unwrap().remove(0);
        assert_eq!(good.program, Path::new("/bin/ecr"));
        assert_eq!(good.kept_for, Duration::from_secs(12 * 3600));
        assert_eq!(good.env, [("A".into(), "b".into()), ("C".into(), String::new())]);
        for (fields, why) in [
            ("name: ../x, matchImages: [a]", "without '/'"),
            ("name: x, matchImages: []", "at least 1 item in matchImages"),
            (
                "name: x, matchImages: [a], nonsense: 1",
                "unknown field `nonsense`",
            ),
            (
                "name: x, matchImages: [a], tokenAttributes: {serviceAccountTokenAudience: '', cacheType: \
                 Token, requireServiceAccount: true}",
                "serviceAccountTokenAudience: Required value",
            ),
        ] {
            let error = row(&format!("{fields}, {common}")).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
        let old = row("name: x, matchImages: [a], defaultCacheDuration: 0s, apiVersion: v1");
        assert!(old.unwrap_err().to_string().contains("Unsupported value: \"v1\""));
    }

    #[test]
    fn invalid_and_repeated_annotation_keys_are_found() {
        let token = TokenAttributes {
            service_account_token_audience: "registry".into(),
            cache_type: CacheType::Token,
            require_service_account: true,
            required_service_account_annotation_keys: vec!["A.test/role".into(), "team".into()],
            optional_service_account_annotation_keys: vec!["team".into(), "a b".into()],
        };
        assert_eq!(Vec::from_iter(token.doubtful_keys()), ["team", "a b"]);
    }

    #[test]
    fn image_patterns_need_a_numeric_port() {
        assert!(
            ["*.a.test", "a.test:5000/b", "[::1]:5000"]
                .into_iter()
                .all(is_image_pattern)
        );
        assert!(!["a.test:*", "a b", "%"].into_iter().any(is_image_pattern));
    }
}
