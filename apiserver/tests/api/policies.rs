//! Admission policies: expressions that refuse and change.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use futures::future::join_all;
use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::program::Program;

const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// A policy for deployments and its binding.
pub async fn enforce(client: &Client, kind: &str, name: &str, spec: Value, actions: Value) {
    let mut policy = json!({"metadata": {"name": name}, "spec": {"matchConstraints": {"resourceRules": [{
        "apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
        "resources": ["deployments"]}]}}});
    for (field, value) in spec.as_object().unwrap() {
        policy["spec"][field] = value.clone();
    }
    let mut binding = json!({"metadata": {"name": name}, "spec": {"policyName": name}});
    if !actions.is_null() {
        binding["spec"]["validationActions"] = actions;
    }
    for (collection, object) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("{REGISTRATION}/{kind}admission{collection}");
        let (code, made) = client.post(&path, &object).await;
        assert_eq!(code, StatusCode::CREATED, "{made}");
    }
}

fn deployment(name: &str, replicas: u32) -> Value {
    json!({"metadata": {"name": name}, "spec": {"replicas": replicas, "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "a"}]}}}})
}

#[tokio::test(flavor = "multi_thread")]
async fn deployments_are_validated() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let spec = json!({"validations": [{"expression": "object.spec.replicas > 1",
        "messageExpression": "'wants replicas > 1, got ' + string(object.spec.replicas)"}]});
    enforce(&client, "validating", "p", spec, json!(["Deny"])).await;
    let (code, answer) = client.post(DEPLOYMENTS, &deployment("one", 1)).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    assert_eq!(
        answer["message"],
        "deployments.apps \"one\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'p' denied request: \
         wants replicas > 1, got 1"
    );
    assert_eq!(answer["reason"], "Invalid");
    let (code, made) = client.post(DEPLOYMENTS, &deployment("two", 2)).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let scale = json!({"spec": {"replicas": 1}});
    let (code, scaled) = client
        .patch(&format!("{DEPLOYMENTS}/two/scale"), "merge-patch", &scale)
        .await;
    assert_eq!(code, StatusCode::OK, "scales are not in the rules: {scaled}");
    let mut set = deployment("one", 1);
    set["spec"].as_object_mut().unwrap().remove("strategy");
    let (code, made) = client
        .post("/apis/apps/v1/namespaces/default/replicasets", &set)
        .await;
    assert_eq!(code, StatusCode::CREATED, "another resource: {made}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_and_json_patches_see_field_sets_as_objects() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let is_tree =
        "[object, oldObject].all(o, o == null || 'f:spec' in dyn(o.metadata).managedFields[0].fieldsV1)";
    let spec = json!({"validations": [{"expression": is_tree}]});
    enforce(&client, "validating", "p", spec, json!(["Deny"])).await;
    let spec = json!({"reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression":
        "[JSONPatch{op: 'add', path: '/metadata/managedFields/0/fieldsV1/f:spec/f:paused', value: {}}]"}}]});
    enforce(&client, "mutating", "p", spec, Value::Null).await;
    let (code, made) = client.post(DEPLOYMENTS, &deployment("a", 1)).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let owned = &made["metadata"]["managedFields"][0]["fieldsV1"];
    assert_eq!(owned["f:spec"]["f:paused"], json!({}), "{made}");

    let test = json!([{"op": "test", "path": "/metadata/managedFields/0/fieldsV1", "value": owned}]);
    let (code, patched) = client
        .patch(&format!("{DEPLOYMENTS}/a"), "json-patch", &test)
        .await;
    assert_eq!((code, patched), (StatusCode::OK, made));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_and_status_patches_keep_the_whole_spec_and_show_it_to_policies() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let account = json!({"metadata": {"name": "default"}});
    client
        .post("/api/v1/namespaces/default/serviceaccounts", &account)
        .await;
    let pod = json!({"metadata": {"name": "a", "finalizers": ["example.com/hold"]},
        "spec": {"containers": [{"name": "a", "image": "a", "env": [{"name": "A", "value": "seen"}]}]}});
    let (code, mut made) = client.post(PODS, &pod).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "node"}});
    assert_eq!(
        client.post(&format!("{PODS}/a/binding"), &binding).await.0,
        StatusCode::CREATED
    );
    made["spec"]["nodeName"] = "node".into();
    let patch = async |query: &str, patch: Value| {
        // The read waits for the cache, from which the patch starts.
        client.get(PODS).await;
        let (_, pod) = client
            .patch(&format!("{PODS}/a/status{query}"), "merge-patch", &patch)
            .await;
        assert_eq!(pod["spec"], made["spec"], "{pod}");
        pod
    };
    let status = json!({"status": {"message": "sent"}});
    patch("?dryRun=All", status.clone()).await;
    assert_eq!(patch("", status.clone()).await, patch("", status.clone()).await);

    let statuses = json!({"resourceRules": [{
        "apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["pods/status"]}]});
    let spec = json!({"matchConstraints": statuses,
        "validations": [{"expression": "[object, oldObject].all(o, has(o.spec.containers[0].env))"}]});
    enforce(&client, "validating", "p", spec, json!(["Deny"])).await;
    let copy =
        "[JSONPatch{op: 'add', path: '/status/message', value: object.spec.containers[0].env[0].value}]";
    let spec = json!({"matchConstraints": statuses, "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": copy}}]});
    enforce(&client, "mutating", "p", spec, Value::Null).await;
    assert_eq!(patch("", status).await["status"]["message"], "seen");

    client
        .delete(&format!("{PODS}/a"), &json!({"gracePeriodSeconds": 0}))
        .await;
    patch("", json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(client.get(&format!("{PODS}/a")).await.0, StatusCode::NOT_FOUND);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn expressions_refer_to_variables() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let spec = json!({
        "variables": [{"name": "replicas", "expression": "object.spec.replicas"},
            {"name": "odd", "expression": "variables.replicas % 2 == 1"}],
        "validations": [{"expression": "variables.replicas > 1"}, {"expression": "variables.odd", "message": "odd!"}]});
    enforce(&client, "validating", "p", spec, json!(["Deny"])).await;
    for (replicas, wanted) in [
        (1, Some("failed expression: variables.replicas > 1")),
        (2, Some("odd!")),
        (3, None),
    ] {
        let (code, answer) = client.post(DEPLOYMENTS, &deployment("a", replicas)).await;
        let message = answer["message"].as_str().unwrap_or_default();
        match wanted {
            Some(wanted) => assert!(message.ends_with(wanted), "{answer}"),
            None => assert_eq!(code, StatusCode::CREATED, "{answer}"),
        }
    }
    let wrong = json!({"metadata": {"name": "wrong"}, "spec": {
        "matchConstraints": {"resourceRules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"],
            "resources": ["*"]}]},
        "variables": [{"name": "a", "expression": "1"}], "validations": [{"expression": "variables.a + 1"},
            {"expression": "variables.b"}]}});
    let (code, answer) = client
        .post(&format!("{REGISTRATION}/validatingadmissionpolicies"), &wrong)
        .await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    let causes: Vec<&str> = answer["details"]["causes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|cause| cause["message"].as_str().unwrap())
        .collect();
    assert!(
        causes[0].ends_with("must evaluate to bool but got int"),
        "{causes:?}"
    );
    assert!(causes[1].contains("undefined field 'b'"), "{causes:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deployments_are_mutated() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let annotations = json!({"reinvocationPolicy": "Never", "mutations": [{"patchType": "ApplyConfiguration",
        "applyConfiguration": {"expression": "\n  Object{\n    metadata: Object.metadata{\n      annotations: {\n\
            \"mutated-by\": \"admission-policy\"\n      }\n    }\n  }"}}]});
    enforce(&client, "mutating", "annotations", annotations, Value::Null).await;
    let sidecar = json!({"reinvocationPolicy": "IfNeeded", "mutations": [{"patchType": "JSONPatch",
        "jsonPatch": {"expression": "[JSONPatch{op: 'add', path: '/spec/template/spec/containers/-', \
            value: Object.spec.template.spec.containers{name: 'sidecar', image: 'b'}}]"}}],
        "matchConditions": [{"name": "once",
            "expression": "!object.spec.template.spec.containers.exists(c, c.name == 'sidecar')"}]});
    enforce(&client, "mutating", "sidecar", sidecar, Value::Null).await;
    let (code, made) = client.post(DEPLOYMENTS, &deployment("a", 1)).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    assert_eq!(
        made["metadata"]["annotations"],
        json!({"mutated-by": "admission-policy"})
    );
    let containers = made["spec"]["template"]["spec"]["containers"].as_array().unwrap();
    assert_eq!(containers.len(), 2);
    assert_eq!(
        containers[1]["terminationMessagePolicy"], "File",
        "defaults follow"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_is_reinvoked_once_after_its_own_change() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let expression = "Object{spec: Object.spec{replicas: object.spec.replicas + 1}}";
    let adding = json!({"reinvocationPolicy": "IfNeeded",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}]});
    enforce(&client, "mutating", "adding", adding, Value::Null).await;
    let (_, made) = client.post(DEPLOYMENTS, &deployment("a", 1)).await;
    assert_eq!(made["spec"]["replicas"], 3, "{made}");
    server.stop().await;
}

