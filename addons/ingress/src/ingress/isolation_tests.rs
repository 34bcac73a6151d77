//! One namespace's Ingresses must not take another's hosts or exhaust the proxy.

use std::sync::Arc;

use serde_json::{Value, from_value, json};

use super::compile::Compiler;
use super::tenant::TenantCompiler;
use super::tests::*;
use super::*;
use crate::limits::namespace::{CERTIFICATES, ENDPOINTS, EXPRESSIONS, HOSTS, INGRESSES, PATHS};
use crate::routing::backend::{self, BackendError, SERVICE_LABEL};
use crate::routing::configuration::Configuration;
use crate::routing::ownership::SHARE_ANNOTATION;
use crate::routing::quota::{Exceeded, Held, Overflow};

fn with_paths(key: &str, count: usize, path: impl Fn(usize) -> String) -> Value {
    let paths = Vec::from_iter((0..count).map(path));
    ingress(key, "b.test", &Vec::from_iter(paths.iter().map(String::as_str)))
}

fn messages(table: &Table, reason: &str) -> Vec<String> {
    let notes = table.warnings().filter(|note| note.reason == reason);
    notes.map(|note| note.message).collect()
}

/// Compiles with the given settings and owners, in a cluster that never served unlisted hosts.
fn configured(ingresses: &[Value], settings: Value, owners: Value) -> Table {
    compile(Objects {
        settings: config_map("settings", settings),
        record: vec![summary(owners)],
        ..objects(ingresses)
    })
}

#[test]
fn ingress_over_a_limit_is_refused_alone() {
    let small = |name: &str| ingress(&format!("b/{name}"), "b.test", &[]);
    let mut certificates = small("tls");
    certificates["spec"]["tls"] = (0..=CERTIFICATES)
        .map(|n| json!({"secretName": n.to_string()}))
        .collect();
    for (excess, unit) in [
        (
            Vec::from_iter((0..INGRESSES).map(|n| small(&n.to_string()))),
            "Ingresses",
        ),
        (
            vec![with_paths("b/paths", PATHS, |n| format!("/{n}"))],
            "paths and TLS hosts",
        ),
        (
            vec![with_hosts(
                small("hosts"),
                (0..HOSTS).map(|n| format!("{n}.b.test")),
            )],
            "hosts",
        ),
        (
            vec![with_paths("b/text", 30, |_| "/x".repeat(50_000))],
            "bytes of paths and annotations",
        ),
        (vec![certificates], "certificates"),
    ] {
        let ingresses = [
            vec![ingress("b/first", "b.test", &["/"])],
            excess,
            vec![ingress("a/web", "a.test", &["/"])],
        ]
        .concat();
        let table = table(&ingresses);
        assert_eq!(
            ["a.test", "b.test"].map(|host| lookup(&table, host, "/1")),
            ["a /", "b /"]
        );
        let refusals = messages(&table, "LimitExceeded");
        assert!(refusals.len() == 1 && refusals[0].ends_with(unit), "{refusals:?}");
        let raised = configured(
            &ingresses,
            json!({"namespace-limit-factors": "c=3\nb = 2"}),
            json!({}),
        );
        let admitted = raised.tenants.values().flat_map(|tenant| &tenant.admitted);
        assert_eq!(admitted.count(), ingresses.len(), "{unit}");
    }
}

#[test]
fn refused_ingress_keeps_its_hosts_and_its_restriction() {
    let large = with_paths("b/admin", PATHS + 1, |n| format!("/admin/{n}"));
    let waiting = ingress("a/web", "b.test", &["/"]);
    let table = configured(&[large.clone(), waiting], json!({}), json!({"b.test": "b"}));
    assert_eq!(lookup(&table, "b.test", "/"), "404");
    assert!(table.owners["b.test"].is_named);
    let restricted = annotated(large, "whitelist-source-range", "10.0.0.0/8");
    let table = configured(
        &[ingress("b/web", "b.test", &["/"]), restricted],
        json!({}),
        json!({}),
    );
    assert_eq!(lookup(&table, "b.test", "/admin/1"), "403");
}

