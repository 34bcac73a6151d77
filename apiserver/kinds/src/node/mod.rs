//! Kinds of `node.k8s.io`.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use crate::kind::{Column, Kind, resource};
use crate::pod::{resources, tolerations};
use crate::{cells, check, set, strategy, warnings};

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Handler",
        "handler specifies the underlying runtime and configuration that the CRI implementation will use to \
         handle pods of this class.",
    ),
    cells::AGE,
];

/// RuntimeClass: a way to run pods.
pub struct RuntimeClass;

impl Kind for RuntimeClass {
    resource!("node.k8s.io", "v1", "runtimeclasses");

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let class = Cursor::root(new);
        let handler = class.child("handler");
        check::required_name(&mut e, &handler, names::is_dns1123_label);
        if let Some(old) = old {
            check::immutable(&mut e, &handler, &Cursor::root(&old["handler"]));
        }
        let overhead = class.child("overhead");
        resources::overhead(
            &mut e,
            &Cursor::at(overhead.child("podFixed").value(), overhead.path().clone()),
        );
        let scheduling = class.child("scheduling");
        check::labels(&mut e, &scheduling.child("nodeSelector"));
        let list = scheduling.child("tolerations");
        tolerations::list(&mut e, &list);
        let stored = old.is_some_and(|old| old["scheduling"]["tolerations"] == *list.value());
        let mut seen = std::collections::HashSet::new();
        for toleration in list.items().filter(|_| !stored) {
            let mut identity = toleration.value().clone();
            set::remove(&mut identity, "tolerationSeconds");
            if !seen.insert(identity) {
                e.duplicate(toleration.path(), toleration.value().clone());
            }
        }
        e
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let labels = Cursor::root(new).child("scheduling").child("nodeSelector");
        labels
            .entries()
            .filter_map(|(key, _)| warnings::node_label_advice(key))
            .map(|text| format!("{}: {text}", labels.path()))
            .collect()
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn create_on_update(&self) -> bool {
        true
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let handler = obj["handler"].as_str().unwrap_or("");
        vec![cells::name(obj), handler.into(), cells::age(obj, now)]
    }
}
