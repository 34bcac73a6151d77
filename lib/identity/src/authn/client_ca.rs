//! Verifies client certificates against a CA bundle and caches the results.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::{Mutex, RwLock};
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{AuthError, legacy_certificate};
use crate::certificates;
use crate::limits::{VERIFIED_CERTIFICATE_S, VERIFIED_CERTIFICATES_MAX};

/// What a verified certificate says about its holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    pub common_name: String,
    pub organizations: Vec<String>,
    /// The subject attribute 1.3.6.1.4.1.57683.2, or empty.
    pub uid: String,
    /// Lower-case hex.
    pub sha256: String,
}

/// A subject, and until when (Unix seconds) it counts.
type Verified = (Arc<Subject>, i64);

/// Verifies chains against the CAs of one purpose.
pub struct ClientCa {
    bundle: RwLock<Arc<Bundle>>,
}

/// One version of the bundle. The cache is replaced with it, so a removed CA leaves no cached results behind.
struct Bundle {
    verifier: Arc<dyn ClientCertVerifier>,
    roots: Vec<CertificateDer<'static>>,
    /// Verified leaves by their DER encoding, at most `VERIFIED_CERTIFICATES_MAX`.
    verified: Mutex<HashMap<Box<[u8]>, Verified>>,
}

impl ClientCa {
    /// From a PEM bundle.
    ///
    /// # Errors
    /// The bundle holds no certificate, or one that cannot be a CA.
    pub fn from_pem(pem: &[u8]) -> Result<Self, AuthError> {
        Ok(Self {
            bundle: RwLock::new(bundle(pem)?),
        })
    }

    /// Takes another bundle; every certificate is verified anew.
    ///
    /// # Errors
    /// As [`ClientCa::from_pem`]; the old bundle stays in use.
    pub fn replace(&self, pem: &[u8]) -> Result<(), AuthError> {
        *self.bundle.write() = bundle(pem)?;
        Ok(())
    }

    /// The subject of the first certificate, if it is valid now and chains to this bundle.
    pub fn verify(
        &self,
        chain: &[CertificateDer<'static>],
        now: Timestamp,
    ) -> Result<Arc<Subject>, AuthError> {
        let [leaf, intermediates @ ..] = chain else {
            return Err(AuthError::Certificate("no certificate".to_owned()));
        };
        let now_s = now.as_second();
        let bundle = self.bundle.read().clone();
        if let Some((subject, until_s)) = bundle.verified.lock().get(leaf.as_ref())
            && now_s < *until_s
        {
            return Ok(subject.clone());
        }
        let unix = UnixTime::since_unix_epoch(Duration::from_secs(now_s.max(0).unsigned_abs()));
        if let Err(error) = bundle.verifier.verify_client_cert(leaf, intermediates, unix)
            && !legacy_certificate::is_trusted(leaf, intermediates, &bundle.roots, now_s)
        {
            return Err(AuthError::Certificate(error.to_string()));
        }
        let subject = Arc::new(read(leaf)?);
        let mut verified = bundle.verified.lock();
        if verified.len() >= VERIFIED_CERTIFICATES_MAX {
            verified.clear();
        }
        let until_s = (now_s + VERIFIED_CERTIFICATE_S).min(not_after_s(leaf).unwrap_or(now_s));
        verified.insert(leaf.as_ref().into(), (subject.clone(), until_s));
        Ok(subject)
    }
}

/// When a certificate ends, in Unix seconds; `None`: it cannot be read.
pub fn not_after_s(certificate: &CertificateDer<'_>) -> Option<i64> {
    let (_, read) = X509Certificate::from_der(certificate).ok()?;
    Some(read.validity().not_after.timestamp())
}

fn bundle(pem: &[u8]) -> Result<Arc<Bundle>, AuthError> {
    let invalid =
        |error: &dyn std::error::Error| AuthError::Certificate(format!("invalid CA bundle: {error}"));
    let roots: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let roots = roots.map_err(|error| invalid(&error))?;
    let mut store = RootCertStore::empty();
    for root in &roots {
        store.add(root.clone()).map_err(|error| invalid(&error))?;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(store), provider)
        .build()
        .map_err(|error| invalid(&error))?;
    Ok(Arc::new(Bundle {
        verifier,
        roots,
        verified: Mutex::default(),
    }))
}

/// Callers log the error, so it identifies the certificate.
fn read(leaf: &CertificateDer<'_>) -> Result<Subject, AuthError> {
    let sha256 = hex::encode(Sha256::digest(leaf));
    let subject = certificates::Subject::of_certificate(leaf)
        .map_err(|error| AuthError::Certificate(format!("{error} (X509SHA256={sha256})")))?;
    Ok(Subject {
        common_name: subject.common_name().to_owned(),
        organizations: subject.organizations().map(str::to_owned).collect(),
        uid: subject.uid().to_owned(),
        sha256,
    })
}
