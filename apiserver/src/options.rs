//! The command line, with upstream's flag names. Flags without effect are listed in `unimplemented`.

pub mod admission;
mod authorization;
mod command_line;
mod external_authn;
mod features;
mod runtime_config;
mod unimplemented;

pub mod lifecycle;
pub mod storage;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use clap::builder::{OsStringValueParser, TypedValueParser};
use keelson_base::logging;
use keelson_base::settings::Unused;
use keelson_base::tls::SniCertificate;
use keelson_machinery::time::parse_std_duration as duration;

pub use authorization::AuthzOptions;
pub use command_line::{Given, normalized};
pub use external_authn::ExternalAuthnOptions;
pub use features::Features;
pub use runtime_config::{RuntimeConfig, RuntimeConfigError};
pub use unimplemented::Unimplemented;

/// kube-apiserver: the Kubernetes API over an etcd v3 store.
#[derive(Clone, Debug, Parser)]
#[group(id = "apiserver")]
#[command(name = "kube-apiserver", version = keelson_base::version::FULL, max_term_width = 120,
    args_override_self = true)]
pub struct Options {
    // First, because the other fields take their values out of the parser.
    #[command(flatten)]
    pub given: Given,
    #[command(flatten)]
    pub logging: logging::Options,
    #[command(flatten)]
    pub store: StoreOptions,
    #[command(flatten)]
    pub storage: storage::StorageOptions,
    #[command(flatten)]
    pub lifecycle: lifecycle::LifecycleOptions,
    #[command(flatten)]
    pub serving: ServingOptions,
    #[command(flatten)]
    pub authn: AuthnOptions,
    #[command(flatten)]
    pub external_authn: ExternalAuthnOptions,
    #[command(flatten)]
    pub authz: AuthzOptions,
    #[command(flatten)]
    pub services: ServiceOptions,
    #[command(flatten)]
    pub kubelet: KubeletOptions,
    #[command(flatten)]
    pub audit: AuditOptions,
    #[command(flatten)]
    pub admission: admission::AdmissionOptions,

    /// Ordered list of authorizers. AlwaysAllow disables anonymous access.
    #[arg(long, value_delimiter = ',', default_value = "AlwaysAllow",
        value_parser = keelson_auth::authz::config::TYPES)]
    pub authorization_mode: Vec<String>,
    /// Admission plugins enabled beside the default ones.
    #[arg(long, value_delimiter = ',')]
    pub enable_admission_plugins: Vec<String>,
    /// Admission plugins disabled although they are on by default.
    #[arg(long, value_delimiter = ',')]
    pub disable_admission_plugins: Vec<String>,
    /// Allow privileged containers.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub allow_privileged: bool,
    /// Time to live of Events.
    #[arg(long, default_value = "1h", value_parser = duration)]
    pub event_ttl: Duration,
    /// Limit on concurrent reads; 0 is no limit. With priority and fairness, the sum of both limits is the number of seats.
    #[arg(long, default_value_t = 400)]
    pub max_requests_inflight: usize,
    /// Limit on concurrent writes; 0 is no limit.
    #[arg(long, default_value_t = 200)]
    pub max_mutating_requests_inflight: usize,
    /// Timeout for requests other than watches and streams.
    #[arg(long, default_value = "1m0s", value_parser = duration)]
    pub request_timeout: Duration,
    /// Divide concurrency by FlowSchemas and priority levels instead of the two in-flight limits.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub enable_priority_and_fairness: bool,
    /// No effect: profiling endpoints are not served.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub profiling: bool,
    /// Built-in APIs to switch off or on: GROUP/VERSION[/RESOURCE]=true|false, or api/all, api/ga.
    #[arg(long, value_delimiter = ',')]
    pub runtime_config: Vec<String>,
    /// NAME=true|false pairs. Only these gates have an effect, all on by default: APIResponseCompression,
    /// ComponentFlagz, ComponentStatusz, ConstrainedImpersonation, WatchList.
    #[arg(long, value_delimiter = ',')]
    pub feature_gates: Vec<String>,
    /// No effect: the kubernetes Service uses leases.
    #[arg(long, default_value_t = 1)]
    pub apiserver_count: u32,

    /// Answer 502 when an aggregated API server redirects a request.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub aggregator_reject_forwarding_redirect: bool,

    #[command(flatten)]
    pub unimplemented: Unused<Unimplemented>,
}

