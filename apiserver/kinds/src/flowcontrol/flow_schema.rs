//! FlowSchema: which requests go to which priority level.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use super::mandatory;
use crate::kind::{Column, Kind, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, set};

const PRECEDENCE_DEFAULT: i64 = 1000;
const PRECEDENCE_MAX: i64 = 10_000;
const VERBS: &[&str] = &[
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "proxy",
    "update",
    "watch",
];

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "PriorityLevel",
        "priorityLevelConfiguration should reference a PriorityLevelConfiguration in the cluster.",
    ),
    cells::text(
        "MatchingPrecedence",
        "matchingPrecedence is used to choose among the FlowSchemas that match a given request.",
    ),
    cells::text(
        "DistinguisherMethod",
        "distinguisherMethod defines how to compute the flow distinguisher for requests that match this schema.",
    ),
    cells::AGE,
    cells::text("MissingPL", "status of the FlowSchema's reference"),
];

pub struct FlowSchema;

impl Kind for FlowSchema {
    resource!("flowcontrol.apiserver.k8s.io", "v1", "flowschemas");

    fn set_defaults(&self, obj: &mut Value) {
        set::zero(set::object(obj, "spec"), "matchingPrecedence", PRECEDENCE_DEFAULT);
    }

    fn prepare_create(&self, obj: &mut Value) {
        strategy::start(obj);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let schema = Cursor::root(new);
        let spec = schema.child("spec");
        let precedence = spec.child("matchingPrecedence");
        let value = precedence.i64().unwrap_or(0);
        if value <= 0 {
            check::invalid_int(&mut e, &precedence, "must be a positive value");
        }
        if value > PRECEDENCE_MAX {
            check::invalid_int(
                &mut e,
                &precedence,
                format!("must not be greater than {PRECEDENCE_MAX}"),
            );
        }
        if value == 1 && schema.child("metadata").child("name").str() != "exempt" {
            check::invalid_int(
                &mut e,
                &precedence,
                "only the schema named 'exempt' may have matchingPrecedence 1",
            );
        }
        let method = spec.child("distinguisherMethod");
        let methods = ["ByNamespace", "ByUser"];
        if !method.is_absent() && !methods.contains(&method.child("type").str()) {
            e.not_supported(method.child("type").path(), method.value().clone(), &methods);
        }
        let level = spec.child("priorityLevelConfiguration").child("name");
        match level.str() {
            "" => e.required(level.path(), "must reference a priority level"),
            _ => check::named(&mut e, &level, names::is_dns1123_subdomain),
        }
        for rule in spec.child("rules").items() {
            self::rule(&mut e, &rule);
        }
        mandatory::flow_schema(&mut e, &schema);
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
        let dangling = cells::list(&obj["status"]["conditions"])
            .iter()
            .find(|condition| condition["type"] == "Dangling");
        vec![
            cells::name(obj),
            text(&spec["priorityLevelConfiguration"]["name"]).into(),
            cells::int(&spec["matchingPrecedence"]),
            cells::or_none(&text(&spec["distinguisherMethod"]["type"])).into(),
            cells::age(obj, now),
            dangling
                .map_or("?".to_owned(), |condition| text(&condition["status"]))
                .into(),
        ]
    }
}

fn rule(e: &mut FieldErrors, rule: &Cursor) {
    let subjects = rule.child("subjects");
    if subjects.is_empty() {
        e.required(subjects.path(), "subjects must contain at least one value");
    }
    for subject in subjects.items() {
        self::subject(e, &subject);
    }
    let (resources, paths) = (rule.child("resourceRules"), rule.child("nonResourceRules"));
    if resources.is_empty() && paths.is_empty() {
        e.required(
            rule.path(),
            "at least one of resourceRules and nonResourceRules has to be non-empty",
        );
    }
    for one in resources.items() {
        resource_rule(e, &one);
    }
    for one in paths.items() {
        path_rule(e, &one);
    }
}

/// Whether the list names its values one by one; a wildcard stands alone.
fn lists(e: &mut FieldErrors, list: &Cursor, missing: &str, what: &str) -> bool {
    let wild = list.items().any(|one| one.str() == "*");
    if list.is_empty() {
        e.required(list.path(), missing);
    } else if wild && list.len() > 1 {
        let detail = format!("if '*' is present, must not specify other {what}");
        check::invalid(e, list, detail);
    }
    !wild && !list.is_empty()
}

