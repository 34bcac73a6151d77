//! Compares incrementally updated tables with full compiles, and checks what they reuse.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use rand::prelude::*;
use serde_json::{Value, from_value, json};

use super::compile::Compiler;
use super::tenant::{TenantCompiler, Tenants};
use super::tests::{annotated, config_map, ingress, lookup, objects, summary, with_tls};
use super::*;
use crate::limits::namespace::{EXPRESSIONS, PATHS};
use crate::routing::configuration::Configuration;
use crate::routing::ownership::SHARE_ANNOTATION;
use crate::routing::quota::{Exceeded, Held, Overflow};
use crate::routing::{Route, hosts};

const NAMESPACES: [&str; 3] = ["a", "b", "c"];
const HOSTS: [&str; 11] = [
    "*.d.test",
    "x.d.test",
    "y.d.test",
    "z.d.test",
    "",
    "d.test",
    "*.x.d.test",
    "w.x.d.test",
    "dd.test",
    "other.example",
    "*.test",
];
const CHALLENGE: &str = "/.well-known/acme-challenge/token";
const ANNOTATIONS: [(&str, &str); 12] = [
    ("server-alias", "y.d.test"),
    (SHARE_ANNOTATION, "*"),
    (SHARE_ANNOTATION, "b"),
    ("canary", "true"),
    ("use-regex", "true"),
    ("app-root", "/app"),
    ("ssl-passthrough", "true"),
    ("auth-tls-secret", "ca"),
    ("auth-url", "http://login.a.svc"),
    ("server-snippet", "deny all;"),
    ("proxy-buffering", "on"),
    ("kubernetes.io/ingress.class", "other"),
];

#[derive(Default)]
struct Cluster {
    ingresses: BTreeMap<Key, Arc<Ingress>>,
    /// By namespace: whether the Ingresses that are not in memory restrict access.
    overflows: BTreeMap<&'static str, bool>,
    newest_omitted: Vec<Arc<Ingress>>,
    record: BTreeMap<String, Arc<ConfigMap>>,
    configuration: Arc<Configuration>,
}

#[derive(Default)]
struct Compilers(Compiler, [TenantCompiler; 3]);

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self::default();
        cluster.configure(json!({}));
        cluster
    }

    fn configure(&mut self, settings: Value) {
        self.configuration = Arc::new(Configuration::read(
            &config_map("settings", settings),
            &objects(&[]).classes,
        ));
    }

    fn put(&mut self, ingress: Value) {
        let ingress: Ingress = from_value(ingress).unwrap();
        self.ingresses.insert(Key::of(&ingress), Arc::new(ingress));
    }

    fn exceed_limit(&mut self, key: &Key) {
        if let Some(ingress) = self.ingresses.get_mut(key) {
            Arc::make_mut(ingress).spec.as_mut().unwrap().tls = Some(vec![Default::default(); PATHS + 1]);
        }
    }

    fn record_owners(&mut self, table: &Table) {
        let named = table.owners.iter().filter(|(_, owner)| owner.is_named);
        let owners = named.map(|(host, owner)| (record::key(host), owner.namespace.clone()));
        self.record
            .insert(record::SUMMARY.into(), summary(owners.collect()));
    }

    fn compile(&self, compilers: &mut Compilers) -> Table {
        let mut tenants = Tenants::new();
        for (name, compiler) in NAMESPACES.into_iter().zip(&mut compilers.1) {
            let objects = Vec::from_iter(
                self.ingresses
                    .values()
                    .filter(|one| hosts::namespace(one) == name)
                    .cloned(),
            );
            let overflow = self.overflows.get(name).map(|&restricts_access| Overflow {
                exceeded: Exceeded::new(1, "bytes"),
                oldest: Arc::new(from_value(ingress(&format!("{name}/omitted"), "", &[])).unwrap()),
                newest: self.newest_omitted.clone(),
                restricts_access,
            });
            let exists = !objects.is_empty() || overflow.is_some();
            compiler.compile(Held { objects, overflow }, &self.configuration);
            tenants.extend(exists.then(|| (name.to_owned(), compiler.tenant.clone())));
        }
        compilers.0.compile(
            &self.configuration,
            tenants,
            self.record.values().cloned().collect(),
        )
    }

    fn change(&mut self, random: &mut StdRng, hosts: &[&str], table: &Table) {
        let (namespace, name) = (pick(random, &NAMESPACES), pick(random, &["1", "2", "3"]));
        let (key, own_record) = (Key::new(namespace, name), format!("hosts.{namespace}"));
        match random.random_range(0..40) {
            0..16 => self.put(random_ingress(random, &key, hosts)),
            16..24 => _ = self.ingresses.remove(&key),
            24..28 => self.record_owners(table),
            28..32 => {
                let named = hosts.choose_multiple(random, 2).filter(|host| !host.is_empty());
                let map = config_map(&own_record, named.map(|host| (record::key(host), "")).collect());
                self.record.insert(own_record, map);
            }
            32..35 => _ = self.record.remove(pick(random, &[&own_record, record::SUMMARY])),
            35 => _ = self.overflows.insert(namespace, random.random()),
            36 | 37 => self.overflows.clear(),
            38 => self.exceed_limit(&key),
            _ => {
                let settings = [
                    (
                        "reserved-domains",
                        pick(random, &["d.test=a;x.d.test=b", "y.d.test=c", "="]),
                    ),
                    ("hostless-namespaces", "a"),
                    ("acme-solver-namespaces", "b,c"),
                    ("default-ssl-certificate", "a/default"),
                ];
                self.configure(settings.into_iter().filter(|_| random.random()).collect());
            }
        }
    }
}

