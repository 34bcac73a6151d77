//! The kubeconfig reader, for API clients and for webhooks that are configured in this format.
//!
//! It accepts what kubectl accepts and normalizes it: paths are absolute, base64 has no line breaks, empty strings are unset
//! and the server has a scheme. These types have no `Debug`, because they hold secrets.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use keelson_machinery::yaml;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// Why a kubeconfig cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Syntax(#[from] yaml::Error),
    #[error("current-context is not set")]
    NoContext,
    #[error("{kind} {name:?} does not exist")]
    Missing { kind: &'static str, name: String },
    #[error("server {0:?} is not a URL such as https://HOST:PORT")]
    Server(String),
    #[error("{0} is not valid base64")]
    Base64(&'static str),
}

/// The current context of a kubeconfig.
#[derive(Clone)]
pub struct Kubeconfig {
    pub cluster: Cluster,
    pub user: User,
    pub namespace: Option<String>,
}

/// The server and how to verify it.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct Cluster {
    pub server: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority_data: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_tls_verify: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_server_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_url: Option<String>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// The client's credentials.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct User {
    pub client_certificate: Option<PathBuf>,
    pub client_certificate_data: Option<String>,
    pub client_key: Option<PathBuf>,
    pub client_key_data: Option<String>,
    pub token: Option<String>,
    #[serde(rename = "tokenFile")]
    pub token_file: Option<PathBuf>,
    pub username: Option<String>,
    pub password: Option<String>,
    pub exec: Option<Value>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: String,
    user: String,
    namespace: Option<String>,
}

impl Kubeconfig {
    /// Reads the file at `path`, and warns if it disables TLS verification.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let mut config = Self::parse(&read(path)?, absolute.parent().unwrap_or(&absolute))?;
        // As in client-go, the file wins: it may be rotated, and `token` is only the fallback.
        if config
            .user
            .token_file
            .as_deref()
            .is_some_and(|file| read(file).is_ok())
        {
            config.user.token = None;
        }
        if config.cluster.insecure_skip_tls_verify {
            warn_unverified(&absolute);
        }
        Ok(config)
    }

    /// Parses a kubeconfig whose relative paths start at `directory`.
    pub fn parse(bytes: &[u8], directory: &Path) -> Result<Self, Error> {
        let file = yaml::document(bytes)?;
        let current = file["current-context"].as_str().unwrap_or_default();
        let context: Context = entry(&file, "context", current)?;
        let mut cluster: Cluster = entry(&file, "cluster", &context.cluster)?;
        let mut user: User = entry(&file, "user", &context.user).or_else(|error| match error {
            Error::Missing { .. } => {
                tracing::warn!("kubeconfig: {error}; connecting without credentials");
                Ok(User::default())
            }
            other => Err(other),
        })?;
        if current.is_empty() && cluster.server.is_empty() {
            return Err(Error::NoContext);
        }
        let paths = [
            &mut cluster.certificate_authority,
            &mut user.client_certificate,
            &mut user.client_key,
            &mut user.token_file,
        ];
        for path in paths.into_iter().flatten() {
            *path = directory.join(&*path);
        }
        let encoded = [
            &mut cluster.certificate_authority_data,
            &mut user.client_certificate_data,
            &mut user.client_key_data,
        ];
        for data in encoded.into_iter().flatten() {
            data.retain(|c| !c.is_ascii_whitespace());
        }
        if let Some(Value::String(command)) = user.exec.as_mut().and_then(|exec| exec.get_mut("command"))
            && command.contains('/')
        {
            *command = directory.join(&*command).display().to_string();
        }
        user.token = user.token.map(|token| token.trim().to_owned());
        cluster.server = server_url(&cluster.server, "https")?.to_string();
        Ok(Self {
            cluster,
            user,
            namespace: context.namespace,
        })
    }

    /// The files that a client reads. Embedded data replaces a file.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let (cluster, user) = (&self.cluster, &self.user);
        let sources = [
            (
                &cluster.certificate_authority_data,
                &cluster.certificate_authority,
            ),
            (&user.client_certificate_data, &user.client_certificate),
            (&user.client_key_data, &user.client_key),
            (&None, &user.token_file),
        ];
        sources
            .into_iter()
            .filter_map(|(data, file)| file_in_use(data, file))
    }
}

impl Cluster {
    /// The certificate authority, from the kubeconfig or the file it names.
    pub fn ca_pem(&self) -> Result<Option<Vec<u8>>, Error> {
        pem(
            "certificate-authority-data",
            &self.certificate_authority_data,
            &self.certificate_authority,
        )
    }
}

impl User {
    /// The client certificate, from the kubeconfig or the file it names.
    pub fn certificate_pem(&self) -> Result<Option<Vec<u8>>, Error> {
        pem(
            "client-certificate-data",
            &self.client_certificate_data,
            &self.client_certificate,
        )
    }

    /// The client key, from the kubeconfig or the file it names.
    pub fn key_pem(&self) -> Result<Option<Vec<u8>>, Error> {
        pem("client-key-data", &self.client_key_data, &self.client_key)
    }
}

/// Parses a server address, which is a URL or `HOST:PORT`.
pub fn server_url(server: &str, default_scheme: &str) -> Result<Uri, Error> {
    let url = match server.contains("://") {
        true => server.parse::<Uri>(),
        false => format!("{default_scheme}://{server}").parse(),
    };
    url.ok()
        .filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
        .filter(|url| url.host().is_some_and(|host| !host.is_empty()))
        .ok_or_else(|| Error::Server(server.to_owned()))
}