fn verbs(e: &mut FieldErrors, list: &Cursor) {
    let listed = lists(e, list, "verbs must contain at least one value", "verbs");
    if listed && list.items().any(|verb| !VERBS.contains(&verb.str())) {
        e.not_supported(list.path(), list.value().clone(), VERBS);
    }
}

fn resource_rule(e: &mut FieldErrors, c: &Cursor) {
    verbs(e, &c.child("verbs"));
    for (key, one, many) in [
        ("apiGroups", "api group", "api groups"),
        ("resources", "resource", "resources"),
    ] {
        let missing = format!("resource rules must supply at least one {one}");
        lists(e, &c.child(key), &missing, many);
    }
    let namespaces = c.child("namespaces");
    if namespaces.is_empty() && c.child("clusterScope").bool() == Some(true) {
        return;
    }
    let missing = "resource rules that are not cluster scoped must supply at least one namespace";
    if lists(e, &namespaces, missing, "namespaces") {
        for namespace in namespaces.items() {
            for message in names::is_dns1123_label(namespace.str()) {
                let detail = format!("each member of this list must be '*' or a DNS-1123 label; {message}");
                check::invalid_str(e, &namespace, detail);
            }
        }
    }
}

fn path_rule(e: &mut FieldErrors, c: &Cursor) {
    verbs(e, &c.child("verbs"));
    let paths = c.child("nonResourceURLs");
    let missing = "nonResourceURLs must contain at least one value";
    if lists(e, &paths, missing, "non-resource URLs") {
        for path in paths.items() {
            if let Some(fault) = path_fault(path.str()) {
                check::invalid_str(e, &path, fault);
            }
        }
    }
}

fn path_fault(path: &str) -> Option<&'static str> {
    let fault = match path {
        "" => "must not be empty",
        "/" => return None,
        _ if !path.starts_with('/') => "must start with slash",
        _ if path.contains(' ') => "must not contain white-space",
        _ if path.contains("//") => "must not contain double slash",
        _ if path.strip_suffix("/*").unwrap_or(path).contains('*') => "wildcard can only do suffix matching",
        _ => return None,
    };
    Some(fault)
}

/// Who asks: of the kind named, and of no other.
fn subject(e: &mut FieldErrors, c: &Cursor) {
    const KINDS: [(&str, &str); 3] = [
        ("ServiceAccount", "serviceAccount"),
        ("User", "user"),
        ("Group", "group"),
    ];
    let kind = c.child("kind");
    let Some((_, field)) = KINDS.iter().find(|(name, _)| kind.str() == *name) else {
        e.not_supported(kind.path(), kind.str(), &["Group", "ServiceAccount", "User"]);
        return;
    };
    let member = c.child(field);
    if member.is_absent() {
        let detail = format!("{field} is required when subject kind is '{}'", kind.str());
        e.required(member.path(), detail);
    } else if check::required(e, &member.child("name")) && kind.str() == "ServiceAccount" {
        let name = member.child("name");
        if name.str() != "*" {
            check::named(e, &name, names::is_dns1123_subdomain);
        }
    }
    let namespace = member.child("namespace");
    match (
        kind.str() == "ServiceAccount" && !member.is_absent(),
        namespace.str(),
    ) {
        (true, "") => e.required(namespace.path(), "must specify namespace for service account"),
        (true, _) => check::named(e, &namespace, names::is_dns1123_label),
        _ => {}
    }
    for (name, other) in KINDS.iter().filter(|(_, other)| other != field) {
        if !c.child(other).is_absent() {
            let detail = format!("{other} is forbidden when subject kind is not '{name}'");
            e.forbidden(c.child(other).path(), detail);
        }
    }
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: strategy::ALL_METADATA,
    validate: |new, _, e| {
        let list = Cursor::root(new).child("status").child("conditions");
        check::unique(e, &list, "type");
        for condition in list.items() {
            check::required(e, &condition.child("type"));
        }
    },
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_end_in_a_wildcard_at_most() {
        for (path, valid) in [
            ("/", true),
            ("/healthz", true),
            ("/healthz/*", true),
            ("/*", true),
            ("/*/a", false),
            ("/a*", false),
            ("/*/*", false),
            ("healthz", false),
            ("/a//b", false),
        ] {
            assert_eq!(path_fault(path).is_none(), valid, "{path}");
        }
    }
}
