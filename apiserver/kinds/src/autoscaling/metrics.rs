//! Metrics of a HorizontalPodAutoscaler: their rules, and their cell in the table.

use keelson_machinery::{Cursor, FieldErrors, Value, names};

use crate::pod::resources;
use crate::{cells, check, metadata};

const SHOWN_MAX: usize = 2;

/// Type and the field that carries it.
const SOURCES: &[(&str, &str)] = &[
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];
const TYPES: &[&str] = &["ContainerResource", "External", "Object", "Pods", "Resource"];

/// `metrics`; scaling to zero needs a metric that exists without pods.
pub fn specs(e: &mut FieldErrors, list: &Cursor, min: Option<i64>) {
    for metric in list.items() {
        self::metric(e, &metric);
    }
    let mut outer = list
        .items()
        .filter(|metric| ["External", "Object"].contains(&metric.child("type").str()));
    if min == Some(0) && outer.next().is_none() {
        e.forbidden(
            list.path(),
            "must specify at least one Object or External metric to support scaling to zero replicas",
        );
    }
}

/// One source, that of the type; of several only the first is looked into.
fn metric(e: &mut FieldErrors, c: &Cursor) {
    let kind = c.child("type");
    if kind.str().is_empty() {
        e.required(kind.path(), "must specify a metric source type");
    }
    check::supported(e, &kind, TYPES);
    let given: Vec<&(&str, &str)> = SOURCES
        .iter()
        .filter(|(_, field)| !c.child(field).is_absent())
        .collect();
    if let Some((name, field)) = given.first() {
        source(e, &c.child(field), name);
    }
    let wanted = SOURCES.iter().find(|(name, _)| *name == kind.str());
    match wanted {
        Some((_, field)) if c.child(field).is_absent() => e.required(
            c.child(field).path(),
            "must populate information for the given metric source",
        ),
        Some(_) => {}
        None => check::supported(e, &kind, TYPES),
    }
    if given.len() != 1 {
        for (_, field) in given.into_iter().filter(|source| Some(*source) != wanted) {
            e.forbidden(
                c.child(field).path(),
                "must populate the given metric source only",
            );
        }
    }
}

fn source(e: &mut FieldErrors, c: &Cursor, kind: &str) {
    match kind {
        "Resource" | "ContainerResource" => {
            let (name, container) = (c.child("name"), c.child("container"));
            if name.str().is_empty() {
                e.required(name.path(), "must specify a resource name");
            } else if kind == "ContainerResource" {
                resources::container_name(e, &name, name.str());
            }
            if kind == "ContainerResource" {
                match container.str() {
                    "" => e.required(container.path(), "must specify a container"),
                    _ => check::named(e, &container, names::is_dns1123_label),
                }
            }
        }
        _ => {
            if kind == "Object" {
                super::hpa::target(e, &c.child("describedObject"));
            }
            let name = c.child("metric").child("name");
            match name.str() {
                "" => e.required(name.path(), "must specify a metric name"),
                _ => check::named(e, &name, metadata::path_segment_name),
            }
        }
    }
    target(e, &c.child("target"));
    one_target(e, &c.child("target"), kind);
}

fn target(e: &mut FieldErrors, c: &Cursor) {
    let kind = c.child("type");
    if kind.str().is_empty() {
        e.required(kind.path(), "must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&kind.str()) {
        let detail = "must be either Utilization, Value, or AverageValue";
        check::invalid_str(e, &kind, detail);
    }
    for key in ["value", "averageValue"] {
        let amount = check::parse_quantity(c.child(key).value());
        if let Some(amount) = amount.filter(|amount| amount.sign() != 1) {
            e.invalid(c.child(key).path(), amount.to_string(), "must be positive");
        }
    }
    let utilization = c.child("averageUtilization");
    if utilization.i64().is_some_and(|percent| percent < 1) {
        check::invalid_int(e, &utilization, "must be greater than 0");
    }
}

/// The amount that a metric of this kind is held against.
fn one_target(e: &mut FieldErrors, c: &Cursor, kind: &str) {
    let [value, average, utilization] =
        ["value", "averageValue", "averageUtilization"].map(|key| c.child(key));
    match (kind, average.is_absent()) {
        ("Resource" | "ContainerResource", true) if utilization.is_absent() => e.required(
            utilization.path(),
            "must set either a target raw value or a target utilization",
        ),
        ("Resource" | "ContainerResource", false) if !utilization.is_absent() => e.forbidden(
            average.path(),
            "may not set both a target raw value and a target utilization",
        ),
        ("Pods", true) => e.required(average.path(), "must specify a positive target averageValue"),
        ("Object", true) if value.is_absent() => {
            e.required(average.path(), "must set either a target value or averageValue")
        }
        ("External", true) if value.is_absent() => e.required(
            average.path(),
            "must set either a target value for metric or a per-pod target",
        ),
        ("External", false) if !value.is_absent() => e.forbidden(
            value.path(),
            "may not set both a target value for metric and a per-pod target",
        ),
        _ => {}
    }
}

/// `cpu: 12%/80%`, up to two metrics, then ` + N more...`.
pub fn cell(specs: &Value, current: &Value) -> String {
    let specs = cells::list(specs);
    if specs.is_empty() {
        return "<none>".to_owned();
    }
    let parts: Vec<String> = specs
        .iter()
        .enumerate()
        .map(|(index, spec)| one(spec, &current[index]))
        .collect();
    let more = parts.len() > SHOWN_MAX;
    let shown = parts[..parts.len().min(SHOWN_MAX)].join(", ");
    match more {
        true => format!("{shown} + {} more...", parts.len() - SHOWN_MAX),
        false => shown,
    }
}

fn one(spec: &Value, current: &Value) -> String {
    let kind = spec["type"].as_str().unwrap_or("");
    let Some((_, field)) = SOURCES.iter().find(|(name, _)| *name == kind) else {
        return "<unknown type>".to_owned();
    };
    let (target, seen) = (&spec[*field]["target"], &current[*field]["current"]);
    let amount = |value: &Value| match value.is_null() {
        true => "<unknown>".to_owned(),
        false => check::amount_text(value),
    };
    match kind {
        "Resource" | "ContainerResource" => {
            let name = spec[*field]["name"].as_str().unwrap_or("");
            if !target["averageValue"].is_null() {
                let seen = amount(&seen["averageValue"]);
                return format!("{name}: {seen}/{}", amount(&target["averageValue"]));
            }
            let percent = |value: &Value, none: &str| {
                value
                    .as_i64()
                    .map_or(none.to_owned(), |percent| format!("{percent}%"))
            };
            let seen = percent(&seen["averageUtilization"], "<unknown>");
            format!(
                "{name}: {seen}/{}",
                percent(&target["averageUtilization"], "<auto>")
            )
        }
        "Pods" => format!(
            "{}/{}",
            amount(&seen["averageValue"]),
            amount(&target["averageValue"])
        ),
        _ if !target["averageValue"].is_null() => {
            let seen = amount(&seen["averageValue"]);
            format!("{seen}/{} (avg)", amount(&target["averageValue"]))
        }
        _ => format!("{}/{}", amount(&seen["value"]), amount(&target["value"])),
    }
}
