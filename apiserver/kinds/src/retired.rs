//! Converts stored objects of alpha and beta versions, and completes those from before a field of `v1` existed.

mod beta;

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
        ("v1", "PersistentVolumeClaim") => {
            let spec = set::object(object, "spec");
            crate::core::sync_data_sources(spec, &spec.clone());
        }
        ("v1", "Service") => service(set::object(object, "spec")),
        _ => beta::convert(object),
    }
}

fn service(spec: &mut Value) {
    // Some releases gave every Service this default.
    if spec["type"] == "ExternalName" {
        set::remove(spec, "internalTrafficPolicy");
    }
    single_stack(spec);
}

/// A Service from before dual stack has only `clusterIP`. The kind gives a headless one its families.
fn single_stack(spec: &mut Value) {
    let Some(address) = spec["clusterIP"]
        .as_str()
        .filter(|address| !address.is_empty())
        .map(str::to_owned)
    else {
        return;
    };
    if address != "None" && set::is_zero(&spec["ipFamilies"]) {
        set::put(
            spec,
            "ipFamilies",
            vec![if address.contains(':') { "IPv6" } else { "IPv4" }],
        );
        set::absent(spec, "ipFamilyPolicy", "SingleStack");
    }
    set::zero(spec, "clusterIPs", vec![address]);
}

/// `v1` cannot select by class or expression. Without these criteria the rule would evict pods from devices that it did not
/// mean, so it selects none.
fn taint_rule(spec: &mut Value) {
    let selector = &spec["deviceSelector"];
    if !selector["deviceClassName"].is_null() || !set::is_zero(&selector["selectors"]) {
        set::remove(spec, "deviceSelector");
    }
}
