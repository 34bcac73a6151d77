//! What CustomResourceDefinitions define is served as any resource: by schema, in versions, by every server.

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Client, Lines, Server, Store};

/// The definitions themselves.
pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// Those of the namespace `default`.
pub const CRONTABS: &str = "/apis/stable.example.com/v1/namespaces/default/crontabs";

/// The definition of `crontabs`.
pub fn definition(versions: &Value) -> Value {
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "crontabs.stable.example.com"},
        "spec": {"group": "stable.example.com", "scope": "Namespaced", "versions": versions,
            "names": {"plural": "crontabs", "singular": "crontab", "kind": "CronTab", "shortNames": ["ct"],
                "categories": ["all"]}}})
}

/// One version of the definition.
pub fn version(name: &str, stored: bool, schema: &Value) -> Value {
    json!({"name": name, "served": true, "storage": stored, "schema": {"openAPIV3Schema": schema}})
}

/// Takes everything.
pub fn open() -> Value {
    json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

fn of_spec(properties: &Value) -> Value {
    json!({"type": "object", "properties": {"spec": {"type": "object", "properties": properties}}})
}

/// Every definition, then every change of one.
pub async fn watch_definitions(client: &Client) -> Lines {
    client.watch(&format!("{DEFINITIONS}?watch=true")).await
}

/// Until a definition says that its resources are served.
pub async fn established(watch: &mut Lines) -> Value {
    loop {
        let object = watch.next().await["object"].take();
        let conditions = object["status"]["conditions"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        if conditions
            .iter()
            .any(|one| one["type"] == "Established" && one["status"] == "True")
        {
            return object;
        }
    }
}

/// Makes the definition of `crontabs`, and waits until it is served.
pub async fn define(client: &Client, versions: &Value) -> Value {
    let mut watch = watch_definitions(client).await;
    let (code, made) = client.post(DEFINITIONS, &definition(versions)).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    established(&mut watch).await
}

/// Changes a definition, and waits until this server serves the change.
pub async fn redefine(client: &Client, patch: &Value) {
    let path = format!("{DEFINITIONS}/crontabs.stable.example.com");
    // Watches of what was served before end with it.
    let watch = client
        .watch(&format!("{CRONTABS}?watch=true&resourceVersion=0"))
        .await;
    let (code, changed) = client.patch(&path, "merge-patch", patch).await;
    assert_eq!(code, StatusCode::OK, "{changed}");
    watch.ended().await;
}

/// An object of `crontabs` in `v1`.
pub fn crontab(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab", "metadata": {"name": name}, "spec": spec})
}

async fn as_form(client: &Client, path: &str, accept: &str) -> (StatusCode, Value) {
    let response = client.send(Method::GET, path, &[("accept", accept)], "").await;
    let code = response.status();
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    (code, serde_json::from_slice(&bytes).unwrap_or(Value::Null))
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_resources_take_every_operation() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    assert_eq!(client.get(CRONTABS).await.0, StatusCode::NOT_FOUND);
    let definition = define(&client, &json!([version("v1", true, &open())])).await;
    assert_eq!(definition["status"]["acceptedNames"]["kind"], "CronTab");
    assert_eq!(definition["status"]["storedVersions"], json!(["v1"]));

    let mut watch = client.watch(&format!("{CRONTABS}?watch=true")).await;
    let spec = json!({"cronSpec": "* * * * */5", "empty": "", "none": null, "list": [],
        "big": 9_223_372_036_854_775_807_i64});
    let (code, made) = client.post(CRONTABS, &crontab("a", spec.clone())).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    assert_eq!(
        (&made["spec"], &made["metadata"]["generation"]),
        (&spec, &json!(1))
    );
    assert_eq!(watch.next().await["object"], made);
    let stored = store.get("/registry/stable.example.com/crontabs/default/a").await;
    assert!(stored.is_some(), "where upstream has it");
    let one = format!("{CRONTABS}/a");
    assert_eq!(client.get(&one).await, (StatusCode::OK, made.clone()));
    let (_, list) = client.get("/apis/stable.example.com/v1/crontabs").await;
    assert_eq!(
        (&list["kind"], list["items"].as_array().unwrap().len()),
        (&json!("CronTabList"), 1)
    );

    let mut changed = made.clone();
    changed["spec"]["cronSpec"] = "x".into();
    let (code, changed) = client.put(&one, &changed).await;
    assert_eq!(
        (code, &changed["metadata"]["generation"]),
        (StatusCode::OK, &json!(2))
    );
    assert_eq!(client.put(&one, &made).await.0, StatusCode::CONFLICT);
    let (_, patched) = client
        .patch(&one, "merge-patch", &json!({"spec": {"cronSpec": "y"}}))
        .await;
    assert_eq!(patched["spec"]["cronSpec"], "y");
    let operation = json!([{"op": "replace", "path": "/spec/cronSpec", "value": "z"}]);
    assert_eq!(
        client.patch(&one, "json-patch", &operation).await.1["spec"]["cronSpec"],
        "z"
    );
    let (code, refused) = client
        .patch(&one, "strategic-merge-patch", &json!({"spec": {}}))
        .await;
    assert_eq!(code, StatusCode::UNSUPPORTED_MEDIA_TYPE, "{refused}");
    let applied = format!("{one}?fieldManager=m&force=true");
    let apply = [("content-type", "application/apply-patch+yaml")];
    let body = crontab("a", json!({"cronSpec": "applied"})).to_string();
    assert_eq!(
        client.send(Method::PATCH, &applied, &apply, body).await.status(),
        StatusCode::OK
    );

    as_asked_for(&client, &one).await;
    assert_eq!(client.delete(&one, &Value::Null).await.0, StatusCode::OK);
    while watch.next().await["type"] != "DELETED" {}
    assert_eq!(client.get(&one).await.0, StatusCode::NOT_FOUND);
    server.stop().await;
}

/// A custom resource as a table, as its metadata alone, and never as protobuf.
async fn as_asked_for(client: &Client, one: &str) {
    let (_, table) = as_form(client, CRONTABS, "application/json;as=Table;v=v1;g=meta.k8s.io").await;
    assert_eq!(table["rows"][0]["cells"][0], "a", "{table}");
    let (_, metadata) = as_form(
        client,
        one,
        "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
    )
    .await;
    assert_eq!(
        (&metadata["kind"], metadata.get("spec")),
        (&json!("PartialObjectMetadata"), None)
    );
    let protobuf = "application/vnd.kubernetes.protobuf";
    assert_eq!(as_form(client, one, protobuf).await.0, StatusCode::NOT_ACCEPTABLE);
    let either = as_form(client, one, &format!("{protobuf},application/json")).await;
    assert_eq!(either.1["kind"], "CronTab");
}

/// "AggregatedDiscovery should support ... for CRDs"
#[tokio::test(flavor = "multi_thread")]
async fn custom_resources_are_discovered() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let mut v1 = version("v1", true, &open());
    v1["subresources"] = json!({"status": {}});
    define(&client, &json!([version("v1beta1", false, &open()), v1])).await;
    let aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let (_, all) = as_form(&client, "/apis", aggregated).await;
    let groups = all["items"].as_array().unwrap();
    let group = groups
        .iter()
        .find(|group| group["metadata"]["name"] == "stable.example.com")
        .unwrap();
    assert_eq!(group["versions"][0]["version"], "v1", "the better version first");
    let resource = &group["versions"][0]["resources"][0];
    assert_eq!(
        (
            &resource["resource"],
            &resource["shortNames"],
            &resource["categories"]
        ),
        (&json!("crontabs"), &json!(["ct"]), &json!(["all"]))
    );
    assert_eq!(resource["subresources"][0]["subresource"], "status");
    let (_, group) = client.get("/apis/stable.example.com").await;
    assert_eq!(group["preferredVersion"]["version"], "v1");
    let (_, list) = client.get("/apis/stable.example.com/v1beta1").await;
    assert_eq!(list["resources"][0]["name"], "crontabs", "{list}");
    server.stop().await;
}

fn judged() -> Value {
    of_spec(&json!({
        "cronSpec": {"type": "string", "pattern": r"^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$"},
        "replicas": {"type": "integer", "minimum": 1, "maximum": 10},
        "template": {"type": "object", "x-kubernetes-embedded-resource": true,
            "properties": {"spec": {"type": "object"}}},
        "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port"],
            "items": {"type": "object", "required": ["port"],
                "properties": {"port": {"type": "integer"}, "name": {"type": "string"}}}},
    }))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schema_judges_what_is_written() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let mut schema = judged();
    schema["properties"]["spec"]["x-kubernetes-validations"] = json!([{"message": "replicas may not shrink",
        "rule": "!has(oldSelf.replicas) || has(self.replicas) && self.replicas >= oldSelf.replicas"}]);
    define(&client, &json!([version("v1", true, &schema)])).await;
    let odd = crontab("odd", json!({"cronSpec": "* * * *", "replicas": 15}));
    let (code, refused) = client.post(CRONTABS, &odd).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    let message = refused["message"].as_str().unwrap();
    for part in [
        r#"CronTab.stable.example.com "odd" is invalid: ["#,
        r#"spec.cronSpec: Invalid value: "* * * *": spec.cronSpec in body should match '^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$'"#,
        "spec.replicas: Invalid value: 15: spec.replicas in body should be less than or equal to 10",
    ] {
        assert!(message.contains(part), "{message}");
    }
    // Rules in CEL, of the value and of its change.
    let (_, first) = client
        .post(CRONTABS, &crontab("ruled", json!({"replicas": 2})))
        .await;
    let mut fewer = first.clone();
    fewer["spec"]["replicas"] = 1.into();
    let (code, refused) = client.put(&format!("{CRONTABS}/ruled"), &fewer).await;
    assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY);
    let message = refused["message"].as_str().unwrap();
    assert!(
        message.ends_with("spec: Invalid value: replicas may not shrink"),
        "{message}"
    );
    // Unknown fields: refused, or dropped with a warning.
    let unknown = crontab(
        "u",
        json!({"extra": 1, "ports": [{"port": 1, "x": 1}],
            "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "t", "odd": 1}, "spec": {}}}),
    );
    let (code, refused) = client
        .post(&format!("{CRONTABS}?fieldValidation=Strict"), &unknown)
        .await;
    assert_eq!(code, StatusCode::BAD_REQUEST);
    let message = refused["message"].as_str().unwrap();
    for field in ["spec.extra", "spec.ports[0].x", "spec.template.metadata.odd"] {
        assert!(message.contains(&format!("unknown field {field:?}")), "{message}");
    }
    let response = client
        .send(
            Method::POST,
            CRONTABS,
            &[("content-type", "application/json")],
            unknown.to_string(),
        )
        .await;
    assert_eq!(response.headers().get_all("warning").iter().count(), 3);
    let (_, made) = client.get(&format!("{CRONTABS}/u")).await;
    assert_eq!(
        made["spec"],
        json!({"ports": [{"port": 1}], "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "t"},
            "spec": {}}})
    );
    server.stop().await;
}

