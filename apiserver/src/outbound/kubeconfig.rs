//! A webhook that the command line names by a file in kubeconfig's format: where it is, whom to trust, and as whom to ask.
//!
//! Left out: programs that give credentials (`exec`), which are refused.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use keelson_base::{any_server_config, tls};
use keelson_schema::yaml;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde::Deserialize;

use super::dial::Dial;
use super::{Client, Error, trust};
use crate::limits::WEBHOOK_ANSWER_BYTES_MAX;

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct File {
    current_context: String,
    contexts: Vec<NamedContext>,
    clusters: Vec<NamedCluster>,
    users: Vec<NamedUser>,
}

#[derive(Deserialize)]
struct NamedContext {
    name: String,
    context: Context,
}

#[derive(Deserialize)]
struct Context {
    cluster: String,
    #[serde(default)]
    user: String,
}

#[derive(Deserialize)]
struct NamedCluster {
    name: String,
    cluster: Cluster,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: Option<PathBuf>,
    certificate_authority_data: Option<String>,
    #[serde(default)]
    insecure_skip_tls_verify: bool,
    tls_server_name: Option<String>,
}

#[derive(Deserialize)]
struct NamedUser {
    name: String,
    user: User,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct User {
    client_certificate: Option<PathBuf>,
    client_certificate_data: Option<String>,
    client_key: Option<PathBuf>,
    client_key_data: Option<String>,
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<PathBuf>,
    username: Option<String>,
    password: Option<String>,
    exec: Option<serde_json::Value>,
}

/// How a webhook is reached.
#[derive(Clone)]
pub struct Remote {
    pub address: Uri,
    client: Client,
    credentials: Credentials,
}

#[derive(Clone)]
enum Credentials {
    /// None, or a client certificate alone.
    None,
    Header(HeaderValue),
    /// Renewed by others.
    TokenFile(PathBuf),
}

impl Remote {
    /// # Errors
    /// What keeps the file from being used.
    pub fn load(path: &Path) -> Result<Self, String> {
        let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
        let mut whole = yaml::to_value(&bytes)?;
        // kubectl writes an empty list as null.
        if let Some(fields) = whole.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        let file: File = serde_json::from_value(whole).map_err(|e| e.to_string())?;
        // Paths in it are relative to it.
        let beside = path.parent().unwrap_or(Path::new(""));
        let current = &file.current_context;
        let mut contexts = file.contexts.into_iter();
        let context = contexts.find(|one| one.name == *current).map(|one| one.context);
        let context =
            context.ok_or_else(|| format!("context {current:?} (current-context) does not exist"))?;
        let mut clusters = file.clusters.into_iter();
        let cluster = clusters
            .find(|one| one.name == context.cluster)
            .map(|one| one.cluster);
        let cluster = cluster.ok_or_else(|| format!("cluster {:?} does not exist", context.cluster))?;
        let mut users = file.users.into_iter();
        let user = users.find(|one| one.name == context.user).map(|one| one.user);
        let user = match (user, context.user.as_str()) {
            (Some(user), _) => user,
            (None, "") => User::default(),
            (None, name) => return Err(format!("user {name:?} does not exist")),
        };
        let address = cluster.server.parse::<Uri>();
        Ok(Self {
            address: address.map_err(|error| format!("server {:?}: {error}", cluster.server))?,
            client: Client::new(connector(&cluster, &user, beside)?),
            credentials: credentials(user, beside)?,
        })
    }

