//! Objects of any content that fits their type, as a careless or hostile client may send them: a kind answers with errors,
//! never with a panic.
//!
//! By a fixed seed and a fresh one; a failure prints the object and the seed, and `KEELSON_SEED` replays it.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::through::goes_through;
use jiff::Timestamp;
use keelson_kinds::{Kind, kinds};
use keelson_machinery::Value;
use keelson_schema::decode;
use keelson_schema::types::{self, Shape, TypeDef};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Map, json};

/// Objects of each kind by each seed.
const OBJECTS: usize = 40;
/// Levels below which nothing optional is filled.
const DEPTH: usize = 7;

/// What strings may say: what some field wants, and what none does.
const TEXTS: &[&str] = &[
    "",
    " ",
    "a",
    "A",
    "a.b",
    "a/b",
    "a.b/c",
    "/",
    "//",
    "../a",
    "-",
    "a-",
    "é",
    "\0",
    "\n",
    "%",
    "*",
    "*.a.b",
    "0",
    "1",
    "-1",
    "65536",
    "99999999999999999999",
    "50%",
    "-5%",
    "0%",
    "999999999999%",
    "10.0.0.1",
    "010.0.0.1",
    "::1",
    "::ffff:10.0.0.1",
    "10.0.0.0/8",
    "10.0.0.1/99",
    "::/0",
    "http",
    "HTTP",
    "TCP",
    "UDP",
    "SCTP",
    "@daily",
    "* * * * *",
    "*/0 * * * *",
    "60 24 32 13 8",
    "TZ=UTC * * * * *",
    "Europe/Berlin",
    "Always",
    "Never",
    "OnFailure",
    "IfNotPresent",
    "ClusterIP",
    "NodePort",
    "LoadBalancer",
    "ExternalName",
    "None",
    "IPv4",
    "IPv6",
    "FQDN",
    "SingleStack",
    "RequireDualStack",
    "Local",
    "Cluster",
    "RollingUpdate",
    "Recreate",
    "OnDelete",
    "Exists",
    "In",
    "NotIn",
    "Gt",
    "NoSchedule",
    "NoExecute",
    "Equal",
    "Indexed",
    "NonIndexed",
    "FailJob",
    "Count",
    "Ignore",
    "ReadWriteOnce",
    "ReadWriteOncePod",
    "Block",
    "Retain",
    "WaitForFirstConsumer",
    "Resource",
    "Pods",
    "External",
    "Object",
    "Utilization",
    "Value",
    "AverageValue",
    "Pod",
    "Deployment",
    "ServiceAccount",
    "User",
    "Group",
    "rbac.authorization.k8s.io",
    "cpu",
    "memory",
    "requests.cpu",
    "hugepages-2Mi",
    "ephemeral-storage",
    "example.com/gpu",
    "kubernetes.io/tls",
    "kubernetes.io/dockerconfigjson",
    "kubernetes.io/kubelet-serving",
    "client auth",
    "server auth",
    "Limited",
    "Exempt",
    "Queue",
    "Reject",
    "string",
    "object",
    "array",
    "integer",
    "Namespaced",
    "Webhook",
    "true",
    "object.spec",
    "((((",
    "[a-",
    "2026-01-01T00:00:00Z",
    "sha256:0",
    "b:1",
    "b@sha256:1",
    "unconfined",
    "localhost/a",
    "runtime/default",
    "Localhost",
    "NET_ADMIN",
    "ALL",
];
const WHOLES: &[i64] = &[i64::MIN, -1, 0, 1, 2, 80, 443, 30_000, 65_535, 65_536, i64::MAX];
const QUANTITIES: &[&str] = &[
    "0",
    "1",
    "-1",
    "100m",
    "1n",
    "1Gi",
    "1.5",
    "9223372036854775807",
    "9223372036854775807Ei",
    "1e9",
];
const DURATIONS: &[&str] = &["0s", "1h", "-1s", "2562047h47m16.854775807s"];
const TIMES: &[&str] = &[
    "2026-01-01T00:00:00Z",
    "0001-01-01T00:00:00Z",
    "9999-12-31T23:59:59Z",
];
const BYTES: &[&str] = &[
    "",
    "AAECAw==",
    "e30=",
    "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1BPT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUtLS0tLQo=",
];

