//! The case that shows the bugs of upstream in `deviations.yaml`.

use serde_json::json;

use super::Script;
use super::objects::{pod, prepare_zoned_nodes, unscheduled_pod};
use crate::case::Operation;

pub fn generate(script: &mut Script) {
    prepare_zoned_nodes(script, |_, _| {});
    let mut waiting = unscheduled_pod(&script.case.name, "waiting");
    waiting["metadata"]["labels"] = json!({});
    waiting["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "missing"}}]);
    script.step(vec![Operation::create("Pod", waiting)]);

    let mirrored = json!({"metadata": {"name": "mirrored"}, "spec": {"ports": [{"port": 80}]}});
    script.prepare(Operation::create("Service", mirrored));
    let endpoints = |ip| {
        let subset = json!({"addresses": [{"ip": ip}], "ports": [{"port": 80}]});
        json!({"metadata": {"name": "mirrored"}, "subsets": [subset]})
    };
    script.step(vec![Operation::create("Endpoints", endpoints("10.2.0.1"))]);
    script.step(vec![Operation::patch(
        "Endpoints",
        "mirrored",
        endpoints("10.2.0.2"),
    )]);

    let status = json!({"status": {"phase": "Running", "podIP": "10.1.0.1", "podIPs": [{"ip": "10.1.0.1"}],
        "conditions": [{"type": "Ready", "status": "True"}]}});
    script.step(vec![
        Operation::create("Pod", pod("web")),
        Operation::patch("Pod", "web/status", status),
    ]);
    let portless =
        json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "clusterIP": "None"}});
    script.step(vec![Operation::create("Service", portless)]);
    let annotated = json!({"metadata": {"annotations": {"causes": "a sync"}}});
    script.step(vec![Operation::patch("Service", "web", annotated)]);
    script.fill(0, |_| Vec::new());
}