/// "FieldValidation should create/apply ... CR ...": applied with `fieldValidation=Strict`, as the suite does.
#[tokio::test(flavor = "multi_thread")]
async fn applied_custom_resources_are_decoded_strictly() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let mut preserving = judged();
    preserving["properties"]["spec"]["x-kubernetes-preserve-unknown-fields"] = true.into();
    let versions = [("v1", judged()), ("v2", open()), ("v3", preserving)];
    let versions: Vec<Value> = versions
        .iter()
        .map(|(name, schema)| version(name, *name == "v1", schema))
        .collect();
    define(&client, &json!(versions)).await;
    let apply = async |version: &str, name: &str, rest: &str| {
        let path = format!(
            "/apis/stable.example.com/{version}/namespaces/default/crontabs/{name}?fieldManager=m&fieldValidation=Strict"
        );
        let body = format!(
            "\napiVersion: stable.example.com/{version}\nkind: CronTab\nmetadata:\n  name: {name}\n{rest}"
        );
        let headers = [("content-type", "application/apply-patch+yaml")];
        let response = client.send(Method::PATCH, &path, &headers, body).await;
        let code = response.status();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (code, String::from_utf8_lossy(&bytes).into_owned())
    };
    let valid = "spec:\n  cronSpec: \"* * * * */5\"\n  ports:\n  - name: x\n    port: 80\n";
    assert_eq!(apply("v1", "valid", valid).await.0, StatusCode::CREATED);
    let unknown = format!("{valid}  unknown: uk1\n");
    assert_eq!(apply("v2", "open", &unknown).await.0, StatusCode::CREATED);
    for (version, rest, said) in [
        (
            "v1",
            format!("unknownField: unknown\n{valid}"),
            ".unknownField: field not declared in schema",
        ),
        (
            "v3",
            format!("  unknownMeta: unknown\n{valid}"),
            ".metadata.unknownMeta: field not declared in schema",
        ),
        (
            "v3",
            format!("{valid}  template:\n    metadata:\n      unknownSubMeta: unknown\n"),
            ".spec.template.metadata.unknownSubMeta: field not declared in schema",
        ),
        (
            "v3",
            "spec:\n  unknown: uk1\n  foo: foo1\n  foo: foo2\n".to_owned(),
            r#"line 9: key \"foo\" already set in map"#,
        ),
    ] {
        let (code, body) = apply(version, "odd", &rest).await;
        assert!(!code.is_success() && body.contains(said), "{said}: {body}");
    }
    server.stop().await;
}

