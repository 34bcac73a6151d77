//! A value meets the same checks and the same limit of depth, whether a body, a patch, an apply or a webhook brings it.

use http::Method;
use keelson_schema::{protobuf, types};
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::hook::Hook;
use crate::odd_values::{PROTOBUF, send, served, within};
use crate::webhooks::{configuration, register};

const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates";
const JSON: &str = "application/json";

#[derive(Clone, Copy, Debug)]
enum Way {
    Put,
    JsonPatch,
    MergePatch,
    StrategicPatch,
    Apply,
    Webhook,
}

const WAYS: [Way; 6] = [
    Way::Put,
    Way::JsonPatch,
    Way::MergePatch,
    Way::StrategicPatch,
    Way::Apply,
    Way::Webhook,
];

fn template(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": name},
        "template": {"metadata": {}, "spec": {"containers": [{"name": "c", "image": "i"}]}}})
}

/// Creates an object, and sets the field `part.field` of its template to the JSON `text`. Returns the stored value, if
/// that succeeds.
async fn set(client: &Client, way: Way, name: &str, [part, field]: [&str; 2], text: &str) -> Option<Value> {
    assert_eq!(client.post(TEMPLATES, &template(name)).await.0, 201);
    let mut object = template(name);
    object["template"][part][field] = "?".into();
    let whole = object.to_string().replace("\"?\"", text);
    let operations = format!(r#"[{{"op":"add","path":"/template/{part}/{field}","value":{text}}}]"#);
    let (kind, body) = match way {
        Way::Put => ("json", whole),
        Way::JsonPatch => ("json-patch+json", operations),
        Way::MergePatch => ("merge-patch+json", whole),
        Way::StrategicPatch => ("strategic-merge-patch+json", whole),
        Way::Apply => ("apply-patch+yaml", whole),
        Way::Webhook => (
            "merge-patch+json",
            json!({"metadata": {"annotations": {"patch": operations}}}).to_string(),
        ),
    };
    let method = if kind == "json" {
        Method::PUT
    } else {
        Method::PATCH
    };
    // The creator owns the defaults.
    let force = if matches!(way, Way::Apply) {
        "&force=true"
    } else {
        ""
    };
    let path = format!("{TEMPLATES}/{name}?fieldManager=m{force}");
    let (code, answer) = send(
        client,
        method,
        &path,
        [&format!("application/{kind}"), JSON],
        body.into(),
    )
    .await;
    let mut answer: Value = serde_json::from_slice(&answer).unwrap();
    assert!(
        code == 200 || answer["kind"] == "Status" && !answer.to_string().contains("panic"),
        "{answer}"
    );
    (code == 200).then(|| answer["template"][part][field].take())
}

async fn start(store: &Store) -> (Server, Client, Hook) {
    let (server, hook) = (Server::start(store).await, Hook::start().await);
    let client = server.client().await;
    let webhook = configuration("m", hook.at("as-annotated"), "podtemplates", json!({}));
    register(&client, "mutating", &webhook).await;
    (server, client, hook)
}

async fn assert_served(client: &Client, count: usize) {
    let (path, def) = (
        format!("{TEMPLATES}?"),
        types::of("", "v1", "PodTemplate").unwrap(),
    );
    served::assert_listed(client, &path, count, def).await;
    served::assert_watched(client, &path, count).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_get_the_same_checks() {
    let store = Store::start().await;
    let (_server, client, _hook) = start(&store).await;
    let (overhead, created) = (["spec", "overhead"], ["metadata", "creationTimestamp"]);
    let cases = [
        (overhead, r#"{"memory":"1024Mi"}"#, Some(json!({"memory": "1Gi"}))),
        (overhead, r#"{"memory":"junk"}"#, None),
        (overhead, r#"{"memory":"1e2000"}"#, None),
        (
            created,
            r#""9999-12-31T23:59:59+01:00""#,
            Some(json!("9999-12-31T22:59:59Z")),
        ),
        (created, r#""9999-12-31T23:59:59-01:00""#, None),
        (created, r#""0000-01-01T00:00:00+14:00""#, None),
        (["spec", "priority"], "2147483648", None),
        (["spec", "priority"], r#""1""#, None),
        (
            ["spec", "schedulerName"],
            r#""a\ud800""#,
            Some(json!("a\u{fffd}")),
        ),
    ];
    for (index, (field, text, expected)) in cases.iter().enumerate() {
        for way in WAYS {
            let name = format!("{way:?}-{index}").to_lowercase();
            assert_eq!(
                set(&client, way, &name, *field, text).await,
                *expected,
                "{way:?}: {text}"
            );
        }
    }
    assert_served(&client, cases.len() * WAYS.len()).await;
}

fn nest(depth: usize) -> String {
    format!("{}{{}}{}", r#"{"f:a":"#.repeat(depth - 1), "}".repeat(depth - 1))
}

#[tokio::test(flavor = "multi_thread")]
async fn depth_has_the_same_limit() {
    let store = Store::start().await;
    let (_server, client, _hook) = start(&store).await;
    // The nest lies below five levels of the object.
    let depths = [115, 116, 122, 123, 125, 20_000];
    for depth in depths {
        let text = format!(
            r#"[{{"manager":"o","operation":"Update","fieldsV1":{}}}]"#,
            nest(depth)
        );
        for way in WAYS {
            let name = format!("{way:?}-{depth}").to_lowercase();
            let stored = set(&client, way, &name, ["metadata", "managedFields"], &text).await;
            assert_eq!(stored.is_some(), depth == 115, "{way:?}: {depth}");
        }
    }
    assert_served(&client, depths.len() * WAYS.len()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn patches_cannot_grow_an_object_beyond_the_limit() {
    let store = Store::start().await;
    let (_server, client, _hook) = start(&store).await;
    let start = format!(r#"[{{"fieldsV1":{}}}]"#, nest(100));
    set(&client, Way::Put, "a", ["metadata", "managedFields"], &start)
        .await
        .unwrap();
    for depth in 100..=115 {
        let path = format!(
            "/template/metadata/managedFields/0/fieldsV1{}",
            "/f:a".repeat(depth)
        );
        let grow = json!([{"op": "add", "path": path, "value": {}}]);
        let (code, answer) = client.patch(&format!("{TEMPLATES}/a"), "json-patch", &grow).await;
        assert_eq!(
            code,
            if depth < 115 { 200 } else { 400 },
            "{depth}: {}",
            answer["message"]
        );
    }
    assert_served(&client, 1).await;
}

/// Upstream keeps the JSON in a message as bytes, and so stores it at any depth.
#[tokio::test(flavor = "multi_thread")]
async fn stored_field_sets_of_any_depth_break_no_list() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = "/api/v1/namespaces/default/configmaps";
    for depth in [116, 121, 122, 123, 124, 127, 128, 5_000] {
        let entry = [
            within(&[1], b"o"),
            within(&[2], b"Update"),
            within(&[7, 1], nest(depth).as_bytes()),
        ]
        .concat();
        let metadata = [
            within(&[1], b"a"),
            within(&[3], b"default"),
            within(&[5], b"u"),
            within(&[17], &entry),
        ];
        let stored = protobuf::frame("v1", "ConfigMap", &within(&[1], &metadata.concat()));
        store
            .put("/registry/configmaps/default/a", stored.into())
            .await
            .unwrap();
        for accept in [JSON, PROTOBUF] {
            let (code, answer) = send(&client, Method::GET, path, [JSON, accept], Vec::new()).await;
            assert_eq!(code, 200, "{depth} as {accept}: {}", answer.escape_ascii());
        }
        let label = json!({"metadata": {"labels": {"a": "b"}}});
        assert_eq!(
            client.patch(&format!("{path}/a"), "merge-patch", &label).await.0,
            200,
            "{depth}"
        );
        assert_eq!(
            client.delete(&format!("{path}/a"), &Value::Null).await.0,
            200,
            "{depth}"
        );
    }
}
