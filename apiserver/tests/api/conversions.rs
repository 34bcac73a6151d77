//! Custom resources whose versions a webhook converts: every version reads and writes the same objects.

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::custom_resources::{
    CRONTABS, DEFINITIONS, definition, established, redefine, version, watch_definitions,
};
use crate::hook::Hook;
use crate::webhooks::{configuration, register, text};

/// `CRONTABS` in the other version.
const V2: &str = "/apis/stable.example.com/v2/namespaces/default/crontabs";

/// `hostPort` of `v1` is `host` and `port` of `v2`; both have a note.
fn versions(stored: &str) -> Value {
    let of = |name: &str, fields: &[&str]| {
        let text = json!({"type": "string"});
        let mut properties = json!({"note": text,
            "spec": {"type": "object", "properties": {"replicas": {"type": "integer"}}},
            "status": {"type": "object", "properties": {"replicas": {"type": "integer"}}}});
        for field in fields {
            properties[field] = text.clone();
        }
        let mut version = version(
            name,
            name == stored,
            &json!({"type": "object", "properties": properties}),
        );
        let paths = fields
            .iter()
            .map(|field| json!({"name": field, "type": "string", "jsonPath": format!(".{field}")}));
        version["additionalPrinterColumns"] = paths.collect();
        version["selectableFields"] = fields
            .iter()
            .map(|field| json!({"jsonPath": format!(".{field}")}))
            .collect();
        version["subresources"] = json!({"status": {},
            "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}});
        version
    };
    json!([of("v1", &["hostPort"]), of("v2", &["host", "port"])])
}

fn conversion(hook: &Hook, path: &str) -> Value {
    json!({"strategy": "Webhook",
        "webhook": {"clientConfig": hook.at(path), "conversionReviewVersions": ["v1", "v1beta1"]}})
}

/// Defines `crontabs`, converted by what answers at this path.
async fn define(client: &Client, hook: &Hook, path: &str) {
    let mut watch = watch_definitions(client).await;
    let mut own = definition(&versions("v1"));
    own["spec"]["conversion"] = conversion(hook, path);
    let (code, made) = client.post(DEFINITIONS, &own).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    established(&mut watch).await;
}

fn crontab(version: &str, name: &str, fields: Value) -> Value {
    let mut object = fields;
    object["apiVersion"] = format!("stable.example.com/{version}").into();
    object["kind"] = "CronTab".into();
    object["metadata"] = json!({"name": name});
    object
}

/// What the versions have different of each other.
fn address(object: &Value) -> [&Value; 4] {
    ["apiVersion", "hostPort", "host", "port"].map(|field| &object[field])
}

async fn stored(store: &Store, name: &str) -> Value {
    let key = format!("/registry/stable.example.com/crontabs/default/{name}");
    serde_json::from_slice(&store.get(&key).await.unwrap()).unwrap()
}

/// How often the webhook was asked for `v2`.
async fn questions(client: &Client) -> u32 {
    let (_, metrics) = text(client, "/metrics").await;
    let counts = metrics.lines().filter(|line| {
        line.starts_with("apiserver_crd_conversion_webhook_duration_seconds_count{")
            && line.contains("to_version=\"v2\"")
    });
    counts
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap())
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_reads_and_writes_the_same_objects() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "convert").await;
    let (v1, v2) = (json!("stable.example.com/v1"), json!("stable.example.com/v2"));
    let object = crontab("v1", "a", json!({"hostPort": "localhost:8080", "unknown": 1}));
    let (code, made) = client.post(CRONTABS, &object).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let a = format!("{V2}/a");
    let (_, read) = client.get(&a).await;
    let (host, port) = (json!("localhost"), json!("8080"));
    assert_eq!(address(&read), [&v2, &Value::Null, &host, &port], "{read}");
    assert_eq!(read["metadata"]["uid"], made["metadata"]["uid"]);

    let object = crontab("v2", "b", json!({"host": "b", "port": "1"}));
    let (code, made) = client.post(V2, &object).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    assert_eq!(address(&made), [&v2, &Value::Null, &json!("b"), &json!("1")]);
    let kept = stored(&store, "b").await;
    assert_eq!(address(&kept), [&v1, &json!("b:1"), &Value::Null, &Value::Null]);

    let mut changed = read.clone();
    changed["port"] = "9090".into();
    let (code, answer) = client.put(&a, &changed).await;
    assert_eq!(
        (code, &answer["port"]),
        (StatusCode::OK, &json!("9090")),
        "{answer}"
    );
    let (code, same) = client.patch(&a, "merge-patch", &json!({"port": "9090"})).await;
    assert_eq!((code, &same), (StatusCode::OK, &answer), "nothing to write");
    let patch = json!([{"op": "test", "path": "/host", "value": "localhost"},
        {"op": "replace", "path": "/host", "value": "example"}]);
    let (_, answer) = client.patch(&a, "json-patch", &patch).await;
    assert_eq!(answer["host"], "example", "{answer}");
    let (_, read) = client.get(&format!("{CRONTABS}/a")).await;
    assert_eq!(read["hostPort"], "example:9090", "{read}");
    let (code, refused) = client.patch(&a, "merge-patch", &json!({"port": 1})).await;
    assert_eq!(
        code,
        StatusCode::UNPROCESSABLE_ENTITY,
        "by the schema asked in: {refused}"
    );

    parts_are_written(&client, &a).await;
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = client.send(Method::GET, V2, &accept, "").await;
    let table = table.into_body().collect().await.unwrap().to_bytes();
    let table: Value = serde_json::from_slice(&table).unwrap();
    assert_eq!(table["rows"][1]["cells"], json!(["b", "b", "1"]), "{table}");

    let (code, gone) = client.delete(&format!("{V2}/b"), &Value::Null).await;
    assert_eq!(code, StatusCode::OK, "{gone}");
    let (code, gone) = client
        .delete(&format!("{V2}?fieldSelector=host%3Dexample"), &Value::Null)
        .await;
    assert_eq!(
        (code, &gone["items"][0]["host"]),
        (StatusCode::OK, &json!("example")),
        "{gone}"
    );
    assert_eq!(client.get(CRONTABS).await.1["items"], json!([]));
    server.stop().await;
}

