//! Validates the TLS and authentication flags.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_base::tls::{ClientAuth, Offer, ServerTls, suite_named};

use super::{ConfigError, refuse};
use crate::flags::{SUITES_NOT_OFFERED, Security};
use crate::tls::automatic::Automatic;
use crate::tls::{Admission, ListenerTls, Names};

/// Costs that bcrypt has, and etcd's default.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;
const BCRYPT_COST: u32 = 10;
/// etcd's default.
const TOKEN_TTL: Duration = Duration::from_secs(300);

/// TLS of the listeners and towards peers.
#[derive(Debug, Clone)]
pub struct Tls {
    pub clients: Option<ListenerTls>,
    pub peers: Option<ListenerTls>,
    pub dial: Dial,
    /// Certificates to be made before anything listens.
    pub automatic: Vec<Automatic>,
}

/// TLS towards peers.
#[derive(Debug, Clone)]
pub enum Dial {
    /// Only peers without.
    Plain,
    Verified {
        /// Without one, the authorities of this machine count.
        ca: Option<PathBuf>,
        /// Certificate and key to be shown.
        own: Option<(PathBuf, PathBuf)>,
    },
    /// Any certificate is taken (`--peer-auto-tls`).
    Unverified { own: (PathBuf, PathBuf) },
}

/// The flags of one kind of listener.
struct Side<'a> {
    cert: &'a Option<PathBuf>,
    key: &'a Option<PathBuf>,
    ca: &'a Option<PathBuf>,
    crl: &'a Option<PathBuf>,
    names: Names,
    from_own_address: bool,
    wants_certificates: bool,
    automatic: bool,
    urls: &'a str,
    /// Names of the flags for errors: who wants certificates, and the authority.
    flags: [&'static str; 3],
    directory: &'static str,
}

/// Checks the flags against each other.
pub fn tls(
    flags: &Security,
    data_dir: &Path,
    client_urls: &str,
    peer_urls: &str,
) -> Result<Tls, ConfigError> {
    let offer = offer(flags)?;
    let mut automatic = Vec::new();
    let clients = Side {
        cert: &flags.cert_file,
        key: &flags.key_file,
        ca: &flags.trusted_ca_file,
        crl: &flags.client_crl_file,
        names: match list(&flags.client_cert_allowed_hostname) {
            names if names.is_empty() => Names::Any,
            names => Names::Hosts(names),
        },
        from_own_address: false,
        wants_certificates: flags.client_cert_auth,
        automatic: flags.auto_tls,
        urls: client_urls,
        flags: [
            "client-cert-auth",
            "client-cert-allowed-hostname",
            "client-crl-file",
        ],
        directory: "client",
    };
    let clients = clients.listener("--trusted-ca-file", &offer, data_dir, flags, &mut automatic)?;
    let peers = Side {
        cert: &flags.peer_cert_file,
        key: &flags.peer_key_file,
        ca: &flags.peer_trusted_ca_file,
        crl: &flags.peer_crl_file,
        names: peer_names(flags)?,
        from_own_address: !flags.experimental_peer_skip_client_san_verification,
        wants_certificates: flags.peer_client_cert_auth,
        automatic: flags.peer_auto_tls,
        urls: peer_urls,
        flags: ["peer-client-cert-auth", "peer-cert-allowed-cn", "peer-crl-file"],
        directory: "peer",
    };
    let makes_own = automatic.len();
    let peers = peers.listener("--peer-trusted-ca-file", &offer, data_dir, flags, &mut automatic)?;
    let dial = dial(flags, automatic.get(makes_own))?;
    Ok(Tls {
        clients,
        peers,
        dial,
        automatic,
    })
}

impl Side<'_> {
    fn listener(
        self,
        ca_flag: &str,
        offer: &Offer,
        data_dir: &Path,
        flags: &Security,
        automatic: &mut Vec<Automatic>,
    ) -> Result<Option<ListenerTls>, ConfigError> {
        let [auth, names, crl] = self.flags;
        for (flag, wanted) in [
            (auth, self.wants_certificates),
            (names, self.names != Names::Any),
            (crl, self.crl.is_some()),
        ] {
            if wanted && self.ca.is_none() {
                let what = format!("needs {ca_flag} to verify client certificates");
                return refuse(flag, "true", what);
            }
        }
        let server = match (self.cert, self.key) {
            (Some(cert), Some(key)) => ServerTls {
                cert: cert.clone(),
                key: key.clone(),
                // etcd: an authority means that certificates are asked for.
                client_ca: self.ca.clone().map(|ca| (ca, ClientAuth::Required)),
            },
            _ if self.automatic => {
                let dir = data_dir.join("fixtures").join(self.directory);
                let made = Automatic::new(&dir, self.urls, flags.self_signed_cert_validity);
                automatic.push(made.clone());
                made.server
            }
            _ => return Ok(None),
        };
        Ok(Some(ListenerTls {
            server,
            offer: offer.clone(),
            admission: Admission {
                names: self.names,
                crl: self.crl.clone(),
                from_own_address: self.from_own_address,
            },
        }))
    }
}

