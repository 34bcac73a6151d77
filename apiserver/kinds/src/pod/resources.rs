//! Resource names, quantities, requests against limits.

use std::collections::{BTreeSet, HashMap, HashSet};

use keelson_machinery::field::ErrorType;
use keelson_machinery::quantity::Quantity;
use keelson_machinery::{Cursor, FieldErrors, Path, Value, names};
pub(crate) use keelson_rules::resources::is_native;

use crate::check;

const HUGE_PAGES: &str = "hugepages-";

/// Names quotas and limits know without a domain.
const STANDARD: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "storage",
    "requests.storage",
    "services.nodeports",
    "services.loadbalancers",
];

/// Counted things: no fractions.
const INTEGER: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];

pub fn is_huge_page(name: &str) -> bool {
    name.starts_with(HUGE_PAGES)
}

/// A device or other resource a node advertises under a domain of its own.
pub fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::is_qualified_name(&format!("requests.{name}")).is_empty()
}

pub fn is_standard(name: &str) -> bool {
    STANDARD.contains(&name) || is_huge_page(name) || name.starts_with("requests.hugepages-")
}

pub fn overcommits(name: &str) -> bool {
    is_native(name) && !is_huge_page(name)
}

/// A resource name anywhere: qualified, and with a domain unless it is a standard one.
pub fn name(e: &mut FieldErrors, c: &Cursor, name: &str) -> bool {
    let messages = names::is_qualified_name(name);
    if !messages.is_empty() {
        for message in messages {
            e.invalid(c.path(), name, message);
        }
        return false;
    }
    if !name.contains('/') && !is_standard(name) {
        e.invalid(
            c.path(),
            name,
            "must be a standard resource type or fully qualified",
        );
    }
    true
}

/// A resource name a container may ask for.
pub fn container_name(e: &mut FieldErrors, c: &Cursor, name: &str) {
    self::name(e, c, name);
    if !name.contains('/') {
        if !["cpu", "memory", "ephemeral-storage"].contains(&name) && !is_huge_page(name) {
            e.invalid(c.path(), name, "must be a standard resource for containers");
        }
    } else if !is_native(name) && !is_extended(name) {
        e.invalid(c.path(), name, "doesn't follow extended resource name standard");
    }
}

/// The amount of a resource: not negative, and whole where the resource is counted.
pub fn amount(e: &mut FieldErrors, c: &Cursor, name: &str) {
    let Some(amount) = check::quantity(e, c) else {
        return;
    };
    if (INTEGER.contains(&name) || is_extended(name)) && amount.milli_value() % 1000 != 0 {
        e.invalid(c.path(), check::amount_text(c.value()), "must be an integer");
    }
}

/// A resource name a pod may ask for as a whole.
fn pod_name(e: &mut FieldErrors, c: &Cursor, name: &str) {
    let mut own = FieldErrors::default();
    self::name(&mut own, c, name);
    if own.is_empty() && !["cpu", "memory"].contains(&name) && !is_huge_page(name) {
        own.not_supported(c.path(), name, &["cpu", "hugepages-", "memory"]);
    }
    e.extend(own);
}

/// `resources` of a container.
pub fn container(e: &mut FieldErrors, c: &Cursor, claims: &BTreeSet<&str>) {
    requirements(
        e,
        c.path(),
        &c.child("limits"),
        &c.child("requests"),
        container_name,
    );
    claim_names(e, &c.child("claims"), claims);
}

/// What a pod takes beside its containers; upstream reads it as limits, and says so in the paths.
pub fn overhead(e: &mut FieldErrors, c: &Cursor) {
    let limits = Cursor::at(c.value(), c.path().child("limits"));
    let requests = Cursor::at(&Value::Null, c.path().child("requests"));
    requirements(e, c.path(), &limits, &requests, container_name);
}

/// `resources` of a pod.
pub fn pod(e: &mut FieldErrors, c: &Cursor, claims: &BTreeSet<&str>) {
    if !c.child("claims").is_absent() {
        e.forbidden(
            c.child("claims").path(),
            "claims may not be set for Resources at pod-level",
        );
    }
    requirements(e, c.path(), &c.child("limits"), &c.child("requests"), pod_name);
    claim_names(e, &c.child("claims"), claims);
}

