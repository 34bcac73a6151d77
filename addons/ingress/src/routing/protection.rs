//! Recognizes by its name an annotation that protects a backend, whichever controller it is meant for.

use k8s_openapi::api::networking::v1::Ingress;
use kube::ResourceExt;

pub(crate) const OWN_PREFIX: &str = "ingress.keelson.io/";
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
/// Parts of names that restrict access, or that refer to configuration which may. Entry points keep an Ingress off the
/// public listeners.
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
    "entrypoints",
    "block-",
    "methods",
];
/// The same for restrictions that apply to a whole host.
const HOST_RESTRICTIONS: &[&str] = &[
    "auth-tls",
    "server-snippet",
    "tls.options",
    "client-ca",
    "passthrough",
];
/// Parts of names that limit requests, choose what reaches the backend, or secure a connection.
const SAFEGUARDS: &[&str] = &[
    "limit",
    "max-conn",
    "maxconn",
    "body-size",
    "rewrite",
    "regex",
    "strip-path",
    "add-prefix",
    "path-prefix",
    "redirect",
    "verify",
    "secure-backends",
    "ssl-services",
    "server-ssl",
    "server-ca",
    "protocol",
    "scheme",
    "tls-minimum",
];
/// Parts of names that contain one of the above, but protect nothing or only adjust another annotation.
const HARMLESS: &[&str] = &[
    "cors",
    "ssl-policy",
    "affinity",
    "auth-cache-",
    "auth-keepalive",
    "auth-realm",
    "limit-whitelist",
    "limit-allowlist",
    "ignored-cidrs",
    "limit-rate-after",
    "status-code",
    "redirect-code",
    "verify-depth",
    "skipverify",
    "rewrite-log",
    "proxy-redirect",
    "www-redirect",
    "redirects",
    "transaction-id",
    "allow-snippet",
    "healthcheck",
    "proxy-protocol",
    "redirect-port",
    "no-tls-redirect",
    "zone-variable",
    "priority",
];

/// What a protection that cannot be enforced closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Block {
    Paths,
    Hosts,
}

/// Whether an annotation is addressed to an ingress controller.
pub fn is_controller_annotation(key: &str) -> bool {
    let prefix = key.split('/').next().unwrap_or(key);
    key.starts_with("kubernetes.io/ingress.") || CONTROLLERS.iter().any(|part| prefix.contains(part))
}

/// The annotations of `ingress` that may keep some clients out.
pub fn restrictions(ingress: &Ingress) -> impl Iterator<Item = (&String, &String)> {
    let annotations = ingress.annotations().iter();
    annotations.filter(|(key, value)| is_controller_annotation(key) && is_restriction(key, value))
}

pub(crate) fn is_restriction(key: &str, value: &str) -> bool {
    restriction(&name(key), value.trim()).is_some()
}

pub fn restricts_access(ingress: &Ingress) -> bool {
    restrictions(ingress).next().is_some()
}

/// What must be closed when this annotation or setting is not supported.
pub fn block_for(key: &str, value: &str) -> Option<Block> {
    let (name, value) = (name(key), value.to_ascii_lowercase());
    // What the proxy does anyway: plain HTTP, a public address, and TLS 1.2 or later.
    let is_met = value
        .split([',', ' '])
        .any(|word| matches!(word, "http" | "internet-facing") || word.ends_with("1.2"));
    let is_met = is_met && contains(&name, &["protocol", "scheme", "tls-minimum"]);
    let is_safeguard =
        contains(&name, SAFEGUARDS) && !contains(&name, HARMLESS) && !is_off(&value) && !is_met;
    restriction(&name, &value).or(is_safeguard.then_some(Block::Paths))
}

fn restriction(name: &str, value: &str) -> Option<Block> {
    // Allowing nothing is a restriction.
    let is_off = is_off(value) && !contains(name, &["allowlist", "allow-list", "whitelist"]);
    if is_off || contains(name, HARMLESS) {
        return None;
    }
    if contains(name, HOST_RESTRICTIONS) {
        return Some(Block::Hosts);
    }
    (contains(name, RESTRICTIONS) || value == "internal").then_some(Block::Paths)
}

fn name(key: &str) -> String {
    key.rsplit('/').next().unwrap_or(key).to_ascii_lowercase()
}

fn contains(name: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| name.contains(part))
}

pub(crate) fn is_off(value: &str) -> bool {
    ["", "false", "off", "0"]
        .iter()
        .any(|off| off.eq_ignore_ascii_case(value))
}
