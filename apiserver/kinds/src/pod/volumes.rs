//! Volumes of pods: one source each, and what every source needs. Persistent volumes share the sources.

use std::collections::{HashMap, HashSet};

use keelson_machinery::{Cursor, FieldErrors, Value, meta, names};

use super::{drivers, env, projected};
use crate::check;
use crate::core::claim;

const FILE_MODE: &str = "must be a number between 0 and 0777 (octal), both inclusive";
const ONE_TYPE: &str = "may not specify more than 1 volume type";

/// Every source and the fields it cannot do without.
const SOURCES: &[(&str, &[&str])] = &[
    ("emptyDir", &[]),
    ("hostPath", &["path"]),
    ("gitRepo", &["repository"]),
    ("gcePersistentDisk", &["pdName"]),
    ("awsElasticBlockStore", &["volumeID"]),
    ("secret", &["secretName"]),
    ("nfs", &["server", "path"]),
    ("iscsi", &["targetPortal", "iqn"]),
    ("glusterfs", &["endpoints", "path"]),
    ("flocker", &[]),
    ("persistentVolumeClaim", &["claimName"]),
    ("rbd", &["monitors", "image"]),
    ("cinder", &["volumeID"]),
    ("cephfs", &["monitors"]),
    ("quobyte", &["volume"]),
    ("downwardAPI", &[]),
    ("fc", &[]),
    ("flexVolume", &["driver"]),
    ("configMap", &["name"]),
    ("azureFile", &["secretName", "shareName"]),
    ("vsphereVolume", &["volumePath"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("storageos", &["volumeName"]),
    ("projected", &[]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("local", &["path"]),
    ("csi", &[]),
    ("ephemeral", &[]),
    ("image", &[]),
];

/// The order in which a PersistentVolume's sources are checked. All but the first are reported as surplus.
#[rustfmt::skip]
const PERSISTENT_ORDER: &[&str] = &[
    "hostPath", "gcePersistentDisk", "awsElasticBlockStore", "glusterfs", "flocker", "nfs", "rbd", "quobyte",
    "cephfs", "iscsi", "cinder", "fc", "flexVolume", "azureFile", "vsphereVolume", "photonPersistentDisk",
    "portworxVolume", "azureDisk", "scaleIO", "local", "storageos", "csi",
];

/// Validates `volumes`; returns those without errors, which mounts may name. `pod` is there for those of a pod.
pub fn list<'a>(e: &mut FieldErrors, list: &Cursor<'a>, pod: Option<&Value>) -> HashMap<&'a str, Cursor<'a>> {
    let mut valid = HashMap::new();
    let owner = pod.map_or("", meta::name);
    let ephemeral = list
        .items()
        .filter(|volume| !volume.child("ephemeral").is_absent());
    let ephemeral: HashSet<&str> = ephemeral.map(|volume| volume.child("name").str()).collect();
    for volume in list.items() {
        let mut own = FieldErrors::default();
        let name = volume.child("name");
        one(&mut own, &volume, pod);
        check::required_name(&mut own, &name, names::is_dns1123_label);
        if valid.contains_key(name.str()) {
            own.duplicate(name.path(), name.str());
        }
        let claim = volume.child("persistentVolumeClaim").child("claimName");
        if own.is_empty() {
            valid.insert(name.str(), volume);
        } else {
            e.extend(own);
        }
        let suffix = claim
            .str()
            .strip_prefix(owner)
            .and_then(|rest| rest.strip_prefix('-'));
        if !owner.is_empty() && suffix.is_some_and(|volume| ephemeral.contains(volume)) {
            let detail = "must not reference a PVC that gets created for an ephemeral volume";
            check::invalid_str(e, &claim, detail);
        }
    }
    valid
}

fn one(e: &mut FieldErrors, volume: &Cursor, pod: Option<&Value>) {
    if !sources(e, volume, false) {
        e.required(volume.path(), "must specify a volume type");
    }
    let image = volume.child("image");
    // A second source is only reported as one too many.
    let first = SOURCES
        .iter()
        .map(|(kind, _)| *kind)
        .find(|kind| !volume.value()[kind].is_null());
    if first == Some("image") {
        check::required(e, &image.child("reference"));
        check::one_of(
            e,
            &image.child("pullPolicy"),
            &["Always", "IfNotPresent", "Never"],
        );
    }
    let (name, owner) = (volume.child("name"), pod.map_or("", meta::name));
    drivers::iscsi_interface(e, &volume.child("iscsi"), name.str(), &name);
    if first == Some("ephemeral") && !owner.is_empty() && !name.str().is_empty() {
        let claim = format!("{}-{}", check::shortened(owner), name.str());
        for message in names::is_dns1123_subdomain(&claim) {
            check::invalid_str(e, &name, format!("PVC name {claim:?}: {message}"));
        }
    }
}

/// The sources of a pod's volume or of a persistent volume; whether there is one.
pub fn sources(e: &mut FieldErrors, volume: &Cursor, persistent: bool) -> bool {
    let mut found = false;
    let mut given: Vec<_> = SOURCES
        .iter()
        .filter(|(kind, _)| !volume.value()[kind].is_null())
        .collect();
    if persistent {
        given.sort_by_key(|(kind, _)| PERSISTENT_ORDER.iter().position(|other| other == kind));
    }
    for (kind, required) in given {
        let source = volume.child(kind);
        if found {
            e.forbidden(&volume.path().child(misspelt(kind)), ONE_TYPE);
            continue;
        }
        found = true;
        let source = match *kind {
            "gcePersistentDisk" => Cursor::at(source.value(), volume.path().child("persistentDisk")),
            _ => source,
        };
        for field in *required {
            check::required(e, &source.child(field));
        }
        self::source(e, kind, &source);
        drivers::rules(e, kind, &source, persistent);
    }
    found
}

/// How upstream writes a source that is one too many.
fn misspelt(kind: &str) -> &str {
    match kind {
        "cephfs" => "cephFS",
        "downwardAPI" => "downwarAPI",
        other => other,
    }
}

/// What a source needs beyond its required fields.
fn source(e: &mut FieldErrors, kind: &str, c: &Cursor) {
    match kind {
        "emptyDir" => empty_dir(e, c),
        "hostPath" if !c.child("path").str().is_empty() => host_path(e, c),
        "gitRepo" => descending_path(e, &c.child("directory")),
        "secret" | "configMap" => {
            file_mode(e, &c.child("defaultMode"));
            for item in c.child("items").items() {
                key_to_path(e, &item);
            }
        }
        "downwardAPI" => {
            file_mode(e, &c.child("defaultMode"));
            for item in c.child("items").items() {
                downward_file(e, &item, c);
            }
        }
        "projected" => {
            file_mode(e, &c.child("defaultMode"));
            projected::sources(e, c);
        }
        "ephemeral" => {
            let template = c.child("volumeClaimTemplate");
            match template.is_absent() {
                true => e.required(template.path(), ""),
                false => claim::template(e, &template),
            }
        }
        "local" => no_backsteps(e, &c.child("path")),
        _ => {}
    }
}

fn empty_dir(e: &mut FieldErrors, c: &Cursor) {
    let limit = c.child("sizeLimit");
    if check::parse_quantity(limit.value()).is_some_and(|limit| limit.sign() < 0) {
        e.forbidden(limit.path(), "SizeLimit field must be a valid resource quantity");
    }
}

fn host_path(e: &mut FieldErrors, c: &Cursor) {
    no_backsteps(e, &c.child("path"));
    check::one_of_or_absent(
        e,
        &c.child("type"),
        &[
            "",
            "BlockDevice",
            "CharDevice",
            "Directory",
            "DirectoryOrCreate",
            "File",
            "FileOrCreate",
            "Socket",
        ],
    );
}

/// One file of a Secret or ConfigMap in a volume.
pub fn key_to_path(e: &mut FieldErrors, c: &Cursor) {
    check::required(e, &c.child("key"));
    check::required(e, &c.child("path"));
    local_path(e, &c.child("path"));
    file_mode(e, &c.child("mode"));
}

/// One file of the downward API; errors stand at `at`, the whole volume, as upstream has them.
pub fn downward_file(e: &mut FieldErrors, item: &Cursor, at: &Cursor) {
    let c = Cursor::at(item.value(), at.path().clone());
    check::required(e, &c.child("path"));
    local_path(e, &c.child("path"));
    let (field, resource) = (c.child("fieldRef"), c.child("resourceFieldRef"));
    if !field.is_absent() {
        env::field_ref(e, &field, env::VOLUME_FIELDS);
        if !resource.is_absent() {
            e.invalid(
                c.path(),
                "resource",
                "fieldRef and resourceFieldRef can not be specified simultaneously",
            );
        }
    } else if resource.is_absent() {
        e.required(c.path(), "one of fieldRef and resourceFieldRef is required");
    } else {
        env::resource_field_ref(e, &resource, true);
    }
    file_mode(e, &c.child("mode"));
}

fn file_mode(e: &mut FieldErrors, c: &Cursor) {
    if c.i64().is_some_and(|mode| !(0..=0o777).contains(&mode)) {
        check::invalid_int(e, c, FILE_MODE);
    }
}

/// Relative, without `..`.
pub fn descending_path(e: &mut FieldErrors, c: &Cursor) {
    if c.str().starts_with('/') {
        check::invalid_str(e, c, "must be a relative path");
    }
    no_backsteps(e, c);
}

/// A path without `..`.
pub fn no_backsteps(e: &mut FieldErrors, c: &Cursor) {
    if has_backsteps(c.str()) {
        check::invalid_str(e, c, "must not contain '..'");
    }
}

pub fn has_backsteps(path: &str) -> bool {
    path.split('/').any(|part| part == "..")
}

/// Relative, without `..` as a part or at the start.
pub fn local_path(e: &mut FieldErrors, c: &Cursor) {
    descending_path(e, c);
    if c.str().starts_with("..") && !c.str().starts_with("../") {
        check::invalid_str(e, c, "must not start with '..'");
    }
}
