//! Containers, init containers and ephemeral containers.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors, names};

use super::{Context, env, mounts, probes, resources, security};
use crate::check;

const PROBES: &[&str] = &["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"];

/// `containers`: at least one.
pub fn regular(e: &mut FieldErrors, list: &Cursor, ctx: &Context) {
    if list.is_empty() {
        e.required(list.path(), "");
        return;
    }
    let mut seen = HashSet::new();
    for c in list.items() {
        any(e, &c, ctx);
        let name = c.child("name");
        if !seen.insert(name.str()) {
            e.duplicate(name.path(), name.str());
        }
        probes::container(e, &c, ctx);
        restart_rules(e, &c);
    }
    host_ports(e, list.items());
}

/// `initContainers`: those with `restartPolicy: Always` are sidecars and may have probes.
pub fn init(e: &mut FieldErrors, list: &Cursor, regular: &Cursor, ctx: &Context) {
    let mut seen: HashSet<&str> = regular.items().map(|c| c.child("name").str()).collect();
    for c in list.items() {
        any(e, &c, ctx);
        let name = c.child("name");
        if seen.contains(name.str()) {
            e.duplicate(name.path(), name.str());
        } else if !name.str().is_empty() {
            seen.insert(name.str());
        }
        restart_rules(e, &c);
        host_ports(e, std::iter::once(c.clone()));
        if c.child("restartPolicy").str() == "Always" {
            probes::container(e, &c, ctx);
        } else {
            for key in PROBES {
                if !c.child(key).is_absent() {
                    e.forbidden(
                        c.child(key).path(),
                        "may not be set for init containers without restartPolicy=Always",
                    );
                }
            }
            for policy in c.child("resizePolicy").items() {
                let restart = policy.child("restartPolicy");
                if restart.str() == "RestartContainer" {
                    let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
                    check::invalid_str(e, &restart, detail);
                }
            }
        }
    }
}

/// `ephemeralContainers`: names unique among all, and none of what a workload relies on.
pub fn ephemeral(e: &mut FieldErrors, list: &Cursor, spec: &Cursor, ctx: &Context) {
    const REFUSED: &[&str] = &[
        "ports",
        "resources",
        "lifecycle",
        "livenessProbe",
        "readinessProbe",
        "startupProbe",
        "resizePolicy",
        "restartPolicy",
        "restartPolicyRules",
    ];
    const NOT_HERE: &str = "cannot be set for an Ephemeral Container";
    let others: HashSet<&str> = ["containers", "initContainers"]
        .iter()
        .flat_map(|key| spec.child(key).items().collect::<Vec<_>>())
        .map(|c| c.child("name").str())
        .collect();
    let mut seen = others.clone();
    for c in list.items() {
        any(e, &c, ctx);
        image_is_trimmed(e, &c);
        let name = c.child("name");
        if !seen.insert(name.str()) {
            e.duplicate(name.path(), name.str());
        }
        let target = c.child("targetContainerName");
        if !target.str().is_empty() && !others.contains(target.str()) {
            e.not_found(target.path(), target.str());
        }
        for key in REFUSED {
            // Decoding fills in empty resources.
            if !c.child(key).is_absent() && (*key != "resources" || !c.child(key).is_zero()) {
                e.forbidden(c.child(key).path(), NOT_HERE);
            }
        }
        for mount in c.child("volumeMounts").items() {
            for key in ["subPath", "subPathExpr"] {
                if !mount.child(key).str().is_empty() {
                    e.forbidden(mount.child(key).path(), NOT_HERE);
                }
            }
        }
    }
}

/// What holds for every container.
fn any(e: &mut FieldErrors, c: &Cursor, ctx: &Context) {
    check::required_name(e, &c.child("name"), names::is_dns1123_label);
    check::required(e, &c.child("image"));
    check::one_of(
        e,
        &c.child("terminationMessagePolicy"),
        &["File", "FallbackToLogsOnError"],
    );
    ports(e, &c.child("ports"));
    env::container(e, c);
    mounts::container(e, c, ctx);
    check::one_of(
        e,
        &c.child("imagePullPolicy"),
        &["Always", "IfNotPresent", "Never"],
    );
    resources::container(e, &c.child("resources"), &ctx.claims);
    resize_policy(e, &c.child("resizePolicy"), ctx);
    security::container(e, &c.child("securityContext"), ctx);
}