/// Status and scale of `a`, which is no more than that in either version.
async fn parts_are_written(client: &Client, a: &str) {
    let (code, scaled) = client
        .patch(
            &format!("{a}/scale"),
            "merge-patch",
            &json!({"spec": {"replicas": 3}}),
        )
        .await;
    assert_eq!(
        (code, &scaled["spec"]["replicas"]),
        (StatusCode::OK, &json!(3)),
        "{scaled}"
    );
    let status = json!({"port": "no", "status": {"replicas": 2}});
    let (code, answer) = client.patch(&format!("{a}/status"), "merge-patch", &status).await;
    assert_eq!(code, StatusCode::OK, "{answer}");
    assert_eq!(
        (&answer["port"], &answer["status"]["replicas"]),
        (&json!("9090"), &json!(2))
    );
    let (_, scale) = client.get(&format!("{a}/scale")).await;
    assert_eq!(scale["status"]["replicas"], 2, "{scale}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_hold_objects_that_are_stored_in_several_versions() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "convert").await;
    for name in ["a", "b", "c"] {
        let object = crontab("v1", name, json!({"hostPort": format!("{name}:1")}));
        assert_eq!(client.post(CRONTABS, &object).await.0, StatusCode::CREATED);
    }
    redefine(&client, &json!({"spec": {"versions": versions("v2")}})).await;
    let object = crontab("v1", "d", json!({"hostPort": "d:1"}));
    let (code, made) = client.post(CRONTABS, &object).await;
    assert_eq!(
        (code, &made["hostPort"]),
        (StatusCode::CREATED, &json!("d:1")),
        "{made}"
    );
    let kept = [stored(&store, "a").await, stored(&store, "d").await];
    assert_eq!(
        kept.map(|object| object["apiVersion"].clone()),
        ["stable.example.com/v1", "stable.example.com/v2"]
    );
    let names = |list: &Value, field: &str| -> Vec<String> {
        let items = list["items"].as_array().unwrap().iter();
        items
            .map(|item| item[field].as_str().unwrap_or("none").to_owned())
            .collect()
    };
    let (_, list) = client.get(CRONTABS).await;
    assert_eq!(names(&list, "hostPort"), ["a:1", "b:1", "c:1", "d:1"], "{list}");
    let before = questions(&client).await;
    let (_, list) = client.get(V2).await;
    assert_eq!(names(&list, "host"), ["a", "b", "c", "d"], "{list}");
    assert_eq!(
        questions(&client).await,
        before + 1,
        "three objects, one question"
    );
    assert_eq!(client.get(V2).await.1["items"], list["items"]);
    assert_eq!(questions(&client).await, before + 1, "what was made is kept");
    let (_, page) = client.get(&format!("{V2}?limit=3")).await;
    let next = page["metadata"]["continue"].as_str().unwrap();
    let (_, rest) = client.get(&format!("{V2}?limit=3&continue={next}")).await;
    assert_eq!(
        (names(&page, "host").len(), names(&rest, "host")),
        (3, vec!["d".to_owned()])
    );

    // Writing the same again migrates it.
    let (code, same) = client
        .patch(&format!("{CRONTABS}/a"), "merge-patch", &json!({}))
        .await;
    assert_eq!(code, StatusCode::OK, "{same}");
    assert_eq!(stored(&store, "a").await["host"], "a");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn selectors_are_of_the_version_asked_for() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "convert").await;
    let mut watches = [
        client
            .watch(&format!("{CRONTABS}?watch=true&fieldSelector=hostPort%3Da:80"))
            .await,
        client
            .watch(&format!("{V2}?watch=true&fieldSelector=host%3Da,port%3D80"))
            .await,
    ];
    for (name, address) in [("one", "a:80"), ("other", "a:81"), ("third", "b:80")] {
        let object = crontab("v1", name, json!({"hostPort": address}));
        assert_eq!(client.post(CRONTABS, &object).await.0, StatusCode::CREATED);
    }
    for (path, wanted) in [
        (format!("{CRONTABS}?fieldSelector=hostPort%3Da:80"), 1),
        (format!("{V2}?fieldSelector=host%3Da"), 2),
        (format!("{V2}?fieldSelector=host%3Da,port%3D80"), 1),
        (format!("{V2}?fieldSelector=host%3Da&limit=1"), 1),
    ] {
        let (code, list) = client.get(&path).await;
        assert_eq!(code, StatusCode::OK, "{list}");
        assert_eq!(list["items"].as_array().unwrap().len(), wanted, "{path}: {list}");
    }
    let (code, refused) = client.get(&format!("{V2}?fieldSelector=hostPort%3Da:80")).await;
    assert_eq!(code, StatusCode::BAD_REQUEST, "{refused}");
    // One leaves the selection, and another comes.
    let moved = [("one", "81"), ("other", "80")];
    for (name, port) in moved {
        let (code, answer) = client
            .patch(&format!("{V2}/{name}"), "merge-patch", &json!({"port": port}))
            .await;
        assert_eq!(code, StatusCode::OK, "{answer}");
    }
    for watch in &mut watches {
        for (kind, name) in [("ADDED", "one"), ("DELETED", "one"), ("ADDED", "other")] {
            let event = watch.next().await;
            assert_eq!(
                (&event["type"], &event["object"]["metadata"]["name"]),
                (&json!(kind), &json!(name))
            );
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_tells_of_objects_in_its_version() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "convert").await;
    let object = crontab("v1", "a", json!({"hostPort": "a:1"}));
    let (_, made) = client.post(CRONTABS, &object).await;
    let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watch = client.watch(&format!("{V2}?watch=true&{initial}")).await;
    let first = watch.next().await;
    assert_eq!(
        (&first["type"], &first["object"]["host"]),
        (&json!("ADDED"), &json!("a")),
        "{first}"
    );
    let end = watch.next().await;
    assert_eq!(end["object"]["apiVersion"], "stable.example.com/v2", "{end}");
    assert_eq!(
        end["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"],
        "true"
    );
    let one = format!("{CRONTABS}/a");
    client
        .patch(&one, "merge-patch", &json!({"hostPort": "a:2"}))
        .await;
    client.delete(&one, &Value::Null).await;
    let since = made["metadata"]["resourceVersion"].as_str().unwrap();
    let resumed = client
        .watch(&format!("{V2}?watch=true&resourceVersion={since}"))
        .await;
    for mut watch in [watch, resumed] {
        for kind in ["MODIFIED", "DELETED"] {
            let event = watch.next().await;
            assert_eq!(
                (&event["type"], &event["object"]["port"]),
                (&json!(kind), &json!("2")),
                "{event}"
            );
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_converted_fails_in_upstreams_words() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "refuse").await;
    let object = crontab("v1", "a", json!({"hostPort": "a:1"}));
    assert_eq!(client.post(CRONTABS, &object).await.0, StatusCode::CREATED);
    let watch = client.watch(&format!("{CRONTABS}?watch=true")).await;
    let of = "conversion webhook for stable.example.com/v1, Kind=CronTab";
    let refused = format!("{of} failed: not today");
    let one = format!("{V2}/a");
    for path in [
        one.clone(),
        V2.to_owned(),
        format!("{V2}?watch=true"),
        format!("{one}/scale"),
    ] {
        let (code, answer) = client.get(&path).await;
        let actual = (code, &answer["message"]);
        assert_eq!(
            actual,
            (StatusCode::INTERNAL_SERVER_ERROR, &json!(refused)),
            "{path}: {answer}"
        );
    }
    for (code, answer) in [
        client.patch(&one, "merge-patch", &json!({"port": "2"})).await,
        client.delete(&one, &Value::Null).await,
        client.post(V2, &crontab("v2", "b", json!({"host": "b"}))).await,
    ] {
        assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR, "{answer}");
        assert!(
            answer["message"].as_str().unwrap().ends_with("failed: not today"),
            "{answer}"
        );
    }
    assert_eq!(
        client.get(CRONTABS).await.1["items"].as_array().unwrap().len(),
        1,
        "b was not made"
    );
    drop(watch);
    for (path, wanted) in [
        (
            "rename",
            format!("{of} returned invalid object: must have the same name: a != other"),
        ),
        (
            "nothing",
            format!("{of} failed: response.result.status was '', not 'Success'"),
        ),
    ] {
        redefine(&client, &json!({"spec": {"conversion": conversion(&hook, path)}})).await;
        let (code, answer) = client.get(&one).await;
        let actual = (code, answer["message"].as_str().unwrap());
        assert_eq!(actual, (StatusCode::INTERNAL_SERVER_ERROR, &*wanted));
    }
    // Who asks for what is stored does not wait for a webhook.
    redefine(
        &client,
        &json!({"spec": {"conversion": conversion(&hook, "convert-slowly")}}),
    )
    .await;
    let other = format!("{CRONTABS}/a");
    tokio::select! {
        biased;
        _ = client.get(&one) => panic!("the webhook was not asked"),
        (code, _) = client.get(&other) => assert_eq!(code, StatusCode::OK),
    }
    assert_eq!(client.get(&one).await.1["host"], "a");
    server.stop().await;
}

async fn apply(client: &Client, path: &str, manager: &str, object: &Value) -> (StatusCode, Value) {
    let path = format!("{path}/a?fieldManager={manager}");
    client.apply(&path, object).await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_applied_in_one_version_is_owned_in_the_other() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "convert").await;
    let first = crontab("v1", "a", json!({"hostPort": "a:1", "note": "mine"}));
    let (code, made) = apply(&client, CRONTABS, "first", &first).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    let (code, refused) = apply(&client, V2, "second", &crontab("v2", "a", json!({"port": "2"}))).await;
    assert_eq!(code, StatusCode::CONFLICT, "{refused}");
    assert_eq!(refused["details"]["causes"][0]["field"], ".hostPort", "{refused}");
    let same = crontab("v2", "a", json!({"port": "1"}));
    let (code, shared) = apply(&client, V2, "second", &same).await;
    assert_eq!(code, StatusCode::OK, "{shared}");
    let owners = |object: &Value| -> Vec<Value> {
        let entries = object["metadata"]["managedFields"].as_array().unwrap().iter();
        entries
            .map(|entry| json!([entry["manager"], entry["apiVersion"], entry["fieldsV1"]]))
            .collect()
    };
    let v1 = json!(["first", "stable.example.com/v1", {"f:hostPort": {}, "f:note": {}}]);
    let v2 = json!(["second", "stable.example.com/v2", {"f:port": {}}]);
    // An apply that changes nothing has no time, and sorts first.
    assert_eq!(owners(&shared), [v2.clone(), v1]);
    // What the first gives up in the other version goes.
    let again = crontab("v2", "a", json!({"host": "a", "port": "1"}));
    let (code, left) = apply(&client, V2, "first", &again).await;
    assert_eq!(code, StatusCode::OK, "{left}");
    assert_eq!(
        (&left["host"], &left["port"], &left["note"]),
        (&json!("a"), &json!("1"), &Value::Null)
    );
    // A plain write takes the port from both, in either version.
    let (_, taken) = client
        .patch(
            &format!("{CRONTABS}/a"),
            "merge-patch",
            &json!({"hostPort": "a:3"}),
        )
        .await;
    let first = json!(["first", "stable.example.com/v2", {"f:host": {}}]);
    assert!(
        owners(&taken).contains(&first) && !owners(&taken).contains(&v2),
        "{taken}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_webhooks_see_the_version_they_ask_for() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "convert").await;
    let rules = json!({"rules": [{"apiGroups": ["stable.example.com"], "apiVersions": ["v1"],
        "operations": ["CREATE"], "resources": ["crontabs"]}]});
    register(
        &client,
        "validating",
        &configuration("port", hook.at("port"), "", rules),
    )
    .await;
    for (port, wanted) in [("1", StatusCode::FORBIDDEN), ("2", StatusCode::CREATED)] {
        let object = crontab("v2", "a", json!({"host": "a", "port": port}));
        let (code, answer) = client.post(V2, &object).await;
        assert_eq!(code, wanted, "{answer}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_get_parameters_in_the_version_that_they_name() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    define(&client, &hook, "convert").await;
    let parameter = crontab("v1", "a", json!({"hostPort": "here:1"}));
    assert_eq!(client.post(CRONTABS, &parameter).await.0, StatusCode::CREATED);
    let patch = "[JSONPatch{op: 'add', path: '/data/host', value: string(params.host)}]";
    let mutating = json!({"reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": patch}}]});
    let validating = json!({"validations": [{"expression": "object.data.port == params.port"}]});
    for (kind, mut spec, mut binding) in [
        ("mutating", mutating, json!({})),
        ("validating", validating, json!({"validationActions": ["Deny"]})),
    ] {
        spec["paramKind"] = json!({"apiVersion": "stable.example.com/v2", "kind": "CronTab"});
        spec["matchConstraints"] = json!({"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
            "operations": ["CREATE"], "resources": ["configmaps"], "resourceNames": ["c"]}]});
        binding["policyName"] = "p".into();
        binding["paramRef"] = json!({"name": "a", "parameterNotFoundAction": "Deny"});
        for (collection, spec) in [("policies", spec), ("policybindings", binding)] {
            let path = format!("/apis/admissionregistration.k8s.io/v1/{kind}admission{collection}");
            let (code, made) = client
                .post(&path, &json!({"metadata": {"name": "p"}, "spec": spec}))
                .await;
            assert_eq!(code, StatusCode::CREATED, "{made}");
        }
    }
    let path = "/api/v1/namespaces/default/configmaps";
    let with_port = |port: &str| json!({"metadata": {"name": "c"}, "data": {"port": port}});
    let (code, refused) = client.post(path, &with_port("2")).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY, "{refused}");
    let (_, made) = client.post(path, &with_port("1")).await;
    assert_eq!(made["data"], json!({"host": "here", "port": "1"}), "{made}");
    assert_eq!(questions(&client).await, 1);
    server.stop().await;
}