fn dial(flags: &Security, made: Option<&Automatic>) -> Result<Dial, ConfigError> {
    let explicit = match (&flags.peer_client_cert_file, &flags.peer_client_key_file) {
        (Some(cert), Some(key)) => Some((cert.clone(), key.clone())),
        (None, None) => None,
        (Some(file), None) | (None, Some(file)) => {
            let what = "requires both a certificate and its key";
            return refuse("peer-client-cert-file", &file.display().to_string(), what);
        }
    };
    if let Some(made) = made {
        return Ok(Dial::Unverified {
            own: (made.server.cert.clone(), made.server.key.clone()),
        });
    }
    let served = flags.peer_cert_file.clone().zip(flags.peer_key_file.clone());
    let (ca, own) = (flags.peer_trusted_ca_file.clone(), explicit.or(served));
    if ca.is_none() && own.is_none() {
        return Ok(Dial::Plain);
    }
    Ok(Dial::Verified { ca, own })
}

fn list(text: &str) -> Vec<String> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts.map(str::to_owned).collect()
}

fn peer_names(flags: &Security) -> Result<Names, ConfigError> {
    let (common, hosts) = (
        list(&flags.peer_cert_allowed_cn),
        list(&flags.peer_cert_allowed_hostname),
    );
    match (common.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(Names::Any),
        (false, true) => Ok(Names::Common(common)),
        (true, false) => Ok(Names::Hosts(hosts)),
        (false, false) => refuse(
            "peer-cert-allowed-cn",
            &flags.peer_cert_allowed_cn,
            "cannot be given together with --peer-cert-allowed-hostname",
        ),
    }
}

fn offer(flags: &Security) -> Result<Offer, ConfigError> {
    let version = |flag, text: &str, default| match text {
        "" => Ok(default),
        "TLS1.2" => Ok(2),
        "TLS1.3" => Ok(3),
        _ => refuse(flag, text, "must be TLS1.2 or TLS1.3"),
    };
    let least = version("tls-min-version", &flags.tls_min_version, 2)?;
    let most = version("tls-max-version", &flags.tls_max_version, 3)?;
    if least > most {
        return refuse(
            "tls-min-version",
            &flags.tls_min_version,
            "is above --tls-max-version",
        );
    }
    let mut suites = Vec::new();
    let names = list(&flags.cipher_suites);
    for name in &names {
        // Go has the suites with ChaCha20 under a short name too.
        let long = format!("{name}_SHA256");
        match suite_named(name).or_else(|| suite_named(&long)) {
            Some(suite) => suites.push(suite),
            None if SUITES_NOT_OFFERED.contains(&name.as_str()) => {}
            None => return refuse("cipher-suites", name, "is not a known cipher suite"),
        }
    }
    if !names.is_empty() && (suites.is_empty() || least == 3) {
        let what = if least == 3 {
            "applies only to TLS 1.2, which --tls-min-version disables"
        } else {
            "contains no supported suite: use TLS_ECDHE_*_WITH_AES_*_GCM_* or \
             TLS_ECDHE_*_WITH_CHACHA20_POLY1305_SHA256"
        };
        return refuse("cipher-suites", &flags.cipher_suites, what);
    }
    Ok(Offer {
        suites,
        without_1_2: least == 3,
        without_1_3: most == 2,
    })
}

/// How much work a password's hash takes. What bcrypt does not have is etcd's default, which it warns of.
pub fn bcrypt_cost(asked: u32) -> u32 {
    if BCRYPT_COSTS.contains(&asked) {
        return asked;
    }
    tracing::warn!(
        asked,
        taken = BCRYPT_COST,
        "--bcrypt-cost must be between 4 and 31"
    );
    BCRYPT_COST
}

/// How long a simple token lives without use; etcd takes 0 for its default.
pub fn token_ttl(seconds: u64) -> Duration {
    match seconds {
        0 => TOKEN_TTL,
        seconds => Duration::from_secs(seconds),
    }
}

