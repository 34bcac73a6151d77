//! Random histories of Deployments and pods: applies by several managers, mixed with other patch forms.

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde_json::{Value, json};

use crate::case::{self, Case, Request, Suite};

const HISTORY_LENGTH: usize = 8;
const COLLECTION: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";

pub fn suites(random: &mut StdRng, requests: usize) -> Vec<Suite> {
    let mut suite = |name: &str, requests: usize, history: fn(&mut StdRng, &str) -> Case| Suite {
        name: name.to_owned(),
        cases: (0..requests / HISTORY_LENGTH)
            .map(|index| history(random, &format!("history-{index}")))
            .collect(),
        ..Suite::default()
    };
    vec![
        suite("patches", requests, history),
        suite("pod patches", requests / 2, pod_history),
    ]
}

/// Most of these writes leave the spec unchanged, which Keelson handles without parsing all of it.
fn pod_history(random: &mut StdRng, name: &str) -> Case {
    let path = format!("{PODS}/{name}");
    let mut requests = vec![Request::patch(&path, case::APPLY, pod(random, name)).query("fieldManager=one")];
    for _ in 1..HISTORY_LENGTH {
        let object = pod(random, name);
        let request = match random.random_range(0..6) {
            0 => Request::patch(&path, case::MERGE_PATCH, json!({"metadata": object["metadata"]})),
            1 | 2 => Request::patch(&path, case::APPLY, object),
            _ => Request::patch(&path, case::APPLY, object).query("force=true"),
        };
        requests.push(request.query(pick(random, &["fieldManager=one", "fieldManager=two"])));
    }
    Case::new(name, requests)
}

fn pod(random: &mut StdRng, name: &str) -> Value {
    let [a, b] = ["A", "B"].map(|name| json!({"name": name, "value": "1"}));
    let [own, added] = ["own", "added"].map(|key| json!({"key": key, "operator": "Exists"}));
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "labels": {"a": pick(random, &["1", "2"]), "b": "1"}},
        "spec": {"automountServiceAccountToken": false, "tolerations": [own], "containers": [
            {"name": "a", "image": "a", "args": ["x", "y"], "env": [a, b], "ports": [{"containerPort": 80}]},
        ]},
    });
    let variations = [
        ("/metadata/labels", json!({"a": "1"})),
        ("/spec/tolerations", json!([own, added])),
        ("/spec/containers/0/image", json!("b")),
        ("/spec/containers/0/args", json!(["x"])),
        ("/spec/containers/0/env", json!([a])),
        ("/spec/containers/0/env", json!([b, a])),
        (
            "/spec/containers/0/ports/0",
            json!({"containerPort": 80, "protocol": "UDP"}),
        ),
    ];
    let (pointer, value) = pick(random, &variations);
    if let Some(place) = pod.pointer_mut(pointer).filter(|_| random.random_bool(0.4)) {
        *place = value;
    }
    pod
}

fn history(random: &mut StdRng, name: &str) -> Case {
    let path = format!("{COLLECTION}/{name}");
    let first = deployment(random, name);
    let first = if random.random() {
        Request::post(COLLECTION, first)
    } else {
        Request::patch(&path, case::APPLY, first)
    };
    let mut requests = vec![first.query("fieldManager=one")];
    for _ in 1..HISTORY_LENGTH {
        let object = deployment(random, name);
        let request = match random.random_range(0..8) {
            0 => Request::patch(&path, case::MERGE_PATCH, object),
            1 => Request::patch(&path, case::JSON_PATCH, json!([operation(random)])),
            2..=4 => Request::patch(&path, case::STRATEGIC_PATCH, with_directive(random, object)),
            5 => Request::patch(&path, case::APPLY, object),
            _ => Request::patch(&path, case::APPLY, object).query("force=true"),
        };
        requests.push(request.query(pick(random, &["fieldManager=one", "fieldManager=two"])));
    }
    Case::new(name, requests)
}

fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())].clone()
}

/// Up to three of four keys, in random order.
fn keys(random: &mut StdRng) -> impl Iterator<Item = &'static str> + use<> {
    let mut all = ["a", "b", "c", "d"];
    all.shuffle(random);
    all.into_iter().take(random.random_range(0..4))
}

/// Has every kind of collection: granular and atomic maps, sets, keyed lists and atomic lists.
fn deployment(random: &mut StdRng, name: &str) -> Value {
    let mut map = || -> Value { keys(random).map(|key| (key, pick(random, &["1", "2"]))).collect() };
    let (labels, node_selector) = (map(), map());
    let env: Value = keys(random)
        .map(|key| json!({"name": key, "value": pick(random, &["1", "2"])}))
        .collect();
    let finalizers: Value = keys(random).map(|key| format!("example.com/{key}")).collect();
    let mut optional = |mut object: Value, fields: Value| {
        for (key, value) in fields
            .as_object()
            .into_iter()
            .flatten()
            .filter(|_| random.random_ratio(2, 3))
        {
            object[key] = value.clone();
        }
        object
    };
    let limits = optional(json!({}), json!({"cpu": "0.5", "memory": "1Gi"}));
    let container = optional(
        json!({"name": "app", "image": "app:1"}),
        json!({"env": env, "args": finalizers, "ports": [{"containerPort": 80}], "resources": {"limits": limits}}),
    );
    let pod = optional(
        json!({"containers": [container]}),
        json!({"nodeSelector": node_selector}),
    );
    let spec = json!({"selector": {"matchLabels": {"app": "a"}},
        "template": {"metadata": {"labels": {"app": "a"}}, "spec": pod}});
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": optional(json!({"name": name}), json!({"labels": labels, "finalizers": finalizers})),
        "spec": optional(spec, json!({"replicas": 2, "strategy": {"rollingUpdate": {"maxSurge": 1}}})),
    })
}

fn with_directive(random: &mut StdRng, mut patch: Value) -> Value {
    let container = &mut patch["spec"]["template"]["spec"]["containers"][0];
    let mut env = container["env"].as_array().cloned().unwrap_or_default();
    let finalizers: Value = keys(random).map(|key| format!("example.com/{key}")).collect();
    let directive = pick(random, &["delete", "replace", "delete", "merge", "other"]);
    match random.random_range(0..8) {
        0 => {
            env.push(json!({"name": "a", "$patch": directive}));
            container["env"] = env.into();
        }
        1 => {
            container["$setElementOrder/env"] = keys(random)
                .chain(["e"])
                .map(|key| json!({"name": key}))
                .collect()
        }
        2 => container["resources"]["limits"]["$patch"] = directive.into(),
        3 => patch["metadata"] = json!({"$deleteFromPrimitiveList/finalizers": finalizers}),
        4 if finalizers != json!([]) => patch["metadata"]["$setElementOrder/finalizers"] = finalizers,
        5 => patch["metadata"]["labels"]["a"] = Value::Null,
        6 => patch["spec"]["strategy"]["$retainKeys"] = json!([pick(random, &["type", "rollingUpdate"])]),
        _ => {}
    }
    patch
}

fn operation(random: &mut StdRng) -> Value {
    let mut pointer = || {
        let parent = pick(
            random,
            &[
                "/metadata/finalizers",
                "/spec/template/spec/containers/0/args",
                "/spec/template/spec/nodeSelector",
            ],
        );
        format!(
            "{parent}/{}",
            pick(random, &["0", "1", "3", "-", "-1", "-2", "01", "a"])
        )
    };
    let (path, from) = (pointer(), pointer());
    match pick(random, &["add", "remove", "replace", "move", "copy", "test"]) {
        op @ ("move" | "copy") => json!({"op": op, "path": path, "from": from}),
        op => json!({"op": op, "path": path, "value": "example.com/a"}),
    }
}
