//! Listener TLS: CA verification (`ServerTls`), then `Admission`. `keelson_base::tls` reloads the files.

mod admission;
pub mod automatic;

use std::sync::Arc;

use keelson_base::tls::{Offer, ServerTls, TlsError};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

pub use admission::{Admission, Names};

/// What the flags say about one kind of listener.
#[derive(Debug, Clone)]
pub struct ListenerTls {
    pub server: ServerTls,
    pub offer: Offer,
    pub admission: Admission,
}

impl ListenerTls {
    /// What connections of a listener go through. `alpn` in order of preference.
    pub fn acceptor(&self, alpn: &[&str]) -> Result<Acceptor, TlsError> {
        Ok(Acceptor {
            handshake: self.server.config_offering(alpn, &self.offer)?.into(),
            admission: Arc::new(self.admission.clone()),
        })
    }
}

/// Makes connections of a listener into TLS streams, or refuses them.
#[derive(Clone)]
pub struct Acceptor {
    handshake: tokio_rustls::TlsAcceptor,
    admission: Arc<Admission>,
}

impl Acceptor {
    /// Shakes hands, and drops the connection if its certificate is not admitted.
    pub async fn accept(&self, tcp: TcpStream) -> std::io::Result<TlsStream<TcpStream>> {
        let address = tcp.peer_addr()?.ip();
        let stream = self.handshake.accept(tcp).await?;
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
        self.admission.check(certificates, Some(address)).await?;
        Ok(stream)
    }
}
