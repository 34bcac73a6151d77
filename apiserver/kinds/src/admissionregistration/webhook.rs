//! ValidatingWebhookConfiguration and MutatingWebhookConfiguration.

use std::collections::HashSet;

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::matching;
use crate::kind::{Column, Kind, resource};
use crate::{cells, check, set, strategy};

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::integer(
        "Webhooks",
        "Webhooks is a list of webhooks and the affected resources and operations.",
    ),
    cells::AGE,
];

pub struct ValidatingWebhookConfiguration;
pub struct MutatingWebhookConfiguration;

/// The two differ in name and in the reinvocation of mutating webhooks.
macro_rules! configuration {
    ($kind:ident, $resource:literal, $mutating:literal) => {
        impl Kind for $kind {
            resource!("admissionregistration.k8s.io", "v1", $resource);

            fn set_defaults(&self, obj: &mut Value) {
                for webhook in set::items(obj, "webhooks") {
                    set_defaults(webhook, $mutating);
                }
            }

            fn prepare_create(&self, obj: &mut Value) {
                strategy::first_generation(obj);
            }

            fn prepare_update(&self, new: &mut Value, old: &Value) {
                strategy::count_generation(new, old, &["webhooks"]);
            }

            fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
                let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
                let list = Cursor::root(new).child("webhooks");
                for webhook in list.items() {
                    self::webhook(&mut e, &webhook);
                }
                check::unique(&mut e, &list, "name");
                e
            }

            fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
                review_warnings(new)
            }

            fn unconditional_update(&self) -> bool {
                false
            }

            fn columns(&self) -> &[Column] {
                COLUMNS
            }

            fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
                let count = cells::list(&obj["webhooks"]).len();
                vec![cells::name(obj), count.into(), cells::age(obj, now)]
            }
        }
    };
}

configuration!(
    ValidatingWebhookConfiguration,
    "validatingwebhookconfigurations",
    false
);
configuration!(
    MutatingWebhookConfiguration,
    "mutatingwebhookconfigurations",
    true
);

/// Warns of rules that name a group whose requests never reach a webhook.
fn review_warnings(configuration: &Value) -> Vec<String> {
    let webhooks = Cursor::root(configuration).child("webhooks").items();
    let rules = webhooks.flat_map(|webhook| webhook.child("rules").items());
    rules
        .flat_map(|rule| rule.child("apiGroups").items())
        .filter(|group| matches!(group.str(), "authentication.k8s.io" | "authorization.k8s.io"))
        .map(|group| {
            format!(
                "{}: webhooks are not called for the reviews of {}",
                group.path(),
                group.str()
            )
        })
        .collect()
}

fn set_defaults(webhook: &mut Value, mutating: bool) {
    set::absent(webhook, "failurePolicy", "Fail");
    matching::set_defaults(webhook);
    set::absent(webhook, "timeoutSeconds", 10);
    if mutating {
        set::absent(webhook, "reinvocationPolicy", "Never");
    }
    if let Some(service) = set::some(webhook, "clientConfig").and_then(|c| set::some(c, "service")) {
        set::absent(service, "port", 443);
    }
}

fn webhook(e: &mut FieldErrors, c: &Cursor) {
    let name = c.child("name");
    if check::required(e, &name) {
        check::named(e, &name, fully_qualified_name);
    }
    for rule in c.child("rules").items() {
        matching::rule(e, &rule);
    }
    check::one_of_or_absent(e, &c.child("failurePolicy"), &["Fail", "Ignore"]);
    matching::policy(e, c);
    let effects = c.child("sideEffects");
    match effects.is_absent() {
        true => e.required(effects.path(), "must specify one of None, NoneOnDryRun"),
        false => check::supported(e, &effects, &["None", "NoneOnDryRun"]),
    }
    let timeout = c.child("timeoutSeconds");
    if timeout.i64().is_some_and(|seconds| !(1..=30).contains(&seconds)) {
        check::invalid_int(e, &timeout, "the timeout value must be between 1 and 30 seconds");
    }
    matching::selectors(e, c);
    check::one_of_or_absent(e, &c.child("reinvocationPolicy"), &["IfNeeded", "Never"]);
    client_config(e, &c.child("clientConfig"));
    matching::conditions(e, &c.child("matchConditions"), false);
    versions(e, &c.child("admissionReviewVersions"));
}

fn fully_qualified_name(name: &str) -> Vec<String> {
    let messages = names::is_dns1123_subdomain(name);
    if !messages.is_empty() {
        return vec![messages.join(",")];
    }
    if name.split('.').count() < 3 {
        return vec!["should be a domain with at least three segments separated by dots".to_owned()];
    }
    messages
}

fn versions(e: &mut FieldErrors, list: &Cursor) {
    match list.is_empty() {
        true => e.required(list.path(), "must specify one of v1, v1beta1"),
        false => review_versions(e, list),
    }
}

