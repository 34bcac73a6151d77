//! Pod annotations with API meaning: seccomp, AppArmor, mirror pods and deletion cost.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors, Value, meta};

use super::ephemeral::MIRROR;
use super::{all_containers, distinct_containers, tolerations, volumes};
use crate::set;

const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
pub const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
pub const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub const SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";

const LOCAL: &str = "localhost/";

/// Annotations of a pod or a template, whose spec stands beside them.
pub fn rules(e: &mut FieldErrors, c: &Cursor, spec: &Cursor) {
    let text = |key: &str| c.value().get(key).and_then(Value::as_str);
    if let Some(mirror) = text(MIRROR)
        && spec.child("nodeName").str().is_empty()
    {
        let detail = "must set spec.nodeName if mirror pod annotation is set";
        e.invalid(&c.path().key(MIRROR), mirror, detail);
    }
    if let Some(list) = text(TOLERATIONS).filter(|text| !text.is_empty()) {
        serialized_tolerations(e, c, list);
    }
    if let Some(cost) = text(DELETION_COST)
        && !is_deletion_cost(cost)
    {
        e.invalid(&c.path().key(DELETION_COST), cost, "must be a 32bit integer");
    }
    let containers: HashSet<&str> = all_containers(spec).map(|one| one.child("name").str()).collect();
    for (key, value) in c.entries() {
        let profile = value.str();
        if key == SECCOMP_POD || key.starts_with(SECCOMP) {
            seccomp_profile(e, &Cursor::at(value.value(), c.path().child(key)));
        } else if let Some(container) = key.strip_prefix(APP_ARMOR) {
            if !containers.contains(container) {
                e.invalid(value.path(), container, "container not found");
            }
            if !["", "runtime/default", "unconfined"].contains(&profile) && !profile.starts_with(LOCAL) {
                e.invalid(
                    value.path(),
                    profile,
                    format!("invalid AppArmor profile name: {profile:?}"),
                );
            }
        }
    }
}

fn serialized_tolerations(e: &mut FieldErrors, c: &Cursor, text: &str) {
    match serde_json::from_str::<Vec<Value>>(text) {
        Ok(list) => {
            let list = Value::Array(list);
            tolerations::list(e, &Cursor::at(&list, c.path().child(TOLERATIONS)));
        }
        Err(error) => e.invalid(c.path(), TOLERATIONS, error.to_string()),
    }
}

/// A 32-bit integer without leading zeros or plus.
fn is_deletion_cost(text: &str) -> bool {
    text.parse::<i32>().is_ok_and(|cost| cost.to_string() == text)
}

fn seccomp_profile(e: &mut FieldErrors, c: &Cursor) {
    match c.str() {
        "runtime/default" | "docker/default" | "unconfined" => {}
        local if local.starts_with(LOCAL) => {
            let file = Value::from(&local[LOCAL.len()..]);
            volumes::descending_path(e, &Cursor::at(&file, c.path().clone()));
        }
        other => e.invalid(c.path(), other, "must be a valid seccomp profile"),
    }
}

fn seccomp<'a>(c: &Cursor<'a>) -> Cursor<'a> {
    c.child("securityContext").child("seccompProfile")
}

/// Where a profile is said both ways, both must say the same.
pub fn match_fields(e: &mut FieldErrors, annotations: &Cursor, spec: &Cursor) {
    let text = |key: &str| annotations.value().get(key).and_then(Value::as_str);
    if let Some(said) = text(SECCOMP_POD) {
        agree(e, &seccomp(spec), seccomp(spec).value(), said, "seccomp");
    }
    for container in distinct_containers(spec) {
        let name = container.child("name").str();
        if let Some(said) = text(&format!("{SECCOMP}{name}")) {
            agree(
                e,
                &seccomp(&container),
                seccomp(&container).value(),
                said,
                "seccomp",
            );
        }
    }
    if spec.child("os").child("name").str() == "windows" {
        return;
    }
    let of_pod = spec.child("securityContext").child("appArmorProfile");
    for container in distinct_containers(spec) {
        let own = container.child("securityContext").child("appArmorProfile");
        let profile = if own.is_absent() { &of_pod } else { &own };
        let name = container.child("name").str();
        if let Some(said) = text(&format!("{APP_ARMOR}{name}")) {
            agree(e, &own, profile.value(), said, "apparmor");
        }
    }
}

fn agree(e: &mut FieldErrors, at: &Cursor, profile: &Value, said: &str, what: &str) {
    let same_type = match profile["type"].as_str() {
        Some("Unconfined") => said == "unconfined",
        Some("RuntimeDefault") => {
            said == "runtime/default" || (what == "seccomp" && said == "docker/default")
        }
        Some("Localhost") => said.starts_with(LOCAL),
        _ => return,
    };
    if !same_type {
        let detail = format!("{what} type in annotation and field must match");
        e.forbidden(at.child("type").path(), detail);
    } else if let Some(file) = said.strip_prefix(LOCAL)
        && profile["localhostProfile"] != file
    {
        let detail = format!("{what} profile in annotation and field must match");
        e.forbidden(at.child("localhostProfile").path(), detail);
    }
}

/// What an update may not do to the annotations the pod started with.
pub fn unchanged(e: &mut FieldErrors, new: &Value, old: &Value) {
    let path = crate::metadata::path().child("annotations");
    let (now, before) = (meta::annotations(new), meta::annotations(old));
    let what = |key: &str| match key {
        MIRROR => Some("mirror pod annotation"),
        _ if key.starts_with(APP_ARMOR) => Some("AppArmor annotations"),
        _ => None,
    };
    let keys = |annotations: &Value| -> Vec<String> {
        let entries = annotations.as_object().into_iter().flatten();
        entries.map(|(key, _)| key.clone()).collect()
    };
    for key in keys(before) {
        if let Some(what) = what(&key)
            && now.get(&key) != before.get(&key)
        {
            e.forbidden(&path.key(&key), format!("may not remove or update {what}"));
        }
    }
    for key in keys(now) {
        if let Some(what) = what(&key)
            && before.get(&key).is_none()
        {
            e.forbidden(&path.key(&key), format!("may not add {what}"));
        }
    }
}

/// Gives containers of a new pod the AppArmor profile that only an annotation names: kubelets read the field.
pub fn fill_app_armor(pod: &mut Value) {
    if pod["spec"]["os"]["name"] == "windows" {
        return;
    }
    let mut annotations = meta::annotations(pod).clone();
    let spec = set::object(pod, "spec");
    let of_pod = spec["securityContext"]["appArmorProfile"].clone();
    for key in ["initContainers", "containers"] {
        for container in set::items(spec, key) {
            let name = container["name"].as_str().unwrap_or("");
            // Each annotation is used once, so that containers of one name do not multiply it.
            let said = set::remove(&mut annotations, &format!("{APP_ARMOR}{name}"));
            let profile = said
                .as_ref()
                .and_then(Value::as_str)
                .and_then(app_armor_field)
                .filter(|profile| *profile != of_pod);
            if let Some(profile) = profile {
                let context = set::object(container, "securityContext");
                set::absent(context, "appArmorProfile", profile);
            }
        }
    }
}

pub fn app_armor_field(said: &str) -> Option<Value> {
    let field = |kind: &str| serde_json::json!({"type": kind});
    match said {
        "unconfined" => Some(field("Unconfined")),
        "runtime/default" => Some(field("RuntimeDefault")),
        _ => {
            let file = said.strip_prefix(LOCAL)?;
            let usable = !file.is_empty() && file.trim() == file;
            usable.then(|| serde_json::json!({"type": "Localhost", "localhostProfile": file}))
        }
    }
}
