//! Validates the flags into a member's configuration.

pub mod initial;
pub mod logging;
pub mod security;

use std::path::PathBuf;
use std::time::Duration;

use keelson_base::any_server_config;
use keelson_base::tls::{ServerRoots, TlsError, client_config, client_config_for};

use crate::api::Options;
use crate::flags::{CLIENT_URL, FEATURE_GATES, Flags, switch};
use crate::limits::{PEER_FRAME_BYTES_MAX, STREAMS_PER_CONNECTION_MAX};
use crate::member::Settings;
use crate::service::cluster::is_url;
use initial::Initial;
use security::{Dial, Tls};

/// The feature gate of etcd 3.6 that has a meaning here.
pub const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";
/// The quota when none is given. etcd's 2 GiB would not hold 150,000 pods and their history.
const QUOTA_BYTES: u64 = 8 << 30;
/// Longest election timeout etcd takes, in milliseconds.
const ELECTION_MS_MAX: u64 = 50_000;
/// What `--max-request-bytes` may be: a request must fit into one frame between members.
const LONGEST_REQUEST_BYTES: usize = PEER_FRAME_BYTES_MAX / 2;
/// How long a client that is asked whether it lives may take, when the flag says nothing (gRPC's).
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// A checked configuration.
#[derive(Debug, Clone)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub client_urls: Vec<String>,
    pub peer_urls: Vec<String>,
    pub metrics_urls: Vec<String>,
    pub advertise_client_urls: Vec<String>,
    /// The members a new cluster begins with.
    pub initial: Initial,
    pub joining: bool,
    pub tls: Tls,
    /// Options of signed tokens; none for simple ones.
    pub jwt: Option<String>,
    pub election_ms: u64,
    pub heartbeat_ms: u64,
    pub pre_vote: bool,
    pub snapshot_count: u64,
    pub options: Options,
    pub compaction: Compaction,
    pub bcrypt_cost: u32,
    pub gateway: bool,
    /// To go on as the only member.
    pub alone: bool,
    /// Whether this member serves only what others hold too.
    pub compares_at_start: bool,
    /// How often a leader compares.
    pub compare_interval: Option<Duration>,
    /// Feature gates that were opened and have no meaning here.
    pub idle_gates: Vec<String>,
}

/// Automatic compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compaction {
    Off,
    /// Keeps this much history.
    Periodic(Duration),
    /// Keeps this many revisions.
    Revision(i64),
}

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("--{flag} {value}: {what}")]
    Flag {
        flag: &'static str,
        value: String,
        what: String,
    },
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    Unreachable,
}

fn refuse<T>(flag: &'static str, value: &str, what: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Flag {
        flag,
        value: value.to_owned(),
        what: what.into(),
    })
}

impl TryFrom<Flags> for Config {
    type Error = ConfigError;

