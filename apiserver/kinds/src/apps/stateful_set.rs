//! StatefulSet.

use jiff::Timestamp;
use keelson_machinery::labels::Selector;
use keelson_machinery::{Cursor, FieldErrors, Value, names};
use serde_json::json;

use super::replicas;
use crate::core::{PersistentVolumeClaim, claim};
use crate::kind::{Column, Kind, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, equal, pod, quantities, rolling, set};

/// What an update may change.
const MUTABLE: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("Ready", "Number of the pod with ready state"),
    cells::AGE,
    cells::CONTAINERS,
    cells::IMAGES,
];

pub struct StatefulSet;

impl Kind for StatefulSet {
    resource!("apps", "v1", "statefulsets");

    fn set_defaults(&self, obj: &mut Value) {
        let spec = set::object(obj, "spec");
        set::zero(spec, "podManagementPolicy", "OrderedReady");
        let strategy = set::object(spec, "updateStrategy");
        if set::is_zero(&strategy["type"]) {
            set::put(strategy, "type", "RollingUpdate");
            set::object(strategy, "rollingUpdate");
        }
        if strategy["type"] == "RollingUpdate"
            && let Some(rolling) = set::some(strategy, "rollingUpdate")
        {
            set::absent(rolling, "partition", 0);
            set::absent(rolling, "maxUnavailable", 1);
        }
        let retention = set::object(spec, "persistentVolumeClaimRetentionPolicy");
        set::zero(retention, "whenDeleted", "Retain");
        set::zero(retention, "whenScaled", "Retain");
        set::absent(spec, "replicas", 1);
        set::absent(spec, "revisionHistoryLimit", 10);
        for claim in set::items(spec, "volumeClaimTemplates") {
            set::put(claim, "apiVersion", "v1");
            set::put(claim, "kind", "PersistentVolumeClaim");
            PersistentVolumeClaim.set_defaults(claim);
        }
        pod::set_template_defaults_unrounded(set::object(spec, "template"));
    }

    fn prepare_create(&self, obj: &mut Value) {
        quantities::round_changed_template(obj, &Value::Null);
        strategy::start(obj);
        let status = set::object(obj, "status");
        set::put(status, "replicas", 0);
        set::put(status, "availableReplicas", 0);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        quantities::round_changed_template(new, old);
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_label);
        let spec = Cursor::root(new).child("spec");
        self::spec(&mut e, &spec);
        if old.is_none() {
            service_name(&mut e, &spec);
            claims(&mut e, &spec);
        }
        let template_errors = |obj: &Value| {
            let mut e = FieldErrors::default();
            pods(&mut e, &Cursor::root(obj).child("spec"));
            e
        };
        // Templates were not validated before 1.34, so one that is already invalid may stay so.
        let found = match super::template::is_skipped(&spec, old) {
            true => FieldErrors::default(),
            false => template_errors(new),
        };
        if !found.is_empty() && old.is_none_or(|old| template_errors(old).is_empty()) {
            e.extend(found);
        }
        if let Some(old) = old {
            only_mutable(&mut e, &spec, &old["spec"]);
        }
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = pod::warnings::workload(new, old);
        for claim in Cursor::root(new)
            .child("spec")
            .child("volumeClaimTemplates")
            .items()
        {
            // Upstream's path omits `spec` on create.
            let path = if old.is_none() {
                claim.path().clone()
            } else {
                claim.path().child("Spec")
            };
            crate::warnings::claim_spec(&mut warnings, &Cursor::at(&claim.value()["spec"], path));
        }
        if new["spec"]["revisionHistoryLimit"]
            .as_i64()
            .is_some_and(|limit| limit < 0)
        {
            warnings.push(
                "spec.revisionHistoryLimit: a negative value retains all historical revisions; a value >= 0 is \
                 recommended"
                    .to_owned(),
            );
        }
        warnings
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let (spec, status) = (&obj["spec"], &obj["status"]);
        let [names, images] = cells::containers_and_images(&spec["template"]["spec"]);
        vec![
            cells::name(obj),
            format!(
                "{}/{}",
                cells::int(&status["readyReplicas"]),
                cells::int(&spec["replicas"])
            )
            .into(),
            cells::age(obj, now),
            names,
            images,
        ]
    }
}

fn spec(e: &mut FieldErrors, spec: &Cursor) {
    let policy = spec.child("podManagementPolicy");
    match policy.str() {
        "OrderedReady" | "Parallel" => {}
        "" => e.required(policy.path(), ""),
        _ => check::invalid_str(e, &policy, "must be 'OrderedReady' or 'Parallel'"),
    }
    update_strategy(e, &spec.child("updateStrategy"));
    let retention = spec.child("persistentVolumeClaimRetentionPolicy");
    for key in ["whenDeleted", "whenScaled"] {
        check::supported(e, &retention.child(key), &["Retain", "Delete"]);
    }
    check::non_negative(e, &spec.child("replicas"));
    check::non_negative(e, &spec.child("minReadySeconds"));
    check::non_negative(e, &spec.child("ordinals").child("start"));
    let selector = spec.child("selector");
    if selector.is_absent() {
        e.required(selector.path(), "");
    } else {
        check::label_selector(e, &selector);
        if check::selects_everything(&selector) {
            check::invalid(e, &selector, "empty selector is invalid for statefulset");
        }
    }
    template(e, spec, &selector);
}