fn pick<'a>(random: &mut StdRng, choices: &[&'a str]) -> &'a str {
    choices.choose(random).unwrap()
}

fn random_ingress(random: &mut StdRng, key: &Key, hosts: &[&str]) -> Value {
    let mut made = ingress(&key.to_string(), "", &[]);
    let rules = (0..*[0, 1, 1, 1, 2].choose(random).unwrap()).map(|_| {
        let path = pick(random, &["/", "/", "/a", "=/a", "/b.*", "/(", CHALLENGE]);
        ingress("/", pick(random, hosts), &[path])["spec"]["rules"][0].take()
    });
    made["spec"]["rules"] = rules.collect();
    if random.random_ratio(1, 6) {
        made["spec"]["defaultBackend"] = json!({"service": {"name": "login", "port": {"number": 80}}});
    }
    if random.random_ratio(1, 3) {
        let hosts = Vec::from_iter(hosts.choose(random).filter(|_| random.random_ratio(3, 4)));
        made["spec"]["tls"] = json!([{"hosts": hosts, "secretName": pick(random, &["one", "two", ""])}]);
    }
    made["metadata"]["uid"] = random.random::<u64>().to_string().into();
    made["metadata"]["generation"] = random.random_range(1..3).into();
    made["metadata"]["creationTimestamp"] =
        format!("{}-01-01T00:00:00Z", random.random_range(2000..2006)).into();
    let annotations = ANNOTATIONS.into_iter().filter(|_| random.random_ratio(1, 9));
    annotations.fold(made, |made, (name, value)| annotated(made, name, value))
}

fn describe_routes(routes: &[Arc<Route>]) -> Vec<String> {
    let describe = |route: &Arc<Route>| {
        let backends = route.action.targets.iter().map(|target| target.backend.as_ref());
        let services = Vec::from_iter(backends.map(|backend| backend.map(|backend| &backend.service)));
        let rule = (&route.source.metadata().uid, route.matcher.precedence());
        format!(
            "{rule:?} {services:?} {} {}",
            route.blocked, route.redirect_to_https
        )
    };
    routes.iter().map(describe).collect()
}

