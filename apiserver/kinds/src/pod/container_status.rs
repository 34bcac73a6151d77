//! Validation of container statuses: state transitions, users and resource health.

use std::collections::{HashMap, HashSet};

use keelson_machinery::{Cursor, FieldErrors, Value, names};

use crate::{cells, check};

const ID_MAX: i64 = i32::MAX as i64;
/// Runtimes report any user Linux knows, also those a spec may not ask for.
const UID_MAX: i64 = u32::MAX as i64;
const HEALTH_MESSAGE_BYTES_MAX: usize = 1024;

/// The containers of a pod's spec by name.
type Containers<'a> = HashMap<&'a str, &'a Value>;
/// Each container's name with a claim and a request that it uses.
type Claims<'a> = HashSet<[&'a str; 3]>;

/// Every rule for the three lists; `spec` is that of the pod.
pub fn lists(e: &mut FieldErrors, new: &Cursor, old: &Cursor, spec: &Value) {
    for (list, containers) in [
        ("containerStatuses", "containers"),
        ("initContainerStatuses", "initContainers"),
        ("ephemeralContainerStatuses", ""),
    ] {
        let containers = cells::by(&spec[containers], "name");
        let claims = claims(&containers, &new.child("extendedResourceClaimStatus"));
        transitions(e, &new.child(list), &old.child(list), &containers, spec);
        for status in new.child(list).items() {
            user(e, &status, spec["os"]["name"].as_str().unwrap_or("linux"));
            let resources = status.child("allocatedResourcesStatus");
            if list == "ephemeralContainerStatuses" {
                if !resources.is_empty() {
                    e.forbidden(resources.path(), "must not be specified in container status");
                }
                continue;
            }
            let container = containers.get(status.child("name").str());
            for resource in resources.items() {
                if let Some(container) = container {
                    belongs(e, &resource, container, &claims);
                }
                health(e, &resource.child("resources"));
            }
        }
    }
}

/// A container that ended stays ended unless something brings it back.
fn transitions(e: &mut FieldErrors, new: &Cursor, old: &Cursor, containers: &Containers, spec: &Value) {
    if !containers.is_empty() && any_restarts_all(spec) {
        return;
    }
    let live = new
        .items()
        .filter(|now| now.child("state").child("terminated").is_absent());
    let live: HashSet<&str> = live.map(|now| now.child("name").str()).collect();
    for (index, before) in old.items().enumerate() {
        let ended = before.child("state").child("terminated");
        if ended.is_absent() {
            continue;
        }
        let (name, code) = (
            before.child("name").str(),
            ended.child("exitCode").i64().unwrap_or(0),
        );
        let container = containers.get(name);
        if live.contains(name) && !container.is_some_and(|container| restarts(container, spec, code)) {
            e.forbidden(
                &new.path().index(index).child("state"),
                "may not be transitioned to non-terminated state",
            );
        }
    }
}

fn any_restarts_all(spec: &Value) -> bool {
    let containers = ["containers", "initContainers"].map(|list| spec[list].as_array());
    let mut rules = containers.into_iter().flatten().flatten().flat_map(rules);
    rules.any(|rule| rule["action"] == "RestartAllContainers")
}

fn rules(container: &Value) -> impl Iterator<Item = &Value> {
    container["restartPolicyRules"].as_array().into_iter().flatten()
}

/// Whether a container that ended with this code starts anew.
fn restarts(container: &Value, spec: &Value, code: i64) -> bool {
    let fits = |rule: &Value| {
        let listed = rule["exitCodes"]["values"]
            .as_array()
            .is_some_and(|codes| codes.iter().any(|one| *one == code));
        match rule["exitCodes"]["operator"].as_str() {
            Some("In") => listed,
            Some("NotIn") => !listed,
            _ => false,
        }
    };
    let own = container["restartPolicy"].as_str();
    if own.is_some() && rules(container).any(fits) {
        return true;
    }
    match own.or(spec["restartPolicy"].as_str()) {
        Some("OnFailure") => code != 0,
        Some("Never") => false,
        _ => true,
    }
}

