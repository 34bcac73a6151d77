//! Affinity, hashing and canaries.

use std::collections::BTreeSet;

use super::*;
use crate::ingress::tests::{lookup, warnings};
use crate::routing::backend::Endpoints;

async fn named(name: &'static str) -> SocketAddr {
    scripted(move |_| format!("200 OK\n\n{name}")).await
}

impl Proxy {
    /// The distinct bodies of several equal requests.
    async fn answers(&self, line: &str, headers: &str) -> String {
        let mut names = BTreeSet::new();
        for _ in 0..6 {
            let response = read_all(
                self.open(&format!("{line} HTTP/1.0\nHost: a.test\n{headers}\n"))
                    .await,
            )
            .await;
            names.insert(response.rsplit('\n').next().unwrap().to_owned());
        }
        String::from_iter(names)
    }
}

fn cookie_of(response: &str) -> String {
    let cookie = response
        .split_once("set-cookie: ")
        .unwrap()
        .1
        .split(';')
        .next()
        .unwrap();
    format!("Cookie: other=1; {cookie}\n")
}

#[tokio::test]
async fn cookie_keeps_a_client_on_its_endpoint() {
    let annotations = [
        ("affinity", "cookie"),
        ("session-cookie-name", "route"),
        ("session-cookie-max-age", "60"),
        ("session-cookie-samesite", "Lax"),
    ];
    let ingress = with_annotations(ingress("one/web", "a.test", &["/app"]), &annotations);
    let endpoints = [named("a").await, named("b").await];
    let proxy = Proxy::start("", ingress.clone(), &endpoints).await;
    assert_eq!(proxy.answers("GET /app", "").await, "ab");
    let response = proxy.ask("GET /app", "Cookie: route=0123\n\n").await;
    assert_has(
        &response,
        &[
            "set-cookie: route=",
            "; Max-Age=60; Path=/app; SameSite=Lax; HttpOnly\r",
        ],
    );
    let cookie = cookie_of(&response);
    let chosen = proxy.answers("GET /app", &cookie).await;
    assert_has(&response, &[&format!("\r\n{chosen}\r\n")]);
    assert!(
        !proxy
            .ask("GET /app", &format!("{cookie}\n"))
            .await
            .contains("set-cookie")
    );
    let other_node = Proxy::start("", ingress, &[named("c").await, endpoints[1], endpoints[0]]).await;
    assert_eq!(other_node.answers("GET /app", &cookie).await, chosen);
}

#[tokio::test]
async fn equal_keys_reach_one_endpoint() {
    let ingress = annotated(web(), "upstream-hash-by", "$arg_user${http_x_team}");
    let proxy = Proxy::start("", ingress, &[named("a").await, named("b").await]).await;
    let first = proxy.answers("GET /x?user=1", "X-Team: red\n").await;
    assert_eq!(first.len(), 1);
    assert_eq!(proxy.answers("GET /y?z&user=1", "X-Team: red\n").await, first);
}

#[test]
fn new_endpoint_takes_only_its_share_of_keys() {
    let endpoints = |count| {
        let addresses = (0..count).map(|n| SocketAddr::from(([10, 0, 0, n], 80)));
        Endpoints::new(addresses.collect(), 80, Default::default()).unwrap()
    };
    let (four, five, mut counts) = (endpoints(4), endpoints(5), [0; 5]);
    for key in (0..5000u32).map(u32::to_le_bytes) {
        let position = five.position_for(&key);
        assert!(position == 4 || position == four.position_for(&key));
        counts[position] += 1;
    }
    assert!(
        counts.iter().all(|count| (850..1150).contains(count)),
        "{counts:?}"
    );
}

fn canary(key: &str, annotations: &[(&str, &str)]) -> Value {
    let mut canary = annotated(ingress(key, "a.test", &["/"]), "canary", "true");
    canary["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["name"] = "new".into();
    with_annotations(canary, annotations)
}

async fn with_canary(primary: Value, canary: Value) -> Proxy {
    let (old, new) = (named("old").await, named("new").await);
    Proxy::with_table("", table(&[canary, primary]), |service| {
        vec![if service.name == "new" { new } else { old }]
    })
    .await
}

#[tokio::test]
async fn canary_is_chosen_by_header_then_cookie_then_weight() {
    let by_all = [
        ("canary-by-header", "X-Try"),
        ("canary-by-cookie", "try"),
        ("canary-weight", "100"),
    ];
    let by_value = [("canary-by-header", "X-Try"), ("canary-by-header-value", "yes")];
    let by_pattern = [
        ("canary-by-header", "X-Try"),
        ("canary-by-header-pattern", "^a|z$"),
    ];
    for (annotations, headers, expected) in [
        (&by_all[..], "", "new"),
        (&by_all, "Cookie: try=never\n", "old"),
        (&by_all, "Cookie: try=never\nX-Try: always\n", "new"),
        (&by_all, "Cookie: try=always\nX-Try: never\n", "old"),
        (&by_all, "Cookie: try=never\nX-Try: other\n", "old"),
        (&by_value, "X-Try: yes\n", "new"),
        (&by_value, "X-Try: always\n", "old"),
        (&by_pattern, "X-Try: xyz\n", "new"),
        (&by_pattern, "X-Try: baZ\n", "old"),
        (&[("canary-weight", "0")], "", "old"),
    ] {
        for primary in [web(), annotated(web(), "rewrite-target", "/x")] {
            let proxy = with_canary(primary, canary("one/next", annotations)).await;
            assert_eq!(
                proxy.answers("GET /", headers).await,
                expected,
                "{annotations:?} {headers}"
            );
            assert!(warnings(&proxy.shared.table()).is_empty());
        }
    }
}

#[test]
fn canary_weight_is_a_share_of_the_total() {
    let table = table(&[
        web(),
        canary(
            "one/next",
            &[("canary-weight", "30"), ("canary-weight-total", "1000")],
        ),
    ]);
    let rule = table.route("a.test", b"/").unwrap().action.targets[1]
        .canary
        .as_ref()
        .unwrap();
    let facts = crate::routing::template::Facts {
        is_client_hidden: false,
        head: &Request::new(()).into_parts().0,
        authority: &"a.test".parse().unwrap(),
        host: "a.test",
        path: b"/",
        client: [192, 0, 2, 1].into(),
        https: false,
    };
    assert_eq!((0..1000).filter(|random| rule.takes(&facts, *random)).count(), 30);
}

#[tokio::test]
async fn canary_gets_nothing_from_another_namespace_or_without_its_restrictions() {
    let all = ("canary-weight", "100");
    let shared = annotated(web(), "ingress.keelson.io/share-hosts-with", "*");
    let guest = table(&[shared, canary("two/next", &[all])]);
    let restricted = table(&[
        web(),
        canary("one/next", &[all, ("allowlist-source-range", "192.0.2.0/24")]),
    ]);
    for table in [guest, restricted] {
        let route = table.route("a.test", b"/").unwrap();
        assert!(route.action.targets.len() == 1 && !route.options.canary.enabled);
        assert_eq!(warnings(&table), ["next PathConflict"]);
    }
}

#[test]
fn canary_without_an_equal_primary_is_not_served() {
    for value in ["true", "yes"] {
        let canary = annotated(ingress("one/next", "a.test", &["/api"]), "canary", value);
        for (table, expected) in [
            (table(&[web(), canary.clone()]), "one /"),
            (table(&[canary]), "404"),
        ] {
            assert_eq!(lookup(&table, "a.test", "/api/x"), expected);
            assert_eq!(warnings(&table)[0], "next PathConflict");
        }
    }
}
