//! Requests that are nearly right: each part of real ones changed by chance, on their way through the whole server. Every one is
//! answered, none makes it panic, and a refusal is a `Status`.
//!
//! By a fixed seed and a fresh one; a failure prints the request and the seed, and `KEELSON_SEED` replays it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::{HeaderValue, Method, StatusCode, Uri};
use http_body_util::BodyExt;
use keelson_schema::{protobuf, yaml};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};

/// Requests by each seed.
const REQUESTS: usize = 700;
/// How long one answer may take.
const ANSWER: Duration = Duration::from_secs(60);

const JSON: &str = "application/json";
const PODS: &str = "/api/v1/namespaces/default/pods";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// What is put in by chance, beside single bytes.
const PIECES: &[&str] = &[
    "%00",
    "%2e%2e/",
    "../",
    "//",
    "%",
    "%zz",
    "&",
    "=",
    ",",
    "!=",
    " in (",
    "notin",
    ")",
    "!",
    "\"",
    "{",
    "}",
    "[",
    "]",
    ":",
    "null",
    "-1",
    "0",
    "9223372036854775808",
    "1e999",
    "\\ud800",
    "\\u0000",
    "&a ",
    "*a",
    "<<: ",
    "!!binary ",
    "---\n",
    "\t",
    "é",
    "$patch",
    "delete",
    "apiVersion",
    "kind",
    "metadata",
    "managedFields",
    "fieldsV1",
    "f:",
    "k:{",
    "v:",
    "watch=1",
    "continue=",
    "fieldSelector=",
    "~1",
    "~0",
    "/-",
    "application/yaml",
    ";as=Table;g=meta.k8s.io;v=v1",
    ";q=0",
    "*/*",
];

#[derive(Clone, Debug)]
struct Sent {
    method: Method,
    path: String,
    content_type: String,
    accept: String,
    body: Vec<u8>,
}

fn sent(method: Method, path: &str, content_type: &str, body: impl Into<Vec<u8>>) -> Sent {
    Sent {
        method,
        path: path.to_owned(),
        content_type: content_type.to_owned(),
        accept: JSON.to_owned(),
        body: body.into(),
    }
}

fn pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": {"a": "b"}, "finalizers": ["a.b/c"]},
        "spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": 80}],
            "resources": {"limits": {"cpu": "100m"}},
            "env": [{"name": "E", "value": "v"}]}], "tolerations": [{"operator": "Exists"}]}})
}

/// One of every kind of request that has something to decode.
fn requests() -> Vec<Sent> {
    [reads(), writes(), patches(), others()].concat()
}

fn reads() -> Vec<Sent> {
    let selected = "labelSelector=a%3Db,c%20in%20(d,e)&fieldSelector=spec.nodeName%3Dn&limit=1";
    let continued = "limit=1&continue=eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6MSwic3RhcnQiOiJhXHUwMDAwIn0";
    let watched = "watch=1&timeoutSeconds=1&allowWatchBookmarks=true&sendInitialEvents=true";
    [
        format!("{PODS}?{selected}&resourceVersion=1&resourceVersionMatch=NotOlderThan"),
        format!("{MAPS}?{continued}"),
        format!("{MAPS}?{watched}&resourceVersionMatch=NotOlderThan"),
        "/apis/apps/v1/deployments?includeObject=Object&pretty=1".to_owned(),
        "/openapi/v3/apis/apps/v1?hash=0".to_owned(),
    ]
    .map(|path| sent(Method::GET, &path, JSON, ""))
    .into()
}

fn writes() -> Vec<Sent> {
    let (pod, one) = (pod(), format!("{PODS}/p"));
    let strict = format!("{PODS}?fieldValidation=Strict&dryRun=All&fieldManager=m");
    let framed = protobuf::encode(&pod).unwrap();
    vec![
        sent(Method::POST, &strict, JSON, pod.to_string()),
        sent(Method::POST, PODS, "application/yaml", yaml::to_string(&pod)),
        sent(Method::POST, PODS, "application/vnd.kubernetes.protobuf", framed),
        sent(Method::PUT, &one, JSON, pod.to_string()),
    ]
}