/// What an expression may cost is a good part of a second, for each policy and write.
#[tokio::test(flavor = "multi_thread")]
async fn costly_expressions_keep_no_other_request_waiting() {
    let store = Store::start().await;
    let server = Program::start(&store, 1_024).await;
    let client = server.client().await;
    let digits = "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]";
    let costly = (0..4).fold("true".to_owned(), |inner, depth| {
        format!("{digits}.all(x{depth}, {inner})")
    });
    let validations = vec![json!({"expression": costly}); 20];
    enforce(
        &client,
        "validating",
        "costly",
        json!({"validations": validations}),
        json!(["Deny"]),
    )
    .await;
    // One for each of the server's threads.
    let threads = std::thread::available_parallelism().map_or(2, |count| count.get().clamp(2, 16));
    let writes = (0..threads).map(|number| {
        let client = client.clone();
        async move {
            let began = Instant::now();
            let (code, made) = client
                .post(DEPLOYMENTS, &deployment(&format!("d{number}"), 1))
                .await;
            assert_eq!(code, StatusCode::CREATED, "{made}");
            began.elapsed().as_micros() as u64
        }
    });
    let longest = AtomicU64::new(0);
    let reads = async {
        let client = server.client().await;
        loop {
            let began = Instant::now();
            assert_eq!(client.get(DEPLOYMENTS).await.0, StatusCode::OK);
            longest.fetch_max(began.elapsed().as_micros() as u64, Ordering::Relaxed);
        }
    };
    let writes = tokio::select! {
        writes = join_all(writes) => writes,
        () = reads => unreachable!("it reads on"),
    };
    let (shortest, longest) = (writes.iter().min().unwrap(), longest.into_inner());
    assert!(
        longest < shortest / 2,
        "a read took {longest} us beside writes that took {writes:?}"
    );
}
