//! VolumeAttachment: a request to attach a volume to a node, and its result.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};
use serde_json::json;

use crate::core::volume;
use crate::kind::{Column, Kind, Name, Subresource, resource};
use crate::pod::{defaults, drivers};
use crate::strategy::{self, Status};
use crate::{cells, check, quantities, set};

const MESSAGE_BYTES_MAX: usize = 1024;
const METADATA_BYTES_MAX: usize = 256 * 1024;

const COLUMNS: &[Column] = &[
    cells::NAME,
    Column {
        name: Name::Borrowed("Attacher"),
        type_: Name::Borrowed("string"),
        format: Name::Borrowed("name"),
        description: Name::Borrowed("The volume driver that handles this request."),
        priority: 0,
    },
    cells::text(
        "PV",
        "persistentVolumeName represents the name of the persistent volume to attach.",
    ),
    cells::text(
        "Node",
        "nodeName represents the node that the volume should be attached to.",
    ),
    Column::new(
        "Attached",
        "boolean",
        "attached indicates the volume is successfully attached.",
        0,
    ),
    cells::AGE,
];

pub struct VolumeAttachment;

impl Kind for VolumeAttachment {
    resource!("storage.k8s.io", "v1", "volumeattachments");

    fn set_defaults(&self, obj: &mut Value) {
        let inline = set::some(obj, "spec")
            .and_then(|spec| set::some(spec, "source"))
            .and_then(|source| set::some(source, "inlineVolumeSpec"));
        if let Some(volume) = inline {
            defaults::source_constants(volume);
            quantities::round(volume, &["capacity"]);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set::put(obj, "status", json!({"attached": false}));
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        if old.is_none() {
            drivers::csi_driver(&mut e, &spec.child("attacher"));
        } else {
            check::required(&mut e, &spec.child("attacher"));
        }
        source(&mut e, &spec.child("source"));
        check::named(&mut e, &spec.child("nodeName"), names::is_dns1123_subdomain);
        status(&mut e, &Cursor::root(new).child("status"));
        let volume = spec.child("source").child("persistentVolumeName");
        if old.is_none() && !volume.is_absent() {
            check::named(&mut e, &volume, names::is_dns1123_subdomain);
        }
        if let Some(old) = old {
            check::immutable(&mut e, &spec, &Cursor::root(old).child("spec"));
        }
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let spec = &obj["spec"];
        vec![
            cells::name(obj),
            spec["attacher"].as_str().unwrap_or("").into(),
            spec["source"]["persistentVolumeName"]
                .as_str()
                .unwrap_or("")
                .into(),
            spec["nodeName"].as_str().unwrap_or("").into(),
            (obj["status"]["attached"] == true).into(),
            cells::age(obj, now),
        ]
    }
}

/// The volume: one that exists, or one told here.
fn source(e: &mut FieldErrors, c: &Cursor) {
    const ONE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    let (inline, name) = (c.child("inlineVolumeSpec"), c.child("persistentVolumeName"));
    match (inline.is_absent(), name.is_absent()) {
        (true, true) => e.required(c.path(), ONE),
        (false, false) => e.forbidden(c.path(), ONE),
        (true, false) if name.str().is_empty() => {
            e.required(name.path(), "must specify non empty persistentVolumeName");
        }
        (true, false) => {}
        (false, true) => volume::inline(e, &inline),
    }
}

fn status(e: &mut FieldErrors, c: &Cursor) {
    let metadata = c.child("attachmentMetadata");
    let sizes = metadata
        .entries()
        .map(|(key, value)| key.len() + value.str().len());
    if sizes.sum::<usize>() > METADATA_BYTES_MAX {
        e.too_long(metadata.path(), METADATA_BYTES_MAX);
    }
    for key in ["attachError", "detachError"] {
        let (message, code) = (c.child(key).child("message"), c.child(key).child("errorCode"));
        if message.str().len() > MESSAGE_BYTES_MAX {
            e.too_long(message.path(), MESSAGE_BYTES_MAX);
        }
        if code.i64().is_some_and(|code| code < 0) {
            let detail = format!("must be between 0 and {}, inclusive", i32::MAX);
            check::invalid_int(e, &code, detail);
        }
    }
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: strategy::USER_METADATA,
    validate: |new, old, e| {
        crate::metadata::changed_prefix(e, new, old, names::is_dns1123_subdomain);
        status(e, &Cursor::root(new).child("status"));
    },
};
