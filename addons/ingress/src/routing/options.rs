//! Per-Ingress options, read from annotations.
//!
//! Invariant: a protection is either enforced or blocks the Ingress.

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_controller::Note;
use kube::ResourceExt;

use super::backend::Protocol;
use super::ownership::SHARE_ANNOTATION;
use super::protection::{Block, block_for, is_controller_annotation};
use super::rewrite::{Redirect, Rewrite};
use super::snippet::{HeaderChange, Snippet};
use super::values::{OptionError, boolean, networks, number, size};
use crate::limits::{BURST_MULTIPLIER_DEFAULT, GUESTS_MAX, READ_TIMEOUT_DEFAULT};

/// The prefixes under which options are read.
const OWN_PREFIXES: [&str; 3] = [
    "ingress.keelson.io",
    "nginx.ingress.kubernetes.io",
    "ingress.kubernetes.io",
];
const ALLOWLIST: &str = "allowlist-source-range";
const DENYLIST: &str = "denylist-source-range";
/// The options whose default is safe to use in place of an invalid value.
const UNPROTECTIVE: &[&str] = &[
    "acme",
    "proxy-read-timeout",
    "limit-allowlist",
    "permanent-redirect-code",
    "temporal-redirect-code",
];

#[derive(Clone, Debug)]
pub struct Options {
    pub ssl_redirect: bool,
    pub force_ssl_redirect: bool,
    /// Overrides the Service port's `appProtocol`.
    pub protocol: Option<Protocol>,
    pub read_timeout: Duration,
    pub body_bytes_max: u64,
    pub use_regex: bool,
    /// The TLS Secrets are to be issued by the cluster's ACME directory.
    pub acme: bool,
    pub rewrite: Option<Arc<Rewrite>>,
    /// The temporary one, which takes precedence, and the permanent one.
    pub redirects: [Redirect; 2],
    pub rate: RateLimits,
    pub response_headers: Arc<[HeaderChange]>,
    pub block: Option<Block>,
    allowed: Arc<[IpNet]>,
    denied: Arc<[IpNet]>,
}

/// For each client address. 0 means no limit.
#[derive(Clone, Debug, Default)]
pub struct RateLimits {
    pub per_second: u32,
    pub per_minute: u32,
    /// A client may be ahead of a rate by this many seconds or minutes.
    pub burst_multiplier: u32,
    pub in_progress: u32,
    exempt: Arc<[IpNet]>,
}

impl RateLimits {
    pub fn apply_to(&self, client: IpAddr) -> bool {
        [self.per_second, self.per_minute, self.in_progress] != [0; 3] && !is_listed(&self.exempt, client)
    }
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
            acme: false,
            rewrite: None,
            redirects: [StatusCode::FOUND, StatusCode::MOVED_PERMANENTLY].map(Redirect::unset),
            rate: RateLimits {
                burst_multiplier: BURST_MULTIPLIER_DEFAULT,
                ..RateLimits::default()
            },
            response_headers: Arc::default(),
            block: None,
            allowed: Arc::default(),
            denied: Arc::default(),
        }
    }
}

impl Options {
    /// Applies the annotations of `ingress`. Warnings never quote a value, which may be a credential.
    pub fn annotated(mut self, ingress: &Ingress, warnings: &mut Vec<Note>) -> Self {
        let (mut ignored, mut blocking) = (Vec::new(), Vec::new());
        let (mut address_lists, mut requires_https) = (HashMap::new(), false);
        for (key, value) in ingress
            .annotations()
            .iter()
            .filter(|(key, _)| is_controller_annotation(key))
        {
            let value = value.trim();
            let (prefix, name) = key.split_once('/').unwrap_or(("", key));
            let outcome = match canonical(name) {
                _ if key == SHARE_ANNOTATION && value.split(',').nth(GUESTS_MAX).is_some() => {
                    Err(OptionError::TooManyGuests)
                }
                _ if key == SHARE_ANNOTATION || key == "kubernetes.io/ingress.class" => Ok(()),
                name if !OWN_PREFIXES.contains(&prefix) || name == "allow-http" => self
                    .translate(name, value)
                    .map(|required| requires_https |= required),
                ALLOWLIST if value.is_empty() => {
                    Err(OptionError::Invalid("a list with at least one address"))
                }
                name @ (ALLOWLIST | DENYLIST) if *address_lists.entry(name).or_insert(value) != value => {
                    Err(OptionError::Contradiction)
                }
                name => self.set(name, value),
            };
            if let Err(error) = outcome {
                let list = match self.fail(key, value, &error) {
                    true => &mut blocking,
                    false => &mut ignored,
                };
                list.push(format!("{key} {error}"));
            }
        }
        self.force_ssl_redirect |= requires_https;
        if !ignored.is_empty() {
            warnings.push(Note::warning(ingress, "AnnotationIgnored", ignored.join("; ")));
        }
        if !blocking.is_empty() {
            let message = format!(
                "Requests get 403 because an annotation that may protect the backend cannot be enforced: {}",
                blocking.join("; ")
            );
            warnings.push(Note::warning(ingress, "AccessBlocked", message));
        }
        self
    }