/// "custom resource defaulting for requests and from storage works"
#[tokio::test(flavor = "multi_thread")]
async fn defaults_reach_requests_and_what_is_stored() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let schema = |a: Value, b: Value| {
        json!({"type": "object",
            "properties": {"a": a, "b": b, "spec": {"type": "object"}}})
    };
    let (plain, text) = (
        json!({"type": "string"}),
        |default: &str| json!({"type": "string", "default": default}),
    );
    let versions = |schema: &Value| json!([version("v1", true, schema)]);
    define(&client, &versions(&schema(plain.clone(), plain.clone()))).await;
    let object = |name: &str| {
        json!({"apiVersion": "stable.example.com/v1", "kind": "CronTab",
            "metadata": {"name": name}})
    };
    let read = async |name: &str| client.get(&format!("{CRONTABS}/{name}")).await.1;
    assert_eq!(client.post(CRONTABS, &object("old")).await.0, StatusCode::CREATED);
    assert_eq!(read("old").await.get("a"), None);

    redefine(
        &client,
        &json!({"spec": {"versions": versions(&schema(text("A"), plain.clone()))}}),
    )
    .await;
    assert_eq!(read("old").await["a"], "A", "from storage");
    let (_, made) = client.post(CRONTABS, &object("new")).await;
    assert_eq!(made["a"], "A", "by request");

    redefine(
        &client,
        &json!({"spec": {"versions": versions(&schema(plain, text("B")))}}),
    )
    .await;
    let (old, new) = (read("old").await, read("new").await);
    assert_eq!(
        (old.get("a"), &old["b"]),
        (None, &json!("B")),
        "it was never stored"
    );
    assert_eq!(
        (&new["a"], &new["b"]),
        (&json!("A"), &json!("B")),
        "it was stored"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_share_their_objects_and_have_parts_of_their_own() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let fields = json!({"color": {"type": "string"}, "replicas": {"type": "integer"}});
    let mut schema = of_spec(&fields);
    schema["properties"]["status"] =
        json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
    let mut v1 = version("v1", true, &schema);
    v1["subresources"] = json!({"status": {},
        "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}});
    v1["selectableFields"] = json!([{"jsonPath": ".spec.color"}]);
    v1["additionalPrinterColumns"] = json!([{"name": "Color", "type": "string", "jsonPath": ".spec.color"}]);
    let mut beta = version("v1beta1", false, &of_spec(&json!({"color": {"type": "string"}})));
    beta["deprecated"] = true.into();
    define(&client, &json!([v1, beta])).await;

    let red = json!({"apiVersion": "stable.example.com/v1beta1", "kind": "CronTab", "metadata": {"name": "red"},
        "spec": {"color": "red"}});
    let old = CRONTABS.replace("/v1/", "/v1beta1/");
    let (code, made) = client.post(&old, &red).await;
    assert_eq!(
        (code, &made["apiVersion"]),
        (StatusCode::CREATED, &red["apiVersion"]),
        "{made}"
    );
    let stored = store
        .get("/registry/stable.example.com/crontabs/default/red")
        .await
        .unwrap();
    let stored: Value = serde_json::from_slice(&stored).unwrap();
    assert_eq!(stored["apiVersion"], "stable.example.com/v1");
    let warned = client.send(Method::GET, &format!("{old}/red"), &[], "").await;
    let warning = warned.headers()["warning"].to_str().unwrap();
    assert_eq!(
        warning,
        r#"299 - "stable.example.com/v1beta1 CronTab is deprecated; use stable.example.com/v1 CronTab""#
    );
    let blue = crontab("blue", json!({"color": "blue", "replicas": 1}));
    assert_eq!(client.post(CRONTABS, &blue).await.0, StatusCode::CREATED);
    let (_, other) = client.get(&format!("{old}/blue")).await;
    assert_eq!(other["spec"], json!({"color": "blue"}), "what the version knows");

    let (_, selected) = client
        .get(&format!("{CRONTABS}?fieldSelector=spec.color%3Dblue"))
        .await;
    assert_eq!(selected["items"].as_array().unwrap().len(), 1, "{selected}");
    assert_eq!(selected["items"][0]["metadata"]["name"], "blue");
    let (code, refused) = client
        .get(&format!("{CRONTABS}?fieldSelector=spec.replicas%3D1"))
        .await;
    assert_eq!(code, StatusCode::BAD_REQUEST, "{refused}");
    let (_, table) = as_form(&client, CRONTABS, "application/json;as=Table;v=v1;g=meta.k8s.io").await;
    assert_eq!(table["rows"][0]["cells"], json!(["blue", "blue"]), "{table}");

    scaled_and_reported(&client).await;
    server.stop().await;
}

/// Spec and status of `blue` are written apart, replicas by a Scale too.
async fn scaled_and_reported(client: &Client) {
    let one = format!("{CRONTABS}/blue");
    let (_, scaled) = client
        .patch(
            &format!("{one}/scale"),
            "merge-patch",
            &json!({"spec": {"replicas": 3}}),
        )
        .await;
    assert_eq!(scaled["spec"]["replicas"], 3, "{scaled}");
    let status = json!({"spec": {"replicas": 9}, "status": {"replicas": 2}});
    let (_, patched) = client
        .patch(&format!("{one}/status"), "merge-patch", &status)
        .await;
    assert_eq!(
        (&patched["spec"]["replicas"], &patched["status"]["replicas"]),
        (&json!(3), &json!(2))
    );
    assert_eq!(
        client.get(&format!("{one}/scale")).await.1["status"]["replicas"],
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_server_serves_what_one_was_told() {
    let store = Store::start().await;
    let (one, two) = (
        Server::start(&store).await,
        Server::start_as(&store, "127.0.0.2").await,
    );
    let (a, b) = (one.client().await, two.client().await);
    define(&a, &json!([version("v1", true, &open())])).await;
    // No wait in between: who asks another server is not told that there is no such resource.
    let (code, made) = b.post(CRONTABS, &crontab("x", json!({"a": 1}))).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    assert_eq!(a.get(&format!("{CRONTABS}/x")).await.1, made);
    one.stop().await;
    // A server that starts knows what was defined before.
    let three = Server::start(&store).await;
    let c = three.client().await;
    assert_eq!(c.get("/apis/stable.example.com/v1").await.0, StatusCode::OK);
    assert_eq!(c.get(&format!("{CRONTABS}/x")).await.1, made);
    two.stop().await;
    three.stop().await;
}

/// "CustomResourcePublishOpenAPI ...": what kubectl explains and checks by.
#[tokio::test(flavor = "multi_thread")]
async fn schemas_are_published_as_long_as_they_are_served() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let schema = json!({"type": "object", "description": "Foo CRD for Testing", "properties": {
        "spec": {"type": "object", "description": "Specification of Foo", "properties": {"bars": {"type": "array",
            "items": {"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}}}}}}});
    let versions = |names: [&str; 2]| {
        json!([
            version(names[0], true, &schema),
            version(names[1], false, &schema)
        ])
    };
    define(&client, &versions(["v1", "v3"])).await;
    let published = async |version: &str| {
        let (_, swagger) = client.get("/openapi/v2").await;
        swagger["definitions"]
            .get(format!("com.example.stable.{version}.CronTab"))
            .cloned()
    };
    for version in ["v1", "v3"] {
        let mut own = published(version).await.unwrap();
        assert_eq!(
            own["properties"]["metadata"]["$ref"],
            "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
        );
        for name in ["apiVersion", "kind", "metadata"] {
            own["properties"].as_object_mut().unwrap().remove(name);
        }
        own.as_object_mut()
            .unwrap()
            .remove("x-kubernetes-group-version-kind");
        assert_eq!(own, schema);
    }
    let (_, index) = client.get("/openapi/v3").await;
    let place = index["paths"]["apis/stable.example.com/v1"]["serverRelativeURL"]
        .as_str()
        .unwrap();
    let (code, document) = client.get(place).await;
    assert_eq!(code, StatusCode::OK);
    assert_eq!(
        document["components"]["schemas"]["com.example.stable.v1.CronTab"]["description"],
        "Foo CRD for Testing"
    );
    redefine(&client, &json!({"spec": {"versions": versions(["v1", "v4"])}})).await;
    assert!(published("v4").await.is_some() && published("v3").await.is_none());
    let mut unserved = versions(["v1", "v4"]);
    unserved[1]["served"] = false.into();
    redefine(&client, &json!({"spec": {"versions": unserved}})).await;
    assert!(published("v1").await.is_some() && published("v4").await.is_none());
    server.stop().await;
}
