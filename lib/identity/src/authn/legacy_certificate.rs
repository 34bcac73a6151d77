//! Verifies client certificates that Kubernetes accepts but the Web PKI profile rejects.
//!
//! These are X.509 v1 certificates (the default of `openssl x509 -req` before OpenSSL 3.2), certificates marked as
//! a CA, and certificates with `anyExtendedKeyUsage`. Chains with name constraints or SHA-1 signatures are rejected.

use rustls_pki_types::CertificateDer;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate, X509Version};

/// Intermediate certificates considered; bounds the signature checks a client can cause.
const INTERMEDIATES_MAX: usize = 6;

/// Whether `leaf` is one of the kinds above and chains to `roots` at `now_s`.
pub(super) fn is_trusted(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    now_s: i64,
) -> bool {
    let Some(parsed) = usable(leaf, now_s).filter(is_legacy) else {
        return false;
    };
    if roots.contains(leaf) {
        return true;
    }
    let roots: Vec<_> = roots.iter().filter_map(|der| usable(der, now_s)).collect();
    let intermediates = intermediates.iter().take(INTERMEDIATES_MAX);
    let intermediates: Vec<_> = intermediates.filter_map(|der| usable(der, now_s)).collect();
    let mut current = &parsed;
    for depth in 0..=intermediates.len() {
        // A v1 certificate cannot say that it is a CA, so it may sign only as a configured root.
        let mut signing_roots = roots
            .iter()
            .filter(|root| root.is_ca() || root.version() == X509Version::V1);
        if signing_roots.any(|root| issued(root, current, depth)) {
            return true;
        }
        match intermediates
            .iter()
            .find(|issuer| issuer.is_ca() && issued(issuer, current, depth))
        {
            Some(issuer) => current = issuer,
            None => break,
        }
    }
    false
}

fn is_legacy(leaf: &X509Certificate<'_>) -> bool {
    let any_usage = matches!(leaf.extended_key_usage(), Ok(Some(usage)) if usage.value.any);
    leaf.version() == X509Version::V1 || leaf.is_ca() || any_usage
}

/// The parsed certificate, if it is valid now and its extensions permit client authentication.
fn usable<'a>(der: &'a CertificateDer<'_>, now_s: i64) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = X509Certificate::from_der(der).ok()?;
    let validity = certificate.validity();
    let is_current = (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now_s);
    let is_permitted = certificate
        .iter_extensions()
        .all(|extension| match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) => usage.any || usage.client_auth,
            ParsedExtension::NameConstraints(_) | ParsedExtension::ParseError { .. } => false,
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_) => true,
            _ => !extension.critical,
        });
    (rest.is_empty() && is_current && is_permitted).then_some(certificate)
}

/// `depth` is the number of intermediates below `issuer`.
fn issued(issuer: &X509Certificate<'_>, subject: &X509Certificate<'_>, depth: usize) -> bool {
    let may_sign = issuer
        .iter_extensions()
        .all(|extension| match extension.parsed_extension() {
            ParsedExtension::KeyUsage(usage) => usage.key_cert_sign(),
            ParsedExtension::BasicConstraints(constraints) => constraints
                .path_len_constraint
                .is_none_or(|limit| depth <= limit as usize),
            _ => true,
        });
    let algorithm = &subject.signature_algorithm.algorithm;
    may_sign
        && issuer.subject().as_raw() == subject.issuer().as_raw()
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(algorithm)
        && subject.verify_signature(Some(issuer.public_key())).is_ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };

    use super::*;

    type Issued = (CertificateDer<'static>, Issuer<'static, KeyPair>);

    const NOW_S: i64 = 1_900_000_000;
    const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

    fn issue(name: &str, is_ca: IsCa, usage: ExtendedKeyUsagePurpose, by: Option<&Issued>) -> Issued {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        (params.is_ca, params.extended_key_usages) = (is_ca, vec![usage]);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = match by {
            Some((_, issuer)) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        (certificate.unwrap().der().clone(), Issuer::new(params, key))
    }

    #[test]
    fn every_link_of_the_chain_is_checked() {
        use ExtendedKeyUsagePurpose::{Any, ServerAuth};
        for (case, root_is, middle_is, middle_usage, trusted) in [
            ("valid", CA, CA, Any, true),
            ("signed by a user", CA, IsCa::NoCa, Any, false),
            ("root is no CA", IsCa::ExplicitNoCa, CA, Any, false),
            ("server-only intermediate", CA, CA, ServerAuth, false),
            (
                "path too long",
                IsCa::Ca(BasicConstraints::Constrained(0)),
                CA,
                Any,
                false,
            ),
        ] {
            let root = issue("root", root_is, Any, None);
            let middle = issue("middle", middle_is, middle_usage, Some(&root));
            let leaf = issue("ann", IsCa::NoCa, Any, Some(&middle)).0;
            let (chain, roots) = ([middle.0], [root.0]);
            assert_eq!(is_trusted(&leaf, &chain, &roots, NOW_S), trusted, "{case}");
            assert!(!is_trusted(&leaf, &chain, &roots, i64::MAX), "expired");
            assert!(!is_trusted(&leaf, &[], &roots, NOW_S), "intermediate missing");
            let same_name = [issue("root", CA, Any, None).0];
            assert!(!is_trusted(&leaf, &chain, &same_name, NOW_S), "foreign root");
        }
    }
}