/// The options of `--auth-token jwt,...`; `None` for simple tokens.
pub fn jwt_options(flags: &Security) -> Result<Option<String>, ConfigError> {
    let text = flags.auth_token.as_str();
    let (kind, options) = text.split_once(',').unwrap_or((text, ""));
    match (kind, options) {
        ("" | "simple", "") => Ok(None),
        ("jwt", options) => Ok(Some(options.to_owned())),
        _ => refuse("auth-token", text, "must be simple, or jwt with its options"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    const PAIR: &str = "--cert-file=/c --key-file=/k --peer-cert-file=/c --peer-key-file=/k";
    const AUTHORITIES: &str = "--trusted-ca-file=/ca --peer-trusted-ca-file=/ca";

    #[test]
    fn trusted_ca_requires_client_certificates() {
        let required = |tls: Option<ListenerTls>| tls.is_some_and(|tls| tls.server.client_ca.is_some());
        let with = config(&format!("{PAIR} {AUTHORITIES}")).unwrap().tls;
        assert!(required(with.clients) && required(with.peers));
        let without = config(PAIR).unwrap().tls;
        assert!(!required(without.clients) && !required(without.peers));
        for flag in [
            "client-cert-auth",
            "peer-client-cert-auth",
            "client-crl-file=/l",
            "peer-crl-file=/l",
            "client-cert-allowed-hostname=a",
            "peer-cert-allowed-cn=a",
            "peer-cert-allowed-hostname=a",
        ] {
            let refused = config(&format!("{PAIR} --{flag}")).unwrap_err().to_string();
            assert!(refused.contains("trusted-ca-file"), "{refused}");
        }
    }

    #[test]
    fn names_and_lists_reach_the_listeners() {
        let line = "--client-cert-allowed-hostname=a,b --peer-cert-allowed-cn=m --client-crl-file=/l";
        let tls = config(&format!("{PAIR} {AUTHORITIES} {line}")).unwrap().tls;
        let (clients, peers) = (tls.clients.unwrap().admission, tls.peers.unwrap().admission);
        assert_eq!(clients.names, Names::Hosts(vec!["a".into(), "b".into()]));
        assert_eq!(clients.crl, Some("/l".into()));
        assert_eq!(peers.names, Names::Common(vec!["m".into()]));
        assert!(peers.from_own_address && !clients.from_own_address);
        let both = "--peer-cert-allowed-cn=m --peer-cert-allowed-hostname=h";
        assert!(config(&format!("{PAIR} {AUTHORITIES} {both}")).is_err());
    }

    #[test]
    fn suites_and_versions_are_gos() {
        let offer =
            |line: &str| config(&format!("{PAIR} {line}")).map(|config| config.tls.clients.unwrap().offer);
        assert_eq!(offer("").unwrap(), Offer::default());
        let new = offer("--tls-min-version=TLS1.3").unwrap();
        assert!(new.without_1_2 && !new.without_1_3);
        let old = offer("--tls-max-version=TLS1.2").unwrap();
        assert!(old.without_1_3 && !old.without_1_2);
        let chosen = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
        let suites = offer(&format!("--cipher-suites={chosen}")).unwrap().suites;
        assert_eq!(suites.len(), 2);
        for (line, part) in [
            ("--cipher-suites=TLS_NULL", "not a known cipher suite"),
            (
                "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA",
                "no supported suite",
            ),
            ("--tls-min-version=TLS1.1", "must be TLS1.2 or TLS1.3"),
            ("--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "above"),
            (
                "--tls-min-version=TLS1.3 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
                "disables",
            ),
        ] {
            let refused = offer(line).unwrap_err().to_string();
            assert!(refused.contains(part), "{line}: {refused}");
        }
    }

    #[test]
    fn auto_tls_substitutes_for_certificate_files() {
        let tls = config("--data-dir=/d --auto-tls --peer-auto-tls").unwrap().tls;
        assert_eq!(tls.automatic.len(), 2);
        let made = Path::new("/d/fixtures/peer/cert.pem");
        assert_eq!(tls.peers.unwrap().server.cert, made);
        assert!(matches!(tls.dial, Dial::Unverified { own } if own.0 == made));
        let given = config(&format!("{PAIR} {AUTHORITIES} --auto-tls --peer-auto-tls"))
            .unwrap()
            .tls;
        assert!(given.automatic.is_empty() && matches!(given.dial, Dial::Verified { .. }));
        let apart = "--peer-client-cert-file=/pc --peer-client-key-file=/pk";
        let apart = config(&format!("{PAIR} {AUTHORITIES} {apart}")).unwrap().tls.dial;
        assert!(matches!(apart, Dial::Verified { own: Some(own), .. } if own.0 == Path::new("/pc")));
        assert!(config("--peer-client-cert-file=/pc").is_err());
    }

    #[test]
    fn peer_ca_defaults_to_system_roots() {
        let dial = |line: &str| config(line).unwrap().tls.dial;
        assert!(matches!(dial(""), Dial::Plain));
        assert!(matches!(
            dial(PAIR),
            Dial::Verified {
                ca: None,
                own: Some(_)
            }
        ));
        assert!(matches!(
            dial(AUTHORITIES),
            Dial::Verified {
                ca: Some(_),
                own: None
            }
        ));
    }

    #[test]
    fn values_out_of_range_are_etcds_defaults() {
        let cost = |cost: &str| config(&format!("--bcrypt-cost={cost}")).unwrap().bcrypt_cost;
        assert_eq!(
            ["0", "3", "4", "31", "32", "100"].map(cost),
            [10, 10, 4, 31, 10, 10]
        );
        let ttl = |ttl: &str| {
            let config = config(&format!("--auth-token-ttl={ttl}")).unwrap();
            config.options.token_ttl.as_secs()
        };
        assert_eq!(["0", "1"].map(ttl), [300, 1]);
    }

    #[test]
    fn tokens_are_simple_or_signed() {
        let jwt = |token: &str| config(&format!("--auth-token={token}")).map(|config| config.jwt);
        assert_eq!(jwt("simple").unwrap(), None);
        assert_eq!(
            jwt("jwt,sign-method=RS256").unwrap().unwrap(),
            "sign-method=RS256"
        );
        assert!(jwt("none").is_err());
    }
}
