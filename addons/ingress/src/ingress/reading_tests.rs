//! Paths that ingress-nginx or a backend reads differently.

use serde_json::{Value, json};

use super::tests::{Objects, annotated, compile, config_map, ingress, lookup, objects, table, warnings};

fn rule(name: &str, path: &str, kind: &str) -> Value {
    let mut rule = ingress(name, "a.test", &[path]);
    rule["spec"]["rules"][0]["http"]["paths"][0]["pathType"] = kind.into();
    rule
}

fn with_login(ingress: Value) -> Value {
    annotated(ingress, "auth-url", "https://login.test")
}

fn root(use_regex: &str) -> Value {
    annotated(rule("n/web", "/", "Prefix"), "use-regex", use_regex)
}

/// A path, its type, `use-regex` of another Ingress, a request that ingress-nginx matches, and one that it does not.
const WIDER: [[&str; 5]; 5] = [
    [
        "/admin/.*",
        "ImplementationSpecific",
        "true",
        "/admin/x",
        "/admin",
    ],
    ["/secret", "Prefix", "true", "/SECRET", "/secre"],
    ["/secret", "Exact", "true", "/Secrets/x", "/x/secret"],
    [
        "/admin",
        "ImplementationSpecific",
        "false",
        "/admin.php",
        "/Admin",
    ],
    ["/a.b", "ImplementationSpecific", "false", "/a.bc", "/axb"],
];

#[test]
fn protected_rule_covers_what_it_does_in_ingress_nginx() {
    for [path, kind, use_regex, inside, outside] in WIDER {
        let open = table(&[root(use_regex), rule("n/admin", path, kind)]);
        assert_eq!(lookup(&open, "a.test", inside), "n /");
        let table = table(&[root(use_regex), with_login(rule("n/admin", path, kind))]);
        assert_eq!(lookup(&table, "a.test", inside), format!("n {path}"));
        assert_eq!(lookup(&table, "a.test", outside), "n /");
        assert_eq!(warnings(&table), ["admin PathWidened"]);
    }
}

#[test]
fn compatibility_setting_widens_open_rules_too() {
    for [path, kind, use_regex, inside, outside] in WIDER {
        let table = compile(Objects {
            settings: config_map("settings", json!({"compatibility": "ingress-nginx"})),
            ..objects(&[root(use_regex), rule("n/admin", path, kind)])
        });
        assert_eq!(lookup(&table, "a.test", inside), format!("n {path}"));
        assert_eq!(lookup(&table, "a.test", outside), "n /");
        assert!(warnings(&table).is_empty());
    }
}

#[test]
fn parameters_and_backslashes_do_not_avoid_a_protected_rule() {
    let table = table(&[
        root("false"),
        with_login(rule("n/admin", "/a/b", "Prefix")),
        rule("n/open", "/a/b/open", "Prefix"),
    ]);
    for path in ["/a/b;x/c", "/a;x/b", "/;x/a/b", "/a\\b", "/a/b%5Cc", "/a;x\\y/b"] {
        assert_eq!(lookup(&table, "a.test", path), "n /a/b", "{path}");
    }
    assert_eq!(lookup(&table, "a.test", "/a/bc;x"), "n /");
    assert_eq!(lookup(&table, "a.test", "/a/b/open/c;x"), "n /a/b/open");
    assert!(warnings(&table).is_empty());
}

#[test]
fn wider_reading_removes_no_protection() {
    let hooks = annotated(
        rule("n/hooks", "/hook", "ImplementationSpecific"),
        "denylist-source-range",
        "192.0.2.1",
    );
    for (hooks, expected) in [(with_login(hooks.clone()), "n /hook"), (hooks, "403")] {
        assert_eq!(
            lookup(&table(&[with_login(root("false")), hooks]), "a.test", "/hooks"),
            expected
        );
    }
}
