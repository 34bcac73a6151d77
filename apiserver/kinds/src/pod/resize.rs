//! The `resize` subresource: changes CPU and memory of pods and of their containers.

use keelson_machinery::{Cursor, FieldErrors, Value, meta};

use super::{ephemeral::MIRROR, qos_class};
use crate::kind::Subresource;
use crate::{check, equal, metadata, set};

const LISTS: [&str; 2] = ["containers", "initContainers"];

pub struct Resize;

impl Subresource for Resize {
    /// Everything but resources and resize policies comes from the old pod. Lists of other containers stay as they
    /// were sent, so that they are refused.
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        let mut pod = old.clone();
        for key in ["resourceVersion", "managedFields"] {
            set::copy(set::object(&mut pod, "metadata"), &new["metadata"], key);
        }
        let spec = set::object(&mut pod, "spec");
        for list in LISTS {
            if names(&new["spec"], list) != names(&old["spec"], list) {
                set::copy(spec, &new["spec"], list);
            }
            let asked = new["spec"][list].as_array().map_or(&[][..], Vec::as_slice);
            for (container, wanted) in set::items(spec, list).zip(asked) {
                for key in ["resources", "resizePolicy"] {
                    set::copy(container, wanted, key);
                }
            }
        }
        set::copy(spec, &new["spec"], "resources");
        super::whole::keep_omitted(spec, &old["spec"]);
        super::whole::set_defaults(spec);
        crate::strategy::count_generation(&mut pod, old, &["spec"]);
        *new = pod;
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        let mut e = FieldErrors::default();
        if let Some(why) = never(old) {
            e.forbidden(&check::whole_object(), why);
            return e;
        }
        e.extend(metadata::validate_update(new, old));
        let pod = Cursor::root(new);
        super::validate_pod(&mut e, &pod);
        let spec = pod.child("spec");
        let before = old["status"]["qosClass"].as_str();
        if before.unwrap_or_else(|| qos_class(&old["spec"])) != qos_class(&new["spec"]) {
            e.invalid(
                spec.path(),
                new["status"]["qosClass"].clone(),
                "Pod QOS Class may not change as a result of resizing",
            );
        }
        if !supported(old) {
            e.forbidden(spec.path(), "Pod running on node without support for resize");
        }
        whole(&mut e, &spec, &old["spec"]);
        if same_containers(&mut e, &spec, &old["spec"]) {
            containers(&mut e, &spec, &old["spec"]);
        }
        e
    }
}

fn names<'a>(spec: &'a Value, list: &str) -> Vec<&'a Value> {
    let containers = spec[list].as_array().into_iter().flatten();
    containers.map(|container| &container["name"]).collect()
}

/// Why no resources of this pod may ever change.
fn never(old: &Value) -> Option<&'static str> {
    if meta::annotation(old, MIRROR).is_some() {
        Some("static pods cannot be resized")
    } else if old["spec"]["os"]["name"] == "windows" {
        Some("windows pods cannot be resized")
    } else {
        None
    }
}

/// A kubelet that can resize reports the resources of what runs.
fn supported(old: &Value) -> bool {
    let mut statuses = old["status"]["containerStatuses"]
        .as_array()
        .into_iter()
        .flatten();
    let running = statuses.find(|status| !status["state"]["running"].is_null());
    running.is_none_or(|status| !status["resources"].is_null())
}

/// The resources of the pod as a whole.
fn whole(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    let (resources, before) = (spec.child("resources"), &old["resources"]);
    removed(e, &resources, before, "pod-level resource");
    if !equal::same_as(
        "core.v1.ResourceRequirements",
        &others(resources.value()),
        &others(before),
    ) {
        let detail = "only cpu and memory resources are mutable at pod-level";
        e.forbidden(spec.path(), detail);
    }
}

/// Whether the containers are those of the old pod, in its order.
fn same_containers(e: &mut FieldErrors, spec: &Cursor, old: &Value) -> bool {
    let mut same = true;
    for list in LISTS {
        let (now, before) = (names(spec.value(), list), names(old, list));
        let path = spec.path().child(list);
        if now.len() != before.len() {
            e.forbidden(&path, format!("{list} may not be added or removed on resize"));
            same = false;
            continue;
        }
        for (index, _) in now
            .iter()
            .zip(&before)
            .enumerate()
            .filter(|(_, (now, before))| now != before)
        {
            e.forbidden(
                &path.index(index).child("name"),
                format!("{list} may not be renamed or reordered on resize"),
            );
            same = false;
        }
    }
    same
}

fn containers(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    for list in LISTS {
        let before = old[list].as_array().into_iter().flatten();
        for (container, before) in spec.child(list).items().zip(before) {
            removed(e, &container.child("resources"), &before["resources"], "resource");
            match list {
                "initContainers" => init(e, &container, before),
                _ if only_amounts(container.value(), before) => {}
                _ => e.forbidden(spec.path(), "only cpu and memory resources are mutable"),
            }
        }
    }
}

fn init(e: &mut FieldErrors, c: &Cursor, old: &Value) {
    if !only_amounts(c.value(), old) {
        let detail = "only cpu and memory resources for init or sidecar containers are mutable";
        e.forbidden(c.path(), detail);
    }
    let sidecar = c.child("restartPolicy").str() == "Always";
    if sidecar || equal::same_as("core.v1.Container", c.value(), old) {
        return;
    }
    for policy in c.child("resizePolicy").items() {
        if policy.child("restartPolicy").str() == "RestartContainer" {
            let detail =
                "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
            e.forbidden(c.path(), detail);
        }
    }
}

/// An amount may change and not go.
fn removed(e: &mut FieldErrors, resources: &Cursor, old: &Value, what: &str) {
    for list in ["requests", "limits"] {
        let now = resources.child(list);
        let mut before = old[list]
            .as_object()
            .into_iter()
            .flat_map(|amounts| amounts.keys());
        if before.any(|name| now.value().get(name).is_none()) {
            e.forbidden(now.path(), format!("{what} {list} cannot be removed"));
        }
    }
}

/// Whether CPU and memory are all that differs.
fn only_amounts(container: &Value, old: &Value) -> bool {
    let rest = |container: &Value| {
        let mut rest = container.clone();
        set::put(&mut rest, "resources", others(&container["resources"]));
        rest
    };
    equal::same_as("core.v1.Container", &rest(container), &rest(old))
}

/// Resources without CPU and memory.
fn others(resources: &Value) -> Value {
    let mut resources = resources.clone();
    for list in ["requests", "limits"] {
        if let Some(amounts) = set::some(&mut resources, list) {
            set::remove(amounts, "cpu");
            set::remove(amounts, "memory");
        }
    }
    resources
}