    fn try_from(flags: Flags) -> Result<Self, ConfigError> {
        let (listen_client_urls, advertise_client_urls) = client_urls(&flags)?;
        let own = urls(
            "initial-advertise-peer-urls",
            &flags.initial_advertise_peer_urls,
            true,
        )?;
        let joining = match flags.initial_cluster_state.as_str() {
            "new" => false,
            "existing" => true,
            other => return refuse("initial-cluster-state", other, "must be new or existing"),
        };
        if flags.heartbeat_interval == 0 || flags.election_timeout < 5 * flags.heartbeat_interval {
            let what = "must be at least five times --heartbeat-interval, which must be above 0";
            return refuse("election-timeout", &flags.election_timeout.to_string(), what);
        }
        if flags.election_timeout > ELECTION_MS_MAX {
            return refuse(
                "election-timeout",
                &flags.election_timeout.to_string(),
                "is too long",
            );
        }
        let options = options(&flags)?;
        let mut idle_gates = open_gates(&flags.feature_gates)?;
        let compares_at_start = idle_gates.iter().any(|gate| gate == INITIAL_CORRUPT_CHECK);
        idle_gates.retain(|gate| gate != INITIAL_CORRUPT_CHECK);
        let compare_interval = duration("corrupt-check-time", &flags.corrupt_check_time)?;
        let data_dir = flags
            .data_dir
            .clone()
            .unwrap_or_else(|| format!("{}.etcd", flags.name).into());
        let tls = security::tls(
            &flags.security,
            &data_dir,
            &listen_client_urls,
            &flags.listen_peer_urls,
        )?;
        let (client_tls, peer_tls) = (tls.clients.is_some(), tls.peers.is_some());
        Ok(Self {
            client_urls: [
                ("listen-client-urls", &listen_client_urls),
                ("listen-client-http-urls", &flags.listen_client_http_urls),
            ]
            .iter()
            .map(|(flag, text)| urls(flag, text, client_tls))
            .collect::<Result<Vec<_>, _>>()?
            .concat(),
            peer_urls: urls("listen-peer-urls", &flags.listen_peer_urls, peer_tls)?,
            metrics_urls: urls("listen-metrics-urls", &flags.listen_metrics_urls, client_tls)?,
            advertise_client_urls: urls("advertise-client-urls", &advertise_client_urls, true)?,
            initial: Initial::new(&flags, own),
            data_dir,
            wal_dir: flags.wal_dir,
            name: flags.name,
            joining,
            jwt: security::jwt_options(&flags.security)?,
            tls,
            election_ms: flags.election_timeout,
            heartbeat_ms: flags.heartbeat_interval,
            pre_vote: flags.pre_vote,
            snapshot_count: flags.snapshot_count,
            options,
            compaction: compaction(&flags.auto_compaction_mode, &flags.auto_compaction_retention)?,
            bcrypt_cost: security::bcrypt_cost(flags.security.bcrypt_cost),
            gateway: flags.enable_grpc_gateway,
            alone: flags.force_new_cluster,
            compares_at_start: compares_at_start || flags.experimental_initial_corrupt_check,
            compare_interval: Some(compare_interval).filter(|interval| !interval.is_zero()),
            idle_gates,
        })
    }
}

fn options(flags: &Flags) -> Result<Options, ConfigError> {
    if flags.max_request_bytes > LONGEST_REQUEST_BYTES {
        let what = format!("exceeds the peer protocol's limit of {LONGEST_REQUEST_BYTES}");
        return refuse("max-request-bytes", &flags.max_request_bytes.to_string(), what);
    }
    let keepalive = duration("grpc-keepalive-interval", &flags.grpc_keepalive_interval)?;
    let timeout = duration("grpc-keepalive-timeout", &flags.grpc_keepalive_timeout)?;
    Ok(Options {
        request_bytes_max: flags.max_request_bytes,
        txn_ops_max: flags.max_txn_ops,
        streams_max: flags.max_concurrent_streams.min(STREAMS_PER_CONNECTION_MAX),
        keepalive_interval: Some(keepalive).filter(|interval| !interval.is_zero()),
        keepalive_timeout: match timeout {
            Duration::ZERO => KEEPALIVE_TIMEOUT,
            timeout => timeout,
        },
        quota_bytes: match flags.quota_backend_bytes {
            0 => QUOTA_BYTES,
            // etcd: negative turns the quota off.
            bytes => u64::try_from(bytes).unwrap_or(0),
        },
        election_timeout: Duration::from_millis(flags.election_timeout),
        progress_interval: duration(
            "watch-progress-notify-interval",
            &flags.watch_progress_notify_interval,
        )?,
        client_cert_auth: flags.security.client_cert_auth,
        token_ttl: security::token_ttl(flags.security.auth_token_ttl),
        // etcd: three halves of the election timeout, in whole seconds.
        lease_ttl_s_min: i64::try_from((flags.election_timeout * 3 / 2).div_ceil(1000)).unwrap_or(i64::MAX),
        strict_reconfig: flags.strict_reconfig_check,
        learners_max: flags.max_learners,
    })
}