/// What the proxy and the controller can read from a table.
fn describe(table: &Table) -> BTreeSet<String> {
    let mut lines = BTreeSet::from([format!("TLS options {}", table.has_tls_options)]);
    lines.insert(format!("hostless {:?}", describe_routes(&table.hostless)));
    for (host, site) in &table.sites {
        let passthrough = site.passthrough.clone().filter(|_| table.has_tls_options);
        let routes = [&site.routes, passthrough.as_slice()].map(describe_routes);
        let options = (
            &site.fallback,
            &site.alias_of,
            &site.app_root,
            &site.client_auth,
            site.asks_for_certificate,
        );
        lines.insert(format!("site {host} {routes:?} {options:?}"));
    }
    for host in HOSTS.map(|host| host.replace('*', "unlisted")) {
        let may_serve = NAMESPACES.map(|name| table.unlisted.may_serve(&table.settings, name, &host));
        let secrets = Vec::from_iter(table.secrets_for(&host));
        lines.insert(format!("host {host} {may_serve:?} {secrets:?}"));
    }
    for (host, routes) in &table.challenges {
        lines.insert(format!("challenges {host} {:?}", describe_routes(routes)));
    }
    let awaited = table.awaited();
    for (host, owner) in &table.owners {
        let state = (owner.is_named, owner.is_served, awaited.get(host.as_str()));
        lines.insert(format!("owner {host} {} {state:?}", owner.namespace));
    }
    for (rank, used) in table.certificate_uses().iter().enumerate() {
        lines.insert(format!(
            "certificate {rank} {:?} {} {}",
            used.ingress.metadata.uid, used.host, used.secret
        ));
    }
    for (ingress, backend) in table.backend_uses() {
        let mut updated = table.tenants[&backend.service.namespace].backends.values();
        assert!(updated.any(|other| Arc::ptr_eq(backend, other)));
        lines.insert(format!("backend {:?} {}", ingress.metadata.uid, backend.service));
    }
    lines.extend(
        table
            .authenticator_errors()
            .map(|(ingress, error)| format!("{} {error}", Key::of(ingress))),
    );
    lines.extend(
        table
            .warnings()
            .map(|note| format!("{:?} {} {}", note.object.uid, note.reason, note.message)),
    );
    lines
}

fn rebuilt_sites(before: &Table, after: &Table) -> String {
    let is_reused = |host: &str| {
        before
            .site(host)
            .is_some_and(|site| std::ptr::eq(site, &after.sites[host]))
    };
    let mut rebuilt = Vec::from_iter(after.sites.keys().filter(|host| !is_reused(host)).cloned());
    rebuilt.sort();
    rebuilt.join(" ")
}

#[test]
fn updated_table_equals_a_full_compile_after_random_changes() {
    for seed in 0..100 {
        let random = &mut StdRng::seed_from_u64(seed);
        let hosts = &HOSTS[..random.random_range(3..=HOSTS.len())];
        let (mut cluster, mut compilers, mut full) = (Cluster::new(), Compilers::default(), Table::default());
        for step in 0..100 {
            for _ in 0..random.random_range(1..3) {
                cluster.change(random, hosts, &full);
            }
            full = cluster.compile(&mut Compilers(Compiler::after(&full), Default::default()));
            let (expected, found) = (describe(&full), describe(&cluster.compile(&mut compilers)));
            assert!(
                found == expected,
                "seed {seed}, step {step}: missing {:#?}, surplus {:#?}",
                &expected - &found,
                &found - &expected
            );
        }
    }
}

