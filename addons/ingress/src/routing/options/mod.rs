//! The options of an Ingress or a route, read from annotations.
//!
//! Invariant: a protection is either enforced or blocks the object.

pub mod affinity;
pub mod canary;
mod compression;
mod hsts;
pub mod login;
mod pattern;
pub mod secrets;
pub mod tls;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode};
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_controller::Note;
use kube::ResourceExt;

use super::backend::Protocol;
use super::cors::Cors;
use super::expression::{Expression, ExpressionError};
use super::hosts::{ALIAS_ANNOTATIONS, namespace, parse_aliases};
use super::nginx;
use super::ownership::SHARE_ANNOTATION;
use super::protection::{Block, block_for, is_controller_annotation, is_restriction};
use super::rewrite::{Redirect, Rewrite};
use super::snippet::{HeaderChange, Snippet};
use super::template::Template;
use super::values::{OptionError, boolean, header_value, networks, number, seconds, size, switch};
use crate::limits::{
    BURST_MULTIPLIER_DEFAULT, CONNECT_TIMEOUT, GUESTS_MAX, NGINX_BODY_BYTES_MAX, READ_TIMEOUT_DEFAULT,
};
use affinity::Affinity;
use canary::Canary;
use compression::Compression;
use hsts::Hsts;
use login::Login;
use secrets::Reference;
use tls::{BackendTls, ClientAuth};

/// The prefixes under which options are read.
const OWN_PREFIXES: [&str; 3] = [
    "ingress.keelson.io",
    "nginx.ingress.kubernetes.io",
    "ingress.kubernetes.io",
];
const ALLOWLIST: &str = "allowlist-source-range";
const DENYLIST: &str = "denylist-source-range";
/// The starts of the options whose default is safe to use in place of an invalid value.
const UNPROTECTIVE: &[&str] = &[
    "acme",
    "affinity",
    "app-root",
    "auth-realm",
    "canary",
    "cors-",
    "enable-cors",
    "enable-underscores-in-headers",
    "from-to-www-redirect",
    "generate-request-id",
    "gzip-",
    "hsts",
    "limit-allowlist",
    "permanent-redirect-code",
    "proxy-connect-timeout",
    "proxy-read-timeout",
    "proxy-request-buffering",
    "proxy-send-timeout",
    "proxy-ssl-name",
    "proxy-ssl-server-name",
    "satisfy",
    "server-alias",
    "session-cookie-",
    "temporal-redirect-code",
    "upstream-",
    "use-gzip",
    "x-forwarded-prefix",
];

#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    pub ssl_redirect: bool,
    pub force_ssl_redirect: bool,
    /// Overrides the Service port's `appProtocol`.
    pub protocol: Option<Protocol>,
    pub read_timeout: Duration,
    /// Replaces `read_timeout` while the request body is sent.
    pub send_timeout: Option<Duration>,
    pub connect_timeout: Duration,
    pub body_bytes_max: u64,
    pub use_regex: bool,
    /// The TLS Secrets are to be issued by the cluster's ACME directory.
    pub acme: bool,
    pub rewrite: Option<Arc<Rewrite>>,
    /// The temporary one, which takes precedence, and the permanent one.
    pub redirects: [Redirect; 2],
    pub rate: RateLimits,
    pub response_headers: Arc<[HeaderChange]>,
    pub app_root: Option<HeaderValue>,
    pub www_redirect: bool,
    pub upstream_host: Option<Arc<Template>>,
    pub forwarded_prefix: Option<HeaderValue>,
    pub passthrough: bool,
    /// The setting `compatibility` selects the behaviour of ingress-nginx.
    pub like_nginx: bool,
    pub hsts: Hsts,
    pub generates_request_id: bool,
    pub allows_underscores: bool,
    /// A body of unknown length is read before it is sent on.
    pub buffers_requests: bool,
    /// An annotation is ignored that clients or the backend may depend on.
    pub is_incomplete: bool,
    // Ingresses share these groups with the defaults until they change them.
    pub affinity: Arc<Affinity>,
    pub backend_tls: Arc<BackendTls>,
    pub canary: Arc<Canary>,
    pub client_auth: Arc<ClientAuth>,
    pub compression: Arc<Compression>,
    pub cors: Arc<Cors>,
    pub login: Arc<Login>,
    pub block: Option<Block>,
    allowed: Arc<[IpNet]>,
    denied: Arc<[IpNet]>,
}

