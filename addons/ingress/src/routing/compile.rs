//! Compiles Ingresses into a routing table. A problem affects only its own rule and becomes a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressClass};
use keelson_client::Key;
use keelson_controller::Note;
use kube::ResourceExt;

use super::backend::{Backend, Port};
use super::options::{Block, Options};
use super::ownership::{Ownership, namespace, rule_hosts, tls_hosts};
use super::path::Matcher;
use super::settings::Settings;
use super::{CertificateUse, Route, Table, wildcard_for};

/// `spec.controller` of the IngressClasses that we implement.
pub const CONTROLLER: &str = "keelson.io/ingress";

#[derive(Default)]
pub struct Objects {
    pub ingresses: Vec<Arc<Ingress>>,
    pub classes: Vec<Arc<IngressClass>>,
    pub settings: Arc<ConfigMap>,
    pub recorded_owners: BTreeMap<String, String>,
}

/// The backends of the returned table have no endpoints yet.
pub fn compile(objects: Objects) -> Table {
    let mut table = Table::default();
    table.settings = Settings::read(&objects.settings, &mut table.warnings);
    let ingresses = select(objects.ingresses, &objects.classes, &mut table.warnings);
    let mut builder = Builder {
        table,
        ownership: Ownership::new(&ingresses, &objects.recorded_owners),
        secure_hosts: BTreeSet::new(),
        blocked_hosts: BTreeSet::new(),
    };
    let options: Vec<_> = ingresses
        .iter()
        .map(|ingress| builder.add_hosts(ingress))
        .collect();
    builder.inherit_certificates();
    let mut ordered: Vec<_> = ingresses.iter().zip(&options).collect();
    // Of two equal rules the first wins: a dedicated default backend, and a primary Ingress over its canary.
    ordered.sort_by_key(|(ingress, _)| {
        (
            is_true(ingress.as_ref(), "nginx.ingress.kubernetes.io/canary"),
            rule_hosts(ingress).next().is_some(),
        )
    });
    for (ingress, options) in ordered {
        builder.add_rules(ingress, options);
    }
    let table = builder.finish();
    Table { ingresses, ..table }
}

fn is_true(object: &impl ResourceExt, annotation: &str) -> bool {
    object
        .annotations()
        .get(annotation)
        .is_some_and(|value| value == "true")
}

/// Returns the Ingresses of our classes, oldest first.
fn select(
    mut ingresses: Vec<Arc<Ingress>>,
    classes: &[Arc<IngressClass>],
    warnings: &mut Vec<Note>,
) -> Vec<Arc<Ingress>> {
    let (mut ours, mut default) = (BTreeSet::new(), false);
    for class in classes.iter().map(Arc::as_ref) {
        let Some(spec) = class
            .spec
            .as_ref()
            .filter(|spec| spec.controller.as_deref() == Some(CONTROLLER))
        else {
            continue;
        };
        ours.insert(class.name_any());
        default |= is_true(class, "ingressclass.kubernetes.io/is-default-class");
        if spec.parameters.is_some() {
            warnings.push(Note::warning(
                class,
                "InvalidSetting",
                "spec.parameters is not supported; it is ignored",
            ));
        }
    }
    ingresses.retain(|ingress| {
        let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
        if let Some(name) = field.filter(|name| !classes.iter().any(|class| class.name_any() == **name)) {
            let message = format!("IngressClass {name} does not exist. To have Keelson serve it, create it with controller {CONTROLLER}");
            warnings.push(Note::warning(ingress.as_ref(), "IngressClassNotFound", message));
        }
        let class = ingress.annotations().get("kubernetes.io/ingress.class").or(field);
        class.map_or(default, |name| ours.contains(name))
    });
    ingresses.sort_by_cached_key(|ingress| (ingress.creation_timestamp(), Key::of(ingress.as_ref())));
    ingresses
}

struct Builder<'a> {
    table: Table,
    ownership: Ownership<'a>,
    secure_hosts: BTreeSet<&'a str>,
    blocked_hosts: BTreeSet<&'a str>,
}

