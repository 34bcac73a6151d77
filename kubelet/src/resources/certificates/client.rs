//! The client certificate: obtained through TLS bootstrapping and renewed before it expires.
//!
//! The kubeconfig names a link to the newest certificate, so every client picks up a renewal.

use super::{Life, Purpose, wait_until};
use crate::resources::certificates::self_signed::write_private;
use crate::settings::Config;
use anyhow::{Context, bail};
use jiff::Timestamp;
use keelson_base::error::chain;
use keelson_base::kubeconfig::Kubeconfig;
use std::path::{Path, PathBuf};
use std::time::Duration;

const CLIENT: Purpose = Purpose {
    signer: "kubernetes.io/kube-apiserver-client-kubelet",
    usage: "client auth",
    files: "kubelet-client",
};
const RETRY: Duration = Duration::from_secs(5);

/// Makes sure that `--kubeconfig` exists and works, by bootstrap if need be.
pub async fn ensure(config: &Config) -> anyhow::Result<()> {
    let (Some(kubeconfig), Some(bootstrap)) = (&config.kubeconfig, &config.bootstrap_kubeconfig) else {
        return Ok(());
    };
    if kubeconfig.exists() && valid_now(kubeconfig) {
        return Ok(());
    }
    if !bootstrap.exists() {
        bail!(
            "{} does not exist and neither does {}: nothing to bootstrap with",
            kubeconfig.display(),
            bootstrap.display()
        );
    }
    tracing::info!(node = %config.node_name, "requesting a client certificate with the bootstrap kubeconfig");
    loop {
        let attempt = async {
            let client = keelson_client::connect(Some(bootstrap), "kubelet-bootstrap").await?;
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
    let current = CLIENT.current(&cert_dir);
    loop {
        let Some(life) = Life::read(&current) else {
            return;
        };
        tokio::time::sleep(wait_until(life.renewal_due(), Timestamp::now())).await;
        let renewed = async {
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
                tracing::warn!(error = %chain(error.as_ref()), "failed to renew the client certificate; retrying");
                tokio::time::sleep(Duration::from_secs(60)).await;
            }
        }
    }
}

/// The bootstrap kubeconfig with the certificate instead of the token.
fn write_kubeconfig(bootstrap: &Path, target: &Path, current: &Path) -> anyhow::Result<()> {
    let cluster = Kubeconfig::load(bootstrap)
        .context("cannot read the bootstrap kubeconfig")?
        .cluster;
    let config = serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "default-context",
        "clusters": [{"name": "default-cluster", "cluster": cluster}],
        "users": [{"name": "default-auth", "user": {"client-certificate": current, "client-key": current}}],
        "contexts": [{"name": "default-context", "context": {"cluster": "default-cluster", "user": "default-auth"}}],
    });
    if let Some(dir) = target.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    write_private(target, &keelson_machinery::yaml::to_string(&config))
}

/// Whether the certificate a kubeconfig names, if it names a file, is still good.
fn valid_now(kubeconfig: &Path) -> bool {
    let Ok(config) = Kubeconfig::load(kubeconfig) else {
        return false;
    };
    match &config.user.client_certificate {
        Some(path) => Life::read(path).is_some_and(|life| Timestamp::now() < life.until),
        None => true,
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
             users: [{name: t, user: {token: a.b}}]\ncontexts: [{name: c, context: {cluster: c, user: t}}]\ncurrent-context: c\n",
        )
        .unwrap();
        write_kubeconfig(&bootstrap, &target, &current).unwrap();
        let text = std::fs::read_to_string(&target).unwrap();
        assert!(
            text.contains("kubelet-client-current.pem") && !text.contains("a.b"),
            "{text}"
        );
        assert!(!valid_now(&target), "its certificate is no certificate");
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
}
