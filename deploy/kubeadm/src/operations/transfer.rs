//! HTTPS between a control node and other nodes, for files that are too large for the API.
//!
//! Servers prove themselves with the API server's certificate, nodes with the kubelet's.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use keelson_base::listener::Connection;
use keelson_base::tls::{ClientAuth, ServerTls};
use kube::Client;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::model::layout::Layout;

pub(crate) const CONNECTIONS_MAX: usize = 512;

/// Requests a file. Also returns the client, for a report.
pub(crate) async fn get(
    layout: &Layout,
    server: SocketAddr,
    path: &str,
) -> anyhow::Result<(Client, kube::client::Body)> {
    let server = format!("https://{server}");
    let mut config = keelson_client::load_config_at(Some(&layout.conf("kubelet")), Some(&server)).await?;
    config.tls_server_name = Some("kubernetes".to_owned());
    let client = keelson_client::connect_config(config, "kubeadm")?;
    let response = client
        .send(http::Request::get(path).body(Vec::new().into())?)
        .await
        .with_context(|| format!("connect to {server}"))?;
    ensure!(
        response.status().is_success(),
        "{server} answered {}",
        response.status()
    );
    Ok((client, response.into_body()))
}

pub(crate) fn acceptor(layout: &Layout) -> anyhow::Result<TlsAcceptor> {
    let tls = ServerTls {
        cert: layout.pki_file("apiserver.crt"),
        key: layout.pki_file("apiserver.key"),
        client_ca: Some((layout.pki_file("ca.crt"), ClientAuth::Required)),
    };
    Ok(TlsAcceptor::from(tls.config(&["http/1.1"])?))
}

/// Completes the handshake, and returns the client's name if it is a node.
pub(crate) async fn accept(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    connection: &Connection,
) -> Option<(String, TlsStream<TcpStream>)> {
    let stream = connection.handshake(acceptor.accept(stream)).await?;
    Some((node_of(stream.get_ref().1.peer_certificates()?.first()?)?, stream))
}

/// The node that a kubelet's client certificate belongs to.
fn node_of(der: &[u8]) -> Option<String> {
    let subject = keelson_identity::certificates::Subject::of_certificate(der)
        .inspect_err(|error| tracing::warn!(%error, "client certificate rejected"))
        .ok()?;
    subject.node_name().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn only_a_kubelets_certificate_names_a_node() {
        let node = |user: &str, group: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, user);
            params.distinguished_name.push(DnType::OrganizationName, group);
            node_of(
                params
                    .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                    .unwrap()
                    .der(),
            )
        };
        assert_eq!(node("system:node:one", "system:nodes").as_deref(), Some("one"));
        assert_eq!(node("system:node:one", "tenants"), None);
        assert_eq!(node("one", "system:nodes"), None);
    }
}
