//! ResourceQuota: limits on a namespace's total usage.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use crate::kind::{Column, Kind, Subresource, resource};
use crate::pod::resources;
use crate::strategy::{self, Status};
use crate::{cells, check, quantities, set};

const SCOPES: &[&str] = &[
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
];
const MISAPPLIED: &str = "unsupported scope applied to resource";
const CONFLICTS: &[(&str, &str)] = &[("BestEffort", "NotBestEffort"), ("Terminating", "NotTerminating")];

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Request",
        "Request represents a minimum amount of cpu/memory that a container may consume.",
    ),
    cells::text(
        "Limit",
        "Limits control the maximum amount of cpu/memory that a container may use independent of contention on \
         the node.",
    ),
    cells::AGE,
];

pub struct ResourceQuota;

impl Kind for ResourceQuota {
    resource!("", "v1", "resourcequotas");

    fn set_defaults(&self, obj: &mut Value) {
        quantities::round(set::object(obj, "spec"), &["hard"]);
        quantities::round(set::object(obj, "status"), &["hard", "used"]);
    }

    fn prepare_create(&self, obj: &mut Value) {
        set::put(obj, "status", serde_json::Map::new());
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        amounts(&mut e, &spec.child("hard"));
        scopes(&mut e, &spec);
        scope_selector(&mut e, &spec);
        if let Some(old) = old {
            let set = |value: &Value| {
                let list = cells::list(value).iter().map(ToString::to_string);
                list.collect::<BTreeSet<String>>()
            };
            let list = spec.child("scopes");
            if set(list.value()) != set(&old["spec"]["scopes"]) {
                check::invalid(&mut e, &list, check::IMMUTABLE);
            }
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let hard = |name: &str| check::parse_quantity(&new["spec"]["hard"][name]);
        let above_limit = |resource: &str| {
            let mut name = format!("requests.{resource}");
            if hard(&name).is_none() && ["cpu", "memory"].contains(&resource) {
                resource.clone_into(&mut name);
            }
            let (request, limit) = (hard(&name)?, hard(&format!("limits.{resource}"))?);
            (old.is_none() && request > limit).then(|| {
                format!("ResourceQuota {name} ({request}) should be less than limits.{resource} ({limit})")
            })
        };
        ["cpu", "memory", "storage", "ephemeral-storage"]
            .into_iter()
            .filter_map(above_limit)
            .collect()
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let used = |limits: bool| -> Value {
            let hard = obj["status"]["hard"].as_object().into_iter().flatten();
            let parts: Vec<String> = hard
                .filter(|(name, _)| name.starts_with("limits") == limits)
                .map(|(name, most)| {
                    let used = &obj["status"]["used"][name.as_str()];
                    let used = if used.is_null() {
                        "0".to_owned()
                    } else {
                        check::amount_text(used)
                    };
                    format!("{name}: {used}/{}", check::amount_text(most))
                })
                .collect();
            parts.join(", ").into()
        };
        vec![cells::name(obj), used(false), used(true), cells::age(obj, now)]
    }
}

fn amounts(e: &mut FieldErrors, list: &Cursor) {
    for (name, amount) in list.entries() {
        resources::name(e, &amount, name);
        if !name.contains('/') && !is_counted(name) {
            e.invalid(amount.path(), name, "must be a standard resource for quota");
        }
        resources::amount(e, &amount, name);
    }
}

/// A resource quotas know without a domain; claims have storage, quotas their requests of it.
fn is_counted(name: &str) -> bool {
    name != "storage" && resources::is_standard(name)
}

/// Whether a scope can tell who uses this.
fn applies(scope: &str, name: &str) -> bool {
    let computed = name
        .strip_prefix("requests.")
        .or(name.strip_prefix("limits."))
        .unwrap_or(name);
    match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => ["persistentvolumeclaims", "requests.storage"].contains(&name),
        _ if SCOPES.contains(&scope) => name == "pods" || ["cpu", "memory"].contains(&computed),
        _ => true,
    }
}

/// For each known scope, how many of the quota's resources it does not apply to.
fn misapplied(spec: &Cursor) -> BTreeMap<&'static str, usize> {
    let hard = spec.child("hard");
    let count = |scope| {
        hard.entries()
            .filter(|(name, _)| is_counted(name) && !applies(scope, name))
            .count()
    };
    SCOPES.iter().map(|scope| (*scope, count(scope))).collect()
}

fn conflicts(e: &mut FieldErrors, list: &Cursor, scopes: &[&str], shown: &Value) {
    for (a, b) in CONFLICTS {
        if scopes.contains(a) && scopes.contains(b) {
            e.invalid(list.path(), shown.clone(), "conflicting scopes");
        }
    }
}

fn scopes(e: &mut FieldErrors, spec: &Cursor) {
    let list = spec.child("scopes");
    let misapplied = misapplied(spec);
    let faults = list.items().flat_map(|scope| match misapplied.get(scope.str()) {
        None => repeat_n("unsupported scope", 1),
        Some(count) => repeat_n(MISAPPLIED, *count),
    });
    for detail in faults.take(check::repeats_max(list.value())) {
        check::invalid(e, &list, detail);
    }
    let all: Vec<&str> = list.items().map(|scope| scope.str()).collect();
    conflicts(e, &list, &all, list.value());
}

/// Errors stand at the list: upstream's path.
fn scope_selector(e: &mut FieldErrors, spec: &Cursor) {
    let list = spec.child("scopeSelector").child("matchExpressions");
    let path = spec.path().child("scopeSelector").child("matchExpressions");
    let misapplied = misapplied(spec);
    let mut repeats = 0..check::repeats_max(list.value());
    for item in list.items() {
        let c = Cursor::at(item.value(), path.clone());
        let (scope, operator, values) = (c.child("scopeName"), c.child("operator"), c.child("values"));
        if !SCOPES.contains(&scope.str()) {
            check::invalid_str(e, &scope, "unsupported scope");
        }
        for _ in repeats
            .by_ref()
            .take(misapplied.get(scope.str()).copied().unwrap_or(0))
        {
            e.invalid(&path, spec.child("scopeSelector").value().clone(), MISAPPLIED);
        }
        let exists_only = !["PriorityClass", "VolumeAttributesClass"].contains(&scope.str());
        if SCOPES.contains(&scope.str()) && exists_only && operator.str() != "Exists" {
            check::invalid_str(
                e,
                &operator,
                "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
                 ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort \
                 or ResourceQuotaScopeCrossNamespacePodAffinity",
            );
        }
        match operator.str() {
            "In" | "NotIn" if values.is_empty() => e.required(
                values.path(),
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            ),
            "Exists" | "DoesNotExist" if !values.is_empty() => check::invalid(
                e,
                &values,
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => check::invalid_str(e, &operator, "not a valid selector operator"),
        }
    }
    let all: Vec<&str> = list.items().map(|item| item.child("scopeName").str()).collect();
    conflicts(e, &list, &all, spec.child("scopes").value());
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |new, _, e| {
        let status = Cursor::root(new).child("status");
        amounts(e, &status.child("hard"));
        amounts(e, &status.child("used"));
    },
};