impl Config {
    /// The member's settings. One tick is one heartbeat.
    pub fn settings(&self, id: u64, seed: u64) -> Settings {
        Settings {
            id,
            election_ticks: usize::try_from(self.election_ms / self.heartbeat_ms).unwrap_or(10),
            heartbeat_ticks: 1,
            tick_ms: self.heartbeat_ms,
            pre_vote: self.pre_vote,
            seed,
            snapshot_count: self.snapshot_count,
            catch_up_entries: crate::limits::CATCH_UP_ENTRIES,
            append_bytes: crate::limits::APPEND_BYTES,
        }
    }

    /// TLS towards peers.
    pub fn dialer_tls(&self) -> Result<Option<rustls::ClientConfig>, TlsError> {
        match &self.tls.dial {
            Dial::Plain => Ok(None),
            Dial::Verified { ca, own } => {
                let own = own.as_ref().map(|(cert, key)| (cert.as_path(), key.as_path()));
                match ca {
                    Some(ca) => client_config(ca, own),
                    // etcd also verifies peers with the system's roots when it is given no CA.
                    None => client_config_for(ServerRoots::system(), own),
                }
                .map(Some)
            }
            Dial::Unverified { own: (cert, key) } => any_server_config(Some((cert, key))).map(Some),
        }
    }
}

/// Where clients are served, and where they are told to come. Those served elsewhere than usual could not find a member
/// that tells them to come to localhost.
fn client_urls(flags: &Flags) -> Result<(String, String), ConfigError> {
    let given = |urls: &Option<String>| urls.clone().filter(|urls| !urls.is_empty());
    let usual = || CLIENT_URL.to_owned();
    match (
        given(&flags.listen_client_urls),
        given(&flags.advertise_client_urls),
    ) {
        (Some(_), None) => Err(ConfigError::Unreachable),
        (listen, advertise) => Ok((listen.unwrap_or_else(usual), advertise.unwrap_or_else(usual))),
    }
}

fn urls(flag: &'static str, text: &str, has_certificate: bool) -> Result<Vec<String>, ConfigError> {
    let mut urls = Vec::new();
    for url in text.split(',').map(str::trim).filter(|url| !url.is_empty()) {
        if !is_url(url) {
            return refuse(flag, url, "is not a URL with scheme, host and port");
        }
        if url.starts_with("https") && !has_certificate {
            return refuse(
                flag,
                url,
                "is https but there is no certificate: set the cert-file and key-file flags",
            );
        }
        urls.push(url.to_owned());
    }
    Ok(urls)
}

/// The gates that `--feature-gates` opens; one that etcd would not know is refused.
fn open_gates(text: &str) -> Result<Vec<String>, ConfigError> {
    let mut open = Vec::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (gate, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !FEATURE_GATES.contains(&gate) {
            return refuse("feature-gates", text, format!("unknown feature gate {gate}"));
        }
        match switch(value) {
            Ok(true) => open.push(gate.to_owned()),
            Ok(false) => {}
            Err(_) => {
                return refuse(
                    "feature-gates",
                    text,
                    format!("must be {gate}=true or {gate}=false"),
                );
            }
        }
    }
    Ok(open)
}

/// Go's durations: `10m`, `1h30m`, `500ms`, or `0`.
fn duration(flag: &'static str, text: &str) -> Result<Duration, ConfigError> {
    go_duration(text).map_or_else(|| refuse(flag, text, "is not a duration such as 10m"), Ok)
}

/// `duration` without its error.
pub fn go_duration(text: &str) -> Option<Duration> {
    keelson_machinery::time::parse_std_duration(text).ok()
}

