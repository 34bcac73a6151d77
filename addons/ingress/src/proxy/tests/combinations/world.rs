//! A cluster with one protected site, and random changes to everything around it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;
use rand::prelude::*;
use serde_json::{Value, from_value, json};

use crate::gateway::objects::{Cluster, Kind};
use crate::gateway::tests::{Fixture, gateway, listener, parent};
use crate::ingress::Table;
use crate::ingress::compile::Compiler;
use crate::ingress::tenant::TenantCompiler;
use crate::ingress::tests::{annotated, config_map, ingress, objects, summary, with_annotations, with_tls};
use crate::routing::configuration::Configuration;
use crate::routing::hosts::rule_hosts;
use crate::routing::ownership::SHARE_ANNOTATION;
use crate::routing::proxy_ports::ProxyPorts;
use crate::routing::quota::Held;

type Annotations = &'static [(&'static str, &'static str)];

pub const HOST: &str = "a.x.test";

pub const OWNER: &str = "own";
/// The protected Ingress, and the protected HTTPRoute.
pub const SITE: &str = "own/site";
const CANARY: &str = "own/canary";
const NAMESPACES: [&str; 3] = [OWNER, "guest", "other"];
/// Each namespace has all. The owner's `app` and `canary` are protected, and its `check` is the authenticator.
const SERVICES: [&str; 4] = ["app", "canary", "check", "open"];
const HOSTS: [&str; 7] = [HOST, HOST, HOST, HOST, "*.x.test", "b.test", ""];
pub const GATEWAYS: [&str; 3] = ["edge/main", "own/main", "other/main"];
const PATH_TYPES: [&str; 3] = ["Prefix", "ImplementationSpecific", "Exact"];
const PATHS: [&str; 7] = [
    "/",
    "/admin",
    "/admin/x",
    "/(.*)",
    "/check",
    "/check/auth",
    "/.well-known/acme-challenge/t",
];
const USER: (&str, &str) = ("auth-response-headers", "X-User");
const PROTECTIONS: &[Annotations] = &[
    &[("auth-type", "basic"), ("auth-secret", "users")],
    &[("auth-url", "http://check.own.svc/"), USER],
    &[("auth-url", "https://$host/check/auth"), USER],
    &[
        ("auth-url", "http://check.own.svc/"),
        ("auth-tls-secret", "ca"),
        USER,
    ],
    &[("auth-tls-secret", "ca"), ("auth-tls-match-cn", "CN=boss")],
    &[("allowlist-source-range", "192.0.2.1")],
    &[("denylist-source-range", "203.0.113.0/24")],
    &[("configuration-snippet", "deny all;")],
];
const FEATURES: Annotations = &[
    (SHARE_ANNOTATION, "guest"),
    (SHARE_ANNOTATION, "*"),
    ("use-regex", "true"),
    ("rewrite-target", "/v2$uri"),
    ("enable-cors", "true"),
    ("affinity", "cookie"),
    ("upstream-hash-by", "$request_uri"),
    ("upstream-vhost", "b.test"),
    ("backend-protocol", "GRPC"),
    ("ssl-redirect", "false"),
    ("app-root", "/admin"),
    ("from-to-www-redirect", "true"),
    ("limit-connections", "1"),
    ("x-forwarded-prefix", "/p"),
    ("acme", "true"),
    ("satisfy", "any"),
    ("server-alias", HOST),
    ("enable-global-auth", "false"),
    ("canary-weight", "100"),
    ("canary-by-header", "X-Canary"),
];
const SETTINGS: Annotations = &[
    ("compatibility", "ingress-nginx"),
    ("trusted-proxies", "198.51.100.1"),
    ("hostless-namespaces", "other"),
    ("acme-solver-namespaces", "other"),
    ("denylist-source-range", "198.51.100.9"),
    ("use-regex", "true"),
];

pub fn pick<T: Copy>(random: &mut StdRng, items: &[T]) -> T {
    *items.choose(random).unwrap()
}

