//! Converts stored objects of alpha versions whose fields differ from those of `v1`.

use keelson_machinery::{Value, meta};

use crate::set;

/// Gives an object the meaning that it had in its version. Fields that `v1` lacks are left for the decoder to remove.
pub fn convert(object: &mut Value) {
    match (meta::api_version(object), meta::kind(object)) {
        ("resource.k8s.io/v1alpha3", "DeviceTaintRule") => taint_rule(set::object(object, "spec")),
        ("storagemigration.k8s.io/v1alpha1", "StorageVersionMigration") => {
            for condition in set::items(set::object(object, "status"), "conditions") {
                let time = condition["lastUpdateTime"].clone();
                set::absent(condition, "lastTransitionTime", time);
            }
        }
        _ => {}
    }
}

/// `v1` cannot select by class or expression. Without these criteria the rule would evict pods from devices that it did not
/// mean, so it selects none.
fn taint_rule(spec: &mut Value) {
    let selector = &spec["deviceSelector"];
    if !selector["deviceClassName"].is_null() || !set::is_zero(&selector["selectors"]) {
        set::remove(spec, "deviceSelector");
    }
}