impl<'a> Builder<'a> {
    fn warn(&mut self, ingress: &Ingress, reason: &'static str, message: impl Into<String>) {
        self.table.warnings.push(Note::warning(ingress, reason, message));
    }

    fn owns(&self, ingress: &Ingress, host: &str) -> bool {
        self.ownership.owners.get(host) == Some(&namespace(ingress))
    }

    /// The wildcard that covers `host`, if `namespace` may use it.
    fn own_wildcard(&self, host: &str, namespace: &str) -> Option<String> {
        wildcard_for(host).filter(|wildcard| self.ownership.conflict(wildcard, namespace).is_none())
    }

    fn may_use(&mut self, ingress: &Ingress, host: &str) -> bool {
        let Some((pattern, owner)) = self.ownership.conflict(host, namespace(ingress)) else {
            return true;
        };
        self.warn(
            ingress,
            "HostConflict",
            format!("Host {host} is ignored: namespace {owner} owns {pattern}"),
        );
        false
    }

    /// Records what applies to whole hosts: certificates and restrictions.
    fn add_hosts(&mut self, ingress: &'a Arc<Ingress>) -> Arc<Options> {
        let options = self
            .table
            .settings
            .defaults
            .clone()
            .annotated(ingress, &mut self.table.warnings);
        for host in rule_hosts(ingress) {
            if options.block == Some(Block::Hosts) && self.owns(ingress, host) {
                self.blocked_hosts.insert(host);
            }
        }
        for (host, secret) in tls_hosts(ingress) {
            if self.owns(ingress, host) {
                self.secure_hosts.insert(host);
            }
            if self.may_use(ingress, host)
                && let Some(secret) = secret
            {
                self.add_certificate(ingress, host, Key::new(namespace(ingress), secret));
            }
        }
        Arc::new(options)
    }

    fn add_certificate(&mut self, ingress: &Arc<Ingress>, host: &str, secret: Key) {
        let entitled = match host {
            "" => self.table.settings.default_certificate.is_none(),
            host => self.owns(ingress, host),
        };
        let chosen = self.table.certificates.entry(host.to_owned()).or_default();
        if entitled && *chosen.get_or_insert_with(|| secret.clone()) == secret {
            self.table.certificate_uses.push(CertificateUse {
                ingress: ingress.clone(),
                host: host.to_owned(),
                secret,
            });
        } else {
            let message = format!(
                "Secret {} is ignored: the certificate for host {host:?} is set elsewhere",
                secret.name
            );
            self.warn(ingress, "CertificateConflict", message);
        }
    }

    /// A host without a certificate gets its wildcard's, unless that belongs to an unrelated namespace.
    fn inherit_certificates(&mut self) {
        for (&host, owner) in &self.ownership.owners {
            let wildcard = self.own_wildcard(host, owner);
            let inherited = wildcard.and_then(|wildcard| self.table.certificates.get(&wildcard)?.clone());
            let certificate = self.table.certificates.entry(host.to_owned()).or_default();
            if certificate.is_none() && inherited.is_some() {
                *certificate = inherited;
                self.secure_hosts.insert(host);
            }
        }
    }