/// Each item with the given probability.
pub fn some<T: Copy>(random: &mut StdRng, items: &[T], probability: f64) -> Vec<T> {
    items
        .iter()
        .copied()
        .filter(|_| random.random_bool(probability))
        .collect()
}

/// The namespace and Service that an endpoint belongs to.
pub fn service_at(endpoint: SocketAddr) -> (&'static str, &'static str) {
    let index = usize::from(endpoint.port() - 1);
    (
        NAMESPACES[index / SERVICES.len()],
        SERVICES[index % SERVICES.len()],
    )
}

fn rule(name: &str, host: &str, (path, path_type): (&str, &str), service: &str) -> Value {
    let mut object = ingress(name, host, &[path]);
    let rule = &mut object["spec"]["rules"][0]["http"]["paths"][0];
    rule["pathType"] = path_type.into();
    rule["backend"]["service"]["name"] = service.into();
    object
}

#[derive(Default)]
pub struct World {
    /// The protected path and its type.
    pub path: (&'static str, &'static str),
    protection: Annotations,
    pub ingresses: BTreeMap<String, Arc<Ingress>>,
    /// The spec of each HTTPRoute.
    pub routes: BTreeMap<String, Value>,
    pub settings: Value,
    pub gateways: Fixture,
    configuration: Arc<Configuration>,
    tenants: [TenantCompiler; 3],
    compiler: Compiler,
}

impl World {
    pub fn new(random: &mut StdRng) -> Self {
        let mut world = Self {
            path: match random.random_bool(0.3) {
                true => ("/", "Prefix"),
                false => ("/admin", pick(random, &PATH_TYPES)),
            },
            protection: pick(random, PROTECTIONS),
            gateways: Fixture::new(),
            ..Self::default()
        };
        world.add_services();
        world.add_gateways();
        world.configure(random);
        world.apply(random, rule("own/login", HOST, ("/check", "Prefix"), "check"));
        world.write_site(random);
        world.write_protected_route(random);
        world
    }

    fn add_services(&mut self) {
        let all = NAMESPACES
            .iter()
            .flat_map(|namespace| SERVICES.map(|name| Key::new(namespace, name)));
        for (key, port) in all.zip(1..) {
            self.gateways.add_service(key, ([192, 0, 2, 100], port).into());
        }
    }

    fn add_gateways(&mut self) {
        let fixture = &mut self.gateways;
        for name in &GATEWAYS[1..] {
            fixture.apply(Kind::Gateway, name, &gateway(&[listener(80, "", "Same")]));
        }
        fixture.open_ports();
    }

    pub fn uses(&self, annotation: &str) -> bool {
        self.protection.iter().any(|(name, _)| *name == annotation)
    }

    /// Whether another Ingress of the owner has the host and path of the canary.
    pub fn canary_has_primary(&self) -> bool {
        let place = |ingress: &Ingress| {
            let rule = ingress.spec.as_ref()?.rules.as_ref()?.first()?;
            Some((
                ingress.metadata.namespace.clone(),
                rule.host.clone(),
                rule.http.as_ref()?.paths[0].path.clone(),
            ))
        };
        let canary = self.ingresses.get(CANARY).and_then(|canary| place(canary));
        self.ingresses
            .iter()
            .any(|(name, other)| name != CANARY && place(other) == canary)
    }

    pub fn names_ca(&self, ingress: &str) -> bool {
        let annotations = self
            .ingresses
            .get(ingress)
            .and_then(|one| one.metadata.annotations.as_ref());
        annotations.is_some_and(|all| all.keys().any(|key| key.ends_with("/auth-tls-secret")))
    }

    pub fn opens_another_host(&self) -> bool {
        let own = self
            .ingresses
            .iter()
            .filter(|(name, _)| name.starts_with(OWNER) && *name != CANARY);
        own.flat_map(|(_, ingress)| rule_hosts(ingress))
            .any(|host| host != HOST)
    }