fn pick<T: Copy>(from: &[T], rng: &mut StdRng) -> T {
    *from.choose(rng).expect("the table has rows")
}

fn object(def: &TypeDef, depth: usize, rng: &mut StdRng) -> Value {
    let mut map = Map::new();
    for field in &def.fields {
        let share = if depth == 0 { 0.1 } else { 0.5 };
        if !matches!(&*field.name, "kind" | "apiVersion") && (field.required || rng.random_bool(share)) {
            map.insert(field.name.to_string(), value(&field.shape, depth, rng));
        }
    }
    map.into()
}

fn value(shape: &Shape, depth: usize, rng: &mut StdRng) -> Value {
    let below = depth.saturating_sub(1);
    let few = if depth == 0 { 0 } else { rng.random_range(0..3) };
    match shape {
        Shape::String => pick(TEXTS, rng).into(),
        Shape::Bool => rng.random::<bool>().into(),
        Shape::Int32 => i64::from(pick(WHOLES, rng) as i32).into(),
        Shape::Int64 => pick(WHOLES, rng).into(),
        Shape::Double => pick(&[0.0, -1.5, f64::MAX], rng).into(),
        Shape::Bytes => pick(BYTES, rng).into(),
        Shape::Time | Shape::MicroTime => pick(TIMES, rng).into(),
        Shape::Duration => pick(DURATIONS, rng).into(),
        Shape::Quantity => pick(QUANTITIES, rng).into(),
        Shape::IntOrString if rng.random() => i64::from(pick(WHOLES, rng) as i32).into(),
        Shape::IntOrString => pick(TEXTS, rng).into(),
        Shape::Strings => (0..few).map(|_| Value::from(pick(TEXTS, rng))).collect(),
        Shape::Any => pick(&[r#"{"f:a":{".":{}}}"#, "[1]", "null", "\"x\"", "{}"], rng)
            .parse()
            .expect("JSON"),
        Shape::List(item) => (0..few).map(|_| value(item, below, rng)).collect(),
        Shape::Map(item) => (0..few)
            .map(|_| (pick(TEXTS, rng).to_owned(), value(item, below, rng)))
            .collect::<Map<_, _>>()
            .into(),
        Shape::Object(def)
        | Shape::SchemaOrArray(def)
        | Shape::SchemaOrBool(def)
        | Shape::SchemaOrStrings(def) => object(def, below, rng),
    }
}

/// Says what it was, if it came to a panic.
struct Shown<'a>(u64, &'a dyn Kind, [&'a Value; 2]);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let [new, old] = self.2;
            eprintln!(
                "KEELSON_SEED={}, {}: {new}\nover {old}",
                self.0,
                self.1.info().resource
            );
        }
    }
}

#[test]
fn every_kind_answers_to_any_object() {
    let now: Timestamp = "2026-01-02T00:00:00Z".parse().expect("a time");
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let replayed = std::env::var("KEELSON_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let seeds = replayed.map_or(vec![1, clock.as_micros() as u64], |seed| vec![seed]);
    let mut fitting = 0;
    for seed in seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        for &kind in kinds() {
            let def = types::of_kind(&kind.info().group_version_kind()).expect("a built-in kind has a type");
            let mut old = json!({"metadata": {"name": "a"}});
            for _ in 0..OBJECTS {
                let mut sent = object(def, DEPTH, &mut rng);
                if decode::normalize(&mut sent, def).is_err() {
                    continue;
                }
                let shown = Shown(seed, kind, [&sent, &old]);
                goes_through(kind, &sent, &old, now);
                drop(shown);
                fitting += 1;
                old = sent;
            }
        }
    }
    assert!(
        fitting > kinds().len() * OBJECTS / 2,
        "only {fitting} objects fitted their types"
    );
}
