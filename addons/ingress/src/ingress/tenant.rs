//! Compiles one namespace's Ingresses as far as that is possible without the others.
//!
//! Everything costly happens here: limits, annotations, expressions and endpoints. A table only assigns hosts and sorts rules.
//! An unchanged Ingress is only counted against the limits again.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressRule};
use keelson_client::Key;
use keelson_controller::Note;
use kube::ResourceExt;

use super::{actions, admission};
use crate::limits::PUBLIC_HOSTS_MAX;
use crate::routing::ACME_CHALLENGES;
use crate::routing::action::Action;
use crate::routing::backend::{self, Backend, BackendError, Port};
use crate::routing::configuration::Configuration;
use crate::routing::expression::{Expression, ExpressionError, Expressions, literal_prefix};
use crate::routing::hosts::{has_hostless_part, named_hosts, namespace, rule_hosts, wildcards};
use crate::routing::options::Options;
use crate::routing::options::login::Authenticator;
use crate::routing::ownership::{Guests, SHARE_ANNOTATION};
use crate::routing::path::{Matcher, is_challenge};
use crate::routing::protection::restricts_access;
use crate::routing::proxy_ports::ProxyPorts;
use crate::routing::quota::{Exceeded, Held, Overflow};
use crate::routing::reading::{Reading, needs_compiling};
use crate::routing::settings::Settings;
use crate::routing::warnings::Warnings;

/// On a Service: the namespaces, or `*`, that may name it in `auth-url`.
pub const AUTHENTICATOR_ANNOTATION: &str = "ingress.keelson.io/share-authenticator-with";

/// By namespace.
pub type Tenants = BTreeMap<String, Arc<Tenant>>;

/// The compiled Ingresses of one namespace.
#[derive(Default)]
pub struct Tenant {
    /// Oldest first.
    pub admitted: Vec<Arc<Admitted>>,
    /// By Service name.
    pub backends: BTreeMap<(String, Port), Arc<Backend>>,
    /// The Services of other namespaces that `auth-url` names, with their ports.
    pub authenticators: BTreeMap<(Key, u16), Arc<Backend>>,
    /// By Service: some hosts under which it is open to every client.
    pub public_hosts: HashMap<String, Vec<String>>,
    /// About the Ingresses that are not admitted.
    warnings: Warnings,
    /// The hosts that refused Ingresses name, each with the oldest of them.
    refused_hosts: HashMap<String, Arc<Ingress>>,
    /// The hosts of refused Ingresses that restrict access. The empty one stands for rules without a host.
    restricted_hosts: HashSet<String>,
    overflow: Option<Overflow<Ingress>>,
}

pub struct Admitted {
    pub ingress: Arc<Ingress>,
    pub options: Arc<Options>,
    /// The paths of each rule, in the order of the spec.
    pub rules: Vec<Vec<Path>>,
    pub default_action: Arc<Action>,
    /// The namespaces, or `*`, that may also use its hosts.
    pub guests: Option<Guests>,
    /// It only answers ACME challenges, in a namespace that may do so for any host.
    pub is_solver: bool,
    /// Each with the name of its Secret.
    pub(super) wildcards: Vec<(String, Option<String>)>,
    trace: Trace,
}

/// What compiling an Ingress reported, and what it took from its namespace.
#[derive(Default)]
struct Trace {
    warnings: Warnings,
    /// With their errors, which also depend on the room that older Ingresses leave.
    expressions: Vec<(String, Option<ExpressionError>)>,
    backends: Vec<(String, Port)>,
}

pub struct Path {
    pub matcher: Matcher,
    pub reading: Arc<Reading>,
    pub action: Arc<Action>,
}

