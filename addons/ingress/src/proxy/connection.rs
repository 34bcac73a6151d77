//! What the requests of one client connection share, and the relay of its tunnel.

use std::sync::Arc;

use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::InspectReader;

use super::activity::{Activity, Exchange};
use super::client_certificate::ClientCertificate;
use super::headers::Origin;
use super::pipeline::{Client, Entry};
use super::pool::Pool;
use super::shared::Shared;

/// hyper-util's error type. These errors are only logged.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

pub struct Connection {
    pub shared: Arc<Shared>,
    pub pool: Arc<Pool>,
    pub peer: Origin,
    pub activity: Arc<Activity>,
    /// `None` at the ports for Ingresses.
    pub entry: Option<Entry>,
    pub asked_for_certificate: bool,
    pub certificate: Option<Box<ClientCertificate>>,
    /// Set by the request that upgrades the connection. It runs in this task, so it counts as an open connection.
    pub tunnel: Mutex<Option<Tunnel>>,
}

impl Connection {
    pub(super) fn client(&self) -> Client<'_> {
        Client {
            shared: &self.shared,
            peer: &self.peer,
            entry: self.entry.as_ref(),
            asked_for_certificate: self.asked_for_certificate,
            certificate: self.certificate.as_deref(),
        }
    }
}

pub struct Tunnel {
    pub client: OnUpgrade,
    pub backend: OnUpgrade,
    pub exchange: Arc<Exchange>,
}

pub async fn relay(
    client: impl AsyncRead + AsyncWrite + Unpin,
    backend: impl AsyncRead + AsyncWrite + Unpin,
    exchange: &Exchange,
) -> Result<(), Failure> {
    let progress = |_: &[u8]| exchange.progress();
    let (mut client, mut backend) = (
        InspectReader::new(client, progress),
        InspectReader::new(backend, progress),
    );
    tokio::select! {
        copied = tokio::io::copy_bidirectional(&mut client, &mut backend) => { copied?; }
        () = exchange.timed_out() => {}
    }
    Ok(())
}
