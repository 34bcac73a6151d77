//! The client certificate: obtained through TLS bootstrapping and renewed before it expires.
//!
//! The kubeconfig names a link to the newest certificate, so every client picks up a renewal.

use super::{Life, Purpose, Remaining, wait_until};
use crate::resources::certificates::self_signed::write_private;
use crate::resources::metrics::BareCounter;
use crate::settings::{Config, limits};
use anyhow::{Context, bail};
use jiff::Timestamp;
use keelson_base::clock::sleep_on_both_clocks;
use keelson_base::error::chain;
use keelson_base::kubeconfig::Kubeconfig;
use keelson_base::metrics::Registry;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use std::path::{Path, PathBuf};
use std::time::Duration;

const CLIENT: Purpose = Purpose {
    signer: "kubernetes.io/kube-apiserver-client-kubelet",
    usage: "client auth",
    files: "kubelet-client",
};
const BOOTSTRAP_AGENT: &str = "kubelet-bootstrap";
const RETRY: Duration = Duration::from_secs(5);

const REPAIR: &str =
    "run `kubeadm repair certificates`, on a worker with `--token` from `kubeadm token create`";

/// Makes sure that `--kubeconfig` exists and works, by bootstrap if need be.
pub async fn ensure(config: &Config) -> anyhow::Result<()> {
    match needed_bootstrap(config)? {
        Some(files) => run_bootstrap(config, files).await,
        None => Ok(()),
    }
}

/// The bootstrap kubeconfig and the one to write, if a certificate has to be requested.
pub(crate) fn needed_bootstrap(config: &Config) -> anyhow::Result<Option<(&Path, &Path)>> {
    let Some(kubeconfig) = &config.kubeconfig else {
        return Ok(None);
    };
    let Err(problem) = check(kubeconfig, Timestamp::now()) else {
        return Ok(None);
    };
    let Some(bootstrap) = &config.bootstrap_kubeconfig else {
        // The clients follow the certificate's file, so the kubelet recovers when it is replaced.
        if matches!(problem, Unusable::Expired(..)) {
            tracing::error!("{problem}");
        }
        return Ok(None);
    };
    if !bootstrap.exists() {
        bail!(
            "{problem}; {} does not exist, so no new certificate can be requested",
            bootstrap.display()
        );
    }
    Ok(Some((bootstrap, kubeconfig)))
}

