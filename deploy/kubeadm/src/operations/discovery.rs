//! Discovery: how a joining machine finds the cluster and verifies its identity, by token or from a file.
//!
//! First `cluster-info` is read without verifying the server (nothing secret is sent), its detached JWS is checked
//! with the token and its CA with the pins; then it is read again, the server verified by that CA, and must be the
//! same. Upstream's protocol (`kubeadm join`, token-based discovery).

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use http_body_util::{BodyExt, Empty, Limited};
use keelson_base::tls::{ServerRoots, client_config_for};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};

use crate::certificates::kubeconfig::{self, Target};
use crate::certificates::pki::{Issued, spki_hash};
use crate::model::configuration::{Discovery, Timeouts, flag_value, or_seconds};
use crate::model::token::Token;

/// The maximum size of `cluster-info`.
const BODY_MAX: usize = 1 << 20;
/// How long to wait for the token's signature. It covers a failover of the controller manager, which signs.
const SIGNATURE_WAIT: Duration = Duration::from_secs(20);
/// How long to retry a server that has not responded yet.
const SERVER_WAIT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(200);
const FILE_ADVICE: &str = "the API server refuses anonymous requests, as with anonymous-auth=false, so a token cannot \
    discover the cluster. Run \"kubectl get configmap -n kube-public cluster-info -o jsonpath='{.data.kubeconfig}' > \
    discovery.conf\" on a control node, copy that file to the new machine, and join with \
    'kubeadm join --discovery-file discovery.conf --token TOKEN'";
const PATH: &str = "/api/v1/namespaces/kube-public/configmaps/cluster-info";

/// The result of discovery.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub server: String,
    pub ca_pem: String,
}

/// Returns the cluster, and the kubeconfig user entry to bootstrap with.
pub async fn find(discovery: &Discovery, timeouts: &Timeouts) -> anyhow::Result<(Target, Value)> {
    let by_token = &discovery.bootstrap_token;
    let token = discovery
        .tls_bootstrap_token
        .as_ref()
        .or(by_token.token.as_ref())
        .map(|token| json!({"token": token}));
    let (cluster, credentials) = if let Some(path) = &discovery.file.kube_config_path {
        let (cluster, own) = from_file(path)?;
        (cluster, own.or(token))
    } else {
        let secret = by_token
            .token
            .as_ref()
            .context("bootstrapToken or file must be set: pass --token or --discovery-file")?;
        ensure!(
            !by_token.ca_cert_hashes.is_empty() || by_token.unsafe_skip_ca_verification,
            "using token-based discovery without caCertHashes can be unsafe. Set unsafeSkipCAVerification as true \
             in your kubeadm config file or pass --discovery-token-unsafe-skip-ca-verification flag to continue"
        );
        let endpoint = by_token
            .api_server_endpoint
            .as_ref()
            .context("the API server is missing: use 'kubeadm join HOST:PORT'")?;
        let mut cluster = discover(
            endpoint,
            &secret.parse()?,
            &by_token.ca_cert_hashes,
            or_seconds(timeouts.discovery, 60),
        )
        .await?;
        // The published endpoint may be a control node that is down; this one has just been verified.
        cluster.server = format!("https://{endpoint}");
        (cluster, token)
    };
    let target = Target {
        name: "kubernetes".to_owned(),
        server: cluster.server,
        ca_pem: cluster.ca_pem,
    };
    Ok((
        target,
        credentials.context("the discovery file has no credentials: pass --tls-bootstrap-token")?,
    ))
}

fn from_file(path: &std::path::Path) -> anyhow::Result<(Cluster, Option<Value>)> {
    ensure!(
        !path.to_string_lossy().contains("://"),
        "the discovery file must be local: download it first"
    );
    let file = keelson_base::kubeconfig::Kubeconfig::load(path)?;
    let ca_pem = String::from_utf8(
        file.cluster
            .ca_pem()?
            .context("the discovery file has no CA certificate")?,
    )?;
    let credentials = match (file.user.certificate_pem()?, file.user.key_pem()?) {
        (Some(cert), Some(key)) => Some(kubeconfig::embed(&Issued {
            cert: String::from_utf8(cert)?,
            key: String::from_utf8(key)?,
        })),
        _ => file.user.token.map(|token| json!({"token": token})),
    };
    Ok((
        Cluster {
            server: file.cluster.server,
            ca_pem,
        },
        credentials,
    ))
}

