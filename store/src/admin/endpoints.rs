//! Connection flags of the administrative subcommands, with failover between endpoints.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use keelson_base::dial::Connector;
use keelson_base::tls::{ServerRoots, Verifier};
use keelson_store_mvcc::ApiError;
use tonic::Code;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};

use super::{CLIENT_URL, Error, control_node};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The members to connect to.
#[derive(Debug, Args)]
pub struct Endpoints {
    /// Comma-separated client URLs, tried in order. Defaults to the local member on a control node, otherwise to
    /// http://localhost:2379.
    #[arg(long = "endpoints", global = true, value_delimiter = ',')]
    pub urls: Vec<String>,
    /// CA bundle that verifies the members' certificates. On a control node, this and --cert default to the node's.
    #[arg(long, global = true)]
    cacert: Option<PathBuf>,
    /// Client certificate file.
    #[arg(long, global = true, requires = "key")]
    cert: Option<PathBuf>,
    /// Private key for --cert.
    #[arg(long, global = true, requires = "cert")]
    key: Option<PathBuf>,
    /// Timeout of each request, and the period for which temporary failures are retried.
    #[arg(long, global = true, default_value = "5s", value_parser = keelson_machinery::time::parse_std_duration)]
    pub command_timeout: Duration,
}

impl Endpoints {
    /// The given URLs, or the default.
    pub(super) fn targets(&self) -> Vec<String> {
        if !self.urls.is_empty() {
            return self.urls.clone();
        }
        vec![
            control_node::tls_files()
                .map_or(CLIENT_URL, |_| control_node::URL)
                .to_owned(),
        ]
    }

    /// Connects to one endpoint.
    pub async fn connect(&self, url: &str) -> Result<Channel, Error> {
        let failed = |source| Error::Connect {
            endpoint: url.to_owned(),
            source,
        };
        let mut endpoint = Endpoint::from_shared(url.to_owned()).map_err(failed)?;
        if endpoint.uri().scheme_str() == Some("https") {
            let host = endpoint.uri().host().unwrap_or_default();
            let (tls, roots) = self.tls()?;
            let tls = tls.domain_name(host.trim_matches(['[', ']']));
            let verifier = Arc::new(Verifier::new(roots));
            endpoint = endpoint.tls_config_with_verifier(tls, verifier).map_err(failed)?;
        }
        let connector = Connector::new(CONNECT_TIMEOUT);
        within(self.command_timeout, async {
            endpoint.connect_with_connector(connector).await.map_err(failed)
        })
        .await
    }

    fn tls(&self) -> Result<(ClientTlsConfig, ServerRoots), Error> {
        let read = |path: &Path| std::fs::read(path).map_err(Error::file("read", path));
        let read_roots = |path: &Path| {
            let empty = || Error::file("read", path)(io::Error::other("it contains no PEM certificate"));
            ServerRoots::from_pem(&read(path)?).ok_or_else(empty)
        };
        let mut tls = ClientTlsConfig::new();
        if self.cacert.is_none()
            && self.cert.is_none()
            && let Some([ca, cert, key]) = control_node::tls_files()
        {
            let identity = Identity::from_pem(read(&cert)?, read(&key)?);
            return Ok((tls.identity(identity), read_roots(&ca)?));
        }
        let roots = match &self.cacert {
            Some(ca) => read_roots(ca)?,
            None => ServerRoots::system(),
        };
        if let Some((cert, key)) = self.cert.as_ref().zip(self.key.as_ref()) {
            tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
        }
        Ok((tls, roots))
    }

    /// Runs an idempotent operation on each endpoint in turn until it succeeds, fails permanently or times out.
    /// Every endpoint is tried at least once.
    pub async fn retry<T>(&self, operation: impl AsyncFn(Channel) -> Result<T, Error>) -> Result<T, Error> {
        let start = Instant::now();
        let mut reported = Error::Timeout;
        let urls = self.targets();
        loop {
            for url in &urls {
                match async { operation(self.connect(url).await?).await }.await {
                    // A member's refusal explains more than another member being unreachable.
                    Err(Error::Connect { .. } | Error::Timeout)
                        if matches!(reported, Error::Request { .. }) => {}
                    Err(error) if is_temporary(&error) => reported = error,
                    outcome => return outcome,
                }
            }
            if start.elapsed() >= self.command_timeout {
                return Err(reported);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Applies a timeout to a request.
pub async fn within<T, E: Into<Error>>(
    timeout: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Error> {
    let outcome = tokio::time::timeout(timeout, request).await;
    outcome.map_err(|_| Error::Timeout)?.map_err(Into::into)
}

fn is_temporary(error: &Error) -> bool {
    match error {
        Error::Connect { .. } | Error::Timeout => true,
        Error::Request { code, message } => {
            matches!(code, Code::Unavailable | Code::Unknown | Code::Cancelled)
                || message == ApiError::LearnerNotReady.text()
                || message == ApiError::NotSupportedForLearner.text()
        }
        _ => false,
    }
}
