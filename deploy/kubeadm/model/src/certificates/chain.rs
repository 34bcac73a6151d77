//! Checks who signed a certificate.

use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_identity::certificates::Subject;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate, X509Error};

/// Whether a CA of the bundle signed a certificate of the chain; `None` if either cannot be parsed.
pub fn is_signed_by(chain: &str, bundle: &str) -> Option<bool> {
    fn parse(blocks: &[pem::Pem]) -> Option<Vec<X509Certificate<'_>>> {
        let blocks = blocks.iter().filter(|block| block.tag() == "CERTIFICATE");
        let parsed = blocks.map(|block| Some(X509Certificate::from_der(block.contents()).ok()?.1));
        parsed.collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
    }
    let (chain, bundle) = (pem::parse_many(chain).ok()?, pem::parse_many(bundle).ok()?);
    let (chain, bundle) = (parse(&chain)?, parse(&bundle)?);
    // An algorithm that cannot be checked is no proof of another signer.
    let may_have_signed = |ca: &X509Certificate<'_>, cert: &X509Certificate<'_>| {
        cert.issuer().as_raw() == ca.subject().as_raw()
            && cert.verify_signature(Some(ca.public_key())) != Err(X509Error::SignatureVerificationError)
    };
    Some(
        chain
            .iter()
            .any(|cert| bundle.iter().any(|ca| may_have_signed(ca, cert))),
    )
}

/// Fails unless the bundle's first CA has issued the chain to an API server. It may have expired since.
pub fn require_api_server(chain: &str, bundle: &str) -> anyhow::Result<()> {
    let der = |block: pem::Pem| CertificateDer::from(block.into_contents());
    let chain = Vec::from_iter(pem::parse_many(chain)?.into_iter().map(der));
    let (leaf, intermediates) = chain.split_first().context("there is no certificate")?;
    let mut issued_s = 0;
    for certificate in &chain {
        let subject = Subject::of_certificate(certificate)?;
        let (_, certificate) = X509Certificate::from_der(certificate)?;
        issued_s = certificate.validity().not_before.timestamp().max(issued_s);
        // These are the only serving certificates that the CSR API issues.
        ensure!(
            !subject.common_name().starts_with("system:node:"),
            "it is a kubelet's certificate"
        );
    }
    let mut roots = rustls::RootCertStore::empty();
    roots.add(der(pem::parse(bundle)?))?;
    let leaf = rustls::server::ParsedCertificate::try_from(leaf)?;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(issued_s.unsigned_abs()));
    let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
    rustls::client::verify_server_cert_signed_by_trust_anchor(
        &leaf,
        &roots,
        intermediates,
        time,
        algorithms.all,
    )?;
    Ok(rustls::client::verify_server_name(
        &leaf,
        &"kubernetes".try_into()?,
    )?)
}
