//! DeviceTaintRule: taints the devices that match a selector.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names, time};

use super::rules;
use crate::kind::{Column, Kind, Subresource, resource};
use crate::pod::drivers;
use crate::strategy::{self, Status};
use crate::{cells, check, set};

const CONDITIONS_MAX: usize = 8;

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("Key", "The key of the taint."),
    cells::text("Value", "The value of the taint."),
    cells::text(
        "Effect",
        "What happens to claims and pods that do not tolerate the taint.",
    ),
    cells::text("TimeAdded", "How long the taint has had its effect."),
    cells::AGE,
];

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: strategy::USER_METADATA,
    validate: |new, _, e| {
        let conditions = Cursor::root(new).child("status").child("conditions");
        check::conditions(e, &conditions);
        rules::bounded(e, &conditions, CONDITIONS_MAX);
    },
};

pub struct DeviceTaintRule;

fn taint_of(rule: &mut Value) -> &mut Value {
    set::object(set::object(rule, "spec"), "taint")
}

impl Kind for DeviceTaintRule {
    resource!("resource.k8s.io", "v1", "devicetaintrules");

    fn prepare_create(&self, obj: &mut Value) {
        strategy::start(obj);
    }

    /// Tolerations count from `timeAdded`, so a new effect gets a new time unless the client sets one.
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        let (taint, before) = (taint_of(new), &old["spec"]["taint"]);
        if taint["effect"] != before["effect"] && taint["timeAdded"] == before["timeAdded"] {
            set::remove(taint, "timeAdded");
        }
        strategy::keep_status_and_count(new, old);
    }

    fn stamp(&self, obj: &mut Value, now: Timestamp) {
        set::absent(taint_of(obj), "timeAdded", time::format_rfc3339(now));
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        let [driver, pool, device] =
            ["driver", "pool", "device"].map(|name| spec.child("deviceSelector").child(name));
        if !driver.is_absent() {
            drivers::csi_driver(&mut e, &driver);
        }
        if !pool.is_absent() {
            rules::pool_name(&mut e, &pool);
        }
        if !device.is_absent() {
            check::named(&mut e, &device, names::is_dns1123_label);
        }
        rules::taint(&mut e, &spec.child("taint"));
        e
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let taint = &obj["spec"]["taint"];
        let mut row = vec![cells::name(obj)];
        row.extend(["key", "value", "effect"].map(|field| cells::string(&taint[field])));
        row.extend([
            cells::since(&taint["timeAdded"], now).into(),
            cells::age(obj, now),
        ]);
        row
    }
}