impl Tenant {
    /// The Ingresses that decide what wildcards mean for the hosts below them. Others only repeat an older one, as many do
    /// to use the same certificate.
    pub(super) fn wildcard_sources(&self) -> Vec<Arc<Admitted>> {
        let mut seen = HashSet::new();
        let naming = self
            .admitted
            .iter()
            .filter(|one| !one.is_solver && !one.wildcards.is_empty());
        naming
            .filter(|&one| seen.insert((&one.wildcards, one.ingress.annotations().get(SHARE_ANNOTATION))))
            .cloned()
            .collect()
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &Note> {
        let of_admitted = self.admitted.iter().flat_map(|one| &one.trace.warnings.notes);
        self.warnings.notes.iter().chain(of_admitted)
    }

    /// What the Ingresses that the cache does not hold mean for every host of the namespace.
    pub(super) fn overflow_effect(&self) -> Option<(&Ingress, bool)> {
        let overflow = self.overflow.as_ref()?;
        Some((&overflow.oldest, overflow.restricts_access))
    }

    /// The hosts of the refusals that `other` does not have.
    pub(super) fn refusals_beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a String> {
        let refused = self.refused_hosts.iter().filter_map(|(host, ingress)| {
            let is_shared = other
                .refused_hosts
                .get(host)
                .is_some_and(|other| Arc::ptr_eq(ingress, other));
            (!is_shared).then_some(host)
        });
        refused.chain(self.restricted_hosts.difference(&other.restricted_hosts))
    }

    /// An Ingress that is not served, and that may name `host`. Those that the cache does not hold may name any.
    pub fn refused_with(&self, host: &str) -> Option<&Arc<Ingress>> {
        let unknown = self.overflow.as_ref().map(|overflow| &overflow.oldest);
        self.refused_hosts.get(host).or(unknown)
    }

    /// Requests meant for a restricted Ingress that is not served must not reach its namespace's other rules.
    pub fn closes(&self, host: &str) -> bool {
        self.restricted_hosts.contains(host) || self.overflow.as_ref().is_some_and(|all| all.restricts_access)
    }

    pub(crate) fn authenticator_namespaces(&self) -> BTreeSet<&str> {
        self.authenticators
            .keys()
            .map(|(service, _)| service.namespace.as_str())
            .collect()
    }

    /// Closes the authenticators in `target` that its `services` do not share with `own`, and returns the others.
    pub(crate) fn admit_authenticators(
        &self,
        own: &str,
        target: &str,
        services: &Held<Service>,
    ) -> Vec<&Arc<Backend>> {
        let named = self
            .authenticators
            .values()
            .filter(|backend| backend.service.namespace == target);
        let (shared, private): (Vec<_>, Vec<_>) = named.partition(|backend| {
            let list = services
                .get(&backend.service.name)
                .and_then(|service| service.annotations().get(AUTHENTICATOR_ANNOTATION));
            list.is_some_and(|list| Guests::parse(list).contains(own))
        });
        private
            .into_iter()
            .for_each(|backend| backend.fail(BackendError::NotPermitted));
        shared
    }

    pub fn has_refusals(&self) -> bool {
        self.overflow.is_some() || !self.refused_hosts.is_empty() || !self.restricted_hosts.is_empty()
    }

    fn refuse(&mut self, ingress: &Arc<Ingress>, exceeded: Exceeded) {
        for host in named_hosts(ingress) {
            self.refused_hosts
                .entry(host.to_owned())
                .or_insert_with(|| ingress.clone());
        }
        let mut effect = "";
        if restricts_access(ingress) {
            effect = ". Its hosts answer 403, because it restricts access";
            self.restricted_hosts
                .extend(rule_hosts(ingress).map(str::to_owned));
            // Without rules, its default backend is for any host.
            self.restricted_hosts
                .extend(has_hostless_part(ingress).then(String::new));
        }
        let message = format_args!("The Ingress is ignored: {exceeded}{effect}");
        self.warnings.add(ingress, "LimitExceeded", message);
    }

    fn report_overflow(&mut self) {
        let Some(overflow) = &self.overflow else { return };
        let effect = match overflow.restricts_access {
            true => ". All hosts of the namespace answer 403, because an ignored Ingress restricts access",
            false => "",
        };
        for ingress in [&overflow.oldest].into_iter().chain(&overflow.newest) {
            let message = format_args!(
                "This Ingress and all newer ones are ignored: {}{effect}",
                overflow.exceeded
            );
            self.warnings.add(ingress, "LimitExceeded", message);
        }
    }
}

/// Compiles the successive versions of one namespace.
#[derive(Default)]
pub struct TenantCompiler {
    pub tenant: Arc<Tenant>,
    expressions: Expressions,
    /// What `tenant` was compiled from.
    source: Option<(Arc<Configuration>, Vec<Arc<Ingress>>)>,
}

impl TenantCompiler {
    /// Returns false if nothing but the status of Ingresses has changed. New backends have no endpoints yet.
    pub fn compile(&mut self, held: Held<Ingress>, configuration: &Arc<Configuration>) -> bool {
        let source = self
            .source
            .as_ref()
            .filter(|(before, _)| Arc::ptr_eq(before, configuration));
        let is_same = source.is_some_and(|(_, ingresses)| {
            self.tenant.overflow == held.overflow
                && ingresses.len() == held.objects.len()
                && ingresses
                    .iter()
                    .zip(&held.objects)
                    .all(|(a, b)| has_same_rules(a, b))
        });
        if is_same {
            return false;
        }
        let reusable = self.tenant.admitted.iter().filter(|_| source.is_some());
        let reusable: HashMap<_, _> = reusable.map(|one| (&one.ingress.metadata.name, one)).collect();
        self.source = Some((configuration.clone(), held.objects.clone()));
        let mut builder = Builder {
            tenant: Tenant {
                overflow: held.overflow,
                ..Tenant::default()
            },
            previous: &self.tenant,
            trace: Trace::default(),
            expressions: &mut self.expressions,
            settings: &configuration.settings,
        };
        let selected = configuration.select(held.objects, &mut builder.tenant.warnings.notes);
        let admission = admission::admit(&selected, &configuration.settings);
        builder.tenant.report_overflow();
        for (ingress, exceeded) in &admission.refused {
            builder.tenant.refuse(ingress, *exceeded);
        }
        for ingress in admission.admitted {
            let before = reusable.get(&ingress.metadata.name).copied();
            builder.add(ingress, before);
        }
        self.tenant = Arc::new(builder.tenant);
        self.expressions.forget_unused();
        true
    }