    /// POSTs a JSON body with the kubeconfig's credentials. The caller checks the status code.
    pub async fn post_json(&self, body: Bytes, timeout: Duration) -> Result<Response<Bytes>, Error> {
        let mut request = Request::post(self.address.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .header(header::USER_AGENT, "kube-apiserver")
            .body(body)
            .map_err(|error| Error::Configuration(error.to_string()))?;
        if let Some(authorization) = self.authorization().await.map_err(Error::Configuration)? {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        self.client
            .fetch(request, timeout, WEBHOOK_ANSWER_BYTES_MAX)
            .await
    }

    /// The header `Authorization`, if there is one to show.
    ///
    /// # Errors
    /// A token's file that cannot be read.
    pub async fn authorization(&self) -> Result<Option<HeaderValue>, String> {
        match &self.credentials {
            Credentials::None => Ok(None),
            Credentials::Header(header) => Ok(Some(header.clone())),
            Credentials::TokenFile(path) => {
                let token = tokio::fs::read_to_string(path).await;
                let token = token.map_err(|error| format!("{}: {error}", path.display()))?;
                secret(&format!("Bearer {}", token.trim())).map(Some)
            }
        }
    }
}

fn connector(cluster: &Cluster, user: &User, beside: &Path) -> Result<HttpsConnector<Dial>, String> {
    let ca = pem(
        &cluster.certificate_authority_data,
        &cluster.certificate_authority,
        beside,
    )?;
    let mut config: ClientConfig = match cluster.insecure_skip_tls_verify {
        true => any_server_config(None).map_err(|error| error.to_string())?,
        false => trust::config(&ca.unwrap_or_default())?,
    };
    let certificate = pem(&user.client_certificate_data, &user.client_certificate, beside)?;
    let key = pem(&user.client_key_data, &user.client_key, beside)?;
    let in_files = user.client_certificate_data.is_none() && user.client_key_data.is_none();
    if in_files && let (Some(cert), Some(key)) = (&user.client_certificate, &user.client_key) {
        // Renewed by others.
        let following = tls::following_client_certificate(&beside.join(cert), &beside.join(key));
        config.client_auth_cert_resolver = following.map_err(|error| error.to_string())?;
    } else if let Some((certificate, key)) = certificate.zip(key) {
        let chain = CertificateDer::pem_slice_iter(&certificate).collect::<Result<_, _>>();
        let chain = chain.map_err(|error| format!("client-certificate: {error}"))?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| format!("client-key: {error}"))?;
        let pair = CertifiedKey::from_der(chain, key, &tls::provider());
        let pair = pair.map_err(|error| format!("client-certificate and client-key: {error}"))?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
    }
    let resolver: Arc<dyn ResolveServerName + Send + Sync> = match &cluster.tls_server_name {
        None => Arc::new(DefaultServerNameResolver::default()),
        Some(name) => {
            let name =
                ServerName::try_from(name.clone()).map_err(|error| format!("tls-server-name: {error}"))?;
            Arc::new(FixedServerNameResolver::new(name))
        }
    };
    let dial = Dial { services: None };
    Ok(HttpsConnector::new(dial, Arc::new(config), false, resolver))
}

fn credentials(user: User, beside: &Path) -> Result<Credentials, String> {
    if user.exec.is_some() {
        return Err(
            "credentials from programs (exec) are not supported: use a token or a certificate".to_owned(),
        );
    }
    let header = match (user.token, user.token_file, user.username) {
        (Some(token), ..) => format!("Bearer {token}"),
        (_, Some(path), _) => return Ok(Credentials::TokenFile(beside.join(path))),
        (.., Some(name)) => {
            let login = format!("{name}:{}", user.password.unwrap_or_default());
            format!("Basic {}", STANDARD.encode(login))
        }
        _ => return Ok(Credentials::None),
    };
    secret(&header).map(Credentials::Header)
}

fn secret(header: &str) -> Result<HeaderValue, String> {
    let header = HeaderValue::from_str(header);
    let mut header = header.map_err(|_| "the token or login cannot be sent in a header".to_owned())?;
    header.set_sensitive(true);
    Ok(header)
}

/// Given in place, or as a file.
fn pem(data: &Option<String>, file: &Option<PathBuf>, beside: &Path) -> Result<Option<Vec<u8>>, String> {
    match (data, file) {
        (Some(data), _) => STANDARD.decode(data).map(Some).map_err(|error| error.to_string()),
        (None, Some(path)) => {
            let path = beside.join(path);
            let bytes = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()));
            bytes.map(Some)
        }
        (None, None) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(directory: &Path, cluster: &str, user: &str) -> Result<Remote, String> {
        let file = directory.join("hook.yaml");
        let text = format!(
            "clusters: [{{name: c, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]\n\
             contexts: [{{name: x, context: {{cluster: c, user: u}}}}]\ncurrent-context: x\n"
        );
        std::fs::write(&file, text).unwrap();
        Remote::load(&file)
    }

    #[tokio::test]
    async fn files_say_where_and_as_whom() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let insecure = "server: https://a.example/audit, insecure-skip-tls-verify: true";
        std::fs::write(directory.join("token"), "t2\n").unwrap();
        for (user, shown) in [
            ("token: t1", Some("Bearer t1")),
            ("tokenFile: token", Some("Bearer t2")),
            ("username: a, password: b", Some("Basic YTpi")),
            ("", None),
        ] {
            let remote = load(directory, insecure, user).unwrap_or_else(|why| panic!("{user}: {why}"));
            assert_eq!(remote.address.path(), "/audit");
            let header = remote.authorization().await.unwrap();
            assert_eq!(header.as_ref().map(|header| header.to_str().unwrap()), shown);
        }
        for (cluster, user, why) in [
            (insecure, "exec: {command: x}", "are not supported"),
            (
                "server: https://a.example, certificate-authority: none.pem",
                "",
                "none.pem",
            ),
            ("server: 'no address'", "token: t", "no address"),
        ] {
            let error = load(directory, cluster, user).err().unwrap();
            assert!(error.contains(why), "{error}");
        }
    }
}