    fn add_rules(&mut self, ingress: &Arc<Ingress>, options: &Arc<Options>) {
        let Some(spec) = &ingress.spec else { return };
        let mut hosts = BTreeSet::from([""]);
        for rule in spec.rules.iter().flatten() {
            let host = rule.host.as_deref().unwrap_or_default();
            if !self.may_use(ingress, host) {
                continue;
            }
            hosts.insert(host);
            self.table.routes.entry(host.to_owned()).or_default();
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                self.add_path(ingress, options, host, path);
            }
        }
        let Some(backend) = &spec.default_backend else {
            return;
        };
        for host in hosts {
            let route = self.route(ingress, options, host, Matcher::Any, Some(backend));
            self.insert(host, "The default backend", route);
        }
    }

    fn add_path(
        &mut self,
        ingress: &Arc<Ingress>,
        options: &Arc<Options>,
        host: &str,
        rule: &HTTPIngressPath,
    ) {
        let path = rule.path.as_deref().unwrap_or("/");
        let matcher = match rule.path_type.as_str() {
            "Exact" => Ok(Matcher::exact(path)),
            _ if options.use_regex || options.rewrite_target.is_some() => Matcher::regex(path),
            "Prefix" => Ok(Matcher::prefix(path)),
            _ => Ok(Matcher::prefix(path.strip_suffix("/*").unwrap_or(path))),
        };
        let route = match matcher {
            Ok(matcher) => self.route(ingress, options, host, matcher, Some(&rule.backend)),
            Err(error) => {
                // Keep the requests meant for this rule from reaching a less restricted one.
                let literal = path
                    .split(|c| r"\.+*?()|[]{}^$".contains(c))
                    .next()
                    .unwrap_or_default();
                self.warn(
                    ingress,
                    "InvalidPath",
                    format!("Requests for {literal} get 503: {error}"),
                );
                let matcher = Matcher::regex(literal).unwrap_or_else(|_| Matcher::prefix(literal));
                self.route(ingress, options, host, matcher, None)
            }
        };
        self.insert(host, &format!("Path {path}"), route);
    }

    fn route(
        &mut self,
        ingress: &Arc<Ingress>,
        options: &Arc<Options>,
        host: &str,
        matcher: Matcher,
        backend: Option<&IngressBackend>,
    ) -> Route {
        Route {
            ingress: ingress.clone(),
            matcher,
            options: options.clone(),
            backend: backend.and_then(|backend| self.backend(ingress, backend)),
            redirect_to_https: options.force_ssl_redirect
                || options.ssl_redirect && self.secure_hosts.contains(host),
            blocked: options.block.is_some() || self.blocked_hosts.contains(host),
        }
    }

    fn backend(&mut self, ingress: &Ingress, backend: &IngressBackend) -> Option<Arc<Backend>> {
        let Some(service) = &backend.service else {
            self.warn(
                ingress,
                "BackendUnavailable",
                "Resource backends are not supported",
            );
            return None;
        };
        let port = service.port.clone().unwrap_or_default();
        let port = match port.name.filter(|name| !name.is_empty()) {
            Some(name) => Port::Name(name),
            None => Port::Number(port.number.unwrap_or_default()),
        };
        let entry = self
            .table
            .backends
            .entry((Key::new(namespace(ingress), &service.name), port));
        Some(
            entry
                .or_insert_with_key(|(service, port)| Arc::new(Backend::new(service.clone(), port.clone())))
                .clone(),
        )
    }

    fn insert(&mut self, host: &str, rule: &str, route: Route) {
        let routes = self.table.routes.entry(host.to_owned()).or_default();
        match routes.binary_search_by(|other| route.matcher.precedence().cmp(&other.matcher.precedence())) {
            Err(position) => routes.insert(position, Arc::new(route)),
            Ok(position) => {
                let winner = Key::of(routes[position].ingress.as_ref());
                let host = if host.is_empty() { "unlisted hosts" } else { host };
                self.warn(
                    &route.ingress,
                    "PathConflict",
                    format!("{rule} is ignored for {host}: Ingress {winner} has the same rule"),
                );
            }
        }
    }

    /// Lets a host fall back to its own namespace's rules without a host, and to no other namespace's.
    fn finish(mut self) -> Table {
        let catch_all = self.table.routes.get("").cloned().unwrap_or_default();
        for (&host, &owner) in &self.ownership.owners {
            // A host that appears only in `spec.tls` is protected too.
            if !self
                .own_wildcard(host, owner)
                .is_some_and(|wildcard| self.table.routes.contains_key(&wildcard))
            {
                self.table.routes.entry(host.to_owned()).or_default();
            }
            if let Some(routes) = self.table.routes.get_mut(host)
                && !self.blocked_hosts.contains(host)
            {
                routes.extend(
                    catch_all
                        .iter()
                        .filter(|route| namespace(&route.ingress) == owner)
                        .cloned(),
                );
            }
            self.table.owners.insert(host.to_owned(), owner.to_owned());
        }
        self.table
    }
}