fn patches() -> Vec<Sent> {
    let one = format!("{PODS}/p");
    let status = r#"{"status":{"phase":"Running"}}"#;
    let strategic =
        r#"{"spec":{"tolerations":[{"$patch":"replace"}],"$setElementOrder/containers":[{"name":"c"}]}}"#;
    [
        (
            "",
            "json-patch+json",
            r#"[{"op":"replace","path":"/metadata/labels/a","value":"c"}]"#,
        ),
        ("", "merge-patch+json", r#"{"metadata":{"labels":{"a":null}}}"#),
        ("", "strategic-merge-patch+json", strategic),
        ("/status", "merge-patch+json", status),
        (
            "?fieldManager=m&force=true",
            "apply-patch+yaml",
            &yaml::to_string(&pod()),
        ),
    ]
    .map(|(rest, form, body)| {
        sent(
            Method::PATCH,
            &format!("{one}{rest}"),
            &format!("application/{form}"),
            body,
        )
    })
    .into()
}

fn others() -> Vec<Sent> {
    let one = format!("{PODS}/p");
    let options = r#"{"kind":"DeleteOptions","apiVersion":"v1","gracePeriodSeconds":0,"propagationPolicy":"Orphan","preconditions":{"uid":"u"}}"#;
    let review =
        r#"{"spec":{"resourceAttributes":{"verb":"get","resource":"pods","namespace":"n"},"user":"u"}}"#;
    let reviews = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    vec![
        sent(
            Method::POST,
            &format!("{one}/binding"),
            JSON,
            r#"{"metadata":{"name":"p"},"target":{"kind":"Node","name":"n"}}"#,
        ),
        sent(
            Method::POST,
            &format!("{one}/eviction"),
            JSON,
            r#"{"metadata":{"name":"p"},"deleteOptions":{}}"#,
        ),
        sent(Method::POST, reviews, JSON, review),
        sent(
            Method::DELETE,
            &format!("{one}?gracePeriodSeconds=0"),
            JSON,
            options,
        ),
        sent(Method::DELETE, &format!("{MAPS}?labelSelector=a"), JSON, options),
    ]
}

fn change(bytes: &mut Vec<u8>, rng: &mut StdRng) {
    for _ in 0..rng.random_range(1..4) {
        let place = rng.random_range(0..=bytes.len());
        let end = rng.random_range(place..=bytes.len().min(place + 8));
        match rng.random_range(0..5) {
            0 => drop(bytes.drain(place..end)),
            1 => bytes.insert(place, rng.random()),
            2 => bytes.extend_from_within(place..end),
            3 => bytes.truncate(place.max(1)),
            _ => {
                let piece = PIECES.choose(rng).unwrap().bytes();
                drop(bytes.splice(place..place, piece));
            }
        }
    }
}

/// Changes one part of a request.
fn changed(mut sent: Sent, rng: &mut StdRng) -> Sent {
    let text = match rng.random_range(0..8) {
        0..3 => &mut sent.path,
        3 => &mut sent.content_type,
        4 => &mut sent.accept,
        _ => {
            change(&mut sent.body, rng);
            return sent;
        }
    };
    let mut bytes = std::mem::take(text).into_bytes();
    change(&mut bytes, rng);
    *text = String::from_utf8_lossy(&bytes).into_owned();
    sent
}

/// Texts with which upstream answers 500 too.
const INTERNAL: &[&str] = &[
    "failed to create typed patch object",
    "failed to convert new object",
    "resourceVersion should not be set",
];

/// What is wrong with the answer.
async fn check(client: &Client, sent: &Sent) -> Result<(), String> {
    let headers = [
        ("content-type", &*sent.content_type),
        ("accept", &*sent.accept),
        ("user-agent", "hostile"),
    ];
    let asked = client.send(sent.method.clone(), &sent.path, &headers, sent.body.clone());
    let response = tokio::time::timeout(ANSWER, asked)
        .await
        .map_err(|_| "no answer")?;
    let code = response.status();
    if code.as_u16() < 400 {
        return Ok(());
    }
    let json = response
        .headers()
        .get("content-type")
        .is_some_and(|kind| kind == JSON);
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(|error| error.to_string())?
        .to_bytes();
    let text = String::from_utf8_lossy(&body);
    if code == StatusCode::INTERNAL_SERVER_ERROR && !INTERNAL.iter().any(|known| text.contains(known)) {
        return Err(text.into_owned());
    }
    let status: Value = serde_json::from_slice(&body).unwrap_or_default();
    match json && (&status["kind"], &status["code"]) != (&json!("Status"), &json!(code.as_u16())) {
        true => Err(format!("{code} without Status: {text}")),
        false => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_are_nearly_right_are_answered() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let replayed = std::env::var("KEELSON_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let seeds = replayed.map_or(vec![1, clock.as_micros() as u64], |seed| vec![seed]);
    let (real, mut wrong) = (requests(), Vec::new());
    for seed in seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..REQUESTS {
            let sent = changed(real.choose(&mut rng).unwrap().clone(), &mut rng);
            // What no HTTP client can send is not this server's business.
            let can_be_sent = Uri::try_from(format!("https://localhost{}", sent.path)).is_ok()
                && [&sent.content_type, &sent.accept]
                    .iter()
                    .all(|text| HeaderValue::from_str(text).is_ok());
            if can_be_sent && let Err(why) = check(&client, &sent).await {
                let body = String::from_utf8_lossy(&sent.body);
                let (method, path, form) = (&sent.method, &sent.path, &sent.content_type);
                wrong.push(format!(
                    "{why}\nKEELSON_SEED={seed}: {method} {path} as {form}\n{body}"
                ));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "{} wrong answers, the first of them:\n{}",
        wrong.len(),
        wrong[..wrong.len().min(5)].join("\n\n")
    );
    assert_eq!(client.get(PODS).await.0, StatusCode::OK);
    server.stop().await;
}