/// Warns once per file, because programs read their kubeconfig for several clients and after each renewal.
fn warn_unverified(path: &Path) {
    static REPORTED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    if REPORTED.lock().insert(path.to_owned()) {
        tracing::warn!(path = %path.display(),
            "insecure-skip-tls-verify is set: the server's certificate is not verified");
    }
}

/// Finds a named context, cluster or user. An empty name needs no entry.
fn entry<T: DeserializeOwned>(file: &Value, kind: &'static str, name: &str) -> Result<T, Error> {
    let mut entries = file[format!("{kind}s")].as_array().into_iter().flatten();
    let found = entries.find(|entry| entry["name"].as_str().unwrap_or_default() == name);
    if found.is_none() && !name.is_empty() {
        return Err(Error::Missing {
            kind,
            name: name.to_owned(),
        });
    }
    let mut fields = found
        .and_then(|entry| entry[kind].as_object())
        .cloned()
        .unwrap_or_default();
    fields.retain(|_, value| !value.is_null() && value != "");
    Ok(yaml::from_value(Value::Object(fields))?)
}

fn pem(field: &'static str, data: &Option<String>, file: &Option<PathBuf>) -> Result<Option<Vec<u8>>, Error> {
    let decode = |data| STANDARD.decode(data).map_err(|_| Error::Base64(field));
    let from_file = file_in_use(data, file).map(read);
    from_file.or_else(|| data.as_ref().map(decode)).transpose()
}

fn file_in_use<'a>(data: &Option<String>, file: &'a Option<PathBuf>) -> Option<&'a Path> {
    file.as_deref().filter(|_| data.is_none())
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|source| Error::Read {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(cluster: &str, user: &str) -> Result<Kubeconfig, Error> {
        let text = format!(
            "clusters: [{{name: c, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]\n\
             contexts: [{{name: x, context: {{cluster: c, user: u}}}}]\ncurrent-context: x\n"
        );
        Kubeconfig::parse(text.as_bytes(), Path::new("/etc/k"))
    }

    #[test]
    fn warns_once_if_verification_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let writer = std::fs::File::create(&log).unwrap();
        let _guard = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(writer).finish());
        let path = dir.path().join("config");
        for (skip, warnings) in [(false, 0), (true, 1), (true, 1)] {
            let text = format!("clusters: [{{cluster: {{server: a, insecure-skip-tls-verify: {skip}}}}}]");
            std::fs::write(&path, text).unwrap();
            Kubeconfig::load(&path).unwrap();
            let logged = std::fs::read_to_string(&log).unwrap();
            assert_eq!(logged.matches("is not verified").count(), warnings, "{logged}");
        }
    }

    #[test]
    fn decodes_wrapped_base64() {
        let config = parse(
            r#"server: a, certificate-authority-data: "YW\r\nJj\n""#,
            r#"client-key-data: "ZG\nVm""#,
        )
        .unwrap();
        assert_eq!(config.cluster.ca_pem().unwrap().unwrap(), b"abc");
        assert_eq!(config.user.key_pem().unwrap().unwrap(), b"def");
    }

    #[test]
    fn resolves_relative_paths_and_drops_empty_fields() {
        let user = parse(
            "server: a",
            "tokenFile: t, client-key: '', exec: {command: bin/x}",
        )
        .unwrap()
        .user;
        assert_eq!(user.token_file.unwrap(), Path::new("/etc/k/t"));
        assert_eq!(user.client_key, None);
        assert_eq!(user.exec.unwrap()["command"], "/etc/k/bin/x");
    }

    #[test]
    fn lists_the_files_that_no_embedded_data_replaces() {
        let user = "client-certificate: c, client-key: k, client-key-data: YQ==, tokenFile: t";
        let config = parse("server: a, certificate-authority: ca", user).unwrap();
        assert!(
            config
                .files()
                .eq(["/etc/k/ca", "/etc/k/c", "/etc/k/t"].map(Path::new))
        );
    }

    #[test]
    fn server_without_scheme_uses_https() {
        assert_eq!(
            parse("server: 'a:6443'", "").unwrap().cluster.server,
            "https://a:6443/"
        );
    }

    #[test]
    fn rejects_malformed_servers() {
        for server in ["", "/path", ":6443", "ftp://a", "a b"] {
            assert!(
                matches!(parse(&format!("server: '{server}'"), ""), Err(Error::Server(_))),
                "{server}"
            );
        }
    }

    #[test]
    fn names_the_missing_context() {
        let error = |text: &str| {
            Kubeconfig::parse(text.as_bytes(), Path::new("/"))
                .err()
                .unwrap()
                .to_string()
        };
        assert_eq!(error("clusters: null"), "current-context is not set");
        assert_eq!(error("current-context: a"), "context \"a\" does not exist");
    }

    #[test]
    fn readable_token_file_wins_over_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let text = "{clusters: [{cluster: {server: a}}], users: [{user: {token: old, tokenFile: t}}]}";
        std::fs::write(&path, text).unwrap();
        assert_eq!(
            Kubeconfig::load(&path).unwrap().user.token.as_deref(),
            Some("old")
        );
        std::fs::write(dir.path().join("t"), "new").unwrap();
        assert_eq!(Kubeconfig::load(&path).unwrap().user.token, None);
    }

    #[test]
    fn missing_user_has_no_credentials() {
        let text = "{clusters: [{cluster: {server: a}}], contexts: [{context: {user: u}}]}";
        let config = Kubeconfig::parse(text.as_bytes(), Path::new("/")).unwrap();
        assert_eq!(config.user.token, None);
    }
}
