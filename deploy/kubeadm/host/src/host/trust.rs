//! Finds out whether a worker has missed a change of the cluster's CA.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::CertificateError::{BadSignature, UnknownIssuer};

use crate::model::servers::Servers;
use crate::model::settings::Settings;

const HANDSHAKE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster's CA has changed: no API server has a certificate from this node's ca.crt; run 'kubeadm reset' \
     here, then the command that 'kubeadm token create --print-join-command' prints on a control node"
)]
pub struct CaChanged;

/// Fails if API servers answer a worker, but all with certificates from another CA.
pub async fn require_current_ca(settings: &Settings) -> Result<(), CaChanged> {
    if settings.node.control_plane {
        return Ok(());
    }
    let servers = Servers::other_control_nodes(settings).into_iter();
    let checks = servers.map(|server| tokio::time::timeout(HANDSHAKE_LIMIT, is_trusted(settings, server)));
    let answers = Vec::from_iter(
        futures::future::join_all(checks)
            .await
            .into_iter()
            .flatten()
            .flatten(),
    );
    if answers.is_empty() || answers.contains(&true) {
        Ok(())
    } else {
        Err(CaChanged)
    }
}

/// `None` if the handshake says nothing about the issuer.
async fn is_trusted(settings: &Settings, server: SocketAddr) -> Option<bool> {
    let config = keelson_base::tls::client_config(&settings.layout.pki_file("ca.crt"), None).ok()?;
    let stream = keelson_base::dial::connect(server).await.ok()?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let Err(error) = connector.connect("kubernetes".try_into().ok()?, stream).await else {
        return Some(true);
    };
    let cause = error.get_ref()?.downcast_ref()?;
    matches!(
        cause,
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)
    )
    .then_some(false)
}