/// Token discovery at `host:port`. An unreachable server is retried until `limit`.
pub async fn discover(
    endpoint: &str,
    token: &Token,
    pins: &[String],
    limit: Duration,
) -> anyhow::Result<Cluster> {
    ensure!(
        crate::model::settings::split_endpoint(endpoint)?.1.is_some(),
        "{endpoint:?} is not HOST:PORT"
    );
    let unverified =
        crate::operations::api::retry(limit, async || fetch_signed(endpoint, token).await).await?;
    let cluster = checked(&unverified, token, pins)?;
    let roots = ServerRoots::new(vec![ca_der(&cluster.ca_pem)?]).context("use the cluster's CA")?;
    let config = client_config_for(roots, None)?;
    let verified = tokio::time::timeout(limit, fetch(endpoint, config))
        .await?
        .context("cannot verify the API server's certificate; check the address and this machine's clock")?;
    if verified["data"]["kubeconfig"] != unverified["data"]["kubeconfig"] {
        bail!(
            "the second kubeconfig from the cluster-info ConfigMap (secure connection) is different from the first"
        );
    }
    Ok(cluster)
}

/// Fetches `cluster-info` anonymously, waiting briefly for a new token's signature to appear.
async fn fetch_signed(endpoint: &str, token: &Token) -> anyhow::Result<Value> {
    let config = keelson_base::any_server_config(None)?;
    wait_for_signature(token, || fetch(endpoint, config.clone())).await
}

