//! A webhook that is configured by a kubeconfig file. `exec` credentials are refused.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, Uri, header};
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use keelson_base::kubeconfig::{Cluster, Kubeconfig, User};
use keelson_base::{any_server_config, tls};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::proxy::ExternalDial;
use super::{Client, Error, rest, trust};

/// How a webhook is reached.
#[derive(Clone)]
pub struct Remote {
    pub address: Uri,
    client: Client,
    credentials: Credentials,
}

#[derive(Clone)]
pub(super) enum Credentials {
    /// None, or a client certificate alone.
    None,
    Header(HeaderValue),
    /// Read for each request, because it may be rotated.
    TokenFile(PathBuf),
}

/// Why the trust or the credentials of a webhook cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnusableConfig {
    #[error("{0}")]
    Kubeconfig(keelson_base::kubeconfig::Error),
    #[error("{0}")]
    Tls(tls::TlsError),
    #[error("{0}")]
    Trust(String),
    #[error("{0}: {1}")]
    Pem(&'static str, rustls::pki_types::pem::Error),
    #[error("client-certificate and client-key: {0}")]
    KeyPair(rustls::Error),
    #[error("tls-server-name: {0}")]
    ServerName(InvalidDnsNameError),
    #[error("{0}")]
    ServiceName(InvalidDnsNameError),
    #[error("exec credentials are not supported: use a token or a certificate")]
    Exec,
    #[error("{}: {}", .0.display(), .1)]
    TokenFile(PathBuf, std::io::Error),
    #[error("the token or login cannot be sent in a header")]
    Header,
}

impl Remote {
    /// # Errors
    /// What keeps the file from being used.
    pub fn load(path: &Path) -> Result<Self, String> {
        let Kubeconfig { cluster, user, .. } = Kubeconfig::load(path).map_err(|error| error.to_string())?;
        if cluster.proxy_url.is_some() {
            tracing::warn!(path = %path.display(), "proxy-url has no effect here: set HTTPS_PROXY");
        }
        for field in ["as", "as-uid", "as-groups", "as-user-extra", "auth-provider"] {
            if user.other.contains_key(field) {
                tracing::warn!(path = %path.display(), "{field} has no effect in the kubeconfig of a webhook");
            }
        }
        let address = rest::with_clean_path(&cluster.server).parse::<Uri>();
        Ok(Self {
            address: address.map_err(|error| format!("server {:?}: {error}", cluster.server))?,
            client: Client::external(connector(&cluster, &user).map_err(|error| error.to_string())?),
            credentials: Credentials::of(&user).map_err(|error| error.to_string())?,
        })
    }

    /// POSTs a JSON body with the kubeconfig's credentials. The caller checks the status code.
    pub async fn post_json(&self, body: Bytes, timeout: Duration) -> Result<Response<Bytes>, Error> {
        self.post_bounded(body, timeout).await.and_then(super::whole)
    }

    /// As [`Self::post_json`], but a response body that is too large is `None` instead of an error.
    pub(crate) async fn post_bounded(
        &self,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Response<Option<Bytes>>, Error> {
        let mut request = Request::post(self.address.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .header(header::USER_AGENT, "kube-apiserver")
            .body(body)
            .map_err(|error| Error::Configuration(error.to_string()))?;
        if let Some(authorization) = self.authorization().await.map_err(Error::Configuration)? {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        self.client.call_webhook(request, timeout).await
    }

    /// The header `Authorization`, if there is one to show.
    ///
    /// # Errors
    /// A token's file that cannot be read.
    pub async fn authorization(&self) -> Result<Option<HeaderValue>, String> {
        self.credentials
            .authorization()
            .await
            .map_err(|error| error.to_string())
    }
}

impl Credentials {
    pub(super) fn of(user: &User) -> Result<Self, UnusableConfig> {
        if user.exec.is_some() {
            return Err(UnusableConfig::Exec);
        }
        let header = match (&user.token, &user.token_file, &user.username) {
            (Some(token), ..) => format!("Bearer {token}"),
            (_, Some(path), _) => return Ok(Self::TokenFile(path.clone())),
            (.., Some(name)) => {
                let login = format!("{name}:{}", user.password.as_deref().unwrap_or_default());
                format!("Basic {}", STANDARD.encode(login))
            }
            _ => return Ok(Self::None),
        };
        secret(&header).map(Self::Header)
    }

    pub(super) async fn authorization(&self) -> Result<Option<HeaderValue>, UnusableConfig> {
        match self {
            Credentials::None => Ok(None),
            Credentials::Header(header) => Ok(Some(header.clone())),
            Credentials::TokenFile(path) => {
                let token = tokio::fs::read_to_string(path).await;
                let token = token.map_err(|error| UnusableConfig::TokenFile(path.clone(), error))?;
                secret(&format!("Bearer {}", token.trim())).map(Some)
            }
        }
    }
}

/// Makes `config` present the user's client certificate, if there is one. Certificate files are reloaded.
pub(super) fn present_certificate(config: &mut ClientConfig, user: &User) -> Result<(), UnusableConfig> {
    let certificate = user.certificate_pem().map_err(UnusableConfig::Kubeconfig)?;
    let key = user.key_pem().map_err(UnusableConfig::Kubeconfig)?;
    let in_files = user.client_certificate_data.is_none() && user.client_key_data.is_none();
    if in_files && let (Some(cert), Some(key)) = (&user.client_certificate, &user.client_key) {
        let following = tls::following_client_certificate(cert, key);
        config.client_auth_cert_resolver = following.map_err(UnusableConfig::Tls)?;
    } else if let Some((certificate, key)) = certificate.zip(key) {
        let chain = CertificateDer::pem_slice_iter(&certificate).collect::<Result<_, _>>();
        let chain = chain.map_err(|error| UnusableConfig::Pem("client-certificate", error))?;
        let key =
            PrivateKeyDer::from_pem_slice(&key).map_err(|error| UnusableConfig::Pem("client-key", error))?;
        let pair = CertifiedKey::from_der(chain, key, &tls::provider());
        let pair = pair.map_err(UnusableConfig::KeyPair)?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
    }
    Ok(())
}

fn connector(cluster: &Cluster, user: &User) -> Result<HttpsConnector<ExternalDial>, UnusableConfig> {
    let ca = cluster.ca_pem().map_err(UnusableConfig::Kubeconfig)?;
    let mut config = match cluster.insecure_skip_tls_verify {
        true => any_server_config(None).map_err(UnusableConfig::Tls)?,
        false => trust::config(&ca.unwrap_or_default()).map_err(UnusableConfig::Trust)?,
    };
    present_certificate(&mut config, user)?;
    let resolver: Arc<dyn ResolveServerName + Send + Sync> = match &cluster.tls_server_name {
        None => Arc::new(DefaultServerNameResolver::default()),
        Some(name) => {
            let name = ServerName::try_from(name.clone()).map_err(UnusableConfig::ServerName)?;
            Arc::new(FixedServerNameResolver::new(name))
        }
    };
    let dial = ExternalDial::from_environment();
    Ok(HttpsConnector::new(dial, Arc::new(config), false, resolver))
}

fn secret(header: &str) -> Result<HeaderValue, UnusableConfig> {
    let mut header = HeaderValue::from_str(header).map_err(|_| UnusableConfig::Header)?;
    header.set_sensitive(true);
    Ok(header)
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
        let insecure = "server: https://a.example//audit/, insecure-skip-tls-verify: true";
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
