//! Flags of the secure port.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Args};
use keelson_base::tls::{SecurePort, SniCertificate};
use keelson_base::unused_flags::{Flag, switch};
use keelson_identity::authn::request_header::FrontProxy;
use keelson_machinery::time::parse_duration;

/// All but `--secure-port`, whose default is each component's own.
#[derive(Args, Clone, Debug)]
#[group(skip)]
pub struct Flags {
    /// The IP address on which to listen for the --secure-port port.
    #[arg(long, default_value = "0.0.0.0")]
    pub bind_address: IpAddr,
    /// Serving certificate file. If unset, a self-signed certificate is generated.
    #[arg(long, requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,
    /// File containing the private key matching --tls-cert-file.
    #[arg(long, requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,
    /// Cipher suites of TLS 1.2, comma separated; those of TLS 1.3 are always offered.
    #[arg(long, value_delimiter = ',')]
    pub tls_cipher_suites: Vec<String>,
    /// Minimum TLS version: VersionTLS12 or VersionTLS13; older ones are never offered.
    #[arg(long, default_value = "VersionTLS12",
          value_parser = ["VersionTLS10", "VersionTLS11", "VersionTLS12", "VersionTLS13"])]
    pub tls_min_version: String,
    /// Key exchange groups to allow, as IANA numbers: 23, 24, 29, 4588.
    #[arg(long, value_delimiter = ',')]
    pub tls_curve_preferences: Vec<u16>,
    /// Additional certificate, selected by host name: CERT_FILE,KEY_FILE[:NAME,NAME]. Repeatable.
    #[arg(long)]
    pub tls_sni_cert_key: Vec<SniCertificate>,
    /// Directory for the self-signed certificate used without --tls-cert-file. If empty, it is kept in memory.
    #[arg(long, default_value = "")]
    pub cert_dir: String,
    /// Serve HTTP/1.1 only.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub disable_http2_serving: bool,
    /// The maximum number of streams in an HTTP/2 connection; 0 for the default.
    #[arg(long, default_value_t = 0)]
    pub http2_max_streams_per_connection: u32,

    /// Kubeconfig for creating TokenReviews and looking up client CAs. If unset, bearer tokens are ignored.
    #[arg(long)]
    pub authentication_kubeconfig: Option<PathBuf>,
    /// Do not look up missing client CAs in the cluster.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub authentication_skip_lookup: bool,
    /// Start even if the client CA lookup fails, and keep retrying it.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub authentication_tolerate_lookup_failure: Option<bool>,
    /// How long to cache TokenReview results.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub authentication_token_webhook_cache_ttl: Duration,
    /// CA bundle for client certificates. The common name is the user name.
    #[arg(long)]
    pub client_ca_file: Option<PathBuf>,
    /// CA bundle for front proxies, which pass the user in request headers.
    #[arg(long)]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// Allowed common names of front proxies. Empty allows any.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    /// Headers of front proxies that name the user.
    #[arg(long, value_delimiter = ',', default_value = "x-remote-user")]
    pub requestheader_username_headers: Vec<String>,
    /// Headers of front proxies with the user's uid.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_uid_headers: Vec<String>,
    /// Headers of front proxies that name the user's groups.
    #[arg(long, value_delimiter = ',', default_value = "x-remote-group")]
    pub requestheader_group_headers: Vec<String>,
    /// Prefixes of front proxy headers that carry extra user attributes.
    #[arg(long, value_delimiter = ',', default_value = "x-remote-extra-")]
    pub requestheader_extra_headers_prefix: Vec<String>,

    /// Kubeconfig for creating SubjectAccessReviews. If unset, only system:masters may read more than
    /// --authorization-always-allow-paths.
    #[arg(long)]
    pub authorization_kubeconfig: Option<PathBuf>,
    /// Paths that skip authorization. A trailing '*' matches any suffix.
    #[arg(long, value_delimiter = ',', default_value = "/healthz,/readyz,/livez")]
    pub authorization_always_allow_paths: Vec<String>,
    /// How long to cache "allowed" decisions.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub authorization_webhook_cache_authorized_ttl: Duration,
    /// How long to cache "denied" decisions.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub authorization_webhook_cache_unauthorized_ttl: Duration,
}

/// Flags of upstream's secure port that change nothing here.
pub const UNUSED: &[Flag] = &[
    switch("permit-port-sharing", "SO_REUSEPORT is not used").harmless(&["false"]),
    switch("permit-address-sharing", "SO_REUSEADDR is always set").harmless(&["false", "true"]),
];

fn duration(text: &str) -> Result<Duration, String> {
    let nanos = parse_duration(text)?;
    let nanos = u64::try_from(nanos).map_err(|_| format!("{text} is negative"))?;
    Ok(Duration::from_nanos(nanos))
}

impl Flags {
    pub(crate) fn tls(&self) -> SecurePort<'_> {
        SecurePort {
            cipher_suites: &self.tls_cipher_suites,
            min_version: &self.tls_min_version,
            curves: &self.tls_curve_preferences,
            sni: &self.tls_sni_cert_key,
            disable_http2: self.disable_http2_serving,
        }
    }

    /// The front proxy the flags speak of, given its CAs.
    pub(crate) fn front_proxy(&self, ca_pem: Vec<u8>) -> FrontProxy {
        FrontProxy {
            ca_pem,
            allowed_names: self.requestheader_allowed_names.clone(),
            username_headers: self.requestheader_username_headers.clone(),
            uid_headers: self.requestheader_uid_headers.clone(),
            group_headers: self.requestheader_group_headers.clone(),
            extra_header_prefixes: self.requestheader_extra_headers_prefix.clone(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        flags: Flags,
    }

    pub(crate) fn flags(line: &str) -> Flags {
        Program::parse_from(std::iter::once("program").chain(line.split_whitespace())).flags
    }

    #[test]
    fn tls_flags_restrict_the_server() {
        let certificate = keelson_base::self_signed::certificate(Vec::new()).unwrap();
        let config = |line: &str| flags(line).tls().config(certificate.clone());
        let narrow =
            config("--tls-cipher-suites=TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305 --tls-curve-preferences=29")
                .unwrap();
        let provider = narrow.crypto_provider();
        let suites = provider
            .cipher_suites
            .iter()
            .filter(|suite| suite.tls13().is_none());
        assert_eq!((suites.count(), provider.kx_groups.len()), (1, 1));
        assert!(
            config("--tls-cipher-suites=TLS_TYPO")
                .unwrap_err()
                .to_string()
                .contains("TLS_TYPO")
        );
    }

    #[test]
    fn upstreams_defaults_hold() {
        let flags = flags("");
        assert_eq!(
            flags.authorization_always_allow_paths,
            ["/healthz", "/readyz", "/livez"]
        );
        assert_eq!(
            flags.authentication_token_webhook_cache_ttl,
            Duration::from_secs(10)
        );
    }
}