/// Requests a certificate until it is signed, and writes the kubeconfig.
pub(crate) async fn run_bootstrap(
    config: &Config,
    (bootstrap, kubeconfig): (&Path, &Path),
) -> anyhow::Result<()> {
    tracing::info!(node = %config.node_name, "requesting a client certificate with the bootstrap kubeconfig");
    loop {
        let attempt = async {
            let client = keelson_client::connect(Some(bootstrap), BOOTSTRAP_AGENT).await?;
            let pem = CLIENT.request(&client, &config.node_name, Vec::new()).await?;
            CLIENT.store(&config.cert_dir, &pem, Timestamp::now())
        };
        match attempt.await {
            Ok(current) => return write_kubeconfig(bootstrap, kubeconfig, &current),
            Err(error) => {
                tracing::warn!(error = %chain(error.as_ref()), "failed to obtain a client certificate; retrying");
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Renews the certificate before each expiry.
pub async fn renew(client: kube::Client, cert_dir: PathBuf, node: String) {
    renew_with_metrics(client, cert_dir, node, None, Registry::default()).await;
}

/// As [`renew`], and exports the time left and the failures. After an expiry it uses the bootstrap kubeconfig, if that exists.
pub(crate) async fn renew_with_metrics(
    client: kube::Client,
    cert_dir: PathBuf,
    node: String,
    bootstrap: Option<PathBuf>,
    registry: Registry,
) {
    let current = CLIENT.current(&cert_dir);
    let (file, failures) = (current.clone(), BareCounter::default());
    registry.register(
        "kubelet_certificate_manager_client_ttl_seconds",
        "Seconds until the client certificate expires, negative if expired, +Inf without one",
        Remaining(Box::new(move || Life::read(&file).map(|life| life.until))),
    );
    registry.register(
        "kubelet_certificate_manager_client_expiration_renew_errors",
        "Failed renewals of the client certificate",
        failures.clone(),
    );
    loop {
        // The file is read again and again, because an operator may replace it.
        let life = Life::read(&current);
        let wait = life.map_or(limits::RESYNC_PERIOD, |life| {
            wait_until(life.renewal_due(), Timestamp::now())
        });
        let Some(life) = life.filter(|_| wait.is_zero()) else {
            sleep_on_both_clocks(wait.min(limits::RESYNC_PERIOD)).await;
            continue;
        };
        let renewed = async {
            let client = match bootstrap
                .as_deref()
                .filter(|file| life.until <= Timestamp::now() && file.exists())
            {
                Some(file) => keelson_client::connect(Some(file), BOOTSTRAP_AGENT).await?,
                None => client.clone(),
            };
            let pem = CLIENT.request(&client, &node, Vec::new()).await?;
            CLIENT.store(&cert_dir, &pem, Timestamp::now())
        };
        match renewed.await {
            Ok(_) => {
                tracing::info!("client certificate renewed");
                // A certificate that is already due for renewal would cause a request loop.
                tokio::time::sleep(RETRY).await;
            }
            Err(error) => {
                failures.0.inc();
                tracing::warn!(error = %chain(error.as_ref()), "failed to renew the client certificate; retrying");
                if life.until <= Timestamp::now() {
                    tracing::error!("{}", Unusable::Expired(current.clone(), life.until));
                }
                tokio::time::sleep(Duration::from_secs(60)).await;
            }
        }
    }
}

/// The bootstrap kubeconfig with the certificate instead of the token.
fn write_kubeconfig(bootstrap: &Path, target: &Path, current: &Path) -> anyhow::Result<()> {
    let mut cluster = Kubeconfig::load(bootstrap)
        .context("cannot read the bootstrap kubeconfig")?
        .cluster;
    cluster
        .server
        .truncate(cluster.server.trim_end_matches('/').len());
    let context =
        serde_json::json!({"cluster": "default-cluster", "namespace": "default", "user": "default-auth"});
    let config = serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "default-context",
        "clusters": [{"name": "default-cluster", "cluster": cluster}],
        "users": [{"name": "default-auth", "user": {"client-certificate": current, "client-key": current}}],
        "contexts": [{"name": "default-context", "context": context}],
    });
    if let Some(dir) = target.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    write_private(target, &keelson_machinery::yaml::to_string(&config))
}

/// Why a kubeconfig cannot authenticate the node.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
    #[error("{}", chain(.0))]
    Unreadable(#[from] keelson_base::kubeconfig::Error),
    #[error("the client certificate of {} is damaged", .0.display())]
    NoCertificate(PathBuf),
    #[error("the client certificate of {} expired at {} ({REPAIR})", .0.display(), .1)]
    Expired(PathBuf, Timestamp),
}

/// Checks that a kubeconfig's client certificate, if it has one, has not expired.
fn check(kubeconfig: &Path, now: Timestamp) -> Result<(), Unusable> {
    if !kubeconfig.exists() {
        return Err(Unusable::Missing(kubeconfig.into()));
    }
    let Some(pem) = Kubeconfig::load(kubeconfig)?.user.certificate_pem()? else {
        return Ok(());
    };
    let certificate = CertificateDer::from_pem_slice(&pem).ok();
    match certificate.as_ref().and_then(Life::of) {
        None => Err(Unusable::NoCertificate(kubeconfig.into())),
        Some(life) if life.until <= now => Err(Unusable::Expired(kubeconfig.into(), life.until)),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{SECOND, Signer, in_place};
    use super::*;
    use serde_json::json;
    use x509_parser::prelude::{FromDer, X509Certificate};

    #[test]
    fn the_kubeconfig_follows_the_newest_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let at = |s| Timestamp::from_second(s).unwrap();
        CLIENT.store(dir.path(), "one", at(1)).unwrap();
        let current = CLIENT.store(dir.path(), "two", at(2)).unwrap();
        assert_eq!(std::fs::read_to_string(&current).unwrap(), "two");
        let (bootstrap, target) = (dir.path().join("b.conf"), dir.path().join("k.conf"));
        std::fs::write(
            &bootstrap,
            "apiVersion: v1\nkind: Config\nclusters: [{name: c, cluster: {server: \"https://x\"}}]\n\
             users: [{name: t, user: {token: a.b}}]\ncontexts: [{name: c, context: {cluster: c, user: t}}]\n\
             current-context: c\n",
        )
        .unwrap();
        write_kubeconfig(&bootstrap, &target, &current).unwrap();
        let text = std::fs::read_to_string(&target).unwrap();
        assert!(
            text.contains("kubelet-client-current.pem") && !text.contains("a.b"),
            "{text}"
        );
        assert!(matches!(check(&target, at(3)), Err(Unusable::NoCertificate(_))));
    }
    #[tokio::test]
    async fn a_certificate_is_renewed_before_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        // Nine seconds of ten are over in two seconds at the latest.
        let current = in_place(&CLIENT, dir.path(), 7 * SECOND, 3 * SECOND);
        let life = Life::read(&current).unwrap();
        let old = std::fs::read_to_string(&current).unwrap();
        let signer = Signer::new(Duration::from_secs(3600), false);
        let renewing = tokio::spawn(renew(signer.client(), dir.path().to_owned(), "n1".to_owned()));
        let renewed = async {
            while std::fs::read_to_string(&current).unwrap() == old {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(60 * SECOND, renewed).await.unwrap();
        renewing.abort();
        let requests = signer.requests.lock();
        let [(asked, request)] = requests.as_slice() else {
            panic!("asked {} times", requests.len());
        };
        assert!(
            *asked >= life.renewal_due() && *asked < life.until,
            "asked at {asked}, {life:?}"
        );
        assert_eq!(request["spec"]["signerName"], CLIENT.signer);
        assert_eq!(
            request["spec"]["usages"],
            json!(["digital signature", "client auth"])
        );
        // The pair in the file belongs together, is for this node and lives on.
        let certs = keelson_base::tls::load_certs(&current).unwrap();
        let key = keelson_base::tls::load_key(&current).unwrap();
        assert!(matches!(key, rustls::pki_types::PrivateKeyDer::Sec1(_)));
        let pair =
            rustls::sign::CertifiedKey::from_der(certs.clone(), key, &keelson_base::tls::provider()).unwrap();
        pair.keys_match().unwrap();
        let (_, cert) = X509Certificate::from_der(&certs[0]).unwrap();
        assert_eq!(cert.subject().to_string(), "O=system:nodes, CN=system:node:n1");
        assert!(Life::read(&current).unwrap().until > life.until);
    }

    #[tokio::test]
    async fn a_refused_request_leaves_the_old_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let current = in_place(&CLIENT, dir.path(), 9 * SECOND, SECOND);
        let old = std::fs::read_to_string(&current).unwrap();
        let client = Signer::new(SECOND, true).client();
        let refused = CLIENT.request(&client, "n1", Vec::new()).await.unwrap_err();
        assert_eq!(
            refused.to_string(),
            "certificate signing request csr-1 is denied: No not you"
        );
        assert_eq!(std::fs::read_to_string(&current).unwrap(), old);
    }

    #[tokio::test]
    async fn reports_an_expired_certificate_and_its_repair() {
        use base64::Engine;
        use clap::Parser;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kubelet.conf");
        let current = in_place(&CLIENT, dir.path(), 9 * SECOND, Duration::ZERO);
        let embedded = base64::engine::general_purpose::STANDARD.encode(std::fs::read(&current).unwrap());
        let arguments = [
            "kubelet",
            "--hostname-override=n1",
            "--node-ip=127.0.0.1",
            "--resolv-conf=",
            "--bootstrap-kubeconfig=/absent.conf",
            "--kubeconfig",
            path.to_str().unwrap(),
        ];
        let config = Config::try_from(&crate::settings::flags::Flags::parse_from(arguments)).unwrap();
        let expected = format!("expired at {} ({REPAIR})", Life::read(&current).unwrap().until);
        for user in [
            json!({"client-certificate": current}),
            json!({"client-certificate-data": embedded}),
        ] {
            let file = json!({
                "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}], "current-context": "c",
                "users": [{"name": "u", "user": user}],
                "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            });
            std::fs::write(&path, file.to_string()).unwrap();
            let error = ensure(&config).await.unwrap_err().to_string();
            assert!(error.contains(&expected), "{error}");
        }
    }

    #[tokio::test]
    async fn refuses_a_certificate_for_another_key() {
        let signer = Signer::new(3600 * SECOND, false);
        signer.swaps_key.store(true, std::sync::atomic::Ordering::Relaxed);
        let issued = CLIENT.request(&signer.client(), "n1", Vec::new()).await;
        assert!(issued.is_err_and(|error| error.to_string().contains("unusable certificate")));
    }

    #[tokio::test]
    async fn renewal_outlasts_a_missing_certificate() {
        let (dir, signer) = (tempfile::tempdir().unwrap(), Signer::new(SECOND, false));
        let renewing = renew(signer.client(), dir.path().to_owned(), "n1".to_owned());
        assert!(futures::FutureExt::now_or_never(renewing).is_none());
    }
}
