//! StorageVersionMigration: asks for every object of a resource to be written again.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use crate::check::NameRule;
use crate::kind::{Column, Kind, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, set};

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text("Resource", "The resource to migrate."),
    cells::text("Status", "The state of the migration."),
];

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: strategy::USER_METADATA,
    validate: status,
};

pub struct StorageVersionMigration;

impl Kind for StorageVersionMigration {
    resource!("storagemigration.k8s.io", "v1", "storageversionmigrations");

    fn prepare_create(&self, obj: &mut Value) {
        set::remove(obj, "status");
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        set::copy(new, old, "status");
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = strategy::metadata_errors(self, new, old, names::is_dns1123_subdomain);
        let spec = Cursor::root(new).child("spec");
        let [resource, group] = ["resource", "group"].map(|name| spec.child("resource").child(name));
        if resource.is_zero() {
            e.required(resource.path(), "resource is required to be set");
        }
        for (name, rule) in [
            (resource, names::is_dns1035_label as NameRule),
            (group, names::is_dns1123_subdomain),
        ] {
            let faults = rule(name.str());
            if !name.is_zero() && !faults.is_empty() {
                check::invalid_str(&mut e, &name, faults.join(","));
            }
        }
        if let Some(old) = old {
            let definition = "storagemigration.v1.StorageVersionMigrationSpec";
            check::immutable_as(&mut e, definition, &spec, &Cursor::root(old).child("spec"));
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

    fn cells(&self, obj: &Value, _now: Timestamp) -> Vec<Value> {
        let [resource, group] =
            ["resource", "group"].map(|name| obj["spec"]["resource"][name].as_str().unwrap_or(""));
        let mut conditions = cells::list(&obj["status"]["conditions"]).iter().rev();
        let state = conditions.find(|c| {
            c["status"] == "True" && matches!(c["type"].as_str(), Some("Running" | "Failed" | "Succeeded"))
        });
        vec![
            cells::name(obj),
            format!("{resource}.{group}").trim_end_matches('.').into(),
            state.map_or_else(|| "Unknown".into(), |condition| condition["type"].clone()),
        ]
    }
}

/// The resource version is set once, and an outcome is final.
fn status(new: &Value, old: &Value, e: &mut FieldErrors) {
    let status = Cursor::root(new).child("status");
    let (version, conditions) = (status.child("resourceVersion"), status.child("conditions"));
    let text = version.str();
    if text.starts_with('0') || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        check::invalid_str(
            e,
            &version,
            format!("resource version is not well formed: {text}"),
        );
    }
    check::conditions(e, &conditions);
    let before = &old["status"]["resourceVersion"];
    if !set::is_zero(before) && before != version.value() {
        check::invalid_str(e, &version, check::IMMUTABLE);
    }
    if cells::has_condition(new, "Succeeded") && cells::has_condition(new, "Failed") {
        let detail = "Both success and failed conditions cannot be true at the same time";
        check::invalid(e, &conditions, detail);
    }
    for (name, shown) in [("Succeeded", "Success"), ("Failed", "Failed")] {
        if cells::has_condition(old, name) && !cells::has_condition(new, name) {
            let detail = format!("{shown} condition cannot be set to false once it is true");
            check::invalid(e, &conditions, detail);
        }
    }
}