fn compaction(mode: &str, retention: &str) -> Result<Compaction, ConfigError> {
    let number: Option<i64> = retention.parse().ok();
    match (mode, number) {
        (_, Some(0)) | ("" | "periodic" | "revision", None) if retention.is_empty() => Ok(Compaction::Off),
        (_, Some(0)) => Ok(Compaction::Off),
        ("" | "periodic", Some(hours)) => {
            let hours = u64::try_from(hours).unwrap_or(0);
            Ok(Compaction::Periodic(Duration::from_secs(hours * 3600)))
        }
        ("" | "periodic", None) => Ok(Compaction::Periodic(duration(
            "auto-compaction-retention",
            retention,
        )?)),
        ("revision", Some(count)) => Ok(Compaction::Revision(count)),
        ("revision", None) => refuse(
            "auto-compaction-retention",
            retention,
            "is not a number of revisions",
        ),
        _ => refuse("auto-compaction-mode", mode, "must be periodic or revision"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a command line says.
    pub(super) fn config(line: &str) -> Result<Config, ConfigError> {
        let arguments = std::iter::once("kube-store").chain(line.split_whitespace());
        let (cli, _) = crate::flags::parse_command_line(arguments.map(str::to_owned)).unwrap();
        Config::try_from(cli.flags)
    }

    #[test]
    fn client_urls_are_advertised() {
        let urls = |line: &str| config(line).map(|config| (config.client_urls, config.advertise_client_urls));
        let (served, advertised) = urls("").unwrap();
        assert_eq!(
            (served, advertised),
            (vec![CLIENT_URL.to_owned()], vec![CLIENT_URL.to_owned()])
        );
        let (served, advertised) = urls("--advertise-client-urls=http://h:1").unwrap();
        assert_eq!(
            (served, advertised),
            (vec![CLIENT_URL.to_owned()], vec!["http://h:1".to_owned()])
        );
        let refused = urls("--listen-client-urls=http://0.0.0.0:2379").unwrap_err();
        assert!(
            refused
                .to_string()
                .starts_with("--advertise-client-urls is required")
        );
    }

    #[test]
    fn durations_and_retentions_are_gos() {
        for (text, expect) in [
            ("10m", 600.0),
            ("1h30m", 5400.0),
            ("250ms", 0.25),
            ("0", 0.0),
            ("1.5s", 1.5),
            ("5000000000ns", 5.0),
            ("20µs", 0.00002),
        ] {
            assert_eq!(duration("f", text).unwrap().as_secs_f64(), expect, "{text}");
        }
        for wrong in ["5", "x", "", "s"] {
            assert!(duration("f", wrong).is_err(), "{wrong}");
        }
        assert_eq!(
            compaction("periodic", "2").unwrap(),
            Compaction::Periodic(Duration::from_secs(7200))
        );
        assert_eq!(
            compaction("periodic", "5m").unwrap(),
            Compaction::Periodic(Duration::from_secs(300))
        );
        assert_eq!(compaction("revision", "100").unwrap(), Compaction::Revision(100));
        assert_eq!(compaction("revision", "0").unwrap(), Compaction::Off);
        assert!(compaction("hourly", "1").is_err());
    }

    #[test]
    fn request_size_is_bounded_by_the_peer_protocol() {
        let with = |bytes: usize| config(&format!("--max-request-bytes {bytes}"));
        assert!(with(LONGEST_REQUEST_BYTES).is_ok());
        let refused = with(LONGEST_REQUEST_BYTES + 1).unwrap_err().to_string();
        assert!(refused.starts_with("--max-request-bytes"), "{refused}");
    }

    #[test]
    fn flag_or_gate_enables_the_corruption_check() {
        for (line, at_start, interval) in [
            ("", false, None),
            ("--experimental-initial-corrupt-check=true", true, None),
            (
                "--feature-gates=CompactHashCheck=true,InitialCorruptCheck=true",
                true,
                None,
            ),
            ("--feature-gates=InitialCorruptCheck=false", false, None),
            ("--corrupt-check-time=4h", false, Some(4 * 3600)),
            ("--experimental-corrupt-check-time 1m", false, Some(60)),
            ("--corrupt-check-time=0s", false, None),
        ] {
            let config = config(line).unwrap();
            let interval = interval.map(Duration::from_secs);
            assert_eq!(
                (config.compares_at_start, config.compare_interval),
                (at_start, interval),
                "{line}"
            );
        }
        for line in [
            "--feature-gates=NoSuchGate=true",
            "--feature-gates=InitialCorruptCheck",
        ] {
            assert!(config(line).is_err(), "{line}");
        }
    }
}
