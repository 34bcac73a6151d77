//! TLS without server verification: for probes, self-signed kubelets and peers, and token-based cluster discovery.
//!
//! The server must still prove that it holds its certificate's key.

use std::path::Path;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, Error};

use crate::tls::{ServerTrust, TlsError, client_config_for};

#[derive(Debug)]
struct AnyServer;

impl ServerTrust for AnyServer {
    fn verify(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: UnixTime,
    ) -> Result<(), Error> {
        Ok(())
    }
}

/// A client that takes any server's certificate and shows `own` (certificate and key) where asked.
///
/// # Errors
/// Files of `own` that cannot be read or do not belong together.
pub fn any_server_config(own: Option<(&Path, &Path)>) -> Result<ClientConfig, TlsError> {
    client_config_for(AnyServer, own)
}