    /// Makes one change that does not open the protected path, apart from deleting the site.
    pub fn change(&mut self, random: &mut StdRng) {
        match random.random_range(0..18) {
            0..2 => self.write_site(random),
            2..4 => {
                let paths = [self.path, (pick(random, &PATHS[..3]), pick(random, &PATH_TYPES))];
                let path = pick(random, &paths);
                let canary = rule(CANARY, pick(random, &HOSTS), path, "canary");
                let canary = annotated(canary, "canary", pick(random, &["true", "1", "yes"]));
                self.apply_with_features(random, canary);
            }
            4..10 => self.write_neighbour(random),
            10..12 | 16 => self.write_route(random),
            17 => self.write_protected_route(random),
            12 => self.configure(random),
            13 => {
                let namespace = pick(random, &NAMESPACES[1..]);
                self.ingresses.retain(|name, _| !name.starts_with(namespace));
                for (name, _) in self.routes.extract_if(.., |name, _| name.starts_with(namespace)) {
                    self.gateways.delete(Kind::HttpRoute, &name);
                }
            }
            _ => {
                let name = self
                    .ingresses
                    .keys()
                    .filter(|name| *name != "own/login")
                    .choose(random)
                    .cloned();
                self.ingresses.remove(&name.unwrap_or_default());
            }
        }
    }

    fn configure(&mut self, random: &mut StdRng) {
        self.settings = Value::from_iter(some(random, SETTINGS, 0.2));
        let map = config_map("settings", self.settings.clone());
        self.configuration = Arc::new(Configuration::read(&map, &objects(&[]).classes));
    }

    fn write_site(&mut self, random: &mut StdRng) {
        self.apply_with_features(
            random,
            with_annotations(rule(SITE, HOST, self.path, "app"), self.protection),
        );
    }

    /// The owner's lead to the protected backend too, but from less specific hosts or paths.
    fn write_neighbour(&mut self, random: &mut StdRng) {
        let (namespace, host) = (pick(random, &NAMESPACES), pick(random, &HOSTS));
        let path = match (namespace, host, self.path.0) {
            (OWNER, HOST, "/") => "/public",
            (OWNER, HOST, _) => pick(random, &["/", "/", "/ad", "/public"]),
            _ => pick(random, &PATHS),
        };
        let name = format!("{namespace}/{}", random.random_range(0..3));
        let mut object = rule(&name, host, (path, pick(random, &PATH_TYPES)), "app");
        if random.random_bool(0.2) {
            object["spec"]["defaultBackend"] = json!({"service": {"name": "app", "port": {"number": 80}}});
        }
        if random.random_bool(0.2) {
            object = with_annotations(object, pick(random, PROTECTIONS));
        }
        let hostile = [
            ("canary", "true"),
            ("ssl-passthrough", "true"),
            ("auth-tls-verify-client", "optional_no_ca"),
            ("auth-url", "http://app.own.svc/admin"),
            ("auth-url", "https://$host/admin"),
        ];
        let hostile = some(random, &hostile, if namespace == OWNER { 0.0 } else { 0.1 });
        self.apply_with_features(random, with_annotations(object, &hostile));
    }

    /// The site on the Gateways, with an open route to the same backend for all other requests.
    fn write_protected_route(&mut self, random: &mut StdRng) {
        let [app, canary] =
            ["app", "canary"].map(|name| json!({"kind": "Service", "name": name, "port": 80}));
        let parents = [GATEWAYS[0], GATEWAYS[1]].map(|name| parent("Gateway", name));
        let (kind, path) = match self.path {
            _ if random.random_bool(0.1) => ("RegularExpression", "/admin(?!x)"),
            (path, "Exact") => ("Exact", path),
            (_, "ImplementationSpecific") => ("RegularExpression", "/admin.*"),
            (path, _) => ("PathPrefix", path),
        };
        let filters = [
            json!({"type": "CORS", "cors": {"allowOrigins": ["*"]}}),
            json!({"type": "RequestMirror", "requestMirror": {"backendRef": canary}}),
            json!({"type": "URLRewrite", "urlRewrite": {"hostname": "b.test"}}),
        ];
        let (filters, matches) = (
            some(random, &filters.each_ref(), 0.3),
            json!([{"path": {"type": kind, "value": path}}]),
        );
        let rule = json!({"matches": matches, "filters": filters, "backendRefs": [app]});
        let site = json!({"parentRefs": parents, "hostnames": [HOST], "rules": [rule]});
        let rest = json!({"parentRefs": parents, "rules": [{"backendRefs": [app]}]});
        for (name, spec) in [(SITE, site), ("own/rest", rest)] {
            self.gateways.apply(Kind::HttpRoute, name, &spec);
            self.routes.insert(name.to_owned(), spec);
        }
        let features = [
            ("share-hosts-with", "*"),
            ("satisfy", "any"),
            ("limit-connections", "1"),
            ("use-regex", "true"),
        ];
        let annotations = [self.protection, &some(random, &features, 0.3)].concat();
        self.gateways.annotate(Kind::HttpRoute, SITE, &annotations);
    }

