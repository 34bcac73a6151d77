//! Per-Ingress options, read from annotations.
//!
//! Invariant: an access restriction is either enforced or blocks the Ingress.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_controller::Note;
use kube::ResourceExt;

use super::backend::Protocol;
use super::ownership::SHARE_ANNOTATION;
use crate::limits::{GUESTS_MAX, READ_TIMEOUT_DEFAULT};

/// The prefixes under which options are read.
const OWN_PREFIXES: [&str; 3] = [
    "ingress.keelson.io",
    "nginx.ingress.kubernetes.io",
    "ingress.kubernetes.io",
];
/// Parts of the annotation prefixes of ingress controllers.
const CONTROLLERS: &[&str] = &[
    "ingress.",
    "nginx.",
    "traefik.",
    "haproxy",
    "konghq.com",
    "projectcontour.io",
    "apisix",
    "zalando.org",
    "higress.io",
    "f5.com",
    "gke.io",
    "getambassador.io",
];
/// Parts of annotation names that restrict access, or that refer to configuration which may.
const RESTRICTIONS: &[&str] = &[
    "auth",
    "jwt",
    "oidc",
    "whitelist",
    "allow",
    "blacklist",
    "blocklist",
    "deny",
    "source-range",
    "cidrs",
    "security",
    "waf",
    "owasp",
    "protect",
    "snippet",
    "middleware",
    "plugin",
    "polic",
    "skipper-",
    "config-backend",
    "private",
];
/// The same for restrictions that apply to a whole host.
const HOST_RESTRICTIONS: &[&str] = &[
    "auth-tls",
    "server-snippet",
    "tls.options",
    "client-ca",
    "passthrough",
];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OptionError {
    #[error("is not supported")]
    Unsupported,
    #[error("must be {0}")]
    Invalid(&'static str),
    #[error("counts only up to namespace number {GUESTS_MAX}")]
    TooManyGuests,
}

/// What an unenforceable restriction blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Block {
    Paths,
    Hosts,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub ssl_redirect: bool,
    pub force_ssl_redirect: bool,
    /// Overrides the Service port's `appProtocol`.
    pub protocol: Option<Protocol>,
    pub read_timeout: Duration,
    pub body_bytes_max: u64,
    pub use_regex: bool,
    /// With groups written as `${1}`.
    pub rewrite_target: Option<String>,
    pub block: Option<Block>,
    allowed: Vec<IpNet>,
    denied: Vec<IpNet>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            ssl_redirect: true,
            force_ssl_redirect: false,
            protocol: None,
            read_timeout: READ_TIMEOUT_DEFAULT,
            body_bytes_max: u64::MAX,
            use_regex: false,
            rewrite_target: None,
            block: None,
            allowed: Vec::new(),
            denied: Vec::new(),
        }
    }
}

impl Options {
    /// Applies the annotations of `ingress`. Warnings never quote a value, which may be a credential.
    pub fn annotated(mut self, ingress: &Ingress, warnings: &mut Vec<Note>) -> Self {
        let (mut ignored, mut blocking) = (Vec::new(), Vec::new());
        for (key, value) in ingress.annotations() {
            let Err(error) = self.annotate(key, value.trim()) else {
                continue;
            };
            let block = block_for(key, value.trim());
            self.block = self.block.max(block);
            let list = if block.is_some() {
                &mut blocking
            } else {
                &mut ignored
            };
            list.push(format!("{key} {error}"));
        }
        if !ignored.is_empty() {
            warnings.push(Note::warning(ingress, "AnnotationIgnored", ignored.join("; ")));
        }
        if !blocking.is_empty() {
            let message = format!(
                "Requests get 403 because an annotation that may restrict access cannot be enforced: {}",
                blocking.join("; ")
            );
            warnings.push(Note::warning(ingress, "AccessBlocked", message));
        }
        self
    }

