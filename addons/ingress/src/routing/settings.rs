//! Cluster-wide settings, from ConfigMap `kube-system/keelson-ingress`.

pub mod acme;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::Key;
use keelson_controller::Note;
use keelson_machinery::names::{is_dns1123_label, is_dns1123_subdomain};
use keelson_machinery::time::parse_std_duration;

use super::options::Options;
use super::reservations::{ANY, Reservations};
use super::values::{OptionError, boolean, networks};
use crate::limits::{HOST_HOLD_DEFAULT, HOST_HOLD_MAX, LIMIT_FACTOR_MAX};

const COMPATIBILITY: &str = "compatibility";
const RESERVED_DOMAINS: &str = "reserved-domains";
const TRUSTED_PROXIES: &str = "trusted-proxies";
const PROXY_PROTOCOL: &str = "use-proxy-protocol";
const HOSTLESS_NAMESPACES: &str = "hostless-namespaces";

#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The options of an Ingress without annotations.
    pub defaults: Options,
    /// Peers whose `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Arc<[IpNet]>,
    /// Those peers start each connection with a PROXY protocol header.
    pub proxy_protocol: bool,
    pub default_certificate: Option<Key>,
    pub access_log: bool,
    pub reservations: Reservations,
    /// If set, the only namespaces that serve unlisted hosts.
    pub hostless_namespaces: Option<BTreeSet<String>>,
    /// Namespaces that may answer ACME challenges for any host.
    pub solver_namespaces: BTreeSet<String>,
    /// Where Ingresses with the option `acme` get their certificates.
    pub acme_issuer: Option<acme::Issuer>,
    /// How long a namespace keeps a host that it no longer names.
    pub host_hold: Duration,
    limit_factors: BTreeMap<String, usize>,
}

impl Settings {
    /// An invalid key keeps its default, unless it protects something: then it closes what it protects.
    pub fn read(map: &ConfigMap, warnings: &mut Vec<Note>) -> Self {
        let mut settings = Self {
            host_hold: HOST_HOLD_DEFAULT,
            ..Self::default()
        };
        // kubectl stores a file that is not UTF-8 as binary data.
        let binary = map.binary_data.iter().flatten().map(|(key, _)| (key, "\u{fffd}"));
        let text = map
            .data
            .iter()
            .flatten()
            .map(|(key, value)| (key, value.as_str()));
        let mut entries = Vec::from_iter(text.chain(binary));
        // It selects the defaults that the other keys change.
        entries.sort_by_key(|(key, _)| *key != COMPATIBILITY);
        for (key, value) in entries {
            let value = value.trim_start_matches('\u{feff}').trim();
            let (error, effect) = match settings.set(key, value) {
                Ok(()) => continue,
                Err(error) if key == RESERVED_DOMAINS => {
                    (error, "only hosts that already have an owner are served")
                }
                Err(error) if key == HOSTLESS_NAMESPACES => (error, "unlisted hosts are not served"),
                // Address lists would otherwise see the proxy as the client.
                Err(error) if key == TRUSTED_PROXIES && settings.defaults.fail(key, value, &error) => {
                    (error, "all requests get 403")
                }
                Err(OptionError::Unsupported) => match settings.defaults.set(key, value) {
                    Ok(()) => continue,
                    Err(error) if settings.defaults.fail(key, value, &error) => {
                        (error, "all requests get 403")
                    }
                    Err(error) => (error, "it is ignored"),
                },
                Err(error) => (error, "it is ignored"),
            };
            warnings.push(Note::warning(
                map,
                "InvalidSetting",
                format!("{key} {error}; {effect}"),
            ));
        }
        if settings.proxy_protocol && settings.trusted_proxies.is_empty() {
            let message = format!(
                "{PROXY_PROTOCOL} {}; it is ignored",
                OptionError::Needs(TRUSTED_PROXIES)
            );
            warnings.push(Note::warning(map, "InvalidSetting", message));
        }
        settings
    }

    /// How much longer a released host stays with its namespace.
    pub fn hold_left(&self, released: Timestamp, now: Timestamp) -> Duration {
        self.host_hold
            .saturating_sub(now.duration_since(released).try_into().unwrap_or_default())
    }

