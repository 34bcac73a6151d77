//! etcd's flags of TLS and authentication.

use clap::Args;

use super::{OptionalPath, Switch, optional_path, switch};

/// The flags, as they were given; `config::security` says what they mean.
#[derive(Debug, Clone, Args)]
pub struct Security {
    /// Server certificate for client URLs. Reloaded when it changes.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub cert_file: OptionalPath,
    /// Private key for --cert-file.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub key_file: OptionalPath,
    /// CA bundle that verifies client certificates.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub trusted_ca_file: OptionalPath,
    /// Requires client certificates and uses their CN as the user name.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true",
        require_equals = true)]
    pub client_cert_auth: Switch,
    /// Revoked client certificates, PEM or DER.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub client_crl_file: OptionalPath,
    /// Accepts only client certificates that are valid for one of these hostnames.
    #[arg(long, default_value = "")]
    pub client_cert_allowed_hostname: String,
    /// Generates a self-signed certificate if --cert-file is not set.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true",
        require_equals = true)]
    pub auto_tls: Switch,
    /// Certificate for peer connections. Reloaded when it changes.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub peer_cert_file: OptionalPath,
    /// Private key for --peer-cert-file.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub peer_key_file: OptionalPath,
    /// CA bundle that verifies peer certificates.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub peer_trusted_ca_file: OptionalPath,
    /// Requires a certificate from connecting peers.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true",
        require_equals = true)]
    pub peer_client_cert_auth: Switch,
    /// Certificate for outgoing peer connections. Defaults to --peer-cert-file.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub peer_client_cert_file: OptionalPath,
    /// Private key for --peer-client-cert-file.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub peer_client_key_file: OptionalPath,
    /// Revoked peer certificates, PEM or DER.
    #[arg(long, value_parser = optional_path, default_value = "")]
    pub peer_crl_file: OptionalPath,
    /// Accepts only peer certificates with one of these common names.
    #[arg(long, default_value = "")]
    pub peer_cert_allowed_cn: String,
    /// Accepts only peer certificates that are valid for one of these hostnames.
    #[arg(long, default_value = "")]
    pub peer_cert_allowed_hostname: String,
    /// Accepts peer certificates that have no SAN for the peer's address.
    #[arg(long, alias = "peer-skip-client-san-verification", value_parser = switch, num_args = 0..=1,
        default_value = "false", default_missing_value = "true", require_equals = true)]
    pub experimental_peer_skip_client_san_verification: Switch,
    /// Generates a self-signed certificate if --peer-cert-file is not set.
    #[arg(long, value_parser = switch, num_args = 0..=1, default_value = "false", default_missing_value = "true",
        require_equals = true)]
    pub peer_auto_tls: Switch,
    /// Validity of generated certificates in years.
    #[arg(long, default_value_t = 1)]
    pub self_signed_cert_validity: u32,
    /// TLS 1.2 cipher suites, by their Go names. Defaults to all supported suites.
    #[arg(long, default_value = "")]
    pub cipher_suites: String,
    /// Minimum TLS version: TLS1.2 or TLS1.3.
    #[arg(long, default_value = "TLS1.2")]
    pub tls_min_version: String,
    /// Maximum TLS version: TLS1.2 or TLS1.3.
    #[arg(long, default_value = "")]
    pub tls_max_version: String,
    /// `simple`, or `jwt,pub-key=FILE,priv-key=FILE,sign-method=NAME,ttl=DURATION`.
    #[arg(long, default_value = "simple")]
    pub auth_token: String,
    /// Seconds after which an unused simple token expires.
    #[arg(long, default_value_t = 300)]
    pub auth_token_ttl: u64,
    /// bcrypt cost for password hashes, from 4 to 31.
    #[arg(long, default_value_t = 10)]
    pub bcrypt_cost: u32,
}