/// The store.
#[derive(Clone, Debug, clap::Args)]
pub struct StoreOptions {
    /// etcd v3 servers, comma separated: http(s)://host:port or unix(s)://path.
    #[arg(long, value_delimiter = ',', required = true)]
    pub etcd_servers: Vec<String>,
    /// CA bundle for the store's certificates.
    #[arg(long)]
    pub etcd_cafile: Option<PathBuf>,
    /// Client certificate for the store.
    #[arg(long, requires = "etcd_keyfile")]
    pub etcd_certfile: Option<PathBuf>,
    /// Private key of --etcd-certfile.
    #[arg(long, requires = "etcd_certfile")]
    pub etcd_keyfile: Option<PathBuf>,
    /// Prefix of all keys.
    #[arg(long, default_value = "/registry")]
    pub etcd_prefix: String,
    /// Interval between compactions; 0 disables them.
    #[arg(long, default_value = "5m0s", value_parser = duration)]
    pub etcd_compaction_interval: Duration,
    /// No effect: objects are written as JSON, and both JSON and protobuf are read.
    #[arg(long, default_value = "application/json")]
    pub storage_media_type: String,
}

/// The secure port.
#[derive(Clone, Debug, clap::Args)]
pub struct ServingOptions {
    /// HTTPS port.
    #[arg(long, default_value_t = 6443)]
    pub secure_port: u16,
    /// Address to listen on.
    #[arg(long, default_value = "0.0.0.0")]
    pub bind_address: IpAddr,
    /// Address that cluster members connect to. Defaults to the bind address, or to the default route's source address.
    #[arg(long)]
    pub advertise_address: Option<IpAddr>,
    /// Serving certificate. Reloaded on change.
    #[arg(long, default_value = "", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub tls_cert_file: PathBuf,
    /// Private key of --tls-cert-file.
    #[arg(long, default_value = "", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub tls_private_key_file: PathBuf,
    /// Minimum TLS version: VersionTLS12 or VersionTLS13. Older versions are never negotiated.
    #[arg(long, default_value = "VersionTLS12")]
    pub tls_min_version: String,
    /// Allowed TLS 1.2 cipher suites. Only the ECDHE suites with AES-GCM or ChaCha20 are ever negotiated.
    #[arg(long, value_delimiter = ',')]
    pub tls_cipher_suites: Vec<String>,
    /// Allowed key exchange groups, as IANA numbers: 23, 24, 29, 4588.
    #[arg(long, value_delimiter = ',')]
    pub tls_curve_preferences: Vec<u16>,
    /// Additional certificate, selected by host name: CERT_FILE,KEY_FILE[:NAME,NAME]. Repeatable.
    #[arg(long)]
    pub tls_sni_cert_key: Vec<SniCertificate>,
    /// Directory of apiserver.crt and apiserver.key, used without --tls-cert-file and generated if missing.
    #[arg(long, default_value = "/var/run/kubernetes")]
    pub cert_dir: PathBuf,
    /// Serve HTTP/1.1 only.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub disable_http2_serving: bool,
    /// Directives of the Strict-Transport-Security response header, such as max-age=31536000.
    #[arg(long, value_delimiter = ',')]
    pub strict_transport_security_directives: Vec<String>,
    /// Host name for the URLs in discovery documents. Defaults to the advertise address.
    #[arg(long)]
    pub external_hostname: Option<String>,
    /// Maximum streams per HTTP/2 connection; 0 selects the default.
    #[arg(long, default_value_t = crate::limits::HTTP2_STREAMS_MAX)]
    pub http2_max_streams_per_connection: u32,
    /// Node port of the kubernetes Service; 0 gives it the type ClusterIP.
    #[arg(long, default_value_t = 0)]
    pub kubernetes_service_node_port: u16,
}

