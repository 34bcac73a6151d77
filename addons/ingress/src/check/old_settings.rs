//! Compares the ConfigMap of ingress-nginx with Keelson's settings. Messages quote no value, which may be a credential.

use k8s_openapi::api::core::v1::ConfigMap;
use keelson_controller::Note;

use crate::routing::nginx::is_dispensable;
use crate::routing::settings::Settings;
use crate::routing::values::{boolean, networks};

pub(super) fn compare(old: &ConfigMap, settings: &Settings) -> Vec<Note> {
    let entries = old.data.iter().flatten().map(|(key, value)| (key, value.trim()));
    let mut notes = Vec::new();
    for (key, value) in entries.filter(|(_, value)| !value.is_empty()) {
        let name = equivalent(key);
        let (reason, message) = match is_in_effect(key, value, settings) {
            Some(true) => continue,
            Some(false) => (
                "SettingMissing",
                format!("{key} would be lost; set {name} in Keelson's settings"),
            ),
            None if is_dispensable(name, value) => ("SettingIgnored", format!("{key} is not needed")),
            None => (
                "SettingUnsupported",
                format!("{key} has no equivalent, so sites may break or open"),
            ),
        };
        notes.push(Note::warning(old, reason, message));
    }
    if !settings.defaults.like_nginx {
        let message =
            "HSTS, request IDs, buffering and the limit on bodies are off; set compatibility: ingress-nginx";
        notes.push(Note::warning(old, "DefaultsDiffer", message));
    }
    notes
}

fn equivalent(key: &str) -> &str {
    match key {
        "use-forwarded-headers" | "enable-real-ip" | "proxy-real-ip-cidr" => "trusted-proxies",
        _ => key
            .strip_prefix("global-")
            .filter(|name| name.starts_with("auth-"))
            .unwrap_or(key),
    }
}

/// `None` if Keelson has no such setting or value.
fn is_in_effect(key: &str, value: &str, settings: &Settings) -> Option<bool> {
    Some(match key {
        "use-forwarded-headers" | "enable-real-ip" => {
            !boolean(value).ok()? || !settings.trusted_proxies.is_empty()
        }
        "proxy-real-ip-cidr" => networks(value).ok()? == settings.trusted_proxies,
        "use-proxy-protocol" => boolean(value).ok()? == settings.proxy_protocol,
        "ssl-protocols" if value == "TLSv1.2 TLSv1.3" => true,
        _ => {
            let mut changed = settings.defaults.clone();
            changed.set(equivalent(key), value).ok()?;
            changed == settings.defaults
        }
    })
}
