//! StorageClass: how volumes are made for claims.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, meta, names};
use keelson_rules::volumes::is_default_class;

use crate::kind::{Column, Kind, resource};
use crate::{cells, check, set, strategy, warnings};

const PARAMETERS_BYTES_MAX: usize = 256 * 1024;
const PARAMETERS_MAX: usize = 512;
/// A term gets an error for each earlier one that equals it, up to this many.
const DUPLICATES_MAX: usize = 8;

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Provisioner",
        "provisioner indicates the type of the provisioner.",
    ),
    cells::text(
        "ReclaimPolicy",
        "reclaimPolicy controls the reclaimPolicy for dynamically provisioned PersistentVolumes of this storage class.",
    ),
    cells::text(
        "VolumeBindingMode",
        "volumeBindingMode indicates how PersistentVolumeClaims should be provisioned and bound.",
    ),
    Column::new(
        "AllowVolumeExpansion",
        "string",
        "allowVolumeExpansion shows whether the storage class allow volume expand.",
        0,
    ),
    cells::AGE,
];

pub struct StorageClass;

impl Kind for StorageClass {
    resource!("storage.k8s.io", "v1", "storageclasses");

    fn set_defaults(&self, obj: &mut Value) {
        set::absent(obj, "reclaimPolicy", "Delete");
        set::absent(obj, "volumeBindingMode", "Immediate");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let class = Cursor::root(new);
        provisioner(&mut e, &class.child("provisioner"));
        parameters(&mut e, &class.child("parameters"));
        let policy = class.child("reclaimPolicy");
        if !policy.str().is_empty() {
            check::supported(&mut e, &policy, &["Delete", "Retain"]);
        }
        check::supported(
            &mut e,
            &class.child("volumeBindingMode"),
            &["Immediate", "WaitForFirstConsumer"],
        );
        topologies(&mut e, &class.child("allowedTopologies"));
        if let Some(old) = old {
            for key in ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"] {
                check::immutable(&mut e, &class.child(key), &Cursor::root(old).child(key));
            }
        }
        e
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let mut out = Vec::new();
        for expression in Cursor::root(new)
            .child("allowedTopologies")
            .items()
            .flat_map(|term| term.child("matchLabelExpressions").items())
        {
            let key = expression.child("key");
            if let Some(text) = warnings::node_label_advice(key.str()) {
                warnings::add(&mut out, &key, text);
            }
        }
        out
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let is_default = is_default_class(|key| meta::annotation(obj, key));
        vec![
            cells::name_with_default(obj, is_default).into(),
            obj["provisioner"].as_str().unwrap_or("").into(),
            obj["reclaimPolicy"].as_str().unwrap_or("Delete").into(),
            obj["volumeBindingMode"].as_str().unwrap_or("<unset>").into(),
            (obj["allowVolumeExpansion"] == true).into(),
            cells::age(obj, now),
        ]
    }
}

/// Where volumes may be made: terms of labels, no two alike.
fn topologies(e: &mut FieldErrors, list: &Cursor) {
    // Upstream compares with as many empty terms as there are terms.
    let mut counts = BTreeMap::from([(BTreeMap::new(), list.len())]);
    for term in list.items() {
        let expressions = term.child("matchLabelExpressions");
        let mut values_of = BTreeMap::new();
        for expression in expressions.items() {
            let (key, values) = (expression.child("key"), expression.child("values"));
            if values.is_empty() {
                e.required(values.path(), "");
            }
            let mut set = BTreeSet::new();
            for value in values.items() {
                if !set.insert(value.str()) {
                    e.duplicate(value.path(), value.str());
                }
            }
            check::label_name(e, &key);
            if values_of.insert(key.str(), set).is_some() {
                e.duplicate(key.path(), key.str());
            }
        }
        let count = counts.entry(values_of).or_default();
        for _ in 0..(*count).min(DUPLICATES_MAX) {
            e.duplicate(expressions.path(), "");
        }
        *count += 1;
    }
}

/// A qualified name, whatever its case.
pub fn provisioner(e: &mut FieldErrors, c: &Cursor) {
    check::required(e, c);
    if !c.str().is_empty() {
        for message in names::is_qualified_name(&c.str().to_lowercase()) {
            e.invalid(c.path(), c.str().to_lowercase(), message);
        }
    }
}

/// Options of a driver: bounded in number and size.
pub fn parameters(e: &mut FieldErrors, c: &Cursor) {
    if c.len() > PARAMETERS_MAX {
        e.too_long(c.path(), PARAMETERS_MAX);
        return;
    }
    let mut total = 0;
    for (key, value) in c.entries() {
        if key.is_empty() {
            e.invalid(c.path(), key, "field can not be empty.");
        }
        total += key.len() + value.str().len();
    }
    if total > PARAMETERS_BYTES_MAX {
        e.too_long(c.path(), PARAMETERS_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::update;
    use serde_json::json;

    #[test]
    fn default_class_is_marked() {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": "true"});
        let obj = json!({"metadata": {"name": "s", "annotations": annotations}, "provisioner": "p"});
        assert_eq!(StorageClass.cells(&obj, Timestamp::UNIX_EPOCH)[0], "s (default)");
        let mut new = obj.clone();
        new["provisioner"] = "q".into();
        assert_eq!(
            update(&StorageClass, new, obj),
            ["provisioner: Invalid value: \"q\": field is immutable"]
        );
    }
}