    pub fn resolve(
        &self,
        services: &Held<Service>,
        slices: &Held<EndpointSlice>,
        proxy: &ProxyPorts,
        limit_factor: usize,
    ) {
        backend::update_all(
            self.tenant.backends.values(),
            services,
            slices,
            proxy,
            limit_factor,
        );
    }
}

fn has_same_rules(a: &Arc<Ingress>, b: &Arc<Ingress>) -> bool {
    Arc::ptr_eq(a, b)
        || a.metadata.uid == b.metadata.uid
            && a.metadata.generation == b.metadata.generation
            && a.annotations() == b.annotations()
            && a.spec == b.spec
}

struct Builder<'a> {
    tenant: Tenant,
    previous: &'a Tenant,
    /// Of the Ingress that is being compiled.
    trace: Trace,
    expressions: &'a mut Expressions,
    settings: &'a Settings,
}

impl Builder<'_> {
    fn add(&mut self, ingress: Arc<Ingress>, before: Option<&Arc<Admitted>>) {
        let admitted = match before {
            Some(before) if has_same_rules(&before.ingress, &ingress) && self.replay(before) => {
                before.clone()
            }
            _ => Arc::new(self.compile(ingress)),
        };
        if admitted.options.is_public() {
            self.record_public_hosts(&admitted.ingress, &admitted.rules);
        }
        if let Some(url) = &admitted.options.login.url
            && let Authenticator::Service(service) = &url.server
            && service.namespace != namespace(&admitted.ingress)
        {
            let key = (service.clone(), url.port);
            let backend = self
                .previous
                .authenticators
                .get(&key)
                .cloned()
                .unwrap_or_else(|| {
                    let new = Backend::new(service.clone(), Port::Number(url.port.into()));
                    new.fail(BackendError::NotPermitted);
                    Arc::new(new)
                });
            self.tenant.authenticators.insert(key, backend);
        }
        self.tenant.admitted.push(admitted);
    }

    /// Takes the same backends and expressions again. Returns false if an expression has gained or lost its room.
    fn replay(&mut self, Admitted { ingress, trace, .. }: &Admitted) -> bool {
        let factor = self.settings.limit_factor(namespace(ingress));
        let mut expressions = trace.expressions.iter();
        let is_same = expressions.all(|(text, error)| self.expressions.get(text, factor).err() == *error);
        if is_same {
            let backends = trace
                .backends
                .iter()
                .map(|key| (key.clone(), self.previous.backends[key].clone()));
            self.tenant.backends.extend(backends);
        }
        is_same
    }

    fn expression(&mut self, ingress: &Ingress, text: &str) -> Result<Arc<Expression>, ExpressionError> {
        let compiled = self
            .expressions
            .get(text, self.settings.limit_factor(namespace(ingress)));
        self.trace
            .expressions
            .push((text.to_owned(), compiled.clone().err()));
        compiled
    }

    fn compile(&mut self, ingress: Arc<Ingress>) -> Admitted {
        let options = Arc::new(self.options(&ingress));
        let (is_solver, spec) = (is_solver(&ingress, self.settings), ingress.spec.as_ref());
        let mut rules: Vec<Vec<Path>> = Vec::new();
        for rule in spec.iter().flat_map(|spec| spec.rules.iter().flatten()) {
            let paths = rule.http.iter().flat_map(|http| &http.paths);
            rules.push(
                paths
                    .map(|path| self.path(&ingress, &options, path, is_solver))
                    .collect(),
            );
        }
        let default_backend = spec.and_then(|spec| self.backend(&ingress, spec.default_backend.as_ref()?));
        let guests = ingress.annotations().get(SHARE_ANNOTATION);
        Admitted {
            wildcards: wildcards(&ingress),
            guests: guests.map(|list| Guests::parse(list)),
            default_action: actions::translate(&options, None, default_backend),
            ingress,
            options,
            rules,
            is_solver,
            trace: std::mem::take(&mut self.trace),
        }
    }

    fn record_public_hosts(&mut self, ingress: &Ingress, rules: &[Vec<Path>]) {
        for (host, paths) in rule_hosts(ingress).zip(rules) {
            for backend in paths.iter().filter_map(|path| path.action.backend()) {
                let hosts = self
                    .tenant
                    .public_hosts
                    .entry(backend.service.name.clone())
                    .or_default();
                if hosts.len() < PUBLIC_HOSTS_MAX && !hosts.iter().any(|known| known == host) {
                    hosts.push(host.to_owned());
                }
            }
        }
    }

    fn options(&mut self, ingress: &Ingress) -> Options {
        let mut options = self
            .settings
            .defaults
            .clone()
            .annotated(ingress, &mut self.trace.warnings.notes);
        let own = namespace(ingress);
        if let Err(error) = options.compile_patterns(|text| self.expression(ingress, text)) {
            let message = format_args!("The expression in an annotation matches nothing: {error}");
            self.trace.warnings.add(ingress, "AnnotationIgnored", message);
        }
        if let Some(url) = &options.login.url
            && let Authenticator::Service(service) = &url.server
            && service.namespace == own
        {
            self.service_backend(ingress, &service.name, Port::Number(url.port.into()));
        }
        options
    }

    fn path(
        &mut self,
        ingress: &Ingress,
        options: &Options,
        rule: &HTTPIngressPath,
        is_solver: bool,
    ) -> Path {
        let path = rule.path.as_deref().unwrap_or("/");
        let matcher = match rule.path_type.as_str() {
            kind if kind == "Exact" || is_solver => Ok(Matcher::exact(path)),
            // cert-manager adds such a rule to an Ingress, whatever its annotations.
            _ if is_challenge(path.as_bytes()) => Ok(Matcher::prefix(path)),
            _ if (options.use_regex || options.rewrite.is_some()) && !options.canary.enabled => {
                self.expression(ingress, path).map(Matcher::Regex)
            }
            "Prefix" => Ok(Matcher::prefix(path)),
            _ => Ok(Matcher::prefix(path.strip_suffix("/*").unwrap_or(path))),
        };
        let (matcher, backend) = match matcher {
            Ok(matcher) => (matcher, self.backend(ingress, &rule.backend)),
            Err(error) => (self.stand_in(ingress, path, &error), None),
        };
        let is_widened = options.like_nginx || options.block.is_some() || !options.is_public();
        let reading = match &matcher {
            Matcher::Regex(expression) => Reading::of_expression(expression),
            _ if is_widened && needs_compiling(path) => {
                let compiled = self.expression(ingress, path).ok();
                let stand_in =
                    || restricts_access(ingress).then(|| Expression::literal(path, certain_prefix(path)));
                Reading::new(path, &rule.path_type, compiled.or_else(stand_in))
            }
            _ => Reading::new(path, &rule.path_type, None),
        };
        Path {
            matcher,
            reading: Arc::new(reading),
            action: actions::translate(options, (!is_solver).then_some(path), backend),
        }
    }

    /// Keeps the requests meant for an unusable expression from reaching a less restricted rule.
    fn stand_in(&mut self, ingress: &Ingress, path: &str, error: &ExpressionError) -> Matcher {
        let literal = certain_prefix(path);
        let warnings = &mut self.trace.warnings;
        match error {
            ExpressionError::Quota(_) => warnings.add(
                ingress,
                "LimitExceeded",
                format_args!("Some paths get 503: {error}"),
            ),
            _ => warnings.add(
                ingress,
                "InvalidPath",
                format_args!("Requests for {literal} get 503: {error}"),
            ),
        }
        let rank = if restricts_access(ingress) { path } else { literal };
        Matcher::Regex(Expression::literal(rank, literal))
    }

    fn backend(&mut self, ingress: &Ingress, backend: &IngressBackend) -> Option<Arc<Backend>> {
        let Some(service) = &backend.service else {
            let message = "Resource backends are not supported";
            self.trace.warnings.add(ingress, "BackendUnavailable", message);
            return None;
        };
        let port = service.port.clone().unwrap_or_default();
        let port = match port.name.filter(|name| !name.is_empty()) {
            Some(name) => Port::Name(name),
            None => Port::Number(port.number.unwrap_or_default()),
        };
        Some(self.service_backend(ingress, &service.name, port))
    }

    /// A backend outlives a version, so that the table in use gets its new endpoints too.
    fn service_backend(&mut self, ingress: &Ingress, service: &str, port: Port) -> Arc<Backend> {
        self.trace.backends.push((service.to_owned(), port.clone()));
        let entry = self.tenant.backends.entry((service.to_owned(), port));
        let backend = entry.or_insert_with_key(|key| {
            let service = Key::new(namespace(ingress), &key.0);
            let kept = self.previous.backends.get(key).cloned();
            kept.unwrap_or_else(|| Arc::new(Backend::new(service, key.1.clone())))
        });
        backend.clone()
    }
}

/// What the paths that an expression matches start with.
fn certain_prefix(path: &str) -> &str {
    let mut literal = literal_prefix(path);
    if path[literal.len()..].starts_with(['?', '*', '{']) {
        // The last character is optional.
        literal = &literal[..literal.floor_char_boundary(literal.len().saturating_sub(1))];
    }
    literal
}

fn is_solver(ingress: &Ingress, settings: &Settings) -> bool {
    let only_challenges = |rule: &IngressRule| {
        let mut paths = rule.http.iter().flat_map(|http| &http.paths);
        let token = |path: &String| {
            path.strip_prefix(ACME_CHALLENGES)
                .is_some_and(|token| !token.is_empty())
        };
        rule.http.is_some() && paths.all(|rule| rule.path.as_ref().is_some_and(token))
    };
    let spec = ingress.spec.as_ref();
    settings.solver_namespaces.contains(namespace(ingress))
        && !has_hostless_part(ingress)
        && spec.is_some_and(|spec| spec.tls.is_none() && spec.rules.iter().flatten().all(only_challenges))
}
