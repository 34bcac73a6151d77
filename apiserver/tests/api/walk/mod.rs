//! Sends every request that discovery lists to this server and to upstream's, over both HTTP versions, and compares
//! what webhooks, a policy and the audit log see of it.

mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use http::{Method, Version};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::hook::Hook;
use crate::side_by_side::send;
use crate::upstream::Upstream;
use crate::wait::until;
use requests::{Request, Resource, Samples, discover};

const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";
const AUDIT_POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules: [{level: RequestResponse, users: [admin]}]";
/// What the policy says about each request.
const DESCRIPTION: &str = "request.operation + ' ' + request.resource.group + '/' + request.resource.version + '/' +
    request.resource.resource + '/' + (has(request.subResource) ? request.subResource : '') + ' ' + request.kind.kind +
    ' from ' + request.requestResource.version + (object == null ? '' : ' new') + (oldObject == null ? '' : ' old')";

/// The validating webhook refuses everything. It and the policy name only `v1`, so other versions are converted.
async fn install_admission(client: &Client, hook: &Hook) {
    let rules = |version: &str| {
        json!([{"apiGroups": ["*"], "apiVersions": [version], "resources": ["*/*"],
            "operations": ["*"]}])
    };
    let conditions = json!([{"name": "walker", "expression": "request.userInfo.username == 'admin'"}]);
    let webhooks = |path: &str, version: &str| {
        json!({"webhooks": [{"name": format!("{path}.walk.test"), "clientConfig": hook.at(path),
            "rules": rules(version),
            "sideEffects": "None", "admissionReviewVersions": ["v1"], "matchConditions": conditions}]})
    };
    let policy = json!({"spec": {"matchConstraints": {"resourceRules": rules("v1")}, "matchConditions": conditions,
        "validations": [{"expression": "false", "messageExpression": DESCRIPTION}]}});
    let binding = json!({"spec": {"policyName": "observer", "validationActions": ["Warn", "Audit"]}});
    for (resource, mut object) in [
        ("validatingadmissionpolicies", policy),
        ("mutatingwebhookconfigurations", webhooks("record", "*")),
        (
            "validatingwebhookconfigurations",
            webhooks("record-and-deny", "v1"),
        ),
        ("validatingadmissionpolicybindings", binding),
    ] {
        object["metadata"] = json!({"name": "observer"});
        let answer = send(
            client,
            Method::POST,
            &format!("{REGISTRATION}/{resource}"),
            &object,
        )
        .await;
        assert_eq!(answer.code, 201, "{answer:?}");
    }
}

fn pick(value: &Value, pointers: &[&str]) -> Value {
    let found = pointers
        .iter()
        .filter_map(|at| Some((at.to_string(), value.pointer(at)?.clone())));
    Value::Object(found.filter(|(_, value)| !value.is_null()).collect())
}

/// Sends a request, and returns what the client and the webhooks saw.
async fn observe(client: &Client, hook: &Hook, request: &Request, (id, version): (&str, Version)) -> Value {
    let headers = [
        ("authorization", "Bearer admin"),
        ("content-type", request.content_type),
        ("audit-id", id),
    ];
    let (method, body) = (request.method.clone(), request.body.clone());
    hook.heard.lock().clear();
    let response = match version {
        Version::HTTP_2 => client.send(method, &request.path, &headers, body).await,
        _ => client.send_http1(method, &request.path, &headers, body).await,
    };
    let warnings = response
        .headers()
        .get_all("warning")
        .iter()
        .map(|one| one.to_str().unwrap());
    let policy = Vec::from_iter(warnings.filter(|text| text.contains("'observer'")));
    let mut seen = json!({"code": response.status().as_u16(), "policy": policy});
    if request.verb != "watch" {
        response.collect().await.unwrap();
    }
    let fields = [
        "/kind",
        "/resource",
        "/subResource",
        "/requestKind",
        "/requestResource",
        "/requestSubResource",
        "/name",
        "/namespace",
        "/operation",
        "/dryRun",
        "/options/kind",
        "/options/dryRun",
        "/userInfo/username",
        "/object/apiVersion",
        "/object/kind",
        "/oldObject/apiVersion",
        "/oldObject/kind",
    ];
    let mut reviews = Vec::from_iter(
        hook.heard
            .lock()
            .iter()
            .map(|review| pick(&review["request"], &fields)),
    );
    // Upstream repeats a refused write once, in case it had read an old object.
    reviews.truncate(2);
    // Upstream leaves out the name of each object of a collection, so that a rule for that name misses its deletion.
    for review in reviews.iter_mut().filter(|_| request.verb == "deletecollection") {
        review["/name"] = Value::Null;
    }
    seen["webhooks"] = reviews.into();
    seen
}

/// The first event of each request, by its ID.
fn audit_events(log: &Path) -> BTreeMap<String, Value> {
    let fields = [
        "/level",
        "/stage",
        "/verb",
        "/requestURI",
        "/user/username",
        "/objectRef/apiGroup",
        "/objectRef/apiVersion",
        "/objectRef/resource",
        "/objectRef/subresource",
        "/objectRef/namespace",
        "/objectRef/name",
        "/responseStatus/code",
        "/requestObject/metadata/name",
        "/requestObject/metadata/annotations/walk",
        "/responseObject/kind",
        "/annotations/authorization.k8s.io~1decision",
        "/annotations/mutation.webhook.admission.k8s.io~1round_0_index_0",
    ];
    let (text, mut events) = (std::fs::read_to_string(log).unwrap(), BTreeMap::new());
    for event in text
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
    {
        let mut picked = pick(&event, &fields);
        picked["policy"] = event["annotations"]["validation.policy.admission.k8s.io/validation_failure"]
            .is_string()
            .into();
        events
            .entry(event["auditID"].as_str().unwrap().to_owned())
            .or_insert(picked);
    }
    events
}