/// Local authenticators and service account tokens.
#[derive(Clone, Debug, clap::Args)]
pub struct AuthnOptions {
    /// CA bundle for client certificates. Reloaded on change.
    #[arg(long)]
    pub client_ca_file: Option<PathBuf>,
    /// Serve requests without credentials as system:anonymous.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub anonymous_auth: bool,
    /// CSV of static tokens: token,user,uid,"group1,group2".
    #[arg(long)]
    pub token_auth_file: Option<PathBuf>,
    /// Accept the bootstrap tokens in kube-system.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub enable_bootstrap_token_auth: bool,
    /// Accepted issuer of service account tokens. Repeatable; new tokens use the first.
    #[arg(long)]
    pub service_account_issuer: Vec<String>,
    /// Keys that verify service account tokens. Repeatable; reloaded on change.
    #[arg(long)]
    pub service_account_key_file: Vec<PathBuf>,
    /// Key that signs service account tokens.
    #[arg(long)]
    pub service_account_signing_key_file: Option<PathBuf>,
    /// URL of the key set in the discovery document.
    #[arg(long, default_value = "")]
    pub service_account_jwks_uri: String,
    /// Maximum lifetime of a service account token; 0 is no limit.
    #[arg(long, default_value = "0s", value_parser = duration)]
    pub service_account_max_token_expiration: Duration,
    /// Reject Secret-based tokens whose Secret or service account was deleted.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub service_account_lookup: bool,
    /// Extend the lifetime of tokens injected into pods, for clients that do not reload them.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub service_account_extend_token_expiration: bool,
    /// Audiences that tokens must be issued for. Defaults to the service account issuers.
    #[arg(long, value_delimiter = ',')]
    pub api_audiences: Vec<String>,
    /// CA bundle for front proxies. Reloaded on change.
    #[arg(long)]
    pub requestheader_client_ca_file: Option<PathBuf>,
    /// Allowed common names of front proxies. Empty allows any.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_allowed_names: Vec<String>,
    /// Front proxy headers that carry the user name.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_username_headers: Vec<String>,
    /// Front proxy headers that carry the user's UID.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_uid_headers: Vec<String>,
    /// Front proxy headers that carry the user's groups.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_group_headers: Vec<String>,
    /// Prefixes of front proxy headers that carry extra user attributes.
    #[arg(long, value_delimiter = ',')]
    pub requestheader_extra_headers_prefix: Vec<String>,
    /// Client certificate for aggregated API servers.
    #[arg(long)]
    pub proxy_client_cert_file: Option<PathBuf>,
    /// Private key of --proxy-client-cert-file.
    #[arg(long)]
    pub proxy_client_key_file: Option<PathBuf>,
    /// Connect to aggregated API servers and webhooks by endpoint instead of cluster IP.
    #[arg(long, default_value_t = false, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub enable_aggregator_routing: bool,
}

/// Services.
#[derive(Clone, Debug, clap::Args)]
pub struct ServiceOptions {
    /// CIDRs of cluster IPs: one, or one per family.
    #[arg(long, value_delimiter = ',', default_value = "10.0.0.0/24")]
    pub service_cluster_ip_range: Vec<String>,
    /// Ports of NodePort services.
    #[arg(long, default_value = "30000-32767")]
    pub service_node_port_range: String,
}

/// Connections to kubelets.
#[derive(Clone, Debug, clap::Args)]
pub struct KubeletOptions {
    /// Client certificate for kubelets.
    #[arg(long)]
    pub kubelet_client_certificate: Option<PathBuf>,
    /// Private key of --kubelet-client-certificate.
    #[arg(long)]
    pub kubelet_client_key: Option<PathBuf>,
    /// CA bundle for kubelet serving certificates. If unset, they are not verified.
    #[arg(long)]
    pub kubelet_certificate_authority: Option<PathBuf>,
    /// Node address types to connect to, in order of preference.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "Hostname,InternalDNS,InternalIP,ExternalDNS,ExternalIP"
    )]
    pub kubelet_preferred_address_types: Vec<String>,
    /// No effect: the timeout for kubelet connections is fixed.
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub kubelet_timeout: Duration,
}

