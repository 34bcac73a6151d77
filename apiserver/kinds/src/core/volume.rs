//! The spec of a PersistentVolume, also as part of a VolumeAttachment.

use keelson_machinery::{Cursor, FieldErrors, Path, Value, names};

use super::claim;
use crate::pod::{affinity, volumes};
use crate::{cells, check, equal, set};

/// The fields of the spec that are no volume source.
const OTHER: &[&str] = &[
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];

/// Labels of nodes that were renamed when they left beta; a volume may follow them.
const RENAMED: &[(&str, &str)] = &[
    (
        "failure-domain.beta.kubernetes.io/zone",
        "topology.kubernetes.io/zone",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "topology.kubernetes.io/region",
    ),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    (
        "beta.kubernetes.io/instance-type",
        "node.kubernetes.io/instance-type",
    ),
];

/// The spec of a volume that exists by itself.
pub fn spec(e: &mut FieldErrors, c: &Cursor) {
    claim::access_modes(e, &c.child("accessModes"), "");
    capacity(e, &c.child("capacity"));
    check::one_of_or_absent(
        e,
        &c.child("persistentVolumeReclaimPolicy"),
        &["Delete", "Recycle", "Retain"],
    );
    let node = c.child("nodeAffinity");
    let required = node.child("required");
    if !required.is_absent() {
        affinity::node_selector(e, &required);
    } else if !node.is_absent() {
        e.required(required.path(), "must specify required node constraints");
    }
    sources(e, c);

    let class = c.child("storageClassName");
    if !class.str().is_empty() {
        check::named(e, &class, names::is_dns1123_subdomain);
    }
    check::one_of_or_absent(e, &c.child("volumeMode"), &["Block", "Filesystem"]);
    attributes_class(e, c);
}

/// The spec of a volume that stands within another object, which only CSI drivers know.
pub fn inline(e: &mut FieldErrors, c: &Cursor) {
    const NOT_INLINE: &str = "may not be specified in the context of inline volumes";
    for key in ["claimRef", "capacity", "nodeAffinity", "storageClassName"] {
        if !c.child(key).is_absent() {
            e.forbidden(c.child(key).path(), NOT_INLINE);
        }
    }
    let csi = c.child("csi");
    if csi.is_absent() {
        e.required(csi.path(), "has to be specified in the context of inline volumes");
    }
    claim::access_modes(e, &c.child("accessModes"), "");
    let policy = c.child("persistentVolumeReclaimPolicy");
    if !["", "Retain"].contains(&policy.str()) {
        e.forbidden(
            policy.path(),
            "may only be Retain in the context of inline volumes",
        );
    }
    sources(e, c);
    let mode = c.child("volumeMode");
    if !mode.is_absent() && mode.str() != "Filesystem" {
        let detail = "may not specify volumeMode other than Filesystem in the context of inline volumes";
        e.forbidden(mode.path(), detail);
    }
}

fn capacity(e: &mut FieldErrors, c: &Cursor) {
    if c.is_empty() {
        e.required(c.path(), "");
    }
    if c.value().get("storage").is_none() || c.len() > 1 {
        e.not_supported(c.path(), c.value().clone(), &["storage"]);
    }
    for (_, amount) in c.entries() {
        let Some(size) = check::parse_quantity(amount.value()) else {
            continue;
        };
        if size.value() < 0 {
            e.invalid(amount.path(), size.value(), "must be a valid resource quantity");
        }
        if size.sign() <= 0 {
            e.invalid(amount.path(), size.to_string(), "must be greater than zero");
        }
    }
}

