//! The Pod kind: strategy, subresources, selectable fields.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value};
use serde_json::json;

use super::ephemeral::EphemeralContainers;
use super::resize::Resize;
use super::status::PodStatus;
use super::{annotations, columns, defaults, match_keys, qos_class, update, warnings, whole};
use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::{metadata, quantities, set, strategy};

pub struct Pod;

const FIELDS: &[Name] = &[
    Name::Borrowed("spec.nodeName"),
    Name::Borrowed("spec.restartPolicy"),
    Name::Borrowed("spec.schedulerName"),
    Name::Borrowed("spec.serviceAccountName"),
    Name::Borrowed("spec.hostNetwork"),
    Name::Borrowed("status.phase"),
    Name::Borrowed("status.podIP"),
    Name::Borrowed("status.podIPs"),
    Name::Borrowed("status.nominatedNodeName"),
];

impl Kind for Pod {
    resource!("", "v1", "pods");

    fn set_defaults(&self, pod: &mut Value) {
        let spec = set::object(pod, "spec");
        defaults::spec(spec);
        defaults::pod_only(spec);
        quantities::round_pod_spec(spec);
        if let Some(status) = set::some(pod, "status") {
            defaults::status(status);
        }
    }

    fn prepare_create(&self, pod: &mut Value) {
        strategy::first_generation(pod);
        whole::set_defaults(set::object(pod, "spec"));
        let mut status = json!({"phase": "Pending", "qosClass": qos_class(&pod["spec"])});
        if pod["spec"]["schedulingGates"]
            .as_array()
            .is_some_and(|gates| !gates.is_empty())
        {
            status["conditions"] = json!([{
                "type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
                "message": "Scheduling is blocked due to non-empty scheduling gates",
                "lastProbeTime": null, "lastTransitionTime": pod["metadata"]["creationTimestamp"],
            }]);
        }
        set::put(pod, "status", status);
        match_keys::merge(pod);
        annotations::fill_app_armor(pod);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        whole::keep_omitted(set::object(new, "spec"), &old["spec"]);
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = FieldErrors::default();
        let pod = Cursor::root(new);
        let spec = pod.child("spec");
        metadata::added_finalizers(&mut e, new, old);
        match old {
            None => {
                super::validate_pod(&mut e, &pod);
                match_keys::validate(&mut e, new);
                if !spec.child("ephemeralContainers").is_empty() {
                    e.forbidden(
                        spec.child("ephemeralContainers").path(),
                        "cannot be set on create",
                    );
                }
                if !spec.child("nodeName").str().is_empty() && !spec.child("schedulingGates").is_empty() {
                    e.forbidden(
                        spec.child("nodeName").path(),
                        "cannot be set until all schedulingGates have been cleared",
                    );
                }
                annotations::match_fields(&mut e, &pod.child("metadata").child("annotations"), &spec);
            }
            Some(old) => {
                e.extend(metadata::validate(
                    new,
                    Some(old),
                    true,
                    keelson_machinery::names::is_dns1123_subdomain,
                ));
                super::pod_rules(&mut e, &pod);
                annotations::unchanged(&mut e, new, old);
                update::validate(&mut e, &spec, &Cursor::root(old).child("spec"));
            }
        }
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut out = warnings::name(new, old, "the Pod's hostname");
        if old.is_none() {
            out.extend(warnings::pod(&Cursor::root(new)));
        }
        out
    }

    fn warnings_if_invalid(&self, new: &Value) -> Vec<String> {
        match new["spec"]["os"]["name"] == "windows" {
            true => Vec::new(),
            false => warnings::app_armor(&Cursor::root(new)),
        }
    }

    fn canonicalize(&self, pod: &mut Value) {
        defaults::sync_service_account(set::object(pod, "spec"));
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        match name {
            "status" => Some(&PodStatus),
            "ephemeralcontainers" => Some(&EphemeralContainers),
            "resize" => Some(&Resize),
            _ => None,
        }
    }

    fn selectable_field_names(&self) -> &[Name] {
        FIELDS
    }

    fn selectable_fields(&self, pod: &Value) -> Vec<(Name, String)> {
        let text = |part: &str, key: &str| pod[part][key].as_str().unwrap_or("").to_owned();
        let mut fields = strategy::metadata_fields(pod, true);
        for name in FIELDS {
            let (part, key) = name.split_once('.').expect("every field here has two parts");
            let value = match key {
                "hostNetwork" => (pod["spec"]["hostNetwork"] == true).to_string(),
                "podIP" => match pod["status"]["podIPs"][0]["ip"].as_str() {
                    Some(first) => first.to_owned(),
                    None => text(part, key),
                },
                "podIPs" => continue,
                _ => text(part, key),
            };
            fields.push((name.clone(), value));
        }
        fields
    }

    fn convert_field_label(&self, label: &str) -> Result<Name, String> {
        // What clients older than 1.0 send.
        let label = if label == "spec.host" {
            "spec.nodeName"
        } else {
            label
        };
        strategy::convert_field_label(FIELDS, label)
    }

    fn columns(&self) -> &[Column] {
        columns::COLUMNS
    }

    fn cells(&self, pod: &Value, now: Timestamp) -> Vec<Value> {
        columns::cells(pod, now)
    }

    fn row_conditions(&self, pod: &Value) -> Option<&'static str> {
        match pod["status"]["phase"].as_str()? {
            "Succeeded" => Some(
                r#"[{"type":"Completed","status":"True","reason":"Succeeded","message":"The pod has completed successfully."}]"#,
            ),
            "Failed" => Some(
                r#"[{"type":"Completed","status":"True","reason":"Failed","message":"The pod failed."}]"#,
            ),
            _ => None,
        }
    }

    /// A pod that runs nowhere, or has ended, goes at once; 0 means at once too.
    fn graceful_delete(&self, pod: &Value, grace: Option<i64>) -> Option<i64> {
        let period = match grace {
            Some(period) => period,
            None => pod["spec"]["terminationGracePeriodSeconds"].as_i64().unwrap_or(0),
        };
        let unscheduled = pod["spec"]["nodeName"].as_str().unwrap_or("").is_empty();
        let ended = ["Failed", "Succeeded"].contains(&pod["status"]["phase"].as_str().unwrap_or(""));
        Some(match period {
            _ if unscheduled || ended => 0,
            ..0 => 1,
            period => period,
        })
    }
}