#[test]
fn expressions_are_limited_by_number_and_size_per_namespace() {
    for (count, tail, unit) in [
        (EXPRESSIONS + 1, ".", "expressions"),
        (400, "[a-z]{2500}", "compiled expressions"),
    ] {
        let many = with_paths("b/many", count, |n| format!("/{n}/{tail}"));
        let table = table(
            &[many, ingress("a/web", "a.test", &["/a.c"])].map(|one| annotated(one, "use-regex", "true")),
        );
        let path = |n: usize| format!("/{n}/{}", "x".repeat(if tail == "." { 1 } else { 2500 }));
        assert_eq!(lookup(&table, "b.test", &path(count - 1)), "503");
        assert_eq!(lookup(&table, "a.test", "/abc"), "a /a.c");
        assert_ne!(lookup(&table, "b.test", &path(0)), "503");
        let refusals = messages(&table, "LimitExceeded");
        assert!(refusals.len() == 1 && refusals[0].ends_with(unit), "{refusals:?}");
    }
}

#[test]
fn costly_match_is_refused_without_falling_through_or_harming_others() {
    let costly = annotated(
        ingress("b/costly", "", &["/(.*a){500}b", "/"]),
        "use-regex",
        "true",
    );
    let table = table(&[costly, ingress("a/web", "", &["/a"])]);
    let tail = "a".repeat(10_000);
    assert_eq!(lookup(&table, "", "/c"), "b /");
    assert_eq!(lookup(&table, "", &format!("/c/{tail}")), "414");
    assert_eq!(lookup(&table, "", &format!("/a/{tail}")), "a /a");
}

#[test]
fn unusable_expression_of_a_restricted_ingress_outranks_open_rules() {
    for path in ["/(?!public)", "/admins?(?!x)"] {
        let restricted = annotated(ingress("n/admin", "a.test", &[path]), "use-regex", "true");
        let restricted = annotated(restricted, "whitelist-source-range", "10.0.0.0/8");
        let table = table(&[ingress("n/web", "a.test", &["/"]), restricted]);
        assert_eq!(lookup(&table, "a.test", "/admin"), "503", "{path}");
    }
}

#[test]
fn warnings_are_bounded_per_ingress() {
    let twins = ["b/one", "b/two"].map(|key| with_paths(key, 100, |n| format!("/{n}")));
    assert_eq!(
        table(&twins).warnings().count(),
        crate::limits::WARNINGS_PER_REASON_MAX
    );
}

#[test]
fn edited_ingress_never_wins_an_unrecorded_host_by_age() {
    let (old, owner) = (
        ingress("b/old", "old.test", &["/"]),
        ingress("a/web", "a.test", &["/"]),
    );
    let contested = [
        edited(ingress("b/old", "a.test", &["/"])),
        owner.clone(),
        ingress("c/web", "", &["/"]),
    ];
    let mut compiler = Compiler::default();
    compile_with(&mut compiler, objects(&[old, owner]));
    assert_eq!(
        lookup(&compile_with(&mut compiler, objects(&contested)), "a.test", "/"),
        "a /"
    );
    let after_restart = table(&contested);
    assert_eq!(lookup(&after_restart, "a.test", "/"), "404");
    assert_eq!(warnings(&after_restart), ["old HostConflict", "web HostConflict"]);
    assert!(after_restart.owners.is_empty());
}

#[test]
fn wildcard_is_refused_in_a_domain_that_another_namespace_uses() {
    let (wildcard, later) = (
        ingress("b/wild", "*.corp.test", &["/"]),
        ingress("a/api", "api.corp.test", &["/"]),
    );
    for host in [
        "shop.corp.test",
        "corp.test",
        "eu.shop.corp.test",
        "*.shop.corp.test",
    ] {
        let table = table(&[ingress("a/shop", host, &["/"]), wildcard.clone(), later.clone()]);
        assert_eq!(
            ["api.corp.test", "x.corp.test"].map(|host| lookup(&table, host, "/")),
            ["a /", "404"],
            "{host}"
        );
        assert_eq!(warnings(&table), ["wild HostConflict"]);
    }
    let invited = annotated(ingress("a/shop", "shop.corp.test", &["/"]), SHARE_ANNOTATION, "b");
    for first in [ingress("a/shop", "shop.mycorp.test", &["/"]), invited] {
        assert_eq!(
            lookup(&table(&[first, wildcard.clone()]), "x.corp.test", "/"),
            "b /"
        );
    }
}