fn requirements(
    e: &mut FieldErrors,
    at: &Path,
    limits: &Cursor,
    requests: &Cursor,
    rule: fn(&mut FieldErrors, &Cursor, &str),
) {
    let (mut compute, mut huge) = (false, false);
    for (name, limit) in limits.entries() {
        rule(e, &limit, name);
        amount(e, &limit, name);
        huge_pages(e, &limit, name);
        compute |= ["cpu", "memory"].contains(&name);
        huge |= is_huge_page(name);
    }
    for (name, request) in requests.entries() {
        rule(e, &request, name);
        amount(e, &request, name);
        request_against_limit(e, (requests, &request), limits, name);
        huge_pages(e, &request, name);
        compute |= ["cpu", "memory"].contains(&name);
        huge |= is_huge_page(name);
    }
    if huge && !compute {
        e.forbidden(at, "HugePages require cpu or memory");
    }
}

/// Huge pages are given out whole.
fn huge_pages(e: &mut FieldErrors, c: &Cursor, name: &str) {
    let (Some(size), Some(amount)) = (name.strip_prefix(HUGE_PAGES), check::parse_quantity(c.value())) else {
        return;
    };
    let size = Quantity::parse(size).ok().and_then(|size| size.as_i64());
    if !size.is_some_and(|size| size > 0 && amount.value() % size == 0) {
        let detail = format!("{amount} is not positive integer multiple of {name}");
        e.invalid(c.path(), amount.to_string(), detail);
    }
}

fn request_against_limit(
    e: &mut FieldErrors,
    (requests, request): (&Cursor, &Cursor),
    limits: &Cursor,
    name: &str,
) {
    let limit = limits.value().get(name).unwrap_or(&Value::Null);
    let (Some(asked), Some(most)) = (
        check::parse_quantity(request.value()),
        check::parse_quantity(limit),
    ) else {
        if limit.is_null() && !overcommits(name) {
            e.required(
                limits.path(),
                "Limit must be set for non overcommitable resources",
            );
        }
        return;
    };
    let text = check::amount_text(request.value());
    if asked != most && !overcommits(name) {
        let detail = format!("must be equal to {name} limit of {most}");
        e.invalid(requests.path(), text, detail);
    } else if asked > most {
        let detail = format!("must be less than or equal to {name} limit of {most}");
        e.invalid(requests.path(), text, detail);
    }
}

/// A claim is named once as a whole, or once for each of its requests.
fn claim_names(e: &mut FieldErrors, claims: &Cursor, known: &BTreeSet<&str>) {
    let mut requests_of: HashMap<&str, HashSet<&str>> = HashMap::new();
    for claim in claims.items() {
        let (name, request) = (claim.child("name").str(), claim.child("request"));
        if name.is_empty() {
            e.required(claim.path(), "");
            continue;
        }
        let seen = requests_of.entry(name).or_default();
        if seen.contains("") {
            e.duplicate(claim.path(), name);
        } else if request.str().is_empty() {
            for _ in 0..seen.len() {
                e.duplicate(claim.path(), name);
            }
            seen.insert("");
        } else {
            check::named(e, &request, names::is_dns1123_label);
            if !seen.insert(request.str()) {
                e.duplicate(claim.path(), format!("{name}/{}", request.str()));
            }
        }
        if !known.contains(name) {
            unknown_claim(e, &claim, known);
        }
    }
}

fn unknown_claim(e: &mut FieldErrors, claim: &Cursor, known: &BTreeSet<&str>) {
    const SHOWN_MAX: usize = 16;
    let mut shown: Vec<&str> = known
        .iter()
        .take(SHOWN_MAX)
        .map(|name| check::shortened(name))
        .collect();
    shown.extend((known.len() > SHOWN_MAX).then_some("..."));
    let detail = match shown.is_empty() {
        true => "must be one of the names in pod.spec.resourceClaims which is empty".to_owned(),
        false => format!(
            "must be one of the names in pod.spec.resourceClaims: {}",
            shown.join(", ")
        ),
    };
    let name = claim.child("name").str();
    e.push(ErrorType::NotFound, claim.path(), Some(name.into()), detail);
}