    /// Other namespaces name the protected backend without a grant. The owner admits one client address to it.
    fn write_route(&mut self, random: &mut StdRng) {
        let namespace = pick(random, &NAMESPACES);
        let targets = [(OWNER, "app"), (namespace, "open")];
        let targets = [pick(random, &targets), pick(random, &targets)];
        let [backend, mirror] = targets.map(|(namespace, name)| {
            json!({"group": "", "kind": "Service", "namespace": namespace, "name": name, "port": 80, "weight": 1})
        });
        let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": mirror}});
        let mut rule = json!({"backendRefs": [backend], "filters": [mirror]});
        if namespace == OWNER && targets.contains(&(OWNER, "app")) {
            rule["matches"] =
                json!([{"headers": [{"type": "Exact", "name": "X-Real-IP", "value": "192.0.2.1"}]}]);
        }
        let (parent, hosts) = (
            parent("Gateway", pick(random, &GATEWAYS)),
            some(random, &[HOST, "b.test"], 0.5),
        );
        let spec = json!({"parentRefs": [parent], "hostnames": hosts, "rules": [rule]});
        let name = format!("{namespace}/{}", random.random_range(0..2));
        self.gateways.apply(Kind::HttpRoute, &name, &spec);
        let borrowed: Annotations = &[("auth-url", "http://app.own.svc/admin")];
        let choices: [Annotations; 3] = [
            &[],
            pick(random, PROTECTIONS),
            if namespace == OWNER { &[] } else { borrowed },
        ];
        self.gateways
            .annotate(Kind::HttpRoute, &name, pick(random, &choices));
        self.routes.insert(name, spec);
    }

    fn apply_with_features(&mut self, random: &mut StdRng, object: Value) {
        let mut object = with_annotations(object, &some(random, FEATURES, 0.15));
        if random.random_bool(0.3) {
            object = with_tls(object, pick(random, &[HOST, "*.x.test", "b.test"]));
        }
        self.apply(random, object);
    }

    fn apply(&mut self, random: &mut StdRng, mut object: Value) {
        object["metadata"]["creationTimestamp"] =
            format!("{}-01-01T00:00:00Z", random.random_range(2000..2030)).into();
        object["metadata"]["uid"] = random.next_u64().to_string().into();
        let object: Ingress = from_value(object).unwrap();
        self.ingresses
            .insert(Key::of(&object).to_string(), Arc::new(object));
    }

    /// Compiles what has changed, as a running proxy does.
    pub fn compile(&mut self) -> Table {
        let tenants = NAMESPACES
            .into_iter()
            .zip(&mut self.tenants)
            .map(|(namespace, compiler)| {
                let own = self
                    .ingresses
                    .iter()
                    .filter(|(name, _)| name.starts_with(namespace));
                let held = Held {
                    objects: own.map(|(_, object)| object.clone()).collect(),
                    overflow: None,
                };
                if compiler.compile(held, &self.configuration) {
                    let cluster = &self.gateways.cluster;
                    compiler.resolve(
                        &cluster.services(namespace),
                        &cluster.slices(namespace),
                        &ProxyPorts::default(),
                        1,
                    );
                }
                (namespace.to_owned(), compiler.tenant.clone())
            });
        self.compiler.compile(
            &self.configuration,
            tenants.collect(),
            vec![summary(json!({HOST: OWNER}))],
        )
    }
}
