//! Generated writes of pods get the same answers from a server that abridges pods and from one that does not.

use http::Method;
use http_body_util::BodyExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::policies::enforce;

const PODS: &str = "/api/v1/namespaces/default/pods";
const WRITES: usize = 600;
/// The optional plugins that see updates of pods.
const PLUGINS: &str = "AlwaysPullImages,ExtendedResourceToleration,LimitPodHardAntiAffinityTopology,NodeRestriction,\
    OwnerReferencesPermissionEnforcement,PodTolerationRestriction";

#[derive(Debug)]
struct Request {
    method: Method,
    path: String,
    content_type: String,
    body: Value,
}

/// A pod with every field that an abridged one lacks.
fn pod() -> Value {
    let probe = json!({"httpGet": {"port": "http"}});
    let container = json!({"name": "a", "image": "a", "command": ["c"], "args": ["1"],
        "env": [{"name": "A", "value": "1"}], "envFrom": [{"secretRef": {"name": "s"}}],
        "ports": [{"name": "http", "containerPort": 80}], "lifecycle": {"preStop": {"sleep": {"seconds": 1}}},
        "livenessProbe": probe, "readinessProbe": probe, "startupProbe": probe,
        "volumeMounts": [{"name": "host", "mountPath": "/h"}], "volumeDevices": [{"name": "disk", "devicePath": "/d"}],
        "resources": {"limits": {"cpu": "1", "example.com/gpu": "1"}}});
    let term = json!({"topologyKey": "kubernetes.io/hostname", "namespaces": ["other"], "labelSelector": {},
        "matchLabelKeys": ["b"], "mismatchLabelKeys": ["c"]});
    let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term],
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]});
    let nodes = json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {}}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {"a": "1"}}, "spec": {
        "containers": [container], "initContainers": [{"name": "i", "image": "i", "args": ["2"]}],
        "volumes": [{"name": "host", "hostPath": {"path": "/"}},
            {"name": "disk", "persistentVolumeClaim": {"claimName": "d"}}],
        "tolerations": [{"key": "own", "operator": "Exists"}],
        "affinity": {"nodeAffinity": nodes, "podAffinity": terms, "podAntiAffinity": terms},
        "dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.1"], "options": [{"name": "a"}]},
        "hostAliases": [{"ip": "192.0.2.1"}], "imagePullSecrets": [{"name": "s"}],
        "readinessGates": [{"conditionType": "a"}],
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "a", "whenUnsatisfiable": "DoNotSchedule"}],
    }})
}

/// Sets a field, and makes the objects above it.
fn set(object: &mut Value, path: &str, value: Value) {
    let place = path
        .split(' ')
        .fold(object, |parent, name| match name.parse::<usize>() {
            Ok(index) => &mut parent[index],
            Err(_) => &mut parent[name],
        });
    *place = value;
}

/// Valid and invalid changes outside the spec.
fn change_beside_spec(object: &mut Value, rng: &mut StdRng) {
    let number = rng.random_range(0..3).to_string();
    let running = json!({"name": "a", "image": "a", "imageID": "", "ready": true, "restartCount": 0,
        "state": {"running": {}}, "volumeMounts": [{"name": "host", "mountPath": "/h"}]});
    let changes = [
        ("metadata labels a", json!(number)),
        ("metadata labels a", json!("not a value")),
        (
            "metadata labels denied",
            [json!(""), Value::Null].choose(rng).unwrap().clone(),
        ),
        ("metadata annotations note", json!(number)),
        (
            "metadata annotations container.apparmor.security.beta.kubernetes.io/a",
            json!("unconfined"),
        ),
        ("metadata annotations kubernetes.io/config.mirror", json!("m")),
        ("metadata finalizers", json!(["example.com/hold"])),
        ("metadata finalizers", json!([])),
        ("metadata finalizers", Value::Null),
        ("metadata managedFields", json!([{}])),
        ("metadata unknown", json!(1)),
        ("status phase", json!(["Running", "Succeeded"].choose(rng))),
        ("status phase", json!(7)),
        ("status podIPs", json!([{"ip": format!("10.0.0.{number}")}])),
        (
            "status conditions",
            json!([{"type": "Ready", "status": "True", "message": number}]),
        ),
        ("status containerStatuses", json!([running])),
    ];
    let (path, value) = changes.choose(rng).unwrap();
    set(object, path, value.clone());
}

fn change_spec(pod: &mut Value, rng: &mut StdRng) {
    let changes = [
        ("containers 0 image", json!("b")),
        ("containers 0 env 0 value", json!("2")),
        ("containers 0 args", Value::Null),
        ("containers 0 ports", json!([])),
        ("volumes 0 hostPath path", json!("/etc")),
        (
            "tolerations",
            json!([{"key": "own", "operator": "Exists"}, {"key": "more", "operator": "Exists"}]),
        ),
        ("tolerations", json!([])),
        ("activeDeadlineSeconds", json!(100)),
        ("dnsConfig options 0 name", json!("b")),
        ("affinity nodeAffinity", json!({})),
    ];
    let (path, value) = changes.choose(rng).unwrap();
    set(&mut pod["spec"], path, value.clone());
}