/// Whether webhooks and whether policies see the writes of a resource. Upstream 1.34 still shows reviews to webhooks.
fn is_seen(resource: &Resource) -> [bool; 2] {
    let is_review = resource.plural.ends_with("reviews");
    let is_policy = resource.plural.contains("admissionpolic");
    let is_webhook = resource.plural.ends_with("webhookconfigurations");
    [!(is_review || is_policy || is_webhook), !(is_review || is_policy)]
}

fn differences(at: &str, ours: &Value, upstream: &Value, found: &mut Vec<String>) {
    match (ours, upstream) {
        (Value::Object(left), Value::Object(right)) => {
            for key in BTreeSet::from_iter(left.keys().chain(right.keys())) {
                differences(&format!("{at} {key}"), &ours[key], &upstream[key], found);
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            left.iter()
                .zip(right)
                .for_each(|(left, right)| differences(at, left, right, found));
        }
        _ => found.extend((ours != upstream).then(|| format!("{at}: {ours}, upstream {upstream}"))),
    }
}

fn flags(dir: &Path, side: &str) -> Vec<String> {
    let file = |name: &str, text: &str| {
        std::fs::write(dir.join(name), text).unwrap();
        dir.join(name).display().to_string()
    };
    let key = file(
        &format!("{side}.key"),
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem(),
    );
    let mut flags = vec![
        "--authorization-mode=RBAC".to_owned(),
        format!("--audit-policy-file={}", file("policy", AUDIT_POLICY)),
        format!("--audit-log-path={}", file(side, "")),
    ];
    if side == "ours" {
        flags.push(format!(
            "--token-auth-file={}",
            file("tokens", "admin,admin,1,system:masters\n")
        ));
        flags.push("--service-account-issuer=test".to_owned());
        flags.extend(["key-file", "signing-key-file"].map(|flag| format!("--service-account-{flag}={key}")));
    }
    flags
}

async fn wait_for_admission(client: &Client, hook: &Hook) {
    let (path, object) = (
        "/apis/walk.test/v2/namespaces/walk/things/walk?dryRun=All",
        Value::Null,
    );
    until("the webhooks and the policy are in force", async || {
        hook.heard.lock().clear();
        let answer = send(client, Method::DELETE, path, &object).await;
        answer.code == 403 && !answer.warnings.is_empty() && hook.heard.lock().len() >= 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn admission_and_audit_see_every_request_as_upstream_does() {
    let (store, hook, dir) = (
        Store::start().await,
        Hook::start().await,
        tempfile::tempdir().unwrap(),
    );
    let server = Server::start_with(&store, "127.0.0.1", &flags(dir.path(), "ours")).await;
    let (ours, samples) = (server.client().await, Samples::read(&hook));
    samples.store(&ours).await;
    install_admission(&ours, &hook).await;
    let upstream = Upstream::start(&store, &flags(dir.path(), "upstream")).await;
    wait_for_admission(&ours, &hook).await;
    wait_for_admission(upstream.client(), &hook).await;
    let shared = BTreeSet::from_iter(discover(upstream.client()).await.iter().map(Resource::key));

    let (mut seen, mut wrong) = (Vec::new(), Vec::new());
    for resource in discover(&ours).await {
        let is_compared = shared.contains(&resource.key()) && !resource.plural.ends_with("reviews");
        for request in resource.requests(&samples, &ours).await {
            for version in [Version::HTTP_11, Version::HTTP_2] {
                let (id, name) = (
                    seen.len().to_string(),
                    format!("{version:?} {} {}", request.method, request.path),
                );
                let own = observe(&ours, &hook, &request, (&id, version)).await;
                let counts = [&own["webhooks"], &own["policy"]].map(|list| list.as_array().unwrap().len());
                let [webhooks, policy] =
                    is_seen(&resource).map(|seen| usize::from(seen && request.is_admitted));
                wrong.extend(
                    (counts != [2 * webhooks, policy]).then(|| format!("{name}: admission saw {own}")),
                );
                let other = match is_compared {
                    true => Some(observe(upstream.client(), &hook, &request, (&id, version)).await),
                    false => None,
                };
                seen.push((id, name, own, other));
            }
        }
    }
    let is_logged = async || {
        let [ours, upstream] = ["ours", "upstream"].map(|side| audit_events(&dir.path().join(side)));
        seen.iter()
            .all(|(id, .., other)| ours.contains_key(id) && (other.is_none() || upstream.contains_key(id)))
    };
    until("every request is in the audit logs", is_logged).await;
    let logs = ["ours", "upstream"].map(|side| audit_events(&dir.path().join(side)));
    for (id, name, own, other) in &seen {
        if let Some(other) = other {
            differences(name, own, other, &mut wrong);
            differences(&format!("{name} audit"), &logs[0][id], &logs[1][id], &mut wrong);
        }
    }
    assert!(seen.iter().filter(|one| one.3.is_some()).count() > 1000);
    assert!(
        wrong.is_empty(),
        "{} differences:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}
