//! The run-time limits of CEL in admission policies. Generated expressions are compared with upstream's server at the limit.

use http::Method;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use crate::cluster::{Client, Server, Store};
use crate::side_by_side::{Answer, Servers, send};
use crate::wait::until;

const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps?dryRun=All";
const SEED: u64 = 1;
const EXPRESSIONS: usize = 40;
/// Spends 990,000 of the 1,000,000 units at once, and one more for each ten bytes of `pad`.
const FILLER: &str = "!object.data.hay.contains(object.data.needle) && !object.data.pad.contains('!')";
const PAD_UNITS_MAX: usize = 10_000;

/// The forms of a boolean (`$B`), string (`$S`), integer (`$I`) and list of strings (`$L`). The first three have no parts.
#[rustfmt::skip]
const GRAMMAR: [(char, &[&str]); 4] = [
    ('B', &["has(object.data.text)", "has(object.?none.x)", "(object.data.word in ['a', 'b'])",
        "($B && $B)", "($B || $B)", "!$B", "($S == $S)", "($L != $L)", "($S < $S)", "($I < $I)", "($S in $L)",
        "$S.contains($S)", "$S.startsWith($S)", "$S.endsWith($S)", "$S.matches(object.data.pattern)",
        "$S.matches('^[a-z]+')", "matches($S, object.data.pattern)", "$L.all(x, $B)", "$L.exists(x, x == $S)",
        "$L.exists_one(x, $B)", "$L.all(i, x, i < $I)", "$L.map(x, string(x)).isSorted()", "sets.contains($L, $L)",
        "sets.equivalent($L, $L)", "isURL($S)", "isIP($S)", "isQuantity($S)", "isSemver($S)",
        "format.dns1123Label().validate($S).hasValue()", "object.data[?$S].hasValue()"]),
    ('S', &["object.data.text", "object.data['word']", "'a,é'",
        "($S + $S)", "($B ? $S : $S)", "string($I)", "string(bytes($S))", "$S.lowerAscii()", "$S.trim()",
        "$S.charAt(0)", "$S.substring(0)", "$S.replace('a', $S)", "$S.find(object.data.pattern)", "$L.join($S)",
        "strings.quote($S)", "'%s!'.format([$S])", "object.data.?none.orValue($S)", "optional.of($S).orValue($S)",
        "$L.first().orValue('')", "{'k': $S}.k"]),
    ('I', &["3", "size(object.data.text)", "int('7')",
        "size($S)", "size($L)", "($I + $I)", "$S.indexOf($S)", "$L.indexOf($S)", "$L.map(x, size(x)).sum()",
        "size($L.transformMap(i, x, $I))", "size(lists.range($I % 9))"]),
    ('L', &["['b', 'a']", "object.metadata.finalizers", "object.data.text.split(',')",
        "[$S]", "($L + $L)", "$L.map(x, $S)", "$L.filter(x, $B)",
        "$L.map(x, string(x)).sort()", "$L.sortBy(x, string(x))", "$L.distinct()",
        "$L.reverse()", "[$L].flatten()", "$S.findAll('[a-c]', 3)", "$L.transformList(i, x, x + $S)"]),
];

fn generate(kind: char, depth: usize, rng: &mut StdRng) -> String {
    let forms = GRAMMAR.iter().find(|(own, _)| *own == kind).unwrap().1;
    let (leaves, others) = forms.split_at(3);
    let mut parts = if depth == 0 { leaves } else { others }
        .choose(rng)
        .unwrap()
        .split('$');
    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        text += &generate(part.chars().next().unwrap(), depth - 1, rng);
        text += &part[1..];
    }
    text
}

