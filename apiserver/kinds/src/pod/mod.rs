//! Pods and pod templates. The rules are spread over one file per part of the spec; this one walks the spec.

pub mod affinity;
mod annotations;
mod claims;
mod columns;
mod container_status;
mod containers;
pub mod defaults;
mod dns;
pub mod drivers;
mod env;
mod ephemeral;
mod image;
mod kind;
mod match_keys;
mod mounts;
mod os;
mod probes;
mod projected;
mod resize;
pub mod resources;
mod security;
mod status;
pub mod tolerations;
mod update;
pub mod volumes;
pub mod warnings;
mod whole;
mod windows;

use std::collections::{BTreeSet, HashMap, HashSet};

use keelson_machinery::{Cursor, FieldErrors, Value, meta, names};

pub use kind::Pod;

use crate::{check, metadata, quantities, set};

/// What the parts of a spec must know of each other.
pub struct Context<'a> {
    volumes: HashMap<&'a str, Cursor<'a>>,
    claims: BTreeSet<&'a str>,
    grace_period_s: Option<i64>,
    restart_policy: &'a str,
    host_users: bool,
}

/// Every container of a spec, in the order they may run.
fn all_containers<'a>(spec: &Cursor<'a>) -> impl Iterator<Item = Cursor<'a>> + use<'a> {
    let lists = ["initContainers", "containers", "ephemeralContainers"].map(|key| spec.child(key));
    lists.into_iter().flat_map(|list| list.items())
}

/// The first container of each name, for rules that read an annotation by that name.
fn distinct_containers<'a>(spec: &Cursor<'a>) -> impl Iterator<Item = Cursor<'a>> + use<'a> {
    let mut seen = HashSet::new();
    all_containers(spec).filter(move |container| seen.insert(container.child("name").str()))
}

/// Defaults of a template within another kind.
pub fn set_template_defaults(template: &mut Value) {
    set_template_defaults_unrounded(template);
    quantities::round_pod_spec(set::object(template, "spec"));
}

/// For kinds that call [`quantities::round_changed_template`].
pub fn set_template_defaults_unrounded(template: &mut Value) {
    set::object(template, "metadata");
    defaults::spec(set::object(template, "spec"));
}

/// A `PodTemplateSpec`. Upstream's paths of the template's labels and annotations leave `metadata` out.
pub fn validate_template(e: &mut FieldErrors, template: &Cursor) {
    let meta = template.child("metadata");
    let at = |key: &str| Cursor::at(meta.child(key).value(), template.path().child(key));
    check::labels(e, &at("labels"));
    check::annotations(e, &at("annotations"));
    let spec = template.child("spec");
    annotations::rules(e, &at("annotations"), &spec);
    validate_spec(e, &spec, None);
    annotations::match_fields(e, &at("annotations"), &spec);
    if !spec.child("ephemeralContainers").is_empty() {
        e.forbidden(
            spec.child("ephemeralContainers").path(),
            "ephemeral containers not allowed in pod template",
        );
    }
}

/// A `PodSpec`, of this pod or of a template.
fn validate_spec(e: &mut FieldErrors, spec: &Cursor, pod: Option<&Value>) {
    let grace = spec.child("terminationGracePeriodSeconds");
    if grace.is_absent() {
        e.required(grace.path(), "");
    }
    let ctx = Context {
        volumes: volumes::list(e, &spec.child("volumes"), pod),
        claims: claims::list(e, &spec.child("resourceClaims")),
        grace_period_s: grace.i64(),
        restart_policy: spec.child("restartPolicy").str(),
        host_users: spec.child("hostUsers").bool() != Some(false),
    };
    let regular = spec.child("containers");
    containers::regular(e, &regular, &ctx);
    containers::init(e, &spec.child("initContainers"), &regular, &ctx);
    containers::ephemeral(e, &spec.child("ephemeralContainers"), spec, &ctx);
    whole::resources(e, spec, &ctx.claims);
    host_network(e, spec, pod.is_some());
    check::one_of(e, &spec.child("restartPolicy"), &["Always", "OnFailure", "Never"]);
    dns::policy(e, spec);
    check::labels(e, &spec.child("nodeSelector"));
    security::pod(e, spec);
    affinity::affinity(e, &spec.child("affinity"));
    dns::config(e, spec);
    gates(e, spec);
    affinity::topology_spread(e, &spec.child("topologySpreadConstraints"));
    windows::host_process(e, spec);
    host_users(e, spec, &ctx);
    dns::hostname(e, spec);
    scheduling(e, spec);
    os::rules(e, spec);
    env::file_refs(e, spec);
}

