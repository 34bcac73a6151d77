//! Checks who signed a certificate.

use x509_parser::prelude::{FromDer, X509Certificate, X509Error};

/// Whether a CA of the bundle signed a certificate of the chain; `None` if either cannot be parsed.
pub(crate) fn is_signed_by(chain: &str, bundle: &str) -> Option<bool> {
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
