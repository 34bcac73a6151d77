//! VolumeAttributesClass: attributes of volumes that may change while they are in use.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, meta, names};

use super::storage_class::{parameters, provisioner};
use crate::kind::{Column, Kind, resource};
use crate::{cells, equal, strategy};

const DEFAULT: &str = "volumeattributesclass.alpha.kubernetes.io/is-default-class";

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("DriverName", "Name of the CSI driver"),
    cells::AGE,
];

pub struct VolumeAttributesClass;

impl Kind for VolumeAttributesClass {
    resource!("storage.k8s.io", "v1", "volumeattributesclasses");

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let class = Cursor::root(new);
        for key in ["driverName", "parameters"] {
            if old.is_some_and(|old| !equal::same_map(class.child(key).value(), &old[key])) {
                e.forbidden(
                    class.child(key).path(),
                    format!("updates to {key} are forbidden."),
                );
            }
        }
        provisioner(&mut e, &class.child("driverName"));
        let options = class.child("parameters");
        parameters(&mut e, &options);
        if options.is_empty() {
            e.required(options.path(), "must contain at least one key/value pair");
        }
        e
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let is_default = meta::annotation(obj, DEFAULT) == Some("true");
        vec![
            cells::name_with_default(obj, is_default).into(),
            obj["driverName"].as_str().unwrap_or("").into(),
            cells::age(obj, now),
        ]
    }
}