fn sources(e: &mut FieldErrors, c: &Cursor) {
    if !volumes::sources(e, c, true) {
        e.required(c.path(), "must specify a volume type");
    }
    if !c.child("local").is_absent()
        && c.child("nodeAffinity").is_absent()
        && !e.0.iter().any(|error| error.field.ends_with(".local"))
    {
        e.required(
            c.child("nodeAffinity").path(),
            "Local volume requires node affinity",
        );
    }
    let (path, policy) = (
        c.child("hostPath").child("path"),
        c.child("persistentVolumeReclaimPolicy"),
    );
    if policy.str() == "Recycle" && is_root(path.str()) {
        e.forbidden(policy.path(), "may not be 'recycle' for a hostPath mount of '/'");
    }
}

/// Whether an absolute path leads nowhere but to `/`.
fn is_root(path: &str) -> bool {
    let mut depth = 0_usize;
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => depth = depth.saturating_sub(1),
            _ => depth += 1,
        }
    }
    path.starts_with('/') && depth == 0
}

fn attributes_class(e: &mut FieldErrors, c: &Cursor) {
    let class = c.child("volumeAttributesClassName");
    if class.is_absent() {
        return;
    }
    match class.str() {
        "" => e.required(class.path(), "an empty string is disallowed"),
        _ => check::named(e, &class, names::is_dns1123_subdomain),
    }
    let csi = c.child("csi");
    if csi.is_absent() {
        let detail = "has to be specified when using volumeAttributesClassName";
        e.required(csi.path(), detail);
    }
}

/// What an update may not change; upstream's paths of some fields miss the spec.
pub fn unchanged(e: &mut FieldErrors, spec: &Cursor, old: &Value) {
    let mut new = source_of(spec.value());
    let before = source_of(old);
    if before["csi"]["controllerExpandSecretRef"].is_null()
        && let Some(csi) = set::some(&mut new, "csi")
    {
        set::remove(csi, "controllerExpandSecretRef");
    }
    if !equal::same_as("core.v1.PersistentVolumeSpec", &new, &before) {
        e.forbidden(
            &spec.path().child("persistentvolumesource"),
            "spec.persistentvolumesource is immutable after creation\n",
        );
    }
    let at = |key: &'static str| Cursor::at(spec.child(key).value(), Path::new(key));
    if spec.child("volumeMode").value() != &old["volumeMode"] {
        check::invalid(e, &at("volumeMode"), check::IMMUTABLE);
    }
    let (node, before) = (at("nodeAffinity"), &old["nodeAffinity"]);
    if !before.is_null() && !equal::unchanged(node.value(), &renamed(before, node.value())) {
        let detail = "field is immutable, except for updating from beta label to GA";
        check::invalid(e, &node, detail);
    }
    let class = spec.child("volumeAttributesClassName");
    if class.is_absent() && !old["volumeAttributesClassName"].is_null() {
        e.forbidden(class.path(), "update from non-nil value to nil is forbidden");
    }
}

fn source_of(spec: &Value) -> Value {
    let mut spec = spec.clone();
    for key in OTHER {
        set::remove(&mut spec, key);
    }
    spec
}

/// The stored affinity, with the new name of each beta label that the update renames.
fn renamed(stored: &Value, new: &Value) -> Value {
    let mut affinity = stored.clone();
    let Some(required) = set::some(&mut affinity, "required") else {
        return affinity;
    };
    let new_terms = cells::list(&new["required"]["nodeSelectorTerms"]);
    for (term, new_term) in set::items(required, "nodeSelectorTerms").zip(new_terms) {
        let wanted = cells::list(&new_term["matchExpressions"]);
        for (expression, wanted) in set::items(term, "matchExpressions").zip(wanted) {
            if RENAMED
                .iter()
                .any(|(beta, now)| expression["key"] == *beta && wanted["key"] == *now)
            {
                set::copy(expression, wanted, "key");
            }
        }
    }
    affinity
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_are_the_root() {
        for (path, expected) in [
            ("/", true),
            ("//", true),
            ("/a/..", true),
            ("/./", true),
            ("/a", false),
            ("", false),
            ("a/..", false),
        ] {
            assert_eq!(is_root(path), expected, "{path}");
        }
    }
}