/// The audit log.
#[derive(Clone, Debug, clap::Args)]
pub struct AuditOptions {
    /// Audit policy file.
    #[arg(long)]
    pub audit_policy_file: Option<PathBuf>,
    /// Audit log file, or - for standard output.
    #[arg(long)]
    pub audit_log_path: Option<PathBuf>,
    /// Size in megabytes at which the log is rotated; 0 means 100.
    #[arg(long, default_value_t = 0)]
    pub audit_log_maxsize: u64,
    /// Days to keep rotated logs; 0 is no limit.
    #[arg(long, default_value_t = 0)]
    pub audit_log_maxage: u32,
    /// Number of rotated logs to keep; 0 is no limit.
    #[arg(long, default_value_t = 0)]
    pub audit_log_maxbackup: usize,
    /// With blocking-strict, a request fails unless its RequestReceived event is written. The other modes queue events.
    #[arg(long, value_enum, default_value_t = AuditWebhookMode::Blocking)]
    pub audit_log_mode: AuditWebhookMode,
    /// Kubeconfig of the audit webhook.
    #[arg(long)]
    pub audit_webhook_config_file: Option<PathBuf>,
    /// Send events in batches, or make each request wait. With blocking-strict, a request fails unless its
    /// RequestReceived event is delivered.
    #[arg(long, value_enum, default_value_t = AuditWebhookMode::Batch)]
    pub audit_webhook_mode: AuditWebhookMode,
    /// Maximum buffered events; further ones are dropped.
    #[arg(long, default_value_t = 10_000)]
    pub audit_webhook_batch_buffer_size: usize,
    /// Maximum events per batch.
    #[arg(long, default_value_t = 400)]
    pub audit_webhook_batch_max_size: usize,
    /// Longest wait before an incomplete batch is sent.
    #[arg(long, default_value = "30s", value_parser = duration)]
    pub audit_webhook_batch_max_wait: Duration,
    /// Limit the rate of batches.
    #[arg(long, default_value_t = true, num_args = 0..=1, default_missing_value = "true",
        action = clap::ArgAction::Set)]
    pub audit_webhook_batch_throttle_enable: bool,
    /// Maximum average batches per second.
    #[arg(long, default_value_t = 10.0)]
    pub audit_webhook_batch_throttle_qps: f64,
    /// Maximum burst of batches.
    #[arg(long, default_value_t = 15)]
    pub audit_webhook_batch_throttle_burst: u32,
    /// Wait before the first retry of a failed batch.
    #[arg(long, alias = "audit-webhook-batch-initial-backoff", default_value = "10s", value_parser = duration)]
    pub audit_webhook_initial_backoff: Duration,
    /// API version of the events.
    #[arg(long, default_value = "audit.k8s.io/v1", value_parser = ["audit.k8s.io/v1"])]
    pub audit_webhook_version: String,
}

/// `--audit-webhook-mode` and `--audit-log-mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum AuditWebhookMode {
    Batch,
    Blocking,
    BlockingStrict,
}

/// `low-high`, inclusive.
pub fn port_range(text: &str) -> Result<(u16, u16), String> {
    let refuse = || format!("--service-node-port-range: {text:?} is not a port range such as 30000-32767");
    let (low, high) = match text.split_once(['-', '+']) {
        Some((low, size)) if text.contains('+') => {
            let low: u16 = low.parse().map_err(|_| refuse())?;
            let size: u16 = size.parse().map_err(|_| refuse())?;
            (low, low.checked_add(size).ok_or_else(refuse)?)
        }
        Some((low, high)) => (
            low.parse().map_err(|_| refuse())?,
            high.parse().map_err(|_| refuse())?,
        ),
        None => {
            let port = text.parse().map_err(|_| refuse())?;
            (port, port)
        }
    };
    (low > 0 && low <= high).then_some((low, high)).ok_or_else(refuse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_known_flags_and_rejects_unknown_ones() {
        let base = [
            "kube-apiserver",
            "--etcd-servers=https://a:2379,https://b:2379",
            "--tls-cert-file=c",
            "--tls-private-key-file=k",
            "--event-ttl=1h0m0s",
            "--allow-privileged=true",
        ];
        let options = Options::try_parse_from(base).unwrap();
        assert_eq!(options.store.etcd_servers.len(), 2);
        assert_eq!(options.event_ttl, Duration::from_secs(3600));
        assert!(options.allow_privileged && options.authn.anonymous_auth);
        let unknown = base.iter().copied().chain(["--no-such-flag"]);
        assert!(Options::try_parse_from(unknown).is_err());
    }

    #[test]
    fn port_ranges() {
        for (text, want) in [
            ("30000-32767", Some((30000, 32767))),
            ("1000+10", Some((1000, 1010))),
            ("80", Some((80, 80))),
            ("9-1", None),
            ("a-b", None),
            ("", None),
        ] {
            assert_eq!(port_range(text).ok(), want, "{text}");
        }
    }
}