/// A pod's images have no white space around them; templates may.
pub fn image_is_trimmed(e: &mut FieldErrors, c: &Cursor) {
    let image = c.child("image");
    if image.str().trim() != image.str() {
        check::invalid_str(e, &image, "must not have leading or trailing whitespace");
    }
}

fn ports(e: &mut FieldErrors, list: &Cursor) {
    let mut seen = HashSet::new();
    for port in list.items() {
        let name = port.child("name");
        if !name.str().is_empty() {
            let messages = names::is_valid_port_name(name.str());
            if messages.is_empty() && !seen.insert(name.str()) {
                e.duplicate(name.path(), name.str());
            }
            for message in messages {
                check::invalid_str(e, &name, message);
            }
        }
        let number = port.child("containerPort");
        match number.is_zero() {
            true => e.required(number.path(), ""),
            false => check::port(e, &number),
        }
        if !port.child("hostPort").is_zero() {
            check::port(e, &port.child("hostPort"));
        }
        check::one_of(e, &port.child("protocol"), &["SCTP", "TCP", "UDP"]);
    }
}

fn host_ports<'a>(e: &mut FieldErrors, containers: impl Iterator<Item = Cursor<'a>>) {
    let mut seen = HashSet::new();
    for container in containers {
        for port in container.child("ports").items() {
            let host = port.child("hostPort");
            if host.is_zero() {
                continue;
            }
            let key = format!(
                "{}/{}/{}",
                port.child("protocol").str(),
                port.child("hostIP").str(),
                host.i64().unwrap_or(0)
            );
            if !seen.insert(key.clone()) {
                e.duplicate(host.path(), key);
            }
        }
    }
}

/// Errors stand at the list: upstream's path.
fn resize_policy(e: &mut FieldErrors, list: &Cursor, ctx: &Context) {
    let mut seen = HashSet::new();
    for policy in list.items() {
        let name = policy.child("resourceName").str();
        let restart = policy.child("restartPolicy").str();
        if !seen.insert(name) {
            e.duplicate(policy.path(), name);
        }
        let at = |key: &str| Cursor::at(policy.child(key).value(), list.path().clone());
        check::one_of(e, &at("resourceName"), &["cpu", "memory"]);
        check::one_of(e, &at("restartPolicy"), &["NotRequired", "RestartContainer"]);
        if ctx.restart_policy == "Never" && restart != "NotRequired" {
            e.invalid(
                list.path(),
                restart,
                "must be 'NotRequired' when `restartPolicy` is 'Never'",
            );
        }
    }
}

/// The container's own restart policy and its rules on exit codes.
fn restart_rules(e: &mut FieldErrors, c: &Cursor) {
    const RULES_MAX: usize = 20;
    const CODES_MAX: usize = 255;
    let (policy, rules) = (c.child("restartPolicy"), c.child("restartPolicyRules"));
    if !policy.is_absent() {
        check::supported(e, &policy, &["Always", "Never", "OnFailure"]);
    } else if !rules.is_empty() {
        e.required(
            policy.path(),
            "must specify restartPolicy when restart rules are used",
        );
    }
    if rules.len() > RULES_MAX {
        e.too_many(rules.path(), rules.len(), RULES_MAX);
    }
    for rule in rules.items() {
        let (action, codes) = (rule.child("action"), rule.child("exitCodes"));
        check::supported(e, &action, &["Restart", "RestartAllContainers"]);
        if codes.is_absent() {
            e.required(codes.path(), "must be specified");
            continue;
        }
        check::supported(e, &codes.child("operator"), &["In", "NotIn"]);
        let values = codes.child("values");
        if values.len() > CODES_MAX {
            e.too_many(values.path(), values.len(), CODES_MAX);
        }
    }
}
