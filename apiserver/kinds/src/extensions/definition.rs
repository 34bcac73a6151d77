//! CustomResourceDefinition.

mod versions;

use std::collections::{BTreeSet, HashSet};

use jiff::Timestamp;
use keelson_machinery::field::{ErrorType, FieldError};
use keelson_machinery::{Cursor, FieldErrors, Path, Value, names};
use serde_json::json;

use super::approval::Approval;
use super::schema::Waiver;
use super::{beta, ca_bundle, lifecycle, schema};
use crate::admissionregistration::{client_config, review_versions};
use crate::kind::{Column, Kind, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, custom, equal, metadata, set};

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("Scope", "Cluster or Namespaced."),
    cells::text("Versions", "The served versions."),
    Column::new(
        "Created At",
        "date",
        "CreationTimestamp is a timestamp representing the server time when this object was created.",
        0,
    ),
    cells::wide("Group", "The API group."),
    cells::wide("Kind", "The kind of the custom resources."),
    cells::wide("ShortNames", "The short names of the resource."),
    Column::new("Established", "boolean", "Whether the resource is served.", 1),
];

pub struct CustomResourceDefinition;

impl Kind for CustomResourceDefinition {
    resource!("apiextensions.k8s.io", "v1", "customresourcedefinitions");

    fn set_defaults(&self, obj: &mut Value) {
        let spec = set::object(obj, "spec");
        let names = set::object(spec, "names");
        let kind = names["kind"].as_str().unwrap_or("").to_owned();
        if !kind.is_empty() {
            set::zero(names, "singular", kind.to_lowercase());
            set::zero(names, "listKind", format!("{kind}List"));
        }
        set::absent(spec, "conversion", json!({"strategy": "None"}));
        let conversion = set::object(spec, "conversion");
        let service = set::some(conversion, "webhook")
            .and_then(|webhook| set::some(webhook, "clientConfig"))
            .and_then(|config| set::some(config, "service"));
        if let Some(service) = service {
            set::absent(service, "port", 443);
        }
        let stored: Vec<Value> = storage_versions(obj).take(1).collect();
        if !stored.is_empty() && cells::list(&obj["status"]["storedVersions"]).is_empty() {
            set::put(set::object(obj, "status"), "storedVersions", json!(stored));
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        strategy::first_generation(obj);
        let stored: Vec<Value> = storage_versions(obj).take(1).collect();
        set::put(
            obj,
            "status",
            json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": stored}),
        );
    }

    /// Past storage versions stay listed until a migration removes them.
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_status_and_count(new, old);
        let stored: Vec<Value> = storage_versions(new).take(1).collect();
        let status = set::object(new, "status");
        set::absent(status, "storedVersions", json!([]));
        if let Some(versions) = status["storedVersions"].as_array_mut() {
            for version in stored {
                if !versions.contains(&version) {
                    versions.push(version);
                }
            }
        }
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = metadata::validate(new, old, self.info().namespaced, names::is_dns1123_subdomain);
        let definition = Cursor::root(new);
        let spec = definition.child("spec");
        match old {
            None => {
                let wanted = format!(
                    "{}.{}",
                    spec.child("names").child("plural").str(),
                    spec.child("group").str()
                );
                for name in super::names_other_than(new, &wanted) {
                    check::invalid_str(&mut e, &name, "must be spec.names.plural+\".\"+spec.group");
                }
                e.extend(spec_errors(new, &[]));
            }
            Some(old) => {
                e.extend(introduced_errors(new, old));
                unchanged(&mut e, &spec, old);
                ca_bundle::validate_update(&mut e, new, old);
            }
        }
        stored_versions(&mut e, new);
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let known = old.map(unrecognized_formats).unwrap_or_default();
        unrecognized_formats(new)
            .difference(&known)
            .map(|format| format!("unrecognized format {format:?}"))
            .collect()
    }