fn update_strategy(e: &mut FieldErrors, c: &Cursor) {
    let rolling_update = c.child("rollingUpdate");
    match c.child("type").str() {
        "" => e.required(c.path(), ""),
        "OnDelete" if !rolling_update.is_absent() => check::invalid(
            e,
            &rolling_update,
            "only allowed for updateStrategy 'RollingUpdate'",
        ),
        "OnDelete" => {}
        "RollingUpdate" => {
            check::non_negative(e, &rolling_update.child("partition"));
            let unavailable = rolling_update.child("maxUnavailable");
            if !unavailable.is_absent() {
                rolling::int_or_percent(e, &unavailable);
                if rolling::amount(&unavailable) == 0 {
                    check::invalid(e, &unavailable, "cannot be 0");
                }
                rolling::at_most_all(e, &unavailable);
            }
        }
        _ => check::invalid(e, c, "must be 'RollingUpdate' or 'OnDelete'"),
    }
}

fn template(e: &mut FieldErrors, spec: &Cursor, selector: &Cursor) {
    let template = spec.child("template");
    let labels = template.child("metadata").child("labels");
    match Selector::from_label_selector(selector.value()) {
        Err(_) => check::invalid(e, selector, ""),
        Ok(parsed) if !parsed.matches(labels.value()) => {
            check::invalid(e, &labels, "`selector` does not match template `labels`");
        }
        Ok(_) => {}
    }
    replicas::always_running(e, &template, "StatefulSet");
}

fn service_name(e: &mut FieldErrors, spec: &Cursor) {
    let name = spec.child("serviceName");
    if !name.str().is_empty() {
        check::named(e, &name, names::is_dns1123_label);
    }
}

fn claims(e: &mut FieldErrors, spec: &Cursor) {
    for template in spec.child("volumeClaimTemplates").items() {
        claim::spec(e, &template.child("spec"));
    }
}

/// The pods as they will be: with their claims as volumes, and host names of their own.
fn pods(e: &mut FieldErrors, spec: &Cursor) {
    let mut template = spec.child("template").value().clone();
    let pod = set::object(&mut template, "spec");
    set::remove(pod, "hostname");
    set::remove(pod, "subdomain");
    let names = cells::list(&spec.value()["volumeClaimTemplates"]).iter();
    let mut seen = std::collections::HashSet::new();
    let names: Vec<&str> = names
        .map(|claim| claim["metadata"]["name"].as_str().unwrap_or(""))
        .filter(|name| seen.insert(*name))
        .collect();
    if !names.is_empty() {
        let claimed = |name: &&str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let mut volumes: Vec<Value> = names.iter().map(claimed).collect();
        let others = cells::list(&pod["volumes"]).iter();
        let is_unclaimed = |volume: &&Value| !seen.contains(volume["name"].as_str().unwrap_or(""));
        volumes.extend(others.filter(is_unclaimed).cloned());
        set::put(pod, "volumes", volumes);
    }
    let at = spec.path().child("template");
    pod::validate_template(e, &Cursor::at(&template, at));
}

fn only_mutable(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    let mut munged = spec.value().clone();
    for key in MUTABLE {
        set::copy(&mut munged, old, key);
    }
    if !equal::same_as("apps.v1.StatefulSetSpec", &munged, old) {
        e.forbidden(
            spec.path(),
            "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', \
             'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
             'minReadySeconds' are forbidden",
        );
    }
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |new, old, e| {
        let status = Cursor::root(new).child("status");
        for key in [
            "replicas",
            "readyReplicas",
            "currentReplicas",
            "updatedReplicas",
            "availableReplicas",
            "observedGeneration",
            "collisionCount",
        ] {
            check::non_negative(e, &status.child(key));
        }
        replicas::bounded(
            e,
            &status,
            &[
                ("readyReplicas", "replicas"),
                ("currentReplicas", "replicas"),
                ("updatedReplicas", "replicas"),
                ("availableReplicas", "replicas"),
            ],
        );
        let (available, ready) = (status.child("availableReplicas"), status.child("readyReplicas"));
        if available.i64().unwrap_or(0) > ready.i64().unwrap_or(0) {
            let detail = "cannot be greater than status.readyReplicas";
            check::invalid_int(e, &available, detail);
        }
        rolling::collision_count(e, &status, old);
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{create, update};

    fn db() -> Value {
        json!({"metadata": {"name": "db", "namespace": "d"}, "spec": {
            "serviceName": "db", "selector": {"matchLabels": {"app": "db"}},
            "template": {"metadata": {"labels": {"app": "db"}},
                "spec": {"containers": [{"name": "c", "image": "db:1",
                    "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]}})
    }

    #[test]
    fn pods_and_claims_must_be_possible() {
        let mut set = db();
        set["spec"]["serviceName"] = "a.b".into();
        set["spec"]["volumeClaimTemplates"][0]["spec"]["accessModes"] = json!([]);
        set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"][0]["name"] = "other".into();
        let refused = create(&StatefulSet, set.clone());
        let expected = [
            "spec.serviceName: Invalid value: \"a.b\": ",
            "spec.volumeClaimTemplates[0].spec.accessModes: Required value: at least 1 access mode is required",
            "spec.template.spec.containers[0].volumeMounts[0].name: Not found: \"other\"",
        ];
        assert_eq!(refused.len(), expected.len(), "{refused:?}");
        for (refused, expected) in refused.iter().zip(expected) {
            assert!(refused.starts_with(expected), "{refused}");
        }
        let mut scaled = set.clone();
        scaled["spec"]["replicas"] = 3.into();
        assert_eq!(update(&StatefulSet, scaled, set), [""; 0], "an old one may stay");
    }

    #[test]
    fn claims_are_fixed() {
        assert_eq!(create(&StatefulSet, db()), Vec::<String>::new());
        let mut new = db();
        new["spec"]["serviceName"] = "other".into();
        assert_eq!(
            update(&StatefulSet, new, db()),
            [
                "spec: Forbidden: updates to statefulset spec for fields other than 'replicas', 'ordinals', \
                 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
                 'minReadySeconds' are forbidden",
            ]
        );
    }
}
