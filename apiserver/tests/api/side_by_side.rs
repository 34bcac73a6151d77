//! Sends combinations of unusual input to this server and to upstream's, which share a store, and compares their verdicts.

use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::custom_resources::{CRONTABS, crontab, definition, version};
use crate::upstream::Upstream;
use crate::wait::until;

const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";

pub struct Servers {
    pub ours: Client,
    pub upstream: Upstream,
    _server: Server,
    _store: Store,
}

#[derive(Debug)]
pub struct Answer {
    pub code: u16,
    pub body: Value,
    pub warnings: Vec<String>,
}

/// A request of the user `admin`.
pub async fn send(client: &Client, method: Method, path: &str, body: &Value) -> Answer {
    let kind = if method == Method::PATCH {
        "application/apply-patch+yaml"
    } else {
        "application/json"
    };
    let headers = [("authorization", "Bearer admin"), ("content-type", kind)];
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let response = client.send(method, path, &headers, body).await;
    let warnings = response.headers().get_all("warning").iter();
    Answer {
        code: response.status().as_u16(),
        warnings: warnings.map(|one| one.to_str().unwrap().to_owned()).collect(),
        body: serde_json::from_slice(&response.collect().await.unwrap().to_bytes()).unwrap_or_default(),
    }
}

impl Servers {
    pub async fn start() -> Self {
        let store = Store::start().await;
        let tokens = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&tokens, "admin,admin,1,system:masters\n").unwrap();
        let flags = [
            "--authorization-mode=RBAC".to_owned(),
            format!("--token-auth-file={}", tokens.path().display()),
        ];
        let server = Server::start_with(&store, "127.0.0.1", &flags).await;
        Self {
            ours: server.client().await,
            upstream: Upstream::start(&store, &flags[..1]).await,
            _server: server,
            _store: store,
        }
    }

    async fn create(&self, path: &str, object: &Value) {
        let answer = send(&self.ours, Method::POST, path, object).await;
        assert_eq!(answer.code, 201, "{answer:?}");
    }

    /// Our answer, then upstream's.
    async fn ask(&self, method: Method, path: &str, body: &Value) -> [Answer; 2] {
        let ours = send(&self.ours, method.clone(), path, body);
        tokio::join!(ours, send(self.upstream.client(), method, path, body)).into()
    }

    async fn allows(&self, user: usize, mut spec: Value) -> [bool; 2] {
        spec["user"] = format!("user-{user}").into();
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let answers = self.ask(Method::POST, path, &json!({"spec": spec})).await;
        answers.map(|answer| answer.body["status"]["allowed"].as_bool().unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn access_reviews_match_for_attributes_that_no_url_produces() {
    let resources = [
        "pods",
        "pods/status",
        "*/status",
        "pods/*",
        "pods/",
        "*/",
        "/status",
        "pods/status/a",
        "*",
    ];
    let paths = ["/a", "/a*", "/a**", "/a/*", "/a/b", "/a*b", "*", "**"];
    let on_resource = |resource| json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource]});
    let on_path = |path| json!({"verbs": ["get"], "nonResourceURLs": [path]});
    let rules = [&resources.map(on_resource)[..], &paths.map(on_path)].concat();
    let servers = Servers::start().await;
    for (user, rule) in rules.iter().enumerate() {
        let (name, group) = (format!("user-{user}"), "/apis/rbac.authorization.k8s.io/v1");
        let own = json!({"verbs": ["granted"], "nonResourceURLs": ["/granted"]});
        let role = json!({"metadata": {"name": name}, "rules": [rule, own]});
        servers.create(&format!("{group}/clusterroles"), &role).await;
        let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": name}]});
        servers
            .create(&format!("{group}/clusterrolebindings"), &binding)
            .await;
    }
    let mut reviews =
        Vec::from_iter(paths.map(|path| json!({"nonResourceAttributes": {"verb": "get", "path": path}})));
    for resource in resources.into_iter().chain([""]) {
        let attributes =
            |subresource| json!({"verb": "get", "resource": resource, "subresource": subresource});
        reviews.extend(
            ["", "status", "*", "status/a"].map(|one| json!({"resourceAttributes": attributes(one)})),
        );
    }
    let mut different = Vec::new();
    for (user, rule) in rules.iter().enumerate() {
        let granted = json!({"nonResourceAttributes": {"verb": "granted", "path": "/granted"}});
        until("both know the role", async || {
            servers.allows(user, granted.clone()).await == [true; 2]
        })
        .await;
        for review in &reviews {
            let [ours, upstream] = servers.allows(user, review.clone()).await;
            different
                .extend((ours != upstream).then(|| format!("{rule} {review}: upstream says {upstream}")));
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
}

/// A schema around `inner`, and a value of it around `value`.
fn wrapped(way: usize, inner: &Value, value: &Value) -> (Value, Value) {
    let mut atomic = inner.clone();
    atomic["x-kubernetes-map-type"] = "atomic".into();
    let list = json!({"type": "array", "items": inner});
    match way {
        0 => (inner.clone(), value.clone()),
        1 => (atomic, value.clone()),
        2 => (list, json!([value])),
        3 => (json!({"type": "array", "items": list}), json!([[value]])),
        4 => (
            json!({"type": "object", "additionalProperties": atomic}),
            json!({"key": value}),
        ),
        5 => (
            json!({"type": "object", "additionalProperties": list}),
            json!({"key": [value]}),
        ),
        6 => (
            json!({"type": "object", PRESERVE: true, "properties": {"l": list}}),
            json!({"l": [value]}),
        ),
        _ => {
            let keyed = json!({"type": "array", "items": atomic, "x-kubernetes-list-type": "map",
                "x-kubernetes-list-map-keys": ["name"]});
            (keyed, json!([value]))
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_refuses_or_reports_each_undeclared_field_of_a_custom_resource() {
    let plain = json!({"type": "object", "required": ["name"], "properties": {
        "name": {"type": "string"},
        "nested": {"type": "object", "properties": {"a": {"type": "string"}}},
    }});
    let mut schemas = [plain.clone(), plain.clone(), plain];
    schemas[1][PRESERVE] = true.into();
    schemas[2]["additionalProperties"] = true.into();
    let values = [
        json!({"name": "a"}),
        json!({"name": "a", "misspelt": "1"}),
        json!({"name": "a", "nested": {"misspelt": "1"}}),
        json!({"name": "a", "nested": {"a": 1}}),
    ];
    let (mut properties, mut specs) = (json!({}), Vec::new());
    for (way, (kind, inner)) in (0..8).flat_map(|way| schemas.iter().enumerate().map(move |one| (way, one))) {
        let field = format!("f{way}{kind}");
        properties[&field] = wrapped(way, inner, &Value::Null).0;
        specs.extend(
            values
                .iter()
                .map(|value| json!({&field: wrapped(way, inner, value).1})),
        );
    }
    let schema =
        json!({"type": "object", "properties": {"spec": {"type": "object", "properties": properties}}});
    let servers = Servers::start().await;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    servers
        .create(definitions, &definition(&json!([version("v1", true, &schema)])))
        .await;
    let path = format!("{CRONTABS}/a?fieldManager=test&dryRun=All&fieldValidation=Strict");
    let apply = async |spec: &Value| {
        servers
            .ask(Method::PATCH, &path, &crontab("a", spec.clone()))
            .await
    };
    until("both serve it", async || {
        apply(&json!({})).await.iter().all(|one| one.code == 201)
    })
    .await;
    let mut wrong = Vec::new();
    for spec in &specs {
        let answers = apply(spec).await;
        let [ours, upstream] = answers
            .each_ref()
            .map(|one| (one.code, &one.body["message"], &one.body["spec"]));
        let is_pruned = ours.0 == 201 && ours.2 != spec;
        if ours != upstream || is_pruned == answers[0].warnings.is_empty() {
            wrong.push(format!(
                "{spec}: {ours:?} {:?}, upstream {upstream:?}",
                answers[0].warnings
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