    fn canonicalize(&self, obj: &mut Value) {
        for version in set::items(set::object(obj, "spec"), "versions") {
            if let Some(root) = version.pointer_mut("/schema/openAPIV3Schema") {
                schema::prune_metadata(root, true);
            }
        }
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn marked_for_deletion(&self, obj: &Value, now: Timestamp) -> Option<Value> {
        Some(lifecycle::marked_for_deletion(obj, now))
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, _now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        let served = cells::list(&spec["versions"])
            .iter()
            .filter(|version| version["served"] == true);
        let mut versions: Vec<String> = served
            .map(|version| {
                let mark = if version["storage"] == true {
                    "(storage)"
                } else {
                    ""
                };
                format!("{}{mark}", version["name"].as_str().unwrap_or(""))
            })
            .collect();
        versions.sort_unstable();
        let short_names = cells::list(&spec["names"]["shortNames"])
            .iter()
            .filter_map(Value::as_str);
        vec![
            cells::name(obj),
            cells::string(&spec["scope"]),
            versions.join(",").into(),
            obj["metadata"]["creationTimestamp"].clone(),
            cells::string(&spec["group"]),
            cells::string(&spec["names"]["kind"]),
            Vec::from_iter(short_names).join(",").into(),
            cells::has_condition(obj, "Established").into(),
        ]
    }
}

fn storage_versions(obj: &Value) -> impl Iterator<Item = Value> {
    cells::list(&obj["spec"]["versions"])
        .iter()
        .filter(|version| version["storage"] == true)
        .map(|version| version["name"].clone())
}

fn unrecognized_formats(definition: &Value) -> BTreeSet<&str> {
    schemas(definition)
        .flat_map(schema::unrecognized_formats)
        .collect()
}

fn schemas(definition: &Value) -> impl Iterator<Item = &Value> {
    let versions = cells::list(&definition["spec"]["versions"]).iter();
    versions.map(|version| &version["schema"]["openAPIV3Schema"])
}

/// Validates the stored form, because upstream's error paths refer to it.
fn spec_errors(definition: &Value, waived: &[Waiver]) -> FieldErrors {
    let mut e = FieldErrors::default();
    let mut stored = json!({"spec": definition["spec"]});
    beta::to_beta(&mut stored);
    spec(&mut e, &Cursor::root(&stored).child("spec"), waived);
    let preserve = Cursor::root(definition)
        .child("spec")
        .child("preserveUnknownFields");
    if preserve.bool() == Some(true) && schemas(definition).any(schema::has_defaults) {
        check::invalid(
            &mut e,
            &preserve,
            "must be false in order to use defaults in the schema",
        );
    }
    if let Some(approval) = Approval::of(definition) {
        approval.validate(&mut e);
    }
    e
}

/// The errors that the stored CRD does not have already. A CRD accepted under earlier rules stays updatable.
fn introduced_errors(new: &Value, old: &Value) -> FieldErrors {
    // A schema's path changes when versions are added or reordered.
    let identity = |error: &FieldError| {
        let path = error
            .field
            .split_once("openAPIV3Schema")
            .map_or("", |(prefix, _)| prefix);
        error.to_string().replace(path, "")
    };
    let mut e = spec_errors(new, &[]);
    if !e.is_empty() && !e.is_full() {
        let stored = spec_errors(old, Waiver::ALL).0;
        let waived = Vec::from_iter(stored.iter().filter_map(Waiver::of).collect::<HashSet<_>>());
        if e.0
            .iter()
            .filter_map(Waiver::of)
            .any(|rule| waived.contains(&rule))
        {
            e = spec_errors(new, &waived);
            if e.is_full() {
                return e;
            }
        }
        e.0.retain(|error| Waiver::of(error).is_none_or(|rule| !waived.contains(&rule)));
        let mut existing: HashSet<String> = stored.iter().map(identity).collect();
        // Extensions work only in a structural schema, so the first one ends the exemption from its rules.
        if schemas(new).any(schema::uses_extensions) && !schemas(old).any(schema::uses_extensions) {
            for root in schemas(old) {
                let root = Cursor::at(root, Path::new("openAPIV3Schema"));
                for error in &schema::structural_errors(&root).0 {
                    existing.remove(&identity(error));
                }
            }
        }
        let keeps_selections = versions::keeps_long_selections(new, old);
        e.0.retain(|error| match error.kind {
            ErrorType::TooMany if error.field.ends_with(".selectableFields") => !keeps_selections,
            _ => !existing.contains(&identity(error)),
        });
    }
    e
}

fn spec(e: &mut FieldErrors, spec: &Cursor, waived: &[Waiver]) {
    let group = spec.child("group");
    if check::required(e, &group) {
        let problems = names::is_dns1123_subdomain(group.str());
        if !problems.is_empty() {
            check::invalid_str(e, &group, problems.join(","));
        } else if !group.str().contains('.') {
            check::invalid_str(e, &group, "should be a domain with at least one dot");
        }
    }
    check::one_of(e, &spec.child("scope"), &["Cluster", "Namespaced"]);
    let preserve = spec.child("preserveUnknownFields");
    if preserve.bool() == Some(true) {
        check::invalid(
            e,
            &preserve,
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
        );
        let strategy = spec.child("conversion").child("strategy");
        if strategy.str() != "None" {
            check::invalid_str(e, &strategy, "must be None if spec.preserveUnknownFields is true");
        }
    }
    versions::validate(e, spec, waived);
    for name in ["plural", "singular", "kind", "listKind"] {
        check::required(e, &spec.child("names").child(name));
    }
    resource_names(e, &spec.child("names"));
    conversion(e, &spec.child("conversion"));
}

fn dns_label(e: &mut FieldErrors, name: &Cursor) {
    let problems = names::is_dns1035_label(name.str());
    if !problems.is_empty() {
        check::invalid_str(e, name, problems.join(","));
    }
}

/// Checks the names that are given.
fn resource_names(e: &mut FieldErrors, c: &Cursor) {
    for name in [c.child("plural"), c.child("singular")] {
        if !name.is_zero() {
            dns_label(e, &name);
        }
    }
    let (kind, list_kind) = (c.child("kind"), c.child("listKind"));
    for name in [&kind, &list_kind] {
        custom::validate_kind(e, name);
    }
    for name in c.child("shortNames").items().chain(c.child("categories").items()) {
        dns_label(e, &name);
    }
    if !kind.str().is_empty() && kind.str() == list_kind.str() {
        check::invalid_str(e, &list_kind, "kind and listKind may not be the same");
    }
}

fn conversion(e: &mut FieldErrors, c: &Cursor) {
    let strategy = c.child("strategy");
    check::one_of(e, &strategy, &["None", "Webhook"]);
    let (config, versions) = (
        c.child("webhookClientConfig"),
        c.child("conversionReviewVersions"),
    );
    if strategy.str() == "Webhook" {
        match config.is_absent() {
            true => e.required(config.path(), "required when strategy is set to Webhook"),
            false => client_config(e, &config),
        }
        match versions.is_empty() {
            true => e.required(versions.path(), ""),
            false => review_versions(e, &versions),
        }
        return;
    }
    for field in [config, versions] {
        if field.value().is_object() || !field.is_empty() {
            let why = "should not be set when strategy is not set to Webhook";
            e.forbidden(field.path(), why);
        }
    }
}

/// Names and scope are fixed once they were accepted.
fn unchanged(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    let before = Cursor::root(old).child("spec");
    let established = cells::list(&old["status"]["conditions"])
        .iter()
        .any(|c| c["type"] == "Established" && c["status"] == "True");
    if established {
        check::immutable(e, &spec.child("scope"), &before.child("scope"));
        let names = (spec.child("names"), before.child("names"));
        check::immutable(e, &names.0.child("kind"), &names.1.child("kind"));
    }
    check::immutable(e, &spec.child("group"), &before.child("group"));
    let plural = spec.child("names").child("plural");
    if !equal::unchanged(plural.value(), before.child("names").child("plural").value()) {
        check::invalid(e, &plural, check::IMMUTABLE);
    }
}

/// A version objects are stored in cannot be dropped.
fn stored_versions(e: &mut FieldErrors, obj: &Value) {
    let definition = Cursor::root(obj);
    let served: HashSet<&Value> = cells::list(&obj["spec"]["versions"])
        .iter()
        .map(|v| &v["name"])
        .collect();
    let list = definition.child("status").child("storedVersions");
    if list.value().is_array() && list.is_empty() {
        e.invalid(list.path(), Value::Null, "must have at least one stored version");
        return;
    }
    let mut unmatched: HashSet<&Value> = cells::list(list.value()).iter().collect();
    let mut repeats = 0..check::repeats_max(list.value());
    for name in storage_versions(obj).filter(|_| !list.is_absent()) {
        if !unmatched.remove(&name) && repeats.next().is_some() {
            check::invalid(
                e,
                &list,
                format!("must have the storage version {}", name.as_str().unwrap_or("")),
            );
        }
    }
    for version in list.items() {
        if !served.contains(version.value()) {
            let detail = format!(
                "missing from spec.versions; {} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {} and removes {} from \
                 status.storedVersions",
                version.str(),
                version.str(),
                version.str()
            );
            check::invalid_str(e, &version, detail);
        }
    }
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |new, _, e| resource_names(e, &Cursor::root(new).child("status").child("acceptedNames")),
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::create;

    fn crontabs() -> Value {
        json!({"metadata": {"name": "crontabs.stable.example.com"}, "spec": {
            "group": "stable.example.com", "scope": "Namespaced",
            "names": {"plural": "crontabs", "kind": "CronTab"},
            "versions": [{"name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object"}}}]}})
    }

    #[test]
    fn defaults() {
        let mut obj = crontabs();
        CustomResourceDefinition.set_defaults(&mut obj);
        CustomResourceDefinition.prepare_create(&mut obj);
        assert_eq!(
            obj["spec"]["names"],
            json!({"plural": "crontabs", "kind": "CronTab", "singular": "crontab", "listKind": "CronTabList"})
        );
        assert_eq!(obj["spec"]["conversion"], json!({"strategy": "None"}));
        assert_eq!(obj["status"]["storedVersions"], json!(["v1"]));
        assert_eq!(
            create(&CustomResourceDefinition, crontabs()),
            Vec::<String>::new()
        );
    }

    #[test]
    fn invalid() {
        let mut obj = crontabs();
        obj["metadata"]["name"] = "other.stable.example.com".into();
        obj["spec"]["versions"][0]["storage"] = false.into();
        obj["spec"]["versions"][0]["schema"] = json!({"openAPIV3Schema": {"properties": {"a": {}}}});
        let errors = create(&CustomResourceDefinition, obj);
        assert!(errors[0].ends_with("must be spec.names.plural+\".\"+spec.group"));
        assert!(errors[1].ends_with("must have exactly one version marked as storage version"));
        assert_eq!(
            errors[2..4],
            [
                "spec.validation.openAPIV3Schema.properties[a].type: Required value: must not be empty for \
                 specified object fields",
                "spec.validation.openAPIV3Schema.type: Required value: must not be empty at the root",
            ]
        );
    }

    #[test]
    fn stored_crd_with_an_unsound_schema_stays_updatable() {
        let schema =
            |properties: Value| json!({"openAPIV3Schema": {"type": "object", "properties": properties}});
        let unsound = json!({"type": "integer", "default": "many"});
        let mut old = crontabs();
        CustomResourceDefinition.set_defaults(&mut old);
        old["spec"]["versions"][0]["schema"] = schema(json!({"a": unsound}));
        assert_eq!(spec_errors(&old, &[]).0.len(), 1);
        for (added, errors) in [(json!({"type": "string"}), 0), (unsound.clone(), 1)] {
            let mut new = old.clone();
            let version = json!({"name": "v2", "schema": schema(json!({"a": unsound, "b": added}))});
            new["spec"]["versions"].as_array_mut().unwrap().insert(0, version);
            assert_eq!(introduced_errors(&new, &old).0.len(), errors);
        }
    }

    #[test]
    fn warns_once_about_an_unrecognized_format() {
        let mut crd = crontabs();
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = json!({
            "a": {"type": "string", "format": "url"}, "b": {"type": "integer", "format": "int32"},
            "c": {"type": "integer", "format": "uint8"}, "d": {"type": "object", "format": "date"}});
        assert_eq!(
            CustomResourceDefinition.warnings(&crd, None),
            ["date", "uint8", "url"].map(|format| format!("unrecognized format {format:?}"))
        );
        assert!(CustomResourceDefinition.warnings(&crd, Some(&crd)).is_empty());
    }

    #[test]
    fn a_conversion_names_its_webhook_and_what_that_understands() {
        let errors = |conversion: Value| {
            let mut obj = crontabs();
            obj["spec"]["conversion"] = conversion;
            create(&CustomResourceDefinition, obj)
        };
        let webhook = |versions: Value| {
            json!({"clientConfig": {"url": "https://a"},
                "conversionReviewVersions": versions})
        };
        let converted = |webhook: Value| errors(json!({"strategy": "Webhook", "webhook": webhook}));
        assert_eq!(converted(webhook(json!(["v2", "v1beta1"]))), Vec::<String>::new());
        assert_eq!(
            converted(webhook(json!(["v2"]))),
            [
                "spec.conversion.conversionReviewVersions: Invalid value: [\"v2\"]: must include at least \
                 one of v1, v1beta1"
            ]
        );
        assert_eq!(
            converted(Value::Null),
            [
                "spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook",
                "spec.conversion.conversionReviewVersions: Required value",
            ]
        );
        let idle = errors(json!({"strategy": "None", "webhook": webhook(json!(["v1"]))}));
        assert_eq!(idle.len(), 2, "{idle:?}");
    }

    #[test]
    fn first_extension_requires_a_structural_schema() {
        let with = |keywords: Value| {
            let mut crd = crontabs();
            CustomResourceDefinition.set_defaults(&mut crd);
            crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] =
                json!({"untyped": {}, "a": keywords});
            crd
        };
        let plain = with(json!({"type": "string"}));
        let extended = with(json!({"x-kubernetes-int-or-string": true}));
        assert!(introduced_errors(&plain, &plain).is_empty());
        assert_eq!(introduced_errors(&extended, &plain).0.len(), 1);
        assert!(introduced_errors(&extended, &extended).is_empty());
    }

    /// A stored CRD with these properties.
    fn with_properties(properties: Value) -> Value {
        let mut crd = crontabs();
        CustomResourceDefinition.set_defaults(&mut crd);
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = properties;
        crd
    }

    #[test]
    fn stored_crd_that_breaks_a_younger_rule_may_break_it_again() {
        let list = |kind: &str, items: Value| json!({"type": "array", "x-kubernetes-list-type": kind, "items": items});
        let mut keyed = list(
            "map",
            json!({"type": "object", "properties": {"k": {"type": "string"}}}),
        );
        keyed["x-kubernetes-list-map-keys"] = json!(["k"]);
        let faults = [
            json!({"type": "text"}),
            list("set", json!({"type": "object"})),
            keyed,
        ];
        for stored in &faults {
            let old = with_properties(json!({"a": stored}));
            for added in &faults {
                let mut new = with_properties(json!({"b": added}));
                assert_eq!(
                    introduced_errors(&new, &old).is_empty(),
                    added == stored,
                    "{added}"
                );
                let root = &mut new["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
                root["x-kubernetes-validations"] = json!([{"rule": "nothing"}]);
                assert!(!introduced_errors(&new, &old).is_empty(), "{added}");
            }
        }
    }

    #[test]
    fn first_default_requires_pruning() {
        let mut old = with_properties(json!({"a": {"type": "string"}}));
        let mut new = with_properties(json!({"a": {"type": "string", "default": "x"}}));
        for crd in [&mut old, &mut new] {
            crd["spec"]["preserveUnknownFields"] = true.into();
        }
        assert_eq!(introduced_errors(&new, &old).0.len(), 1);
        assert!(introduced_errors(&new, &new).is_empty());
    }

    #[test]
    fn status_has_valid_names_and_any_stored_versions() {
        let fields = |status: Value| {
            let (mut crd, mut e) = (crontabs(), FieldErrors::default());
            crd["status"] = status;
            (STATUS.validate)(&crd, &crd, &mut e);
            Vec::from_iter(e.0.into_iter().map(|error| error.field))
        };
        assert_eq!(
            fields(json!({"acceptedNames": {"plural": "a/b"}})),
            ["status.acceptedNames.plural"]
        );
        assert_eq!(fields(json!({"storedVersions": ["v0"]})), [""; 0]);
    }
}