#[test]
fn recorded_wildcard_stays_but_yields_to_the_namespace_that_was_there_first() {
    let ingresses = [
        ingress("a/shop", "shop.corp.test", &["/"]),
        ingress("b/wild", "*.corp.test", &["/"]),
        ingress("a/api", "api.corp.test", &["/"]),
        ingress("c/web", "x.corp.test", &["/"]),
    ];
    let table = configured(
        &ingresses,
        json!({}),
        json!({"shop.corp.test": "a", "_.corp.test": "b"}),
    );
    assert_eq!(
        ["api.corp.test", "x.corp.test"].map(|host| lookup(&table, host, "/")),
        ["a /", "b /"]
    );
}

#[test]
fn reservations_override_the_record_wildcards_and_rules_without_a_host() {
    let ingresses = [
        ingress("b/squat", "shop.corp.test", &["/"]),
        ingress("b/any", "", &["/"]),
        ingress("c/team", "team.corp.test", &["/"]),
        with_tls(ingress("a/wild", "*.corp.test", &["/"]), "*.corp.test"),
    ];
    let reserved = "\u{feff}# Teams\r\nCorp.test. = a\r\nteam.corp.test=c, d;later.corp.test=d\n\
        free.test=a\nopen.free.test=*";
    let table = configured(
        &ingresses,
        json!({"reserved-domains": reserved}),
        json!({"shop.corp.test": "b"}),
    );
    for (host, expected) in [
        ("shop.corp.test", "a /"),
        ("team.corp.test", "c /"),
        ("later.corp.test", "404"),
        ("x.free.test", "404"),
        ("x.open.free.test", "b /"),
    ] {
        assert_eq!(lookup(&table, host, "/"), expected, "{host}");
    }
    assert_eq!(certificate_namespace(&table, "later.corp.test"), None);
    assert_eq!(warnings(&table), ["squat HostConflict"]);
}

#[test]
fn invalid_reservation_keeps_owned_hosts_and_grants_no_new_ones() {
    let ingresses = [
        ingress("a/web", "a.test", &["/"]),
        ingress("b/web", "corp.test", &["/"]),
    ];
    for value in [
        "corp.test: a",
        "corp.test=",
        "corp.test=a other.test=b",
        "corp test=a",
    ] {
        let table = configured(
            &ingresses,
            json!({"reserved-domains": value}),
            json!({"a.test": "a"}),
        );
        assert_eq!(
            ["a.test", "corp.test"].map(|host| lookup(&table, host, "/")),
            ["a /", "404"],
            "{value}"
        );
        assert_eq!(warnings(&table), ["settings InvalidSetting", "web HostConflict"]);
    }
}

#[test]
fn invalid_reservation_closes_wildcards_and_rules_without_a_host() {
    let ingresses = [
        ingress("b/wild", "*.corp.test", &["/"]),
        ingress("b/any", "", &["/"]),
    ];
    for (value, expected) in [("other.test=a", "b /"), ("corp.test: a", "404")] {
        let table = configured(
            &ingresses,
            json!({"reserved-domains": value}),
            json!({"_.corp.test": "b"}),
        );
        for host in ["shop.corp.test", "shop.example"] {
            assert_eq!(lookup(&table, host, "/"), expected, "{value} {host}");
        }
    }
}

#[test]
fn invalid_trusted_proxies_block_all_requests() {
    let ingresses = [ingress("a/web", "a.test", &["/"])];
    for (value, expected) in [("10.0.0.0/8", "a /"), ("", "a /"), ("10.0.0.0/33", "403")] {
        let table = configured(&ingresses, json!({"trusted-proxies": value}), json!({}));
        assert_eq!(lookup(&table, "a.test", "/"), expected, "{value}");
    }
}

#[test]
fn tenant_sets_no_default_certificate_and_no_default_backend_for_anothers_domain() {
    let mut catch_all = ingress("b/any", "", &["/"]);
    catch_all["spec"]["tls"] = json!([{"secretName": "tls"}]);
    let ingresses = [
        catch_all,
        ingress("a/shop", "shop.corp.test", &["/shop"]),
        ingress("a/any", "", &["/"]),
    ];
    let hosts = ["shop.corp.test", "www.corp.test", "corp.test", "other.test"];
    for (settings, expected, certificate) in [
        (json!({}), ["a /", "a /", "a /", "b /"], None),
        (
            json!({"hostless-namespaces": "b"}),
            ["a /", "b /", "b /", "b /"],
            Some("b"),
        ),
        (
            json!({"hostless-namespaces": "b;c"}),
            ["a /", "404", "404", "404"],
            None,
        ),
    ] {
        let table = configured(&ingresses, settings, json!({}));
        assert_eq!(hosts.map(|host| lookup(&table, host, "/")), expected);
        assert_eq!(certificate_namespace(&table, "other.test"), certificate);
        assert_eq!(certificate_namespace(&table, "shop.corp.test"), None);
    }
}