fn generate(rng: &mut StdRng) -> Request {
    let (mut body, kind) = (json!({}), rng.random_range(0..20));
    let form = ["merge-patch+json", "strategic-merge-patch+json"]
        .choose(rng)
        .unwrap();
    let (method, path, form) = match kind {
        0..7 => (Method::PATCH, "", "apply-patch+yaml"),
        7..11 => (Method::PATCH, "", *form),
        11..15 => (Method::PATCH, "/status", *form),
        15..17 => (Method::POST, "/binding", "json"),
        17 => (Method::POST, "/eviction", "json"),
        _ => (Method::DELETE, "", "json"),
    };
    match kind {
        0..7 => body = pod(),
        7..15 => {}
        15..17 => body = json!({"metadata": {"name": "a"}, "target": {"name": "node"}}),
        17 => body = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}}),
        _ => body = json!({"gracePeriodSeconds": ([0, 0, 600].choose(rng))}),
    }
    if kind < 7 && rng.random_bool(0.3) {
        change_spec(&mut body, rng);
    }
    if kind < 15 && rng.random_bool(0.8) {
        change_beside_spec(&mut body, rng);
    }
    let mut query = format!("fieldManager={}", ["first", "second"].choose(rng).unwrap());
    for option in ["dryRun=All", "fieldValidation=Strict", "force=true"] {
        if rng.random_bool(0.15) {
            query = format!("{query}&{option}");
        }
    }
    Request {
        method,
        path: format!("{PODS}/a{path}?{query}"),
        content_type: format!("application/{form}"),
        body,
    }
}

/// Removes what depends on the server or the time. That includes the order of managedFields.
fn normalize(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let is_time = value
                    .as_str()
                    .is_some_and(|text| text.parse::<jiff::Timestamp>().is_ok());
                if is_time || matches!(&**name, "uid" | "resourceVersion") {
                    *value = "set".into();
                }
                normalize(value);
                if let ("managedFields", Some(entries)) = (&**name, value.as_array_mut()) {
                    entries.sort_by_cached_key(Value::to_string);
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        // Such a refusal quotes the whole object.
        Value::String(text) if text.contains("resourceVersion") => {
            let fields = ["volumes", "env", "ports", "livenessProbe"]
                .map(|name| text.contains(&format!("\"{name}\\")));
            *value = json!(fields);
        }
        _ => {}
    }
}

/// The answer, the warnings, and what is stored afterwards.
async fn outcome(client: &Client, request: &Request) -> Value {
    let (_, before) = client.get(PODS).await;
    let headers = [("content-type", &*request.content_type)];
    let response = client
        .send(
            request.method.clone(),
            &request.path,
            &headers,
            request.body.to_string(),
        )
        .await;
    let (head, body) = response.into_parts();
    let warnings = Vec::from_iter(
        head.headers
            .get_all("warning")
            .iter()
            .map(|text| text.to_str().unwrap()),
    );
    let answer: Value = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap();
    let (_, after) = client.get(PODS).await;
    let mut outcome = json!({"code": head.status.as_u16(), "warnings": warnings, "answer": answer,
        "stored": after["items"], "written": before["items"] != after["items"]});
    normalize(&mut outcome);
    outcome
}

async fn start(store: &Store, more_plugins: &str) -> (Server, Client) {
    let flags = [format!("--enable-admission-plugins={PLUGINS}{more_plugins}")];
    let server = Server::start_with(store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/warn": "restricted"}}});
    assert_eq!(
        client
            .patch("/api/v1/namespaces/default", "merge-patch", &labels)
            .await
            .0,
        200
    );
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"],
        "resources": ["pods", "pods/status"]});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "!has(object.metadata.labels.denied) || !has(object.spec.volumes)"}]});
    enforce(&client, "validating", "p", policy, json!(["Deny"])).await;
    (server, client)
}

#[tokio::test(flavor = "multi_thread")]
async fn abridging_changes_no_answer_and_no_stored_pod() {
    let seed = std::env::var("KEELSON_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    let stores = [Store::start().await, Store::start().await];
    let (abridging, first) = start(&stores[0], "").await;
    let (whole, second) = start(&stores[1], ",AlwaysAdmit").await;
    let mut written = 0;
    for number in 0..WRITES {
        let request = generate(&mut rng);
        let (found, expected) = tokio::join!(outcome(&first, &request), outcome(&second, &request));
        assert!(
            found == expected,
            "seed {seed}, write {number}: {request:?}\nabridged: {found}\nwhole: {expected}"
        );
        written += usize::from(found["written"] == true);
    }
    assert!(
        written > WRITES / 10,
        "seed {seed}: only {written} writes changed the pod"
    );
    abridging.stop().await;
    whole.stop().await;
}
