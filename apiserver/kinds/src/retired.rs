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
    ip_families(spec);
}

/// An old Service's families follow from its addresses. The kind gives a headless one its families.
fn ip_families(spec: &mut Value) {
    let Some(address) = spec["clusterIP"]
        .as_str()
        .filter(|address| !address.is_empty())
        .map(str::to_owned)
    else {
        return;
    };
    let is_headless = address == "None";
    set::zero(spec, "clusterIPs", vec![address]);
    if !is_headless && set::is_zero(&spec["ipFamilies"]) {
        let addresses = crate::cells::list(&spec["clusterIPs"])
            .iter()
            .filter_map(Value::as_str);
        let families = Vec::from_iter(addresses.map(|ip| if ip.contains(':') { "IPv6" } else { "IPv4" }));
        let policy = if families.len() > 1 {
            "RequireDualStack"
        } else {
            "SingleStack"
        };
        set::put(spec, "ipFamilies", families);
        set::absent(spec, "ipFamilyPolicy", policy);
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_stored_address_has_its_family() {
        let mut spec = json!({"clusterIP": "fd00::7", "clusterIPs": ["fd00::7", "10.1.0.7"]});
        ip_families(&mut spec);
        assert_eq!(spec["ipFamilies"], json!(["IPv6", "IPv4"]));
        assert_eq!(spec["ipFamilyPolicy"], "RequireDualStack");
    }
}
