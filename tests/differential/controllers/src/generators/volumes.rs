//! Claims, volumes and classes, bound by the controller or by the scheduler. No driver or provisioner runs.

use serde_json::{Value, json};

use super::Script;
use super::objects::{
    finish_deletions, named_pod, node, node_name, one_pod, pod, prepare_zoned_nodes, unscheduled_pod,
};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState};

const CLAIM: &str = "PersistentVolumeClaim";
const VOLUME: &str = "PersistentVolume";

fn class(case: &str, mode: &str, random: &mut Random) -> Value {
    json!({
        "metadata": {"name": format!("{case}-class")},
        "provisioner": random.pick(&["kubernetes.io/no-provisioner", "csi.example.com"]),
        "volumeBindingMode": mode,
    })
}

/// No two volumes of a case have the same size, so there is one best match.
fn volume(case: &str, index: usize, random: &mut Random) -> Value {
    let name = format!("{case}-volume{index}");
    json!({
        "metadata": {"name": name},
        "spec": {
            "storageClassName": format!("{case}-class"),
            "capacity": {"storage": format!("{}Mi", random.pick(&[1024, 2048, 4096]) + index)},
            "accessModes": ["ReadWriteOnce"],
            "csi": {"driver": "csi.example.com", "volumeHandle": name},
        },
    })
}

fn claim_spec(case: &str, random: &mut Random) -> Value {
    json!({
        "storageClassName": format!("{case}-class"),
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": random.pick(&["1Gi", "1Gi", "2Gi", "3Gi"])}},
    })
}

fn mount(claim: &str) -> Value {
    json!([{"name": "data", "persistentVolumeClaim": {"claimName": claim}}])
}

/// Volumes exist before the claims: upstream gives a new volume to a random one of the waiting claims.
pub fn binding(script: &mut Script) {
    const VOLUMES: usize = 4;
    let case = script.case.name.clone();
    if script.random.chance(80) {
        let class = class(&case, "Immediate", &mut script.random);
        script.prepare(Operation::create("StorageClass", class));
    }
    for index in 0..VOLUMES {
        let volume = varied_volume(&case, index, &mut script.random);
        script.prepare(Operation::create(VOLUME, volume));
    }
    let mut claims = 0;
    script.fill(0, |random| {
        let claim = format!("claim-{}", random.below(claims.max(1)));
        let volume = format!("{case}-volume{}", random.below(VOLUMES));
        match random.below(12) {
            _ if claims == 0 => {}
            0..=1 => return vec![Operation::delete(CLAIM, &claim, "Background")],
            2 => return vec![Operation::delete(VOLUME, &volume, "Background")],
            3 => {
                return vec![Operation::patch(
                    VOLUME,
                    &volume,
                    json!({"metadata": {"finalizers": null}}),
                )];
            }
            4..=5 => {
                let mut pod = pod("user");
                pod["spec"]["volumes"] = mount(&claim);
                return vec![Operation::create("Pod", pod)];
            }
            6 => return named_pod("user", PodAction::FinishDeletion),
            _ => {}
        }
        let mut spec = claim_spec(&case, random);
        spec["accessModes"] = json!([random.pick(&["ReadWriteOnce", "ReadWriteOnce", "ReadOnlyMany"])]);
        spec["volumeMode"] = random.maybe(10, json!("Block"));
        spec["selector"] = random.maybe(15, json!({"matchLabels": {"speed": "fast"}}));
        spec["volumeName"] = random.maybe(25, json!(volume));
        claims += 1;
        vec![Operation::create(
            CLAIM,
            json!({"metadata": {"name": format!("claim-{}", claims - 1)}, "spec": spec}),
        )]
    });
}

fn varied_volume(case: &str, index: usize, random: &mut Random) -> Value {
    let mut volume = volume(case, index, random);
    volume["metadata"]["labels"] = random.maybe(40, json!({"speed": "fast"}));
    volume["metadata"]["annotations"] =
        random.maybe(30, json!({"pv.kubernetes.io/provisioned-by": "csi.example.com"}));
    let spec = &mut volume["spec"];
    if random.chance(40) {
        spec["accessModes"] = json!(["ReadWriteOnce", "ReadOnlyMany"]);
    }
    spec["volumeMode"] = random.maybe(10, json!("Block"));
    spec["persistentVolumeReclaimPolicy"] = random.pick(&["Retain", "Delete"]).into();
    spec["claimRef"] = random.maybe(20, json!({"namespace": case, "name": format!("claim-{index}")}));
    if !spec["claimRef"].is_null() {
        // Upstream prefers any volume with fewer access modes to the one that is reserved for the claim.
        spec["accessModes"] = json!(["ReadWriteOnce"]);
    }
    volume
}