/// For each client address. 0 means no limit.
#[derive(Clone, Debug, Default, PartialEq)]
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
            send_timeout: None,
            connect_timeout: CONNECT_TIMEOUT,
            app_root: None,
            www_redirect: false,
            upstream_host: None,
            forwarded_prefix: None,
            passthrough: false,
            like_nginx: false,
            hsts: Hsts::default(),
            generates_request_id: false,
            allows_underscores: true,
            buffers_requests: false,
            is_incomplete: false,
            affinity: Arc::default(),
            backend_tls: Arc::default(),
            canary: Arc::default(),
            client_auth: Arc::default(),
            compression: Arc::default(),
            cors: Arc::default(),
            login: Arc::default(),
            block: None,
            allowed: Arc::default(),
            denied: Arc::default(),
        }
    }
}

impl Options {
    /// The defaults of ingress-nginx.
    pub(crate) fn of_nginx() -> Self {
        let mut options = Self {
            like_nginx: true,
            generates_request_id: true,
            allows_underscores: false,
            buffers_requests: true,
            body_bytes_max: NGINX_BODY_BYTES_MAX,
            ..Self::default()
        };
        options.hsts.enabled = true;
        options
    }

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
                _ if ALIAS_ANNOTATIONS.contains(&key.as_str()) => {
                    parse_aliases(value).try_for_each(|alias| {
                        alias
                            .map(drop)
                            .ok_or(OptionError::Invalid("a list of host names"))
                    })
                }
                _ if self.is_obsolete(key, value) => Err(OptionError::Obsolete),
                name if !OWN_PREFIXES.contains(&prefix) || name == "allow-http" => self
                    .translate(name, value)
                    .map(|required| requires_https |= required),
                name => self.set_annotation(name, value, &mut address_lists),
            };
            match outcome {
                Ok(()) => {}
                Err(error) if self.fail(key, value, &error) => blocking.push(format!("{key} {error}")),
                Err(error)
                    if error != OptionError::Obsolete
                        && OWN_PREFIXES.contains(&prefix)
                        && self.needs(name, value) =>
                {
                    self.is_incomplete = true;
                    ignored.push(format!("{key} {error}, so the site may not work as intended"));
                }
                Err(error) => ignored.push(format!("{key} {error}")),
            }
        }
        self.force_ssl_redirect |= requires_https;
        if let Err((name, error)) = self.complete(namespace(ingress)) {
            self.fail(name, "on", &error);
            blocking.push(format!("{name} {error}"));
        }
        warnings
            .extend(problems(&ignored, &blocking).map(|(reason, text)| Note::warning(ingress, reason, text)));
        self
    }

    /// `address_lists` has those that the object's other annotations have set.
    pub(crate) fn set_annotation<'a>(
        &mut self,
        name: &'a str,
        value: &'a str,
        address_lists: &mut HashMap<&'a str, &'a str>,
    ) -> Result<(), OptionError> {
        match canonical(name) {
            ALLOWLIST if value.is_empty() => Err(OptionError::Invalid("a list with at least one address")),
            name @ (ALLOWLIST | DENYLIST) if *address_lists.entry(name).or_insert(value) != value => {
                Err(OptionError::Contradiction)
            }
            name => self.set(name, value),
        }
    }

    /// Whether ingress-nginx ignores the annotation. A restriction of access is enforced all the same.
    fn is_obsolete(&self, key: &str, value: &str) -> bool {
        key == "nginx.ingress.kubernetes.io/secure-backends"
            || self.like_nginx && key.starts_with("ingress.kubernetes.io/") && !is_restriction(key, value)
    }

    /// Whether clients or the backend may notice that this annotation is ignored.
    fn needs(&self, name: &str, value: &str) -> bool {
        !nginx::is_dispensable(name, value) || name == "enable-global-auth" && self.login.url.is_some()
    }

    /// Checks the options against each other, and binds their references to `namespace`. The error names the one at fault.
    pub(crate) fn complete(&mut self, namespace: &str) -> Result<(), (&'static str, OptionError)> {
        if self.client_auth.is_set() {
            let ca = Arc::make_mut(&mut self.client_auth).ca.as_mut();
            let ca = ca.ok_or(("auth-tls-verify-client", OptionError::Needs("auth-tls-secret")))?;
            ca.bind(namespace).map_err(|error| ("auth-tls-secret", error))?;
        }
        if self.passthrough && (self.client_auth.is_set() || self.login.is_set()) {
            return Err(("ssl-passthrough", OptionError::Contradiction));
        }
        if self.backend_tls.verify || self.backend_tls.secret.is_some() {
            let secret = Arc::make_mut(&mut self.backend_tls).secret.as_mut();
            let secret = secret.ok_or(("proxy-ssl-verify", OptionError::Needs("proxy-ssl-secret")))?;
            secret
                .bind(namespace)
                .map_err(|error| ("proxy-ssl-secret", error))?;
        }
        match self.login.is_set() {
            true => Arc::make_mut(&mut self.login).complete(namespace),
            false => Ok(()),
        }
    }

    pub fn compile_patterns(
        &mut self,
        mut compile: impl FnMut(&str) -> Result<Arc<Expression>, ExpressionError>,
    ) -> Result<(), ExpressionError> {
        let subject = self
            .client_auth
            .subject
            .is_some()
            .then(|| &mut Arc::make_mut(&mut self.client_auth).subject);
        let header = self
            .canary
            .header_pattern
            .is_some()
            .then(|| &mut Arc::make_mut(&mut self.canary).header_pattern);
        let mut patterns = [subject, header].into_iter().flatten().flatten();
        patterns.try_for_each(|pattern| pattern.compile(&mut compile))
    }

    /// The Secrets that the options need. Those of blocked options may be in another namespace, and are left out.
    pub fn references(&self) -> impl Iterator<Item = &Reference> {
        let all = [
            self.login.header_map(),
            self.login.passwords(),
            self.client_auth.ca.as_ref(),
            self.backend_tls.secret.as_ref(),
        ];
        all.into_iter().flatten().filter(|_| self.block.is_none())
    }

    /// Takes the consequence of an annotation or setting that cannot be applied. Returns whether it blocks requests.
    pub fn fail(&mut self, key: &str, value: &str, error: &OptionError) -> bool {
        let name = canonical(key.rsplit('/').next().unwrap_or(key));
        let block = match error {
            // ingress-nginx applies it only to buffered responses, which are not its default.
            OptionError::Unsupported if self.like_nginx && name == "limit-rate" => None,
            OptionError::Unsupported => block_for(key, value),
            OptionError::TooManyGuests | OptionError::Obsolete | OptionError::HeaderVariables => None,
            // Templates leave empty what is unset.
            _ if value.is_empty() && name != ALLOWLIST => None,
            _ if UNPROTECTIVE.iter().any(|start| name.starts_with(start)) => None,
            _ => block_for(key, value).max(Some(Block::Paths)),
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
            "proxy-read-timeout" => self.read_timeout = seconds(value)?,
            "proxy-send-timeout" => self.send_timeout = Some(seconds(value)?),
            "proxy-connect-timeout" => self.connect_timeout = seconds(value)?,
            "app-root" if value.starts_with('/') && value != "/" => {
                self.app_root = Some(header_value(value)?)
            }
            "app-root" => return Err(OptionError::Invalid("a path below /")),
            "from-to-www-redirect" => self.www_redirect = boolean(value)?,
            "upstream-vhost" => self.upstream_host = Some(Arc::new(Template::parse(value)?)),
            "x-forwarded-prefix" if value.contains('$') => {
                return Err(OptionError::Invalid("free of variables"));
            }
            "x-forwarded-prefix" => self.forwarded_prefix = Some(header_value(value)?),
            "ssl-passthrough" => self.passthrough = boolean(value)?,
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
            "generate-request-id" => self.generates_request_id = boolean(value)?,
            "enable-underscores-in-headers" => self.allows_underscores = boolean(value)?,
            "proxy-request-buffering" => self.buffers_requests = switch(value)?,
            name if nginx::is_met(name, value) => {}
            name => return self.set_in_group(name, value),
        }
        Ok(())
    }

    fn set_in_group(&mut self, name: &str, value: &str) -> Result<(), OptionError> {
        let starts = |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
        match name {
            _ if starts(&["auth-tls-"]) => Arc::make_mut(&mut self.client_auth).set(name, value),
            _ if starts(&["auth-", "satisfy"]) => Arc::make_mut(&mut self.login).set(name, value),
            _ if starts(&["proxy-ssl-"]) => Arc::make_mut(&mut self.backend_tls).set(name, value),
            _ if starts(&["hsts"]) => self.hsts.set(name, value),
            _ if starts(&["canary"]) => Arc::make_mut(&mut self.canary).set(name, value),
            _ if starts(&["cors-", "enable-cors"]) => Arc::make_mut(&mut self.cors).set(name, value),
            _ if starts(&["gzip-", "use-gzip"]) => Arc::make_mut(&mut self.compression).set(name, value),
            _ if starts(&["affinity", "session-cookie-", "upstream-hash-by"]) => {
                Arc::make_mut(&mut self.affinity).set(name, value)
            }
            _ => Err(OptionError::Unsupported),
        }
    }

    /// Whether every client may use the Ingress.
    pub fn is_public(&self) -> bool {
        self.allowed.is_empty()
            && self.denied.is_empty()
            && !self.login.is_set()
            && !self.client_auth.is_set()
    }

    /// Whether each protection of `other` is also one of these options.
    pub(crate) fn has_protections_of(&self, other: &Self) -> bool {
        let has_other_way_in = self.login.satisfies_any
            && (!other.allowed.is_empty() || other.login.is_set())
            && (&self.allowed, &self.login) != (&other.allowed, &other.login);
        !has_other_way_in
            && (other.allowed.is_empty() || self.allowed == other.allowed)
            && (other.denied.is_empty() || self.denied == other.denied)
            && (other.login.passwords().is_none() || self.login.passwords() == other.login.passwords())
            && (other.login.url.is_none() || self.login.url == other.login.url)
            && (!other.client_auth.is_set() || self.client_auth == other.client_auth)
    }

    /// Whether the client's address lets it go on to the login, if there is one.
    pub fn admits(&self, client: IpAddr) -> bool {
        let may_log_in = self.login.satisfies_any && self.login.is_set();
        (self.allowed.is_empty() || may_log_in || is_listed(&self.allowed, client))
            && !is_listed(&self.denied, client)
    }

    pub(crate) fn has_address_list(&self) -> bool {
        !self.allowed.is_empty() || !self.denied.is_empty()
    }

    pub fn needs_login(&self, client: IpAddr) -> bool {
        self.login.is_set() && !(self.login.satisfies_any && is_listed(&self.allowed, client))
    }
}

pub(crate) fn canonical(name: &str) -> &str {
    match name {
        "whitelist-source-range" => ALLOWLIST,
        "limit-whitelist" => "limit-allowlist",
        name => name,
    }
}

fn is_listed(networks: &[IpNet], client: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&client))
}

/// The reasons and messages of the events about annotations.
pub(crate) fn problems<'a>(
    ignored: &'a [String],
    blocking: &'a [String],
) -> impl Iterator<Item = (&'static str, String)> {
    let blocked = "Requests get 403 because an annotation that may protect the backend cannot be enforced: ";
    [
        ("AnnotationIgnored", "", ignored),
        ("AccessBlocked", blocked, blocking),
    ]
    .into_iter()
    .filter(|(.., list)| !list.is_empty())
    .map(|(reason, start, list)| (reason, format!("{start}{}", list.join("; "))))
}

#[cfg(test)]
mod tests;
