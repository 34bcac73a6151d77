//! The cluster's registry setting: mirrors, private CAs, logins and an HTTP proxy.
//!
//! It holds passwords, so it is stored in a Secret, has no `Debug` form, and no error quotes a password or proxy URL.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use super::configuration::KEELSON_API_VERSION as API_VERSION;
use crate::io::{files, yaml};

/// The Secret in `kube-system`, and its key.
pub const SECRET: &str = "keelson-registries";
pub const KEY: &str = "registries.yaml";
const KIND: &str = "RegistryConfiguration";
/// The largest setting, and the largest file that it names.
const BYTES_MAX: u64 = 512 << 10;
const REGISTRIES_MAX: usize = 128;
const MIRRORS_MAX: usize = 8;
const HIDDEN: &str = "HIDDEN";
/// The entry whose mirrors serve every registry that has none of its own.
pub const ALL: &str = "*";
pub(crate) const DOCKER_HUB: &str = "docker.io";
const DOCKER_HUB_SERVER: &str = "registry-1.docker.io";

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Registries {
    api_version: String,
    kind: String,
    /// By `HOST[:PORT]`.
    pub registries: BTreeMap<String, Registry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<Proxy>,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Registry {
    /// Tried in order before the registry itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mirrors: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    #[serde(skip_serializing)]
    ca_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<String>,
    #[serde(skip_serializing)]
    password_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_verify: bool,
    #[serde(rename = "plainHTTP", skip_serializing_if = "std::ops::Not::not")]
    pub plain_http: bool,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Proxy {
    pub url: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_proxy: Vec<String>,
}

/// A server that images are pulled from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// As a key of [`Registries::registries`].
    pub host: String,
    pub plain_http: bool,
    /// What precedes each repository's name, with a leading slash; usually empty.
    pub prefix: String,
}

impl Endpoint {
    /// The host that is actually contacted.
    pub fn server(&self) -> &str {
        if self.host == DOCKER_HUB {
            DOCKER_HUB_SERVER
        } else {
            &self.host
        }
    }

    pub fn origin(&self) -> String {
        format!(
            "{}://{}",
            if self.plain_http { "http" } else { "https" },
            self.server()
        )
    }
}

impl Registry {
    pub(crate) fn has_transport_options(&self) -> bool {
        self.ca.is_some() || self.insecure_skip_verify || self.plain_http
    }

    pub fn login(&self) -> Option<(&str, &str)> {
        self.username.as_deref().zip(self.password.as_deref())
    }

    /// Replaces the names of files with their content. A stored setting has no `dir` and names no files.
    fn read_files(&mut self, dir: Option<&Path>) -> anyhow::Result<()> {
        for (name, file, value) in [
            ("ca", self.ca_file.take(), &mut self.ca),
            ("password", self.password_file.take(), &mut self.password),
        ] {
            let Some(file) = file else { continue };
            let dir = dir.with_context(|| format!("{name}File works only with 'kubeadm registry apply'"))?;
            ensure!(value.is_none(), "set either {name} or {name}File");
            let path = dir.join(file);
            let text = crate::io::text::decode(&files::read_at_most(&path, BYTES_MAX)?)
                .with_context(|| path.display().to_string())?;
            *value = Some(text.trim_end_matches(['\r', '\n']).to_owned());
        }
        Ok(())
    }

    fn validate(&self) -> anyhow::Result<()> {
        ensure!(
            self.mirrors.len() <= MIRRORS_MAX,
            "it has more than {MIRRORS_MAX} mirrors"
        );
        match (&self.username, &self.password) {
            (None, None) => {}
            (Some(user), Some(password)) => {
                ensure!(
                    !user.is_empty() && !user.contains(':'),
                    "username must not be empty or contain a colon"
                );
                ensure!(
                    !password.is_empty() && password != HIDDEN,
                    "the password is missing"
                );
            }
            _ => bail!("a login needs both a username and a password"),
        }
        if self.ca.is_some() {
            ensure!(!self.plain_http, "a CA has no effect with plainHTTP");
            self.certificates()?;
        }
        Ok(())
    }

    /// The CA's certificates in DER.
    pub fn certificates(&self) -> anyhow::Result<Vec<Vec<u8>>> {
        crate::io::https::certificates(self.ca.as_deref())
    }
}

impl Registries {
    /// What `registry clear` stores. A missing Secret changes nothing on the nodes.
    pub fn empty() -> Self {
        Self {
            api_version: API_VERSION.to_owned(),
            kind: KIND.to_owned(),
            ..Self::default()
        }
    }

    pub fn unless_empty(self) -> Option<Self> {
        (!self.registries.is_empty() || self.proxy.is_some()).then_some(self)
    }

    /// Reads an administrator's file, and the files that it names. What it omits comes from `stored`.
    pub fn read_onto(path: &Path, stored: Option<&Self>) -> anyhow::Result<Self> {
        let dir = path
            .parent()
            .filter(|_| path.is_file() && !path.starts_with("/dev"));
        only_document(&files::read_at_most(path, BYTES_MAX)?)
            .and_then(|given| Self::from_document(merged(stored, given)?, dir.or(Some(Path::new("")))))
            .with_context(|| path.display().to_string())
    }

    /// Parses and validates a setting. Files that it names are relative to `dir`.
    pub fn parse(bytes: &[u8], dir: Option<&Path>) -> anyhow::Result<Self> {
        Self::from_document(only_document(bytes)?, dir)
    }

    fn from_document(document: Value, dir: Option<&Path>) -> anyhow::Result<Self> {
        let mut setting: Self = keelson_machinery::yaml::from_value(document)?;
        ensure!(
            (setting.api_version.as_str(), setting.kind.as_str()) == (API_VERSION, KIND),
            "it must begin with 'apiVersion: {API_VERSION}' and 'kind: {KIND}'"
        );
        ensure!(
            setting.registries.len() <= REGISTRIES_MAX,
            "it has more than {REGISTRIES_MAX} registries"
        );
        for (name, mut registry) in std::mem::take(&mut setting.registries) {
            let host = parse_key(&name)?;
            registry
                .read_files(dir)
                .and_then(|()| registry.validate())
                .with_context(|| format!("registry {host}"))?;
            ensure!(
                setting.registries.insert(host.clone(), registry).is_none(),
                "registry {host} occurs twice"
            );
        }
        let all = setting.of(ALL);
        ensure!(
            !all.has_transport_options() && all.login().is_none(),
            "registry \"*\" takes only mirrors: put a mirror's CA and login into its own entry"
        );
        for host in setting.registries.keys() {
            setting
                .mirrors(host)
                .with_context(|| format!("registry {host}"))?;
        }
        setting.proxy.as_ref().map_or(Ok(()), Proxy::validate)?;
        ensure!(
            setting.render().len() as u64 <= BYTES_MAX,
            "it is larger than {BYTES_MAX} bytes"
        );
        Ok(setting)
    }

    /// The stored form.
    pub fn render(&self) -> String {
        yaml::render(self)
    }

    /// The stored form without passwords.
    pub fn render_public(mut self) -> String {
        for password in self
            .registries
            .values_mut()
            .filter_map(|one| one.password.as_mut())
        {
            HIDDEN.clone_into(password);
        }
        if let Some(proxy) = &mut self.proxy
            && let Ok(mut url) = Url::parse(&proxy.url)
            && proxy.url.contains('@')
        {
            _ = url.password().is_none().then(|| url.set_username(HIDDEN));
            _ = url.set_password(Some(HIDDEN));
            proxy.url = url.into();
        }
        self.render()
    }

    /// A host's entry; the defaults if it has none.
    pub fn of(&self, host: &str) -> Registry {
        self.registries.get(host).cloned().unwrap_or_default()
    }

    pub fn endpoint(&self, host: &str) -> Endpoint {
        Endpoint {
            host: host.to_owned(),
            plain_http: self.of(host).plain_http,
            prefix: String::new(),
        }
    }

    pub fn mirrors(&self, host: &str) -> anyhow::Result<Vec<Endpoint>> {
        let parse = |text: &String| {
            ensure!(
                !text.contains('@'),
                "a mirror's login belongs in its own entry under registries, not in its URL"
            );
            let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
            let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
            let mut endpoint = self.endpoint(&parse_host(host)?);
            match scheme {
                "http" => endpoint.plain_http = true,
                "https" => ensure!(
                    !endpoint.plain_http,
                    "mirror {text:?} contradicts its host's plainHTTP"
                ),
                _ => ensure!(scheme.is_empty(), "mirror {text:?} must use https or http"),
            }
            let mut parts = path.split('/').filter(|part| !part.is_empty()).peekable();
            parts.next_if_eq(&"v2");
            for part in parts {
                let is_plain = part
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
                ensure!(
                    is_plain && !part.starts_with('.'),
                    "mirror {text:?} has an invalid path"
                );
                endpoint.prefix.extend(["/", part]);
            }
            Ok(endpoint)
        };
        let own = self.of(host).mirrors;
        if own.is_empty() && host != ALL {
            let shared = self.mirrors(ALL)?;
            return Ok(if shared.iter().any(|mirror| mirror.host == host) {
                Vec::new()
            } else {
                shared
            });
        }
        own.iter().map(parse).collect()
    }
}

impl Proxy {
    /// The values go into an environment file, so they have no spaces, quotes or escapes.
    fn validate(&self) -> anyhow::Result<()> {
        let is_plain = |text: &str| {
            text.chars()
                .all(|c| c.is_ascii_graphic() && !"\"'\\`".contains(c))
        };
        let url = Url::parse(&self.url).ok().filter(|url| {
            ["http", "https", "socks5"].contains(&url.scheme())
                && url.has_host()
                && url.password() != Some(HIDDEN)
        });
        ensure!(
            url.is_some() && is_plain(&self.url),
            "proxy.url must be a URL such as http://proxy.example:3128, with any login percent-encoded"
        );
        for entry in &self.no_proxy {
            ensure!(
                !entry.is_empty() && is_plain(entry),
                "proxy.noProxy: {entry:?} must be a host, a domain or an address range"
            );
        }
        Ok(())
    }
}

/// The stored setting with a file's document merged in. The header must come from the file.
fn merged(stored: Option<&Registries>, given: Value) -> anyhow::Result<Value> {
    let mut stored = stored.cloned().unwrap_or_default();
    for (name, fields) in given["registries"].as_object().into_iter().flatten() {
        if let Some(mut registry) = stored.registries.remove(&parse_key(name)?) {
            registry.ca.take_if(|_| fields["caFile"].is_string());
            registry.password.take_if(|_| fields["passwordFile"].is_string());
            stored.registries.insert(name.clone(), registry);
        }
    }
    let mut document = serde_json::json!({"registries": stored.registries, "proxy": stored.proxy});
    super::merge::apply(&mut document, &given);
    Ok(document)
}

/// Refuses what the typed reader would silently drop, change, or quote in its error.
fn only_document(bytes: &[u8]) -> anyhow::Result<Value> {
    let mut document = crate::io::yaml::only_document(bytes, KIND)?;
    ensure!(!document["proxy"].is_string(), "proxy must have the field url");
    let registries = document.get_mut("registries").and_then(Value::as_object_mut);
    for (host, registry) in registries.into_iter().flatten() {
        ensure!(
            registry.is_object(),
            "registry {host:?} must have fields such as mirrors or username"
        );
        for field in ["username", "password"] {
            // YAML reads 0123 as 83, and no as false.
            ensure!(
                registry[field].is_null() || registry[field].is_string(),
                "registry {host:?}: the {field} must be text: put it in quotes"
            );
        }
    }
    Ok(document)
}

fn parse_key(text: &str) -> anyhow::Result<String> {
    if text == ALL {
        Ok(ALL.to_owned())
    } else {
        parse_host(text)
    }
}

/// `HOST[:PORT]` in lower case, with one name for Docker Hub.
fn parse_host(text: &str) -> anyhow::Result<String> {
    ensure!(
        !text.contains('@'),
        "a registry's login belongs in its fields username and password"
    );
    let host = text.to_lowercase();
    super::settings::split_endpoint(&host)
        .ok()
        .filter(|_| host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '['))
        .with_context(|| format!("registry {text:?} must be HOST or HOST:PORT, without a scheme or path"))?;
    let is_hub = [DOCKER_HUB_SERVER, "index.docker.io"].contains(&host.as_str());
    Ok(if is_hub { DOCKER_HUB.to_owned() } else { host })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse_registries;

    #[test]
    fn mistakes_are_explained_without_the_password() {
        for (body, expected) in [
            (
                "registries: {a.example: {username: u}}",
                "both a username and a password",
            ),
            (
                "registries: {a.example: {username: u, password: 0123}}",
                "put it in quotes",
            ),
            (
                "registries: {a.example: {username: u, pasword: hunter2}}",
                "unknown field `pasword`",
            ),
            ("registries: {a.example: u:hunter2}", "must have fields"),
            (
                "registries: {a.example: {mirrors: ['https://u:hunter2@b.example']}}",
                "not in its URL",
            ),
            (
                "registries: {a.example: {mirrors: ['ftp://b.example']}}",
                "https or http",
            ),
            (
                "registries: {a.example: {mirrors: ['b.example/../c']}}",
                "invalid path",
            ),
            ("registries: {'https://a.example': {}}", "without a scheme"),
            ("registries: {'../../etc': {}}", "HOST or HOST:PORT"),
            ("registries: {docker.io: {}, index.docker.io: {}}", "occurs twice"),
            ("registries: {a.example: {}, a.example: {}}", "already set"),
            ("registries: {a.example: {ca: hunter2}}", "PEM certificates"),
            (
                "registries: {a.example: {caFile: /etc/shadow}}",
                "only with 'kubeadm registry apply'",
            ),
            ("proxy: http://u:hunter2@p.example", "the field url"),
            (
                "proxy: {url: \"http://u:hunter2@p.example\\nA=b\"}",
                "must be a URL",
            ),
            ("proxy: {url: 'http://p.example', noProxy: ['a b']}", "noProxy"),
            (
                "registries: {'*': {username: u, password: hunter2}}",
                "takes only mirrors",
            ),
            ("---\nkind: Other", "2 documents"),
        ] {
            let error = format!("{:#}", parse_registries(body).err().expect(body));
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{body}: {error}"
            );
        }
    }

    #[test]
    fn public_form_hides_passwords_and_cannot_be_applied() {
        let login = "registries: {a.example: {username: u, password: hunter2}}";
        for body in [
            login,
            "proxy: {url: 'http://u:hunter2@p.example'}",
            "proxy: {url: 'http://hunter2@p.example'}",
        ] {
            let public = parse_registries(body).unwrap().render_public();
            assert!(!public.contains("hunter2"), "{public}");
            assert!(Registries::parse(public.as_bytes(), None).is_err());
        }
    }

    #[test]
    fn named_files_are_read_beside_the_setting() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "apiVersion: {API_VERSION}\nkind: {KIND}\nregistries: {{A.example: {{username: u, passwordFile: p}}}}"
        );
        std::fs::write(dir.path().join("r.yaml"), text).unwrap();
        std::fs::write(dir.path().join("p"), "\u{feff}0123 \r\n").unwrap();
        let stored = Registries::read_onto(&dir.path().join("r.yaml"), None)
            .unwrap()
            .render();
        let registry = Registries::parse(stored.as_bytes(), None)
            .unwrap()
            .of("a.example");
        assert_eq!(registry.login(), Some(("u", "0123 ")));
    }
}
