//! Updates that are refused, each with upstream's exact texts: one table over many kinds.

use keelson_kinds::find;
use keelson_machinery::Value;
use serde_json::json;

fn update(group: &str, resource: &str, old: Value, new: Value) -> Vec<String> {
    let kind = find(group, resource).unwrap();
    let whole = |mut obj: Value| {
        obj["metadata"] = json!({"name": "a", "uid": "u", "resourceVersion": "1"});
        if kind.info().namespaced {
            obj["metadata"]["namespace"] = "d".into();
        }
        kind.set_defaults(&mut obj);
        obj
    };
    let (old, mut new) = (whole(old), whole(new));
    kind.prepare_update(&mut new, &old);
    let errors = kind.validate(&new, Some(&old));
    errors.0.iter().map(ToString::to_string).collect()
}

#[test]
fn what_was_said_once_stays() {
    let driver = |id: &str, count: i64| {
        json!({"spec": {"drivers": [{"name": "a.b", "nodeID": id,
            "allocatable": {"count": count}}]}})
    };
    let ranges = |list: &[&str]| json!({"spec": {"cidrs": list}});
    let table = [
        (
            "storage.k8s.io",
            "csinodes",
            driver("n", 1),
            driver("n", 2),
            vec![],
        ),
        (
            "storage.k8s.io",
            "csinodes",
            driver("n", 1),
            driver("m", 1),
            vec!["spec.drivers: Invalid value: {\"name\":\"a.b\",\"nodeID\":\"m\"}: field is immutable"],
        ),
        (
            "storage.k8s.io",
            "storageclasses",
            json!({"provisioner": "a.b/c", "parameters": {"a": "b"}}),
            json!({"provisioner": "a.b/c"}),
            vec!["parameters: Invalid value: null: field is immutable"],
        ),
        (
            "",
            "nodes",
            json!({"spec": {"podCIDRs": ["10.0.0.0/24"]}}),
            json!({"spec": {"podCIDRs": ["10.1.0.0/24"], "externalID": "x"}}),
            vec![
                "spec.podCIDRs: Forbidden: node updates may not change podCIDR except from \"\" to valid",
                "spec.externalID: Forbidden: may not be updated",
            ],
        ),
        (
            "networking.k8s.io",
            "servicecidrs",
            ranges(&["10.0.0.0/16"]),
            ranges(&["10.0.0.0/16", "fd00::/112"]),
            vec![],
        ),
        (
            "networking.k8s.io",
            "servicecidrs",
            ranges(&["10.0.0.0/16"]),
            ranges(&["10.1.0.0/16", "10.2.0.0/16"]),
            vec![
                "spec.cidrs[0]: Invalid value: \"10.1.0.0/16\": field is immutable",
                "spec.cidrs: Invalid value: [\"10.1.0.0/16\",\"10.2.0.0/16\"]: may specify no more than one \
                 IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64",
            ],
        ),
    ];
    for (group, resource, old, new, expected) in table {
        assert_eq!(
            update(group, resource, old, new.clone()),
            expected,
            "{resource} {new}"
        );
    }
}

/// The server cannot do without some objects: they stay as it made them.
#[test]
fn mandatory_levels_stay() {
    let kind = find("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations").unwrap();
    let level = |shares: i64| {
        json!({"metadata": {"name": "catch-all", "uid": "u", "resourceVersion": "1"}, "spec": {"type": "Limited",
            "limited": {"nominalConcurrencyShares": shares, "lendablePercent": 0,
                "limitResponse": {"type": "Reject"}}}})
    };
    assert_eq!(kind.validate(&level(5), Some(&level(5))).0.len(), 0);
    let errors = kind.validate(&level(6), Some(&level(5)));
    assert_eq!(
        errors.0[0].detail,
        "spec of 'catch-all' must equal the fixed value"
    );
}
