//! Self-signed certificates for servers that have none configured.

use std::sync::Arc;

use rustls::server::ResolvesServerCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::tls::provider;

/// Why none could be made.
#[derive(Debug, thiserror::Error)]
pub enum SelfSignedError {
    #[error("cannot generate a self-signed certificate")]
    Generate(#[from] rcgen::Error),
    #[error("cannot use a self-signed certificate")]
    Use(#[from] rustls::Error),
}

/// A new certificate for these names and addresses; it and its key live in memory only.
pub fn certificate(names: Vec<String>) -> Result<Arc<dyn ResolvesServerCert>, SelfSignedError> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = rcgen::CertificateParams::new(names)?.self_signed(&pair)?;
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pair.serialize_der()));
    let certified = CertifiedKey::from_der(vec![certificate.der().clone()], key, &provider())?;
    Ok(Arc::new(SingleCertAndKey::from(certified)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn one_can_be_made() {
        assert!(super::certificate(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).is_ok());
    }
}
