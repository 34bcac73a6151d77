//! ResourceQuotas: their usage, and the requests that they refuse.

use serde_json::{Value, json};

use super::Script;
use super::objects::{finish_deletions, one_pod, pod, workload};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState};

const KIND: &str = "ResourceQuota";

pub fn generate(script: &mut Script) {
    for index in 0..2 {
        let pod = consumer(&format!("early-{index}"), &mut script.random);
        script.prepare(Operation::create("Pod", pod));
    }
    let random = &mut script.random;
    let general = json!({"metadata": {"name": "general"}, "spec": {"hard": limits(random)}});
    let by_class = |operator: &str, values: Value| {
        json!({"matchExpressions": [{"scopeName": "PriorityClass",
            "operator": operator, "values": values}]})
    };
    let mut scoped = random.one_of(json!([
        {"scopes": ["BestEffort"]},
        {"scopes": ["NotBestEffort"]},
        {"scopes": ["Terminating"]},
        {"scopes": ["NotTerminating", "NotBestEffort"]},
        {"scopeSelector": by_class("In", json!(["high"]))},
        {"scopeSelector": by_class("NotIn", json!(["high"]))},
        {"scopeSelector": by_class("Exists", Value::Null)},
    ]));
    scoped["hard"] = json!({"pods": "20"});
    let scoped = json!({"metadata": {"name": "scoped"}, "spec": scoped});
    script.step(vec![
        Operation::create(KIND, general),
        Operation::create(KIND, scoped),
    ]);
    let mut created = Vec::new();
    script.fill(1, |random| match random.below(12) {
        0 => one_pod(
            random,
            PodState::Active,
            PodAction::Exit {
                code: 0,
                disrupted: false,
            },
        ),
        1 => one_pod(random, PodState::Active, PodAction::Delete),
        2 => finish_deletions(),
        3 => vec![Operation::patch(
            KIND,
            "general",
            json!({"spec": {"hard": limits(random)}}),
        )],
        4..=5 if !created.is_empty() => {
            let (kind, name): (&str, String) = random.pick(&created);
            vec![Operation::delete(kind, &name, "Background")]
        }
        _ => {
            let name = format!("object-{}", created.len());
            let (kind, object) = counted_object(&name, random);
            created.push((kind, name));
            vec![Operation::create(kind, object)]
        }
    });
    // The quota refuses some or all of these pods.
    let kind = script
        .random
        .pick(&["ReplicaSet", "Deployment", "ReplicationController"]);
    let mut object = workload(&mut script.random);
    object["spec"]["template"]["metadata"]["labels"] = json!({"app": "limited"});
    object["spec"]["selector"] = match kind {
        "ReplicationController" => json!({"app": "limited"}),
        _ => json!({"matchLabels": {"app": "limited"}}),
    };
    object["spec"]["progressDeadlineSeconds"] = 86_400.into();
    script.step(vec![Operation::create(kind, object)]);
}

/// A merge patch: each limit is set or removed.
fn limits(random: &mut Random) -> Value {
    let limits = [
        ("pods", "3"),
        ("count/pods", "5"),
        ("cpu", "2"),
        ("requests.memory", "1Gi"),
        ("limits.memory", "2Gi"),
        ("requests.ephemeral-storage", "10Gi"),
        ("requests.example.com/device", "2"),
        ("configmaps", "2"),
        ("services", "2"),
        ("services.nodeports", "2"),
        ("services.loadbalancers", "1"),
        ("persistentvolumeclaims", "2"),
        ("requests.storage", "3Gi"),
        ("gold.storageclass.storage.k8s.io/requests.storage", "2Gi"),
        ("count/widgets.example.com", "1"),
        ("count/replicasets.apps", "5"),
    ];
    let mut hard: Value = limits.into_iter().filter(|_| random.chance(50)).collect();
    hard["secrets"] = "5".into();
    hard
}

fn consumer(name: &str, random: &mut Random) -> Value {
    let mut pod = pod(name);
    let spec = &mut pod["spec"];
    let mut resources = json!({
        "requests": {"cpu": random.pick(&["250m", "1"]), "memory": random.pick(&["128Mi", "500M"])},
        "limits": {"memory": "512Mi"},
    });
    if random.chance(30) {
        resources["limits"]["example.com/device"] = "1".into();
        resources["requests"]["ephemeral-storage"] = "1Gi".into();
    }
    if random.chance(85) {
        spec["containers"][0]["resources"] = resources;
        let resources = json!({"requests": {"cpu": "500m", "memory": "64Mi"}, "limits": {"memory": "64Mi"}});
        let init = json!({"name": "init", "image": "side", "resources": resources,
            "restartPolicy": random.maybe(50, json!("Always"))});
        spec["initContainers"] = random.maybe(40, json!([init]));
    }
    spec["activeDeadlineSeconds"] = random.maybe(30, json!(86_400));
    spec["priorityClassName"] = random.one_of(json!([null, "high", "low"]));
    // Usage is released when the grace period of a deleted pod ends.
    spec["terminationGracePeriodSeconds"] = 86_400.into();
    pod
}

fn counted_object(name: &str, random: &mut Random) -> (&'static str, Value) {
    let kind = random.pick(&[
        "Pod",
        "Pod",
        "Pod",
        "ConfigMap",
        "Service",
        "PersistentVolumeClaim",
        "Widget",
    ]);
    let spec = match kind {
        "Pod" => return (kind, consumer(name, random)),
        "Service" => {
            json!({"type": random.pick(&["ClusterIP", "NodePort", "LoadBalancer"]), "ports": [{"port": 80}]})
        }
        "PersistentVolumeClaim" => json!({
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": random.maybe(50, json!("gold")),
            "resources": {"requests": {"storage": random.pick(&["1Gi", "1500Mi"])}},
        }),
        _ => Value::Null,
    };
    (kind, json!({"metadata": {"name": name}, "spec": spec}))
}