    /// Takes the consequence of an annotation or setting that cannot be applied. Returns whether it blocks requests.
    pub fn fail(&mut self, key: &str, value: &str, error: &OptionError) -> bool {
        let name = canonical(key.rsplit('/').next().unwrap_or(key));
        let block = match error {
            OptionError::Unsupported => block_for(key, value),
            OptionError::TooManyGuests | OptionError::HeaderVariables => None,
            // Templates leave empty what is unset.
            _ if UNPROTECTIVE.contains(&name) || value.is_empty() && name != ALLOWLIST => None,
            _ => Some(Block::Paths),
        };
        // The block must cover the requests that the paths were meant to match.
        self.use_regex |= block.is_some() && (name.contains("regex") || name == "rewrite-target");
        self.block = self.block.max(block);
        block.is_some()
    }

    /// Applies another controller's annotation that has an equivalent here. Returns whether it requires HTTPS.
    fn translate(&mut self, name: &str, value: &str) -> Result<bool, OptionError> {
        match name {
            "ingress.allow-http" | "allow-http" => return boolean(value).map(|allowed| !allowed),
            "router.entrypoints" => match value.replace(' ', "").as_str() {
                "websecure" => return Ok(true),
                "web" | "web,websecure" | "websecure,web" => self.ssl_redirect = false,
                _ => return Err(OptionError::Invalid("web, websecure or both")),
            },
            "router.tls" | "ssl-redirect" | "force-ssl-redirect" | "redirect-to-https" | "http-to-https" => {
                // Some name the port.
                return Ok(value == "443" || boolean(value)?);
            }
            "force-https" => return Ok(value == "enabled" || (value != "disabled" && boolean(value)?)),
            "client-max-body-size" | "proxy-body-size" => {
                self.body_bytes_max = self.body_bytes_max.min(size(value)?)
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(false)
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        match canonical(name) {
            "ssl-redirect" => self.ssl_redirect = boolean(value)?,
            "force-ssl-redirect" => self.force_ssl_redirect = boolean(value)?,
            "acme" => self.acme = boolean(value)?,
            "use-regex" => self.use_regex = boolean(value)?,
            ALLOWLIST => self.allowed = networks(value)?,
            DENYLIST if value.is_empty() => {}
            DENYLIST => self.denied = networks(value)?,
            "rewrite-target" => self.rewrite = Some(Arc::new(Rewrite::parse(value)?)),
            "temporal-redirect" => self.redirects[0].set_url(value)?,
            "temporal-redirect-code" => self.redirects[0].set_status(value)?,
            "permanent-redirect" => self.redirects[1].set_url(value)?,
            "permanent-redirect-code" => self.redirects[1].set_status(value)?,
            "proxy-body-size" => self.body_bytes_max = size(value)?,
            "limit-rps" => self.rate.per_second = number(value)?,
            "limit-rpm" => self.rate.per_minute = number(value)?,
            "limit-burst-multiplier" => self.rate.burst_multiplier = number(value)?,
            "limit-connections" => self.rate.in_progress = number(value)?,
            "limit-allowlist" => self.rate.exempt = networks(value)?,
            "proxy-read-timeout" => {
                let seconds = value.trim_end_matches('s').parse::<NonZeroU32>();
                let seconds = seconds.map_err(|_| OptionError::Invalid("a positive number of seconds"))?;
                self.read_timeout = Duration::from_secs(seconds.get().into());
            }
            "backend-protocol" if value.eq_ignore_ascii_case("auto_http") => self.protocol = None,
            "backend-protocol" => {
                let protocol = Protocol::named(value)
                    .ok_or(OptionError::Invalid("HTTP, HTTPS, AUTO_HTTP, GRPC or GRPCS"))?;
                self.protocol = Some(protocol);
            }
            "configuration-snippet" => {
                let snippet = Snippet::parse(value)
                    .ok_or(OptionError::Invalid("limited to add_header and more_set_headers"))?;
                self.response_headers = snippet.changes.into();
                if snippet.has_variables {
                    return Err(OptionError::HeaderVariables);
                }
            }
            _ => return Err(OptionError::Unsupported),
        }
        Ok(())
    }

    pub fn admits(&self, client: IpAddr) -> bool {
        (self.allowed.is_empty() || is_listed(&self.allowed, client)) && !is_listed(&self.denied, client)
    }
}

fn canonical(name: &str) -> &str {
    match name {
        "whitelist-source-range" => ALLOWLIST,
        "limit-whitelist" => "limit-allowlist",
        name => name,
    }
}

fn is_listed(networks: &[IpNet], client: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&client))
}