#[test]
fn chosen_namespaces_answer_challenges_for_any_host_and_nothing_else() {
    let token = "/.well-known/acme-challenge/token";
    let ingresses = [
        ingress("a/web", "*.a.test", &["/"]),
        ingress("b/solver", "x.a.test", &[&format!("{token}-b")]),
        ingress("certs/solver", "x.a.test", &[token]),
        ingress("certs/other", "x.a.test", &[token, "/login"]),
    ];
    let table = configured(&ingresses, json!({"acme-solver-namespaces": "certs"}), json!({}));
    assert_eq!(lookup(&table, "x.a.test", token), format!("certs {token}"));
    for path in ["/", "/login", &format!("{token}-b")] {
        assert_eq!(lookup(&table, "x.a.test", path), "a /");
    }
    assert_eq!(Vec::from_iter(table.owners.keys()), ["*.a.test"]);
}

#[test]
fn ingresses_that_are_not_in_memory_keep_their_hosts_and_their_restriction() {
    let ingresses = [
        ingress("b/web", "b.test", &["/"]),
        ingress("a/web", "a.test", &["/"]),
        ingress("a/waiting", "omitted.test", &["/"]),
    ];
    for (restricts_access, expected) in [(false, "b /"), (true, "403")] {
        let table = compile(Objects {
            overflow: Some(Overflow {
                exceeded: Exceeded::new(1, "bytes"),
                oldest: Arc::new(
                    from_value(json!({"metadata": {"namespace": "b", "name": "late"}})).unwrap(),
                ),
                newest: Vec::new(),
                restricts_access,
            }),
            record: vec![summary(json!({"omitted.test": "b"}))],
            ..objects(&ingresses)
        });
        assert_eq!(
            ["b.test", "a.test", "omitted.test"].map(|host| lookup(&table, host, "/")),
            [expected, "a /", "404"]
        );
        assert!(table.owners["omitted.test"].is_named);
        assert!(warnings(&table).contains(&"late LimitExceeded".to_owned()));
    }
}

#[test]
fn status_changes_do_not_compile_a_namespace_again() {
    let configuration = Arc::new(Configuration::read(&Default::default(), &objects(&[]).classes));
    let mut compiler = TenantCompiler::default();
    let mut compile = |ingress: &Value| {
        let objects = objects(std::slice::from_ref(ingress)).ingresses;
        compiler.compile(
            Held {
                objects,
                overflow: None,
            },
            &configuration,
        )
    };
    let mut web = ingress("a/web", "a.test", &["/"]);
    assert!(compile(&web));
    web["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    assert!(!compile(&web));
    assert!(compile(&annotated(web, "auth-url", "https://login.test")));
}

#[test]
fn endpoints_count_once_for_each_port_in_use() {
    let mut many = ingress("b/many", "b.test", &[]);
    let path = |port: usize| {
        let backend = json!({"service": {"name": "web", "port": {"number": port}}});
        json!({"path": format!("/{port}"), "pathType": "Exact", "backend": backend})
    };
    many["spec"]["rules"][0]["http"]["paths"] = (1..=300).map(path).collect();
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 1}, {"port": 300}]}});
    let slice = json!({
        "metadata": {"labels": {SERVICE_LABEL: "web"}}, "addressType": "IPv4", "ports": [{"port": 80}],
        "endpoints": vec![json!({"addresses": ["192.0.2.1"]}); ENDPOINTS / 200],
    });
    let services = Held {
        objects: vec![Arc::new(from_value(service).unwrap())],
        overflow: None,
    };
    let slices = Held {
        objects: vec![Arc::new(from_value(slice).unwrap())],
        overflow: None,
    };
    let table = table(&[many]);
    let backends = || table.tenants["b"].backends.values();
    backend::update_all(backends(), &services, &slices, &Default::default(), 1);
    assert!(backends().next().unwrap().endpoints().is_ok());
    assert!(matches!(
        backends().next_back().unwrap().endpoints(),
        Err(BackendError::Quota(_))
    ));
}