    /// What a namespace's limits are multiplied by.
    pub fn limit_factor(&self, namespace: &str) -> usize {
        let factor = self.limit_factors.get(namespace).or(self.limit_factors.get(ANY));
        factor.copied().unwrap_or(1)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), OptionError> {
        match key {
            TRUSTED_PROXIES => self.trusted_proxies = networks(value)?,
            PROXY_PROTOCOL => self.proxy_protocol = boolean(value)?,
            COMPATIBILITY => {
                self.defaults = match value {
                    "keelson" => Options::default(),
                    "ingress-nginx" => Options::of_nginx(),
                    _ => return Err(OptionError::Invalid("keelson or ingress-nginx")),
                }
            }
            "access-log" => self.access_log = boolean(value)?,
            "default-ssl-certificate" => {
                let (namespace, name) = value
                    .split_once('/')
                    .ok_or(OptionError::Invalid("NAMESPACE/SECRET"))?;
                self.default_certificate = Some(Key::new(namespace, name));
            }
            RESERVED_DOMAINS => self.reserve(value)?,
            HOSTLESS_NAMESPACES => {
                self.hostless_namespaces = Some(BTreeSet::new());
                self.hostless_namespaces = Some(namespaces(value)?);
            }
            "acme-solver-namespaces" => self.solver_namespaces = namespaces(value)?,
            acme::SETTING => self.acme_issuer = Some(acme::Issuer::parse(value)?),
            "host-hold" => {
                let hold = parse_std_duration(value)
                    .ok()
                    .filter(|hold| *hold <= HOST_HOLD_MAX);
                self.host_hold = hold.ok_or(OptionError::Invalid("a duration from 0s to 720h"))?;
            }
            "namespace-limit-factors" => {
                let factors: Option<_> = lines(value).map(limit_factor).collect();
                self.limit_factors =
                    factors.ok_or(OptionError::Invalid("lines of NAMESPACE=FACTOR, from 1 to 100"))?;
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    /// The valid lines apply even if another is invalid.
    fn reserve(&mut self, value: &str) -> Result<(), OptionError> {
        for line in lines(value) {
            match reservation(line) {
                Some((domain, namespaces)) => self
                    .reservations
                    .domains
                    .entry(domain)
                    .or_default()
                    .extend(namespaces),
                None => self.reservations.incomplete = true,
            }
        }
        match self.reservations.incomplete {
            true => Err(OptionError::Invalid("lines of DOMAIN=NAMESPACE,NAMESPACE")),
            false => Ok(()),
        }
    }
}

/// The entries of a list with one on each line, or with semicolons between them. `#` starts a comment.
fn lines(value: &str) -> impl Iterator<Item = &str> {
    let lines = value
        .split(['\n', '\r'])
        .filter_map(|line| line.split('#').next());
    lines
        .flat_map(|line| line.split(';'))
        .map(str::trim)
        .filter(|line| !line.is_empty())
}

fn namespaces(value: &str) -> Result<BTreeSet<String>, OptionError> {
    let names = value.split(',').flat_map(str::split_whitespace);
    let names: Option<_> = names
        .map(|name| is_dns1123_label(name).is_empty().then(|| name.to_owned()))
        .collect();
    names.ok_or(OptionError::Invalid("a comma-separated list of namespaces"))
}

fn reservation(line: &str) -> Option<(String, BTreeSet<String>)> {
    let (domain, list) = line.split_once('=')?;
    let domain = domain
        .trim()
        .trim_start_matches("*.")
        .trim_end_matches('.')
        .to_ascii_lowercase();
    let namespaces = match list.trim() {
        ANY => BTreeSet::from([ANY.to_owned()]),
        list => namespaces(list).ok().filter(|names| !names.is_empty())?,
    };
    (domain == ANY || is_dns1123_subdomain(&domain).is_empty()).then_some((domain, namespaces))
}

fn limit_factor(line: &str) -> Option<(String, usize)> {
    let (namespace, factor) = line.split_once('=')?;
    let (namespace, factor) = (namespace.trim(), factor.trim().parse().ok()?);
    let is_valid = namespace == ANY || is_dns1123_label(namespace).is_empty();
    (is_valid && (1..=LIMIT_FACTOR_MAX).contains(&factor)).then(|| (namespace.to_owned(), factor))
}
