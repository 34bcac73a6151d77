//! Fields that `spec.os` forbids.

use keelson_machinery::{Cursor, FieldErrors};

use super::all_containers;

const NOT_FOR_WINDOWS: &str = "cannot be set for a windows pod";
const NOT_FOR_LINUX: &str = "windows options cannot be set for a linux pod";

/// Fields of a pod's security context, then of a container's, that windows does not know.
const CONTEXT: &[&str] = &[
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];
const CONTAINER_CONTEXT: &[&str] = &[
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];

/// `os` of a spec, and what it forbids.
pub fn rules(e: &mut FieldErrors, spec: &Cursor) {
    let os = spec.child("os");
    if os.is_absent() {
        return;
    }
    match os.child("name").str() {
        "linux" => linux(e, spec),
        "windows" => windows(e, spec),
        "" => e.required(os.child("name").path(), ""),
        other => e.not_supported(os.path(), other, &["linux", "windows"]),
    }
}

fn linux(e: &mut FieldErrors, spec: &Cursor) {
    let contexts = std::iter::once(spec.clone()).chain(all_containers(spec));
    for holder in contexts {
        let options = holder.child("securityContext").child("windowsOptions");
        if !options.is_absent() {
            e.forbidden(options.path(), NOT_FOR_LINUX);
        }
    }
}

fn windows(e: &mut FieldErrors, spec: &Cursor) {
    let context = spec.child("securityContext");
    let mut found: Vec<Cursor> = CONTEXT.iter().map(|key| context.child(key)).collect();
    found.extend(["hostUsers", "shareProcessNamespace"].map(|key| spec.child(key)));
    found.retain(|field| !field.is_absent());
    // Of these upstream cannot tell what is unset from what is false or empty.
    let plain = [
        spec.child("hostPID"),
        spec.child("hostIPC"),
        context.child("sysctls"),
    ];
    found.extend(plain.into_iter().filter(|field| !field.is_zero()));
    for container in all_containers(spec) {
        let context = container.child("securityContext");
        let fields = CONTAINER_CONTEXT.iter().map(|key| context.child(key));
        found.extend(fields.filter(|field| !field.is_absent()));
    }
    for field in found {
        e.forbidden(field.path(), NOT_FOR_WINDOWS);
    }
}
