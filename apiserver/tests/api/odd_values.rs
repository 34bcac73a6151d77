//! Odd values of every scalar type, in every encoding: whatever is accepted can be served in every form.

pub mod served;

use http::Method;
use http_body_util::BodyExt;
use keelson_schema::{protobuf, types};
use prost::encoding::{decode_varint, encode_varint};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::protobuf_client::Typed;

pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const JSON: &str = "application/json";
const SEED: u64 = 1;
/// Random values for each field, beside the fixed ones.
const RANDOM_VALUES: usize = 8;

pub async fn send(
    client: &Client,
    method: Method,
    path: &str,
    [kind, accept]: [&str; 2],
    body: Vec<u8>,
) -> (u16, Vec<u8>) {
    let response = client
        .send(method, path, &[("content-type", kind), ("accept", accept)], body)
        .await;
    (
        response.status().as_u16(),
        response.collect().await.unwrap().to_bytes().into(),
    )
}

fn varint(value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    encode_varint(value, &mut out);
    out
}

fn integer(number: u64, value: i64) -> Vec<u8> {
    [varint(number << 3), varint(value as u64)].concat()
}

/// `content` within the protobuf fields `path`, outermost first.
pub fn within(path: &[u64], content: &[u8]) -> Vec<u8> {
    path.iter().rev().fold(content.to_vec(), |inner, number| {
        [varint(number << 3 | 2), varint(inner.len() as u64), inner].concat()
    })
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    memchr::memmem::find(bytes, part)
}

fn replace(bytes: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let at = find(bytes, old).unwrap();
    [&bytes[..at], new, &bytes[at + old.len()..]].concat()
}