/// Binds a policy to the ConfigMaps that are labelled with its name.
async fn enforce(client: &Client, name: &str, expression: &str, failure_policy: &str) {
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({"failurePolicy": failure_policy, "validations": [{"expression": expression}],
        "matchConstraints": {"resourceRules": [rule], "objectSelector": {"matchLabels": {"policy": name}}}});
    let binding = json!({"policyName": name, "validationActions": ["Deny"]});
    for (collection, spec) in [("policies", policy), ("policybindings", binding)] {
        let path = format!("{REGISTRATION}/validatingadmission{collection}");
        let answer = send(
            client,
            Method::POST,
            &path,
            &json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await;
        assert_eq!(answer.code, 201, "{expression}: {answer:?}");
    }
}

fn config_map(policy: &str, pad_units: usize) -> Value {
    json!({"metadata": {"name": "a", "labels": {"policy": policy}, "finalizers": ["b.example/a", "a.example/b"]},
        "data": {"hay": "h".repeat(9_895), "needle": "n".repeat(9_995),
            "pad": "p".repeat((10 * pad_units).saturating_sub(5)),
            "text": "alpha,béta,gamma-delta-épsilon", "word": "cab", "pattern": "[a-c]+(,|$)"}})
}

fn is_over_the_limit(answer: &Answer) -> bool {
    let is_over = answer.body["message"]
        .as_str()
        .is_some_and(|text| text.ends_with("actual cost limit exceeded"));
    assert!(is_over || answer.code == 201, "{answer:?}");
    is_over
}

/// `KEELSON_SEED` chooses other expressions.
#[tokio::test(flavor = "multi_thread")]
async fn accepts_the_largest_object_that_upstream_accepts() {
    let seed = std::env::var("KEELSON_SEED").map_or(SEED, |seed| seed.parse().unwrap());
    let mut rng = StdRng::seed_from_u64(seed);
    let expressions = Vec::from_iter((0..EXPRESSIONS).map(|_| generate('B', 3, &mut rng)));
    let servers = Servers::start().await;
    let (ours, upstream) = (&servers.ours, servers.upstream.client());
    for (number, expression) in expressions.iter().enumerate() {
        // Upstream runs stored expressions with more libraries than it allows in new ones.
        enforce(
            ours,
            &format!("p{number}"),
            &format!("{FILLER} && ({expression} || true)"),
            "Fail",
        )
        .await;
    }
    let (mut compared, mut dearer) = (0, Vec::new());
    for (number, expression) in expressions.iter().enumerate() {
        let refuses = async |client: &Client, pad_units: usize| {
            is_over_the_limit(
                &send(
                    client,
                    Method::POST,
                    MAPS,
                    &config_map(&format!("p{number}"), pad_units),
                )
                .await,
            )
        };
        until("both know the policy", async || {
            refuses(upstream, PAD_UNITS_MAX).await && refuses(ours, PAD_UNITS_MAX).await
        })
        .await;
        if refuses(upstream, 0).await {
            continue;
        }
        let (mut accepted, mut refused) = (0, PAD_UNITS_MAX);
        while refused - accepted > 1 {
            let middle = accepted.midpoint(refused);
            *(if refuses(upstream, middle).await {
                &mut refused
            } else {
                &mut accepted
            }) = middle;
        }
        compared += 1;
        dearer.extend(refuses(ours, accepted).await.then_some(expression));
    }
    assert!(dearer.is_empty(), "KEELSON_SEED={seed}: {dearer:#?}");
    assert!(
        compared > EXPRESSIONS * 3 / 4,
        "KEELSON_SEED={seed}: only {compared} fit the limit"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_expressions_refuse_a_write_although_the_policy_ignores_failures() {
    let store = Store::start().await;
    let tokens = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&tokens, "admin,admin,1,system:masters\n").unwrap();
    let flags = [format!("--token-auth-file={}", tokens.path().display())];
    let server = Server::start_with(&store, "127.0.0.1", &flags).await;
    let client = server.client().await;
    enforce(
        &client,
        "grows",
        "object.data.pad.replace('', object.data.pad) == ''",
        "Ignore",
    )
    .await;
    let create = async |pad_units| send(&client, Method::POST, MAPS, &config_map("grows", pad_units)).await;
    until("the policy is in force", async || create(1).await.code == 422).await;
    let refusal = create(2_000).await;
    let message =
        "the request cannot be admitted: an expression or pattern exceeds the limit of 64 MiB of memory";
    assert_eq!(
        (refusal.code, refusal.body["message"].as_str()),
        (403, Some(message))
    );
    assert_eq!(create(0).await.code, 201);
}