/// Repeats `fetch` until its result is signed. Once the server has responded, a failure does not shorten the wait.
async fn wait_for_signature<F>(token: &Token, mut fetch: impl FnMut() -> F) -> anyhow::Result<Value>
where
    F: Future<Output = anyhow::Result<Value>>,
{
    let began = Instant::now();
    let mut wait = SERVER_WAIT;
    loop {
        let fetched = fetch().await;
        if let Ok(info) = &fetched {
            if info["data"][signature_key(token)].is_string() {
                return fetched;
            }
            wait = SIGNATURE_WAIT;
        }
        if began.elapsed() > wait {
            return fetched;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn signature_key(token: &Token) -> String {
    format!("jws-kubeconfig-{}", token.id)
}

/// Checks signature and pins of a `cluster-info` ConfigMap.
pub fn checked(config_map: &Value, token: &Token, pins: &[String]) -> anyhow::Result<Cluster> {
    let Some(text) = config_map["data"]["kubeconfig"].as_str() else {
        bail!("there is no \"kubeconfig\" key in the cluster-info ConfigMap");
    };
    let Some(signature) = config_map["data"][signature_key(token)].as_str() else {
        bail!(
            "could not find a JWS signature in the cluster-info ConfigMap for token ID {:?}: \
             the token is wrong, expired or deleted; make a new one with 'kubeadm token create'",
            token.id
        );
    };
    verify_jws(signature, text, token)?;
    let config: Value = crate::io::yaml::parse(text).context("parse the kubeconfig in cluster-info")?;
    let entry = &config["clusters"][0]["cluster"];
    let encoded = entry["certificate-authority-data"]
        .as_str()
        .context("cluster-info has no CA certificate")?;
    let ca_pem =
        String::from_utf8(STANDARD.decode(encoded).context("decode the CA")?).context("the CA is not PEM")?;
    let server = entry["server"]
        .as_str()
        .context("cluster-info has no server address")?
        .to_owned();
    let hash = spki_hash(&ca_der(&ca_pem)?)?;
    if !pins.is_empty() && !pins.iter().any(|pin| pin.eq_ignore_ascii_case(&hash)) {
        bail!(
            "cluster CA found in cluster-info ConfigMap is invalid: none of the public keys {hash:?} are pinned"
        );
    }
    Ok(Cluster { server, ca_pem })
}

/// A detached JWS (RFC 7515 appendix F), HS256 with the token's secret, key id the token's id.
fn verify_jws(signature: &str, payload: &str, token: &Token) -> anyhow::Result<()> {
    let mut parts = signature.split('.');
    let (Some(header), Some(""), Some(mac), None) = (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        bail!("the JWS signature in cluster-info is malformed");
    };
    let key = jsonwebtoken::DecodingKey::from_secret(token.secret.as_bytes());
    let message = format!("{header}.{}", URL_SAFE_NO_PAD.encode(payload));
    let algorithm = jsonwebtoken::Algorithm::HS256;
    let holds =
        jsonwebtoken::crypto::verify(mac, message.as_bytes(), &key, algorithm).context("check the JWS")?;
    if !holds {
        bail!("failed to verify JWS signature of received cluster-info object, can't trust this API Server");
    }
    Ok(())
}

fn ca_der(ca_pem: &str) -> anyhow::Result<CertificateDer<'static>> {
    Ok(CertificateDer::from(
        pem::parse(ca_pem).context("parse the CA")?.into_contents(),
    ))
}

async fn fetch(endpoint: &str, config: ClientConfig) -> anyhow::Result<Value> {
    let (host, _) = endpoint
        .rsplit_once(':')
        .with_context(|| format!("{endpoint:?} is not HOST:PORT"))?;
    let unreachable = || format!("cannot reach the API server at {endpoint}");
    let stream = keelson_base::dial::connect(endpoint)
        .await
        .with_context(unreachable)?;
    let bare = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(bare).with_context(|| format!("host name {host:?}"))?;
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
        .with_context(unreachable)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(hyper_util::rt::TokioIo::new(stream))
            .await
            .with_context(unreachable)?;
    let driver = tokio::spawn(connection);
    let request = http::Request::get(PATH)
        .header("host", endpoint)
        .header("accept", "application/json")
        .body(Empty::<bytes::Bytes>::new())
        .context("build the request")?;
    let response = sender.send_request(request).await.with_context(unreachable)?;
    let status = response.status();
    let body = Limited::new(response.into_body(), BODY_MAX).collect().await;
    driver.abort();
    let body = body
        .map_err(|error| anyhow::anyhow!("read cluster-info: {error}"))?
        .to_bytes();
    if !status.is_success() {
        bail!(
            "{endpoint} returned {status} for the cluster-info ConfigMap: {}",
            advice_for(status)
        );
    }
    serde_json::from_slice(&body).context("parse cluster-info")
}

fn advice_for(status: http::StatusCode) -> &'static str {
    match status.as_u16() {
        401 | 403 => FILE_ADVICE,
        _ => "was this cluster created by kubeadm?",
    }
}

/// What to say beside a join command that cannot work with these settings.
pub(crate) fn join_warning(cluster: &crate::model::cluster::Cluster) -> Option<&'static str> {
    let flag = flag_value(&cluster.config.api_server.extra_args, "anonymous-auth")?;
    flag.eq_ignore_ascii_case("false").then_some(FILE_ADVICE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_discovery_file_without_anonymous_access() {
        assert!(advice_for(http::StatusCode::UNAUTHORIZED).contains("--discovery-file"));
        assert!(!advice_for(http::StatusCode::NOT_FOUND).contains("--discovery-file"));
        let mut cluster = crate::model::cluster::Cluster::default();
        assert_eq!(join_warning(&cluster), None);
        cluster.config.api_server.extra_args =
            crate::model::configuration::parse_flags(["--anonymous-auth=false"]);
        assert_eq!(join_warning(&cluster), Some(FILE_ADVICE));
    }
    use crate::certificates::pki::{Policy, ensure_ca};

    fn signed(token: &Token, text: &str) -> Value {
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": "HS256", "kid": token.id}).to_string());
        let key = jsonwebtoken::EncodingKey::from_secret(token.secret.as_bytes());
        let message = format!("{header}.{}", URL_SAFE_NO_PAD.encode(text));
        let mac =
            jsonwebtoken::crypto::sign(message.as_bytes(), &key, jsonwebtoken::Algorithm::HS256).unwrap();
        json!({"data": {"kubeconfig": text, format!("jws-kubeconfig-{}", token.id): format!("{header}..{mac}")}})
    }

    #[tokio::test]
    async fn late_failure_does_not_end_the_wait_for_a_signature() {
        let token: Token = "abcdef.0123456789abcdef".parse().unwrap();
        let mut responses = [
            (Duration::ZERO, Ok(json!({"data": {}}))),
            (SERVER_WAIT, Err(anyhow::anyhow!("connection reset"))),
            (Duration::ZERO, Ok(signed(&token, "text"))),
        ]
        .into_iter();
        let info = wait_for_signature(&token, || {
            let (delay, response) = responses.next().unwrap();
            async move {
                tokio::time::sleep(delay).await;
                response
            }
        });
        assert_eq!(info.await.unwrap(), signed(&token, "text"));
    }

    #[test]
    fn only_the_right_token_and_pin_are_trusted() {
        let dir = tempfile::tempdir().unwrap();
        ensure_ca(dir.path(), "ca", "kubernetes", Policy::default()).unwrap();
        let ca = std::fs::read_to_string(dir.path().join("ca.crt")).unwrap();
        let text = crate::certificates::kubeconfig::cluster_only("https://h:6443", &ca);
        let token: Token = "abcdef.0123456789abcdef".parse().unwrap();
        let info = signed(&token, &text);
        let pin = spki_hash(&ca_der(&ca).unwrap()).unwrap();
        assert_eq!(checked(&info, &token, &[pin]).unwrap().server, "https://h:6443");
        let why = |token: &str, pins: &[String]| {
            checked(&info, &token.parse().unwrap(), pins)
                .unwrap_err()
                .to_string()
        };
        assert!(why("abcdef.1123456789abcdef", &[]).contains("failed to verify JWS signature"));
        assert!(why("zzzzzz.0123456789abcdef", &[]).contains("could not find a JWS signature"));
        assert!(
            why("abcdef.0123456789abcdef", &["sha256:00".to_owned()]).contains("none of the public keys")
        );
    }
}