    fn annotate(&mut self, key: &str, value: &str) -> Result<(), OptionError> {
        match key.split_once('/').unwrap_or((key, "")) {
            _ if key == SHARE_ANNOTATION && value.split(',').nth(GUESTS_MAX).is_some() => {
                return Err(OptionError::TooManyGuests);
            }
            _ if key == SHARE_ANNOTATION => {}
            (prefix, name) if OWN_PREFIXES.contains(&prefix) => self.set(name, value)?,
            ("kubernetes.io", "ingress.allow-http") => self.force_ssl_redirect |= !boolean(value)?,
            ("traefik.ingress.kubernetes.io", "router.entrypoints") => {
                match value.replace(' ', "").as_str() {
                    "websecure" => self.force_ssl_redirect = true,
                    "web" | "web,websecure" | "websecure,web" => self.ssl_redirect = false,
                    _ => return Err(OptionError::Invalid("web, websecure or both")),
                }
            }
            (prefix, _) if CONTROLLERS.iter().any(|part| prefix.contains(part)) => {
                return Err(OptionError::Unsupported);
            }
            _ => {}
        }
        Ok(())
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match name {
            "ssl-redirect" => self.ssl_redirect = boolean(value)?,
            "force-ssl-redirect" => self.force_ssl_redirect = boolean(value)?,
            "use-regex" => self.use_regex = boolean(value)?,
            "allowlist-source-range" | "whitelist-source-range" => self.allowed = networks(value)?,
            "denylist-source-range" => self.denied = networks(value)?,
            "rewrite-target" => self.rewrite_target = Some(template(value)?),
            "proxy-body-size" => {
                self.body_bytes_max = size(value).ok_or(OptionError::Invalid("a size such as 8m"))?
            }
            "proxy-read-timeout" => {
                let seconds = value.trim_end_matches('s').parse::<NonZeroU32>();
                let seconds = seconds.map_err(|_| OptionError::Invalid("a positive number of seconds"))?;
                self.read_timeout = Duration::from_secs(seconds.get().into());
            }
            "backend-protocol" => {
                self.protocol =
                    Some(Protocol::named(value).ok_or(OptionError::Invalid("HTTP, HTTPS, GRPC or GRPCS"))?);
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    pub fn admits(&self, client: IpAddr) -> bool {
        let listed = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&client));
        (self.allowed.is_empty() || listed(&self.allowed)) && !listed(&self.denied)
    }
}

/// Whether an annotation is addressed to an ingress controller.
pub fn is_controller_annotation(key: &str) -> bool {
    let prefix = key.split('/').next().unwrap_or(key);
    key.starts_with("kubernetes.io/ingress.") || CONTROLLERS.iter().any(|part| prefix.contains(part))
}

/// Whether an annotation of `ingress` may keep some clients out.
pub fn restricts_access(ingress: &Ingress) -> bool {
    let mut annotations = ingress.annotations().iter();
    annotations.any(|(key, value)| is_controller_annotation(key) && block_for(key, value.trim()).is_some())
}

/// What must be blocked when this annotation or setting cannot be applied.
pub fn block_for(key: &str, value: &str) -> Option<Block> {
    let name = key.rsplit('/').next().unwrap_or(key).to_ascii_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    if matches!(value, "" | "false" | "off") || has(&["cors", "ssl-policy", "affinity"]) {
        return None;
    }
    if has(HOST_RESTRICTIONS) {
        return Some(Block::Hosts);
    }
    // Entry points and schemes keep an Ingress off the public listeners.
    (has(RESTRICTIONS) || has(&["entrypoints"]) || value == "internal").then_some(Block::Paths)
}

pub fn boolean(value: &str) -> Result<bool, OptionError> {
    value
        .to_ascii_lowercase()
        .parse()
        .map_err(|_| OptionError::Invalid("true or false"))
}

pub fn networks(value: &str) -> Result<Vec<IpNet>, OptionError> {
    let items = value.split(',').flat_map(str::split_whitespace);
    items
        .map(|item| item.parse().or_else(|_| item.parse::<IpAddr>().map(IpNet::from)))
        .collect::<Result<_, _>>()
        .map_err(|_| OptionError::Invalid("a comma-separated list of addresses and CIDRs"))
}

/// nginx's size syntax, in which 0 means no limit.
fn size(value: &str) -> Option<u64> {
    let digits = value.trim_end_matches(char::is_alphabetic);
    let unit = ["", "k", "m", "g"]
        .iter()
        .position(|unit| unit.eq_ignore_ascii_case(&value[digits.len()..]))?;
    match digits.parse().ok()? {
        0u64 => Some(u64::MAX),
        number => number.checked_mul(1 << (10 * unit)),
    }
}

fn template(value: &str) -> Result<String, OptionError> {
    let only_groups = value
        .split('$')
        .skip(1)
        .all(|rest| matches!(rest.as_bytes(), [b'1'..=b'9', ..]));
    if !only_groups || !value.starts_with(['/', '$']) || value.contains('?') {
        return Err(OptionError::Invalid("a path, optionally with $1 to $9"));
    }
    Ok((1..=9).fold(value.to_owned(), |text, group| {
        text.replace(&format!("${group}"), &format!("${{{group}}}"))
    }))
}