/// Replaces the content of the innermost field that holds `old`, and corrects the lengths around it.
fn splice(message: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    if message == old {
        return new.to_vec();
    }
    let mut rest = message;
    loop {
        let before = &message[..message.len() - rest.len()];
        let (tag, length) = (
            decode_varint(&mut rest).unwrap(),
            decode_varint(&mut rest).unwrap(),
        );
        let content = rest
            .split_off(..if tag & 7 == 2 { length as usize } else { 0 })
            .unwrap();
        if find(content, old).is_some() {
            return [before, &within(&[tag >> 3], &splice(content, old, new)), rest].concat();
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Scalar {
    Quantity,
    Time,
    MicroTime,
    Int32,
    Int64,
    Bool,
    IntOrString,
    Bytes,
    String,
    Float,
    EmbeddedJson,
}

const FLOAT: f64 = 777.25;

impl Scalar {
    /// A valid value that marks the field, in JSON and in protobuf.
    fn marker(self) -> (Value, Vec<u8>) {
        let time = [integer(1, 777), integer(2, 0)].concat();
        match self {
            Self::Quantity => (json!("777"), within(&[1], b"777")),
            Self::Time => (json!("1970-01-01T00:12:57Z"), time),
            Self::MicroTime => (json!("1970-01-01T00:12:57.000000Z"), time),
            Self::IntOrString => (
                json!(7777),
                [integer(1, 0), integer(2, 7777), within(&[3], b"")].concat(),
            ),
            Self::Int32 | Self::Int64 => (json!(7777), varint(7777)),
            // With the tag of the field `immutable`.
            Self::Bool => (json!(true), integer(5, 1)),
            Self::Bytes => (json!("bWFya2Vy"), b"marker".into()),
            Self::String => (json!("marker"), b"marker".into()),
            Self::Float => (json!(FLOAT), FLOAT.to_le_bytes().into()),
            Self::EmbeddedJson => (json!({"marker": 1}), br#"{"marker":1}"#.into()),
        }
    }

    /// Texts that are nearly or barely values of the type. Random ones are made of the same pieces.
    fn texts(self, rng: &mut StdRng) -> Vec<Vec<u8>> {
        let pieces: &[u8] = match self {
            Self::Quantity => b"junk|| 64Mi|1024Mi|0.5|-|.|1e100|e-99|9223372036854775807|Ei|\xff",
            Self::Time | Self::MicroTime => {
                b"0000-01-01T00:00:00+14:00|0000-01-01T00:00:00.000000+00:01|0000-01-01T00:00:00Z|\
                  0001-01-01T00:00:00.000000Z|9999-12-30T22:00:00.999999Z|\
                  9999-12-31T23:59:59.999999Z|9999-12-31T23:59:59.000000-00:01|10000-01-01T00:00:00Z|\
                  9999-12-31T23:59:59-23:00|1969-12-31T23:59:59,5Z|"
            }
            Self::Int32 | Self::Int64 => {
                b"0|-0|1.0|1e3|2147483647|2147483648|-2147483648|9223372036854775807|9223372036854775808|\
                  -9223372036854775808|0x10|1_0"
            }
            Self::Bool => b"true|false|null|0|yes|True",
            Self::IntOrString => b"|0|-1|1.5|2147483648|50%|http|\xff",
            Self::Bytes => b"|QQ==|QR==|QQ|=|\\n|\xff",
            Self::String => b"|\\u0000|\\ud800|\xff|\xe2\x82|\xed\xa0\x80|\xe2\x80\xa8|\xc2\x85|null|: | #",
            Self::Float => b"0|-0.0|1e308|1e400|5e-324|18446744073709551616|.inf|NaN",
            Self::EmbeddedJson => {
                b"|null|{}|[]|{\"a\":1e400}|{\"a\":18446744073709551616}|{\"a\":\"\xff\"}|\"\\u0000\"|{|k8s\0"
            }
        };
        let mut texts: Vec<Vec<u8>> = pieces.split(|byte| *byte == b'|').map(Vec::from).collect();
        let fixed = texts.clone();
        for _ in 0..RANDOM_VALUES {
            let [start, end] = [(); 2].map(|()| fixed.choose(rng).unwrap());
            let cut = rng.random_range(0..=start.len());
            texts.push([&start[..cut], &end[cut.min(end.len() / 2)..]].concat());
        }
        texts
    }

    /// Contents of the protobuf field.
    fn payloads(self, texts: &[Vec<u8>], rng: &mut StdRng) -> Vec<Vec<u8>> {
        let mut numbers = vec![
            0,
            -1,
            -62_167_219_201,
            -62_135_596_800,
            253_402_207_200,
            253_402_300_799,
            253_402_300_800,
            i32::MAX.into(),
            1 << 31,
            i64::MIN,
            i64::MAX,
        ];
        numbers.extend((0..RANDOM_VALUES).map(|_| rng.random::<i64>() >> rng.random_range(0..40)));
        let numbers = numbers.into_iter();
        match self {
            Self::Quantity => texts.iter().map(|text| within(&[1], text)).collect(),
            Self::Time | Self::MicroTime => numbers
                .map(|seconds| [integer(1, seconds), integer(2, rng.random())].concat())
                .collect(),
            Self::Int32 | Self::Int64 => numbers.map(|number| varint(number as u64)).collect(),
            Self::Bool => numbers.map(|number| integer(5, number)).collect(),
            Self::IntOrString => numbers
                .zip(texts)
                .map(|(number, text)| {
                    [
                        integer(1, rng.random_range(0..3)),
                        integer(2, number),
                        within(&[3], text),
                    ]
                    .concat()
                })
                .collect(),
            Self::Float => [f64::NAN, f64::INFINITY, f64::MAX, -0.0, rng.random()]
                .map(|float| float.to_le_bytes().into())
                .into(),
            Self::Bytes | Self::String | Self::EmbeddedJson => texts.to_vec(),
        }
    }
}

/// Objects with `"?"` in the place of a scalar, and `NAME` in that of their name.
fn fields() -> Vec<(Scalar, &'static str, &'static str, Value)> {
    use Scalar::*;
    let event = |field: &str| {
        let mut event = json!({"involvedObject": {"namespace": "default"}, "reportingComponent": "a/b",
            "reportingInstance": "i", "action": "a", "reason": "r"});
        event[field] = "?".into();
        event
    };
    let definition = |field: &str| {
        let schema = json!({"properties": {"a": {"x-kubernetes-preserve-unknown-fields": true, field: "?"}},
            "type": "object"});
        json!({"metadata": {"name": "as.NAME.example.com"}, "spec": {"group": "NAME.example.com", "scope": "Cluster",
            "names": {"plural": "as", "kind": "A"},
            "versions": [{"name": "v1", "served": false, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
    };
    let pod = json!({"spec": {"containers": [{"name": "c", "image": "i", "resources": {"limits": {"memory": "?"}}}]}});
    let metric = json!({"type": "Pods", "pods": {"metric": {"name": "m"},
        "target": {"type": "AverageValue", "averageValue": "?"}}});
    let autoscaler = json!({"spec": {"maxReplicas": 1, "metrics": [metric],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}});
    let owners = json!({"template": {"metadata": {"managedFields":
        [{"manager": "m", "operation": "Update", "fieldsV1": "?"}]},
        "spec": {"containers": [{"name": "c", "image": "i"}]}}});
    vec![
        (Quantity, "v1", "Pod", pod),
        (Quantity, "autoscaling/v2", "HorizontalPodAutoscaler", autoscaler),
        (Time, "v1", "Event", event("lastTimestamp")),
        (MicroTime, "v1", "Event", event("eventTime")),
        (
            MicroTime,
            "coordination.k8s.io/v1",
            "Lease",
            json!({"spec": {"renewTime": "?"}}),
        ),
        (String, "v1", "Event", event("message")),
        (String, "v1", "ConfigMap", json!({"data": {"k": "?"}})),
        (Int32, "v1", "Event", event("count")),
        (
            Int64,
            "apps/v1",
            "ControllerRevision",
            json!({"data": {}, "revision": "?"}),
        ),
        (Bool, "v1", "Secret", json!({"immutable": "?"})),
        (
            IntOrString,
            "policy/v1",
            "PodDisruptionBudget",
            json!({"spec": {"minAvailable": "?"}}),
        ),
        (Bytes, "v1", "Secret", json!({"data": {"k": "?"}})),
        (
            EmbeddedJson,
            "apps/v1",
            "ControllerRevision",
            json!({"data": "?"}),
        ),
        (EmbeddedJson, "v1", "PodTemplate", owners),
        (
            Float,
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            definition("maximum"),
        ),
    ]
}

fn collection(api_version: &str, kind: &str) -> String {
    let root = if api_version == "v1" { "api" } else { "apis" };
    let scope = if kind == "CustomResourceDefinition" {
        ""
    } else {
        "/namespaces/default"
    };
    format!("/{root}/{api_version}{scope}/{}s", kind.to_lowercase())
}

/// The content type and body of each request for one field.
fn requests(scalar: Scalar, template: &Value, rng: &mut StdRng) -> Vec<(&'static str, Vec<u8>)> {
    let mut count = 0;
    let mut named = || {
        count += 1;
        template
            .to_string()
            .replace("NAME", &format!("{scalar:?}-{count}").to_lowercase())
    };
    let (texts, (marker, marked)) = (scalar.texts(rng), scalar.marker());
    let mut requests = Vec::new();
    for text in &texts {
        let is_quoted = match scalar {
            Scalar::Int32 | Scalar::Int64 | Scalar::Bool | Scalar::Float | Scalar::EmbeddedJson => false,
            Scalar::Quantity | Scalar::IntOrString => {
                text.first().is_none_or(|first| !first.is_ascii_digit()) || rng.random()
            }
            _ => true,
        };
        let value = if is_quoted {
            [b"\"", &text[..], b"\""].concat()
        } else {
            text.clone()
        };
        // The comment keeps the YAML reader from passing the text on to the JSON parser.
        for (kind, start) in [(JSON, ""), ("application/yaml", "#\n")] {
            requests.push((
                kind,
                replace(format!("{start}{}", named()).as_bytes(), b"\"?\"", &value),
            ));
        }
    }
    for payload in scalar.payloads(&texts, rng) {
        let object = serde_json::from_str(&named().replace("\"?\"", &marker.to_string())).unwrap();
        let framed = protobuf::encode(&object).unwrap();
        let body = match scalar {
            Scalar::Float => replace(&framed, &marked, &payload),
            // These are fields of the object itself, so no inner length changes.
            Scalar::Int32 | Scalar::Int64 | Scalar::Bool => {
                let (kind, raw) = protobuf::unframe(&framed).unwrap();
                protobuf::frame(&kind.api_version(), &kind.kind, &replace(raw, &marked, &payload))
            }
            _ => [&protobuf::MAGIC[..], &splice(&framed[4..], &marked, &payload)].concat(),
        };
        requests.push((PROTOBUF, body));
    }
    requests
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_values_are_served_in_every_form() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let kubectl = served::Kubectl::of(&server);
    let seed = std::env::var("KEELSON_SEED").map_or(SEED, |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    for (scalar, api_version, kind, mut template) in fields() {
        (template["apiVersion"], template["kind"]) = (api_version.into(), kind.into());
        if template["metadata"].is_null() {
            template["metadata"] = json!({"name": "NAME"});
        }
        template["metadata"]["labels"] = json!({"scalar": format!("{scalar:?}")});
        let (path, mut accepted) = (collection(api_version, kind), Vec::new());
        for (encoding, body) in requests(scalar, &template, &mut rng) {
            let shown = body.escape_ascii().to_string();
            let (code, answer) = send(&client, Method::POST, &path, [encoding, JSON], body).await;
            assert!(
                [201, 400, 422].contains(&code),
                "seed {seed}: {shown}: {}",
                answer.escape_ascii()
            );
            accepted.extend((code == 201).then_some(encoding));
        }
        for encoding in [JSON, "application/yaml", PROTOBUF] {
            assert!(
                accepted.contains(&encoding),
                "seed {seed}: no {scalar:?} of a {kind} in {encoding}"
            );
        }
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let (selector, count) = (format!("scalar={scalar:?}"), accepted.len());
        let list = format!("{path}?labelSelector={selector}");
        served::assert_listed(&client, &list, count, types::of(group, version, kind).unwrap()).await;
        served::assert_watched(&client, &list, count).await;
        kubectl
            .assert_reads(&format!("{kind}.{version}.{group}"), &selector, count)
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn protobuf_quantities_get_upstreams_answers() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let path = "/api/v1/namespaces/default/pods?dryRun=All";
    for (text, stored) in [
        ("junk", None),
        (" 64Mi", None),
        ("", None),
        ("1024Mi", Some("1Gi")),
        ("1.234", Some("1.234")),
    ] {
        let limit = [within(&[1], b"memory"), within(&[2, 1], text.as_bytes())].concat();
        let container = [within(&[1], b"c"), within(&[2], b"i"), within(&[8, 1], &limit)].concat();
        let pod = protobuf::frame(
            "v1",
            "Pod",
            &[within(&[1, 1], b"p"), within(&[2, 2], &container)].concat(),
        );
        let (code, answer) = send(&client, Method::POST, path, [PROTOBUF, JSON], pod).await;
        let answer: Value = serde_json::from_slice(&answer).unwrap();
        let limit = answer["spec"]["containers"][0]["resources"]["limits"]["memory"].as_str();
        assert_eq!((code, limit), (stored.map_or(400, |_| 201), stored), "{text:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn autoscaler_annotation_with_an_invalid_value_is_ignored() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let pods = |amount: &str, selector: Value| {
        json!([{"type": "Pods",
            "pods": {"metricName": "m", "targetAverageValue": amount, "selector": selector}}])
    };
    let cases = [
        ("metrics", pods("junk", json!({}))),
        ("metrics", pods("1", json!(7))),
        (
            "behavior",
            json!({"ScaleUp": {"StabilizationWindowSeconds": "x"}}),
        ),
        (
            "current-metrics",
            json!([{"type": "Pods", "pods": {"currentAverageValue": "junk"}}]),
        ),
        (
            "conditions",
            json!([{"type": "a", "status": "True", "lastTransitionTime": "junk"}]),
        ),
    ];
    let path = collection("autoscaling/v1", "HorizontalPodAutoscaler");
    for (index, (key, value)) in cases.iter().enumerate() {
        let annotations = json!({format!("autoscaling.alpha.kubernetes.io/{key}"): value.to_string()});
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        let autoscaler = json!({"metadata": {"name": format!("a{index}"), "annotations": annotations},
            "spec": {"maxReplicas": 2, "scaleTargetRef": target}});
        let created = client.post(&path, &autoscaler).await;
        let updated = client.put(&format!("{path}/a{index}/status"), &autoscaler).await;
        for ((code, answer), expected) in [(created, 201), (updated, 200)] {
            assert_eq!(
                (code.as_u16(), &answer["metadata"]["annotations"]),
                (expected, &Value::Null),
                "{answer}"
            );
        }
    }
    let (code, list) = Typed(client).get(&path.replace("/v1/", "/v2/")).await;
    assert_eq!(
        (code.as_u16(), list["items"].as_array().map(Vec::len)),
        (200, Some(cases.len()))
    );
}