fn scheduling(e: &mut FieldErrors, spec: &Cursor) {
    for (key, rule) in [
        (
            "serviceAccountName",
            names::is_dns1123_subdomain as check::NameRule,
        ),
        ("nodeName", names::is_dns1123_subdomain),
        ("hostname", names::is_dns1123_label),
        ("subdomain", names::is_dns1123_label),
        ("priorityClassName", names::is_dns1123_subdomain),
    ] {
        if !spec.child(key).str().is_empty() {
            check::named(e, &spec.child(key), rule);
        }
    }
    let class = spec.child("runtimeClassName");
    if !class.is_absent() {
        check::named(e, &class, names::is_dns1123_subdomain);
    }
    let deadline = spec.child("activeDeadlineSeconds");
    if deadline
        .i64()
        .is_some_and(|value| !(1..=i64::from(i32::MAX)).contains(&value))
    {
        check::invalid_int(e, &deadline, "must be between 1 and 2147483647, inclusive");
    }
    tolerations::list(e, &spec.child("tolerations"));
    dns::host_aliases(e, &spec.child("hostAliases"));
    let preemption = spec.child("preemptionPolicy");
    if !preemption.is_absent() {
        check::one_of(e, &preemption, &["PreemptLowerPriority", "Never"]);
    }
    resources::overhead(e, &spec.child("overhead"));
}

fn gates(e: &mut FieldErrors, spec: &Cursor) {
    for gate in spec.child("readinessGates").items() {
        check::label_name(e, &gate.child("conditionType"));
    }
    let mut seen = HashSet::new();
    for gate in spec.child("schedulingGates").items() {
        let name = gate.child("name").str();
        for message in names::is_qualified_name(name) {
            e.invalid(gate.path(), name, message);
        }
        if !seen.insert(name) {
            e.duplicate(gate.path(), name);
        }
    }
}

/// In a template `hostPort` may be left out, as pods are defaulted when they are made.
fn host_network(e: &mut FieldErrors, spec: &Cursor, is_pod: bool) {
    if spec.child("hostNetwork").bool() != Some(true) {
        return;
    }
    for container in spec.child("containers").items() {
        for port in container.child("ports").items() {
            let host = port.child("hostPort").i64().unwrap_or(0);
            let inner = port.child("containerPort").i64().unwrap_or(0);
            if (is_pod || host != 0) && host != inner {
                check::invalid_int(
                    e,
                    &port.child("hostPort"),
                    "must match `containerPort` when `hostNetwork` is true",
                );
            }
        }
    }
}

/// A pod with users of its own shares no other namespace with the host, and no devices.
fn host_users(e: &mut FieldErrors, spec: &Cursor, ctx: &Context) {
    const NOT_WITH_OWN_USERS: &str = "when `hostUsers` is false";
    if ctx.host_users {
        return;
    }
    for (key, shown) in [
        ("hostNetwork", "hostNetwork"),
        ("hostPID", "HostPID"),
        ("hostIPC", "HostIPC"),
    ] {
        if spec.child(key).bool() == Some(true) {
            e.forbidden(&spec.path().child(shown), NOT_WITH_OWN_USERS);
        }
    }
    for container in all_containers(spec) {
        let devices = container.child("volumeDevices");
        if !devices.is_empty() {
            e.forbidden(devices.path(), NOT_WITH_OWN_USERS);
        }
    }
}

/// Metadata and spec of a pod.
fn validate_pod(e: &mut FieldErrors, pod: &Cursor) {
    metadata::validate_at(e, &pod.child("metadata"), Some(true), names::is_dns1123_subdomain);
    pod_rules(e, pod);
}

/// What holds for a pod, whatever is done to it, beside the rules of metadata.
fn pod_rules(e: &mut FieldErrors, pod: &Cursor) {
    let spec = pod.child("spec");
    annotations::rules(e, &pod.child("metadata").child("annotations"), &spec);
    validate_spec(e, &spec, Some(pod.value()));
    if !spec.child("resourceClaims").is_empty() && meta::annotation(pod.value(), ephemeral::MIRROR).is_some()
    {
        e.forbidden(
            &check::whole_object(),
            "static pods do not support resource claims",
        );
    }
    if spec.child("serviceAccountName").str().is_empty() {
        for volume in spec.child("volumes").items() {
            for source in volume.child("projected").child("sources").items() {
                let token = source.child("serviceAccountToken");
                if !token.is_absent() {
                    e.forbidden(
                        token.path(),
                        "must not be specified when serviceAccountName is not set",
                    );
                }
            }
        }
    }
    for key in ["containers", "initContainers"] {
        for container in spec.child(key).items() {
            containers::image_is_trimmed(e, &container);
        }
    }
}

fn qos_class(spec: &Value) -> &'static str {
    keelson_rules::resources::PodResources::from_json_spec(spec)
        .qos()
        .as_str()
}
