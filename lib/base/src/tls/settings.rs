//! Translates Kubernetes' TLS settings, which use Go's names, into a rustls configuration.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::ResolvesServerCert;
use rustls::server::danger::ClientCertVerifier;

use super::{Offer, SniCertificate, TlsError, suite_named, with_sni};

/// Suites that Go accepts in a list but that select nothing here: those of TLS 1.3, which are always enabled,
/// and the CBC, RC4 and RSA key exchange suites, which rustls does not implement.
const UNSELECTABLE_SUITES: &str = "AES_128_GCM_SHA256 AES_256_GCM_SHA384 CHACHA20_POLY1305_SHA256 \
    ECDHE_ECDSA_WITH_AES_128_CBC_SHA ECDHE_ECDSA_WITH_AES_128_CBC_SHA256 ECDHE_ECDSA_WITH_AES_256_CBC_SHA \
    ECDHE_ECDSA_WITH_RC4_128_SHA ECDHE_RSA_WITH_3DES_EDE_CBC_SHA ECDHE_RSA_WITH_AES_128_CBC_SHA \
    ECDHE_RSA_WITH_AES_128_CBC_SHA256 ECDHE_RSA_WITH_AES_256_CBC_SHA ECDHE_RSA_WITH_RC4_128_SHA \
    RSA_WITH_3DES_EDE_CBC_SHA RSA_WITH_AES_128_CBC_SHA RSA_WITH_AES_128_CBC_SHA256 RSA_WITH_AES_128_GCM_SHA256 \
    RSA_WITH_AES_256_CBC_SHA RSA_WITH_AES_256_GCM_SHA384 RSA_WITH_RC4_128_SHA";

/// An invalid TLS setting.
#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    #[error("unknown tls version {0:?}: use VersionTLS12 or VersionTLS13")]
    Version(String),
    #[error("Cipher suite {0} not supported or doesn't exist")]
    Suite(String),
    #[error(
        "none of the curves {0:?} is supported: use 23 (P-256), 24 (P-384), 29 (X25519) or 4588 (X25519MLKEM768)"
    )]
    Curves(Vec<u16>),
    #[error("expected CERT_FILE,KEY_FILE or CERT_FILE,KEY_FILE:NAME,NAME")]
    SniSyntax,
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl Offer {
    /// From `--tls-cipher-suites` and `--tls-min-version`. A suite that is not listed is never negotiated over
    /// TLS 1.2, so a list without any implemented suite disables TLS 1.2.
    ///
    /// # Errors
    /// A suite or version name that Kubernetes does not know.
    pub fn from_names(suites: &[String], min_version: &str) -> Result<Self, SettingError> {
        let only_1_3 = match min_version {
            "" | "VersionTLS10" | "VersionTLS11" | "VersionTLS12" => false,
            "VersionTLS13" => true,
            other => return Err(SettingError::Version(other.to_owned())),
        };
        let names: Vec<&str> = suites
            .iter()
            .map(|name| name.trim())
            .filter(|name| !name.is_empty())
            .collect();
        let mut offer = Self::default();
        for &name in &names {
            // Go also names the ChaCha20 suites without their hash.
            let suffix = if name.ends_with("_POLY1305") {
                "_SHA256"
            } else {
                ""
            };
            match suite_named(&format!("{name}{suffix}")) {
                Some(suite) => offer.suites.push(suite),
                None if UNSELECTABLE_SUITES
                    .split(' ')
                    .any(|known| name.strip_prefix("TLS_") == Some(known)) => {}
                None => return Err(SettingError::Suite(name.to_owned())),
            }
        }
        offer.without_1_2 = only_1_3 || (offer.suites.is_empty() && !names.is_empty());
        Ok(offer)
    }
}

/// The TLS settings of a component's secure port.
#[derive(Clone, Copy, Debug, Default)]
pub struct SecurePort<'a> {
    /// `--tls-cipher-suites`.
    pub cipher_suites: &'a [String],
    /// `--tls-min-version`.
    pub min_version: &'a str,
    /// `--tls-curve-preferences`, as IANA group numbers; empty for the defaults.
    pub curves: &'a [u16],
    /// `--tls-sni-cert-key`.
    pub sni: &'a [SniCertificate],
    /// `--disable-http2-serving`.
    pub disable_http2: bool,
}

impl SecurePort<'_> {
    /// A configuration that requests a client certificate and leaves its verification to authentication.
    ///
    /// # Errors
    /// An invalid setting or an unusable SNI certificate.
    pub fn config(
        &self,
        certificate: Arc<dyn ResolvesServerCert>,
    ) -> Result<Arc<ServerConfig>, SettingError> {
        self.config_verifying(certificate, crate::any_client())
    }

    /// As [`Self::config`], with client certificates checked by `verifier` during the handshake.
    ///
    /// # Errors
    /// As [`Self::config`].
    pub fn config_verifying(
        &self,
        certificate: Arc<dyn ResolvesServerCert>,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, SettingError> {
        let offer = Offer::from_names(self.cipher_suites, self.min_version)?;
        let mut provider = offer.provider();
        if !self.curves.is_empty() {
            provider
                .kx_groups
                .retain(|group| self.curves.contains(&group.name().into()));
            if provider.kx_groups.is_empty() {
                return Err(SettingError::Curves(self.curves.to_vec()));
            }
        }
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&offer.versions())
            .map_err(TlsError::from)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(with_sni(certificate, self.sni)?);
        if !self.disable_http2 {
            config.alpn_protocols.push(b"h2".to_vec());
        }
        config.alpn_protocols.push(b"http/1.1".to_vec());
        Ok(Arc::new(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_suites_and_versions_are_offered() {
        for (suites, version, expected) in [
            ("", "", Some((0, false))),
            ("", "VersionTLS13", Some((0, true))),
            ("", "TLS13", None),
            (
                "TLS_RSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
                "",
                Some((1, false)),
            ),
            ("TLS_AES_128_GCM_SHA256", "", Some((0, true))),
            ("TLS_RSA_WITH_RC4_128_SHA", "", Some((0, true))),
            ("TLS_RSA_WITH_TYPO", "", None),
        ] {
            let names: Vec<String> = suites.split(',').map(str::to_owned).collect();
            let offer = Offer::from_names(&names, version).ok();
            assert_eq!(
                offer.map(|offer| (offer.suites.len(), offer.without_1_2)),
                expected,
                "{suites} {version}"
            );
        }
    }
}