fn user(e: &mut FieldErrors, status: &Cursor, os: &str) {
    let linux = status.child("user").child("linux");
    if linux.is_absent() {
        return;
    }
    if os == "windows" {
        e.forbidden(linux.path(), "cannot be set for a windows pod");
        return;
    }
    let mut within = |c: &Cursor, most: i64| {
        if c.i64().is_some_and(|id| !(0..=most).contains(&id)) {
            check::invalid_int(e, c, format!("must be between 0 and {most}, inclusive"));
        }
    };
    within(&linux.child("uid"), UID_MAX);
    within(&linux.child("gid"), ID_MAX);
    for group in linux.child("supplementalGroups").items() {
        within(&group, ID_MAX);
    }
}

fn claims<'a>(containers: &Containers<'a>, extended: &Cursor<'a>) -> Claims<'a> {
    let made = extended.child("resourceClaimName").str();
    let mappings = extended.child("requestMappings").items();
    let mut claims: Claims = mappings
        .map(|c| [c.child("containerName").str(), made, c.child("requestName").str()])
        .collect();
    for (name, container) in containers {
        let listed = Cursor::root(&container["resources"]["claims"]).items();
        claims.extend(listed.map(|c| [*name, c.child("name").str(), c.child("request").str()]));
    }
    claims
}

/// What a container reports must be something it asked for: an amount, a claim, or a claim made for an amount.
fn belongs(e: &mut FieldErrors, resource: &Cursor, container: &Value, claims: &Claims) {
    const NO_CLAIM: &str = "must match one of the container's resource claims as \
                            'claim:<claimName>/<requestName>' when container.resources.claims[*].request is \
                            set or 'claim:<claimName>' when it is empty";
    let name = resource.child("name");
    let own = &container["resources"];
    let (known, detail) = match name.str().strip_prefix("claim:") {
        None => (
            own["requests"].get(name.str()).is_some(),
            "must match one of the container's resource requests",
        ),
        Some(claim) => {
            let (claim, request) = claim.split_once('/').unwrap_or((claim, ""));
            let user = container["name"].as_str().unwrap_or("");
            (claims.contains(&[user, claim, request]), NO_CLAIM)
        }
    };
    if !known {
        check::invalid_str(e, &name, detail);
    }
}

fn health(e: &mut FieldErrors, list: &Cursor) {
    for resource in list.items() {
        check::supported(e, &resource.child("health"), &["Healthy", "Unhealthy", "Unknown"]);
        let message = resource.child("message");
        if message.value() == "" {
            e.required(message.path(), "must be non-empty if specified");
        } else if message.str().len() > HEALTH_MESSAGE_BYTES_MAX {
            e.too_long(message.path(), HEALTH_MESSAGE_BYTES_MAX);
        }
    }
    check::unique(e, list, "resourceID");
}

/// The claim made for amounts of a pod that devices stand for.
pub fn extended_claim(e: &mut FieldErrors, c: &Cursor, spec: &Value) {
    if c.is_absent() {
        return;
    }
    let mappings = c.child("requestMappings");
    if mappings.is_empty() {
        e.required(mappings.path(), "at least one request mapping is required");
    }
    let mut seen = HashSet::new();
    let mut containers = cells::by(&spec["initContainers"], "name");
    containers.extend(cells::by(&spec["containers"], "name"));
    for mapping in mappings.items() {
        let fields = ["containerName", "resourceName", "requestName"].map(|key| mapping.child(key));
        let key = [fields[0].str(), fields[1].str(), fields[2].str()];
        asked_for(e, &fields[0], &fields[1], &containers);
        for message in names::is_dns1123_label(key[2]) {
            e.invalid(&c.path().child("requestName"), key[2], message);
        }
        if !seen.insert(key) {
            fields
                .iter()
                .for_each(|field| e.duplicate(field.path(), field.str()));
        }
    }
    check::required_name(e, &c.child("resourceClaimName"), names::is_dns1123_subdomain);
}

fn asked_for(e: &mut FieldErrors, container: &Cursor, resource: &Cursor, containers: &Containers) {
    match containers.get(container.str()) {
        None => check::invalid_str(
            e,
            container,
            "must match the name of an entry in spec.initContainers.name or spec.containers.name",
        ),
        Some(one) if one["resources"]["requests"].get(resource.str()).is_none() => check::invalid_str(
            e,
            resource,
            "must match the extended resource name of an entry in spec.initContainers.resources.requests or \
             spec.containers.resources.requests",
        ),
        Some(_) => {}
    }
}