/// Claims that wait for their first consumer, and volumes that only some nodes reach.
pub fn topology(script: &mut Script) {
    const ZONE: &str = "topology.kubernetes.io/zone";
    prepare_zoned_nodes(script, |_, _| {});
    let case = script.case.name.clone();
    let mut class = class(&case, "WaitForFirstConsumer", &mut script.random);
    let allowed = json!([{"matchLabelExpressions": [{"key": ZONE, "values": ["a", "b"]}]}]);
    class["allowedTopologies"] = script.random.maybe(50, allowed);
    script.prepare(Operation::create("StorageClass", class));
    for index in 0..3 {
        let mut volume = volume(&case, index, &mut script.random);
        let term = json!({"matchExpressions": [{"key": ZONE, "operator": "In",
            "values": [script.random.pick(&["a", "b", "c"])]}]});
        volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
        script.prepare(Operation::create(VOLUME, volume));
    }
    for index in 0..3 {
        let spec = claim_spec(&case, &mut script.random);
        script.prepare(Operation::create(
            CLAIM,
            json!({"metadata": {"name": format!("claim-{index}")}, "spec": spec}),
        ));
    }
    // Each claim has one consumer, because waiting pods are retried in no fixed order. The gate lets the volume
    // controllers see a pod before the scheduler does.
    for index in 0..4 {
        let (name, random) = (format!("pod-{index}"), &mut script.random);
        let mut pod = unscheduled_pod(&case, &name);
        pod["spec"]["volumes"] = match index {
            3 => {
                json!([{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": claim_spec(&case, random)}}}])
            }
            _ if random.chance(10) => mount("absent"),
            _ => mount(&format!("claim-{index}")),
        };
        pod["spec"]["schedulingGates"] = json!([{"name": "example.com/wait"}]);
        if random.chance(40) {
            pod["spec"]["nodeSelector"][ZONE] = random.pick(&["a", "b", "c"]).into();
        }
        script.step(vec![Operation::create("Pod", pod)]);
        script.step(named_pod(
            &name,
            PodAction::Patch(json!({"spec": {"schedulingGates": null}})),
        ));
    }
    // Only a scheduled pod's ephemeral claim is deleted: an unbound one may get another event before it is collected.
    script.fill(1, |random| match random.below(4) {
        3 => one_pod(random, PodState::Unready, PodAction::Delete),
        index => named_pod(&format!("pod-{index}"), PodAction::Delete),
    });
    script.step(finish_deletions());
}

/// Many pods wait for one provisioner. They must not delay a pod whose volume exists, and all are bound in the end.
pub fn backlog(script: &mut Script) {
    /// More than the requests that Keelson's scheduler makes at once.
    const WAITING_PODS: usize = 70;
    let case = script.case.name.clone();
    let mut node = node(&case, 0);
    node["status"]["allocatable"]["pods"] = "100".into();
    script.prepare(Operation::create("Node", node));
    let mut class = class(&case, "WaitForFirstConsumer", &mut script.random);
    class["provisioner"] = "csi.example.com".into();
    script.prepare(Operation::create("StorageClass", class));
    let mut spec = claim_spec(&case, &mut script.random);
    spec["resources"]["requests"]["storage"] = "1Gi".into();
    // With the node selected, the pods do not race to write the claim.
    let selected = json!({"volume.kubernetes.io/selected-node": node_name(&case, 0)});
    for metadata in [
        json!({"name": "slow", "annotations": selected}),
        json!({"name": "fast"}),
    ] {
        script.prepare(Operation::create(
            CLAIM,
            json!({"metadata": metadata, "spec": spec}),
        ));
    }
    let consumer = |name: &str, claim: &str| {
        let mut pod = unscheduled_pod(&case, name);
        pod["spec"]["volumes"] = mount(claim);
        pod
    };
    let waiting = (0..WAITING_PODS).map(|index| consumer(&format!("waiting-{index}"), "slow"));
    script.step(waiting.map(|pod| Operation::create("Pod", pod)).collect());
    let mut late = consumer("late", "fast");
    late["spec"]["schedulingGates"] = json!([{"name": "example.com/wait"}]);
    let existing = volume(&case, 0, &mut script.random);
    script.step(vec![
        Operation::create(VOLUME, existing),
        Operation::create("Pod", late),
    ]);
    script.step(named_pod(
        "late",
        PodAction::Patch(json!({"spec": {"schedulingGates": null}})),
    ));
    script.step(named_pod("waiting-0", PodAction::Delete));
    let mut provisioned = volume(&case, 1, &mut script.random);
    provisioned["spec"]["claimRef"] = json!({"namespace": case, "name": "slow", "uid": "$uid:slow"});
    script.step(vec![Operation::create(VOLUME, provisioned)]);
    script.fill(0, |_| Vec::new());
}