/// The versions of its question that a webhook understands; at least one must be ours.
pub fn review_versions(e: &mut FieldErrors, list: &Cursor) {
    let mut seen = HashSet::new();
    for version in list.items() {
        if !seen.insert(version.str()) {
            check::invalid_str(e, &version, "duplicate version");
            continue;
        }
        for message in names::is_dns1035_label(version.str()) {
            check::invalid_str(e, &version, message);
        }
    }
    if !seen.iter().any(|version| ["v1", "v1beta1"].contains(version)) {
        check::invalid(e, list, "must include at least one of v1, v1beta1");
    }
}

/// Where a webhook is: a URL, or a Service.
pub fn client_config(e: &mut FieldErrors, c: &Cursor) {
    let (url, service) = (c.child("url"), c.child("service"));
    if url.is_absent() == service.is_absent() {
        e.required(c.path(), "exactly one of url or service is required");
        return;
    }
    if !url.is_absent() {
        web_url(e, &url);
    }
    if !service.is_absent() {
        // Upstream swaps the two paths.
        for (key, reported) in [("name", "namespace"), ("namespace", "name")] {
            if service.child(key).is_zero() {
                e.required(service.child(reported).path(), "");
            }
        }
        service_path(e, &service.child("path"));
        let port = service.child("port");
        if !port.is_absent() {
            for message in names::is_valid_port_num(port.i64().unwrap_or(0)) {
                check::invalid_int(e, &port, format!("port is not valid: {message}"));
            }
        }
    }
}

fn web_url(e: &mut FieldErrors, c: &Cursor) {
    const FORM: &str = "; desired format: https://host[/path]";
    let (rest, fragment) = c.str().split_once('#').unwrap_or((c.str(), ""));
    if rest.contains(|letter: char| letter.is_ascii_control()) {
        let why = format!(
            "parse {}: net/url: invalid control character in URL",
            keelson_machinery::go::quote(rest)
        );
        return e.required(c.path(), format!("url must be a valid URL: {why}{FORM}"));
    }
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut escapes = rest
        .match_indices('%')
        .map(|(at, _)| rest[at..].chars().take(3).collect::<String>());
    if let Some(escape) = escapes.find(|escape| escape.chars().filter(char::is_ascii_hexdigit).count() != 2) {
        let why = format!("parse {:?}: invalid URL escape {escape:?}", c.str());
        return e.required(c.path(), format!("url must be a valid URL: {why}{FORM}"));
    }
    let (scheme, rest) = rest.split_once("://").unwrap_or_default();
    let authority = rest.split('/').next().unwrap_or("");
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if scheme != "https" {
        e.invalid(
            c.path(),
            scheme,
            format!("'https' is the only allowed URL scheme{FORM}"),
        );
    }
    if host.is_empty() {
        e.invalid(c.path(), "", format!("host must be specified{FORM}"));
    }
    for (part, what) in [
        (user, "user information is"),
        (fragment, "fragments are"),
        (query, "query parameters are"),
    ] {
        if !part.is_empty() {
            e.invalid(c.path(), part, format!("{what} not permitted in the URL"));
        }
    }
}

fn service_path(e: &mut FieldErrors, c: &Cursor) {
    if ["", "/"].contains(&c.str()) {
        return;
    }
    let mut letters = c.str().chars();
    if letters.next() != Some('/') {
        check::invalid_str(e, c, "must start with a '/'");
    }
    let segments = letters.as_str().strip_suffix('/').unwrap_or(letters.as_str());
    for (index, segment) in segments.split('/').enumerate() {
        if segment.is_empty() {
            check::invalid_str(e, c, format!("segment[{index}] may not be empty"));
            continue;
        }
        for message in names::is_dns1123_subdomain(segment) {
            check::invalid_str(e, c, format!("segment[{index}]: {message}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::create;
    use serde_json::json;

    #[test]
    fn webhooks() {
        let configuration = |webhook: Value| json!({"metadata": {"name": "w"}, "webhooks": [webhook]});
        let good = json!({"name": "a.b.c", "clientConfig": {"url": "https://a/b"}, "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "rules": [{"apiGroups": [""], "apiVersions": ["v1"],
                "resources": ["pods"], "operations": ["CREATE"]}]});
        let kind = &ValidatingWebhookConfiguration;
        assert_eq!(create(kind, configuration(good)), Vec::<String>::new());
        assert_eq!(
            create(kind, configuration(json!({"name": "a"}))),
            [
                "webhooks[0].name: Invalid value: \"a\": should be a domain with at least three segments separated \
                 by dots",
                "webhooks[0].sideEffects: Required value: must specify one of None, NoneOnDryRun",
                "webhooks[0].clientConfig: Required value: exactly one of url or service is required",
                "webhooks[0].admissionReviewVersions: Required value: must specify one of v1, v1beta1",
            ]
        );
    }

    #[test]
    fn refuses_a_url_with_a_control_character() {
        let mut e = FieldErrors::default();
        web_url(&mut e, &Cursor::root(&json!("https://a/b\n")));
        assert!(e.to_string().contains("invalid control character in URL"), "{e}");
    }
}
