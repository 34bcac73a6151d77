//! Warnings about pods and templates that are valid but probably not what their author means.

mod containers;
mod paths;

use std::collections::HashSet;

use keelson_machinery::{Cursor, Value, meta, names};

use super::affinity::{PREFERRED, REQUIRED};

use super::annotations::{APP_ARMOR, SECCOMP, SECCOMP_POD, app_armor_field};
use super::{all_containers, distinct_containers};
use crate::warnings::{self, add};

/// Checks that compare every pair of items stop at this many warnings.
const WARNINGS_MAX: usize = 200;
const BYTE_RESOURCES: &[&str] = &["memory", "ephemeral-storage"];

const ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];

/// Warns on create of a name that is not a DNS label.
pub fn name(new: &Value, old: Option<&Value>, used_in: &str) -> Vec<String> {
    let messages = names::is_dns1123_label(meta::name(new));
    if messages.is_empty() || old.is_some() {
        return Vec::new();
    }
    vec![format!(
        "metadata.name: this is used in {used_in}, which can result in surprising behavior; a DNS label is \
         recommended: [{}]",
        messages.join(" ")
    )]
}

/// Whether a write sets the spec. Other writes do not repeat its warnings.
pub fn spec_is_new(new: &Value, old: Option<&Value>) -> bool {
    old.is_none_or(|old| meta::generation(old) != meta::generation(new))
}

/// Warnings for `spec.template`.
pub fn workload(new: &Value, old: Option<&Value>) -> Vec<String> {
    if !spec_is_new(new, old) {
        return Vec::new();
    }
    template(&Cursor::root(new).child("spec").child("template"))
}

pub fn template(template: &Cursor) -> Vec<String> {
    [common(template), app_armor(template)].concat()
}

pub fn pod(pod: &Cursor) -> Vec<String> {
    common(pod)
}

/// AppArmor annotations that say more than the fields. A pod is judged before they are converted to fields.
pub(crate) fn app_armor(template: &Cursor) -> Vec<String> {
    let (spec, mut out) = (template.child("spec"), Vec::new());
    let of_pod = &spec.value()["securityContext"]["appArmorProfile"];
    for container in distinct_containers(&spec) {
        let key = format!("{APP_ARMOR}{}", container.child("name").str());
        let profile = meta::annotation(template.value(), &key).and_then(app_armor_field);
        let has_field = !container.value()["securityContext"]["appArmorProfile"].is_null();
        if profile.as_ref() != Some(of_pod) && !has_field {
            warnings::annotations(
                &mut out,
                template,
                &[(
                    &key,
                    "deprecated since v1.30; use the \"appArmorProfile\" field instead",
                )],
            );
        }
    }
    out
}

fn common(pod: &Cursor) -> Vec<String> {
    let (spec, mut found) = (pod.child("spec"), Vec::new());
    let out = &mut found;
    scheduling(out, &spec);
    warnings::annotations(out, pod, ANNOTATIONS);
    for volume in spec.child("volumes").items() {
        warnings::volume_source(out, &volume);
        warnings::claim_spec(
            out,
            &volume
                .child("ephemeral")
                .child("volumeClaimTemplate")
                .child("spec"),
        );
        paths::overlaps(out, volume.value());
    }
    duplicates(out, &spec.child("hostAliases"), "ip");
    duplicates(out, &spec.child("imagePullSecrets"), "name");
    for secret in spec.child("imagePullSecrets").items() {
        if secret.child("name").is_zero() {
            add(out, &secret.child("name"), "invalid empty name \"\"");
        }
    }
    warnings::fractional_bytes(out, &spec.child("overhead"), BYTE_RESOURCES);
    seccomp(out, pod, &spec, SECCOMP_POD);
    for container in all_containers(&spec) {
        seccomp(
            out,
            pod,
            &container,
            &format!("{SECCOMP}{}", container.child("name").str()),
        );
        for list in ["limits", "requests"] {
            warnings::fractional_bytes(out, &container.child("resources").child(list), BYTE_RESOURCES);
        }
        containers::hidden_variables(out, &container.child("env"));
    }
    containers::ports(out, &spec);
    let grace = spec.child("terminationGracePeriodSeconds");
    if grace.i64().is_some_and(|seconds| seconds < 0) {
        add(
            out,
            &grace,
            "must be >= 0; negative values are invalid and will be treated as 1",
        );
    }
    let aliases = spec.child("hostAliases").items().map(|alias| alias.child("ip"));
    for ip in spec
        .child("dnsConfig")
        .child("nameservers")
        .items()
        .chain(aliases)
    {
        warnings::ip(out, &ip);
    }
    found
}

fn scheduling(out: &mut Vec<String>, spec: &Cursor) {
    warnings::node_selector(out, &spec.child("nodeSelector"));
    let affinity = spec.child("affinity");
    let node = affinity.child("nodeAffinity");
    for term in node.child(REQUIRED).child("nodeSelectorTerms").items() {
        warnings::node_selector_term(out, &term);
    }
    for term in node
        .child(PREFERRED)
        .items()
        .map(|weighted| weighted.child("preference"))
    {
        warnings::node_selector_term(out, &term);
        for value in term
            .child("matchExpressions")
            .items()
            .flat_map(|expression| expression.child("values").items())
        {
            for message in names::is_valid_label_value(value.str()) {
                add(out, &value, format!("{} is invalid, {message}", value.str()));
            }
        }
    }
    for constraint in spec.child("topologySpreadConstraints").items() {
        warnings::node_label_key(out, &constraint.child("topologyKey"));
        missing_selector(out, &constraint);
    }
    for terms in [affinity.child("podAffinity"), affinity.child("podAntiAffinity")] {
        let preferred = terms
            .child(PREFERRED)
            .items()
            .map(|weighted| weighted.child("podAffinityTerm"));
        for term in terms.child(REQUIRED).items().chain(preferred) {
            missing_selector(out, &term);
        }
    }
}

fn missing_selector(out: &mut Vec<String>, term: &Cursor) {
    let selector = term.child("labelSelector");
    if selector.is_absent() {
        add(out, &selector, "a null labelSelector results in matching no pod");
    }
}

fn seccomp(out: &mut Vec<String>, pod: &Cursor, owner: &Cursor, annotation: &str) {
    if owner.value()["securityContext"]["seccompProfile"].is_null() {
        warnings::annotations(
            out,
            pod,
            &[(
                annotation,
                "non-functional in v1.27+; use the \"seccompProfile\" field instead",
            )],
        );
    }
}

fn duplicates(out: &mut Vec<String>, list: &Cursor, key: &str) {
    let mut seen = HashSet::new();
    for field in list.items().map(|item| item.child(key)) {
        if !seen.insert(field.str()) {
            add(out, &field, format!("duplicate {key} {:?}", field.str()));
        }
    }
}