#[test]
fn change_leaves_other_sites_and_the_previous_table_untouched() {
    let (mut cluster, mut compilers) = (Cluster::new(), Compilers::default());
    let wildcard = annotated(ingress("a/wild", "*.d.test", &["/"]), SHARE_ANNOTATION, "b");
    cluster.put(wildcard.clone());
    for (key, host) in [
        ("a/x", "x.d.test"),
        ("b/y", "y.d.test"),
        ("a/one", "one.test"),
        ("a/two", "two.test"),
    ] {
        cluster.put(ingress(key, host, &["/"]));
    }
    let secured = |key, host| with_tls(ingress(key, host, &["/"]), "*.d.test");
    for (change, expected) in [
        (ingress("a/one", "one.test", &["/new"]), "one.test"),
        (ingress("c/new", "new.test", &["/new"]), "new.test"),
        (ingress("a/x", "x.d.test", &["/new"]), "*.d.test x.d.test"),
        (ingress("b/y", "y.d.test", &["/new"]), "*.d.test y.d.test"),
        (with_tls(wildcard, "*.d.test"), "*.d.test x.d.test y.d.test"),
        (secured("a/x", "x.d.test"), "*.d.test x.d.test y.d.test"),
        (secured("a/z", "z.d.test"), "*.d.test z.d.test"),
    ] {
        cluster.record_owners(&cluster.compile(&mut compilers));
        let before = cluster.compile(&mut compilers);
        let description = describe(&before);
        cluster.put(change);
        cluster.record_owners(&cluster.compile(&mut compilers));
        let after = cluster.compile(&mut compilers);
        assert_eq!(rebuilt_sites(&before, &after), expected);
        let parsed = after
            .admitted()
            .filter(|one| !before.admitted().any(|old| std::ptr::eq(*one, old)));
        assert_eq!(parsed.count(), 1);
        assert_eq!(describe(&before), description);
    }
}

/// The sites that `change` rebuilds in a namespace that has two, and more Ingresses than fit in memory.
fn rebuilt_over_limit(change: impl FnOnce(&mut Cluster)) -> String {
    let (mut cluster, mut compilers) = (Cluster::new(), Compilers::default());
    cluster.put(ingress("a/one", "one.test", &["/"]));
    cluster.put(ingress("a/two", "two.test", &["/"]));
    cluster.overflows.insert("a", false);
    cluster.record_owners(&cluster.compile(&mut compilers));
    let before = cluster.compile(&mut compilers);
    change(&mut cluster);
    rebuilt_sites(&before, &cluster.compile(&mut compilers))
}

#[test]
fn refused_ingress_rebuilds_only_its_hosts() {
    let rebuilt = rebuilt_over_limit(|cluster| {
        cluster.put(ingress("a/refused", "two.test", &["/more"]));
        cluster.exceed_limit(&Key::new("a", "refused"));
    });
    assert_eq!(rebuilt, "two.test");
}

#[test]
fn omitted_ingress_rebuilds_hosts_only_if_it_restricts_access() {
    let omitted = Arc::new(from_value(ingress("a/newest", "", &[])).unwrap());
    assert_eq!(
        rebuilt_over_limit(|cluster| cluster.newest_omitted.push(omitted)),
        ""
    );
    assert_eq!(
        rebuilt_over_limit(|cluster| _ = cluster.overflows.insert("a", true)),
        "one.test two.test"
    );
}

#[test]
fn unchanged_ingress_follows_the_room_for_expressions() {
    let (mut cluster, mut compilers) = (Cluster::new(), Compilers::default());
    cluster.put(annotated(
        ingress("a/second", "b.test", &["/b.*"]),
        "use-regex",
        "true",
    ));
    for (count, expected) in [(1, "a /b.*"), (EXPRESSIONS, "503"), (EXPRESSIONS - 1, "a /b.*")] {
        let paths = Vec::from_iter((0..count).map(|number| format!("/{number}.")));
        let first = ingress(
            "a/first",
            "a.test",
            &Vec::from_iter(paths.iter().map(String::as_str)),
        );
        cluster.put(annotated(first, "use-regex", "true"));
        assert_eq!(lookup(&cluster.compile(&mut compilers), "b.test", "/b"), expected);
    }
}
