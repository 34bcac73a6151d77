//! Compiles the rules and certificates of some hosts, once their owners are decided.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use keelson_client::Key;

use super::actions;
use super::claims::Ownership;
use super::index::Scope;
use super::table::{CertificateUse, Owner, Report, Site, Table};
use super::tenant::{Admitted, Path};
use crate::limits::{COMPARED_RULES_MAX, SPARE_SECRETS_MAX};
use crate::routing::election::NOBODY;
use crate::routing::hosts::{aliases, namespace, rule_hosts, tls_hosts, wildcard_for};
use crate::routing::options::Options;
use crate::routing::options::tls::Verify;
use crate::routing::ownership::Conflict;
use crate::routing::path::{Matcher, is_challenge};
use crate::routing::protection::{Block, restrictions};
use crate::routing::reading::ExpressionUse;
use crate::routing::route::Route;

/// The entries of a table for the hosts of one scope.
#[derive(Default)]
pub(super) struct Part {
    pub sites: HashMap<String, Site>,
    pub hostless: Vec<Arc<Route>>,
    pub challenges: HashMap<String, Vec<Arc<Route>>>,
    pub certificates: HashMap<String, Option<Key>>,
    pub owners: HashMap<String, Owner>,
    pub reports: HashMap<String, Report>,
}

impl Part {
    fn report(&mut self, host: &str) -> &mut Report {
        self.reports.entry(host.to_owned()).or_default()
    }
}

pub(super) struct Builder<'a> {
    /// Has the current settings and tenants, and the previous hosts.
    table: &'a Table,
    scope: &'a Scope,
    part: Part,
    ownership: Ownership<'a>,
    secure_hosts: BTreeSet<&'a str>,
    /// Hosts with their owners. The empty host stands for a namespace's rules without a host.
    blocked_hosts: BTreeSet<(&'a str, &'a str)>,
    /// The certificates of wildcards that a namespace does not own, by namespace and wildcard. They serve its own hosts.
    private_wildcards: HashMap<(&'a str, String), CertificateUse>,
    /// By host: the namespaces whose paths there are expressions.
    expression_users: HashMap<&'a str, BTreeSet<&'a str>>,
    /// The protected rules that cover more than their path, each with its host and that path.
    widened: Vec<(&'a Ingress, &'a str, &'a str, Route)>,
}

impl<'a> Builder<'a> {
    pub fn new(table: &'a Table, scope: &'a Scope, ownership: Ownership<'a>) -> Self {
        let tenants = &table.tenants;
        let namespaces = scope.contains("").then(|| tenants.keys()).into_iter().flatten();
        let hostless = namespaces.map(|namespace| ("", namespace.as_str()));
        let hosts = ownership
            .election
            .winners
            .iter()
            .map(|(&host, &owner)| (host, owner));
        let is_closed =
            |(host, owner): &(&str, &str)| tenants.get(*owner).is_some_and(|tenant| tenant.closes(host));
        Self {
            blocked_hosts: hosts.chain(hostless).filter(is_closed).collect(),
            table,
            scope,
            part: Part::default(),
            ownership,
            secure_hosts: BTreeSet::new(),
            private_wildcards: HashMap::new(),
            expression_users: HashMap::new(),
            widened: Vec::new(),
        }
    }

    fn warn(&mut self, host: &str, ingress: &Ingress, reason: &'static str, message: impl Display) {
        self.part.report(host).warnings.add(ingress, reason, message);
    }

    fn owns(&self, ingress: &Ingress, host: &str) -> bool {
        self.ownership.election.winners.get(host) == Some(&namespace(ingress))
    }

    /// The wildcard that covers `host`, if `namespace` may use it.
    fn own_wildcard(&self, host: &str, namespace: &str) -> Option<String> {
        wildcard_for(host).filter(|wildcard| self.ownership.admits(wildcard, namespace))
    }

    fn may_use(&mut self, ingress: &'a Ingress, host: &'a str) -> bool {
        let claimant = namespace(ingress);
        let Some(conflict) = self.ownership.election.conflict(host, claimant) else {
            return true;
        };
        let mut remark = "";
        if let Conflict::Owned { pattern, owner } = &conflict {
            match self.ownership.named_by(pattern, owner) {
                Some(owning) if pattern == host => {
                    let message = format_args!("Namespace {claimant} waits for host {host} to be released");
                    self.warn(host, owning, "HostClaimed", message);
                }
                None if owner != NOBODY => remark = " until its hold ends",
                _ => {}
            }
        }
        self.warn(
            host,
            ingress,
            "HostConflict",
            format_args!("Host {host} is ignored: {conflict}{remark}"),
        );
        false
    }

    /// Records what applies to whole hosts: certificates and restrictions.
    pub fn add_hosts(&mut self, ingress: &'a Arc<Ingress>, options: &Options) {
        let namespace = namespace(ingress);
        for host in rule_hosts(ingress) {
            if options.block == Some(Block::Hosts) && self.owns(ingress, host) {
                self.blocked_hosts.insert((host, namespace));
            }
        }
        for rule in ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten()) {
            let (host, mut paths) = (
                rule.host.as_deref().unwrap_or_default(),
                rule.http.iter().flat_map(|http| &http.paths),
            );
            let rewrites = options
                .rewrite
                .as_ref()
                .is_some_and(|to| paths.any(|one| one.path.as_ref() != Some(&to.text)));
            if (options.use_regex || rewrites)
                && !options.canary.enabled
                && self.ownership.election.conflict(host, namespace).is_none()
            {
                self.expression_users.entry(host).or_default().insert(namespace);
            }
        }
        for (host, secret) in tls_hosts(ingress) {
            if !self.scope.contains(host) {
                continue;
            }
            if self.owns(ingress, host) {
                self.secure_hosts.insert(host);
            }
            let may_use = self.may_use(ingress, host);
            let Some(secret) = secret else { continue };
            let wanted = CertificateUse {
                ingress: ingress.clone(),
                host: host.to_owned(),
                secret: Key::new(namespace, secret),
            };
            if may_use {
                self.add_certificate(wanted);
            } else if host.starts_with('*') {
                self.private_wildcards
                    .entry((namespace, host.to_owned()))
                    .or_insert(wanted);
            }
        }
    }

    fn add_certificate(&mut self, wanted: CertificateUse) {
        let CertificateUse {
            ingress,
            host,
            secret,
        } = &wanted;
        let (settings, name) = (&self.table.settings, &secret.name);
        if host.is_empty()
            && !self
                .table
                .unlisted
                .may_set_certificate(settings, &secret.namespace)
        {
            let message = format_args!(
                "Secret {name} is ignored for unlisted hosts: name a host, or have an administrator set \
                 default-ssl-certificate or hostless-namespaces"
            );
            return self.warn(host, ingress, "CertificateConflict", message);
        }
        let entitled = match host.as_str() {
            "" => settings.default_certificate.is_none(),
            host => self.owns(ingress, host),
        };
        let chosen = self.part.certificates.entry(host.clone()).or_default();
        if entitled && chosen.get_or_insert_with(|| secret.clone()) == secret {
            self.part.report(host).certificate_uses.push(wanted);
        } else {
            let message =
                format_args!("Secret {name} is ignored: the certificate for host {host:?} is set elsewhere");
            self.warn(host, ingress, "CertificateConflict", message);
        }
    }

    /// A host without a certificate gets its wildcard's, unless that belongs to an unrelated namespace.
    pub fn inherit_certificates(&mut self) {
        for (&host, &owner) in &self.ownership.election.winners {
            let shared = self.own_wildcard(host, owner);
            let mut inherited = shared.and_then(|wildcard| self.part.certificates.get(&wildcard)?.clone());
            let certificate = self.part.certificates.entry(host.to_owned()).or_default();
            if certificate.is_some() {
                continue;
            }
            let private =
                wildcard_for(host).and_then(|wildcard| self.private_wildcards.get(&(owner, wildcard)));
            if let Some(private) = private {
                inherited = Some(private.secret.clone());
                let report = self.part.reports.entry(host.to_owned()).or_default();
                report.inherits_certificate = true;
                report.certificate_uses.push(CertificateUse {
                    ingress: private.ingress.clone(),
                    host: host.to_owned(),
                    secret: private.secret.clone(),
                });
            }
            if inherited.is_some() {
                *certificate = inherited;
                self.secure_hosts.insert(host);
            }
        }
    }

    pub fn add_rules(&mut self, admitted: &'a Admitted) {
        let ingress = &admitted.ingress;
        let Some(spec) = &ingress.spec else { return };
        self.add_aliases(admitted);
        let mut hosts = BTreeSet::from([""]);
        for (rule, paths) in spec.rules.iter().flatten().zip(&admitted.rules) {
            let host = rule.host.as_deref().unwrap_or_default();
            if !self.scope.contains(host) || !self.may_use(ingress, host) {
                continue;
            }
            if hosts.insert(host) {
                self.add_site(admitted, host);
            }
            let template = self.route(admitted, host);
            let texts = rule.http.iter().flat_map(|http| &http.paths);
            for (text, path) in texts.map(|rule| rule.path.as_deref().unwrap_or("/")).zip(paths) {
                let route = with_path(&template, path);
                if admitted.options.canary.enabled {
                    self.attach_canary(ingress, host, Some(text), &route);
                } else {
                    if route.is_protected() && route.is_wider_in_nginx() && !is_challenge(text.as_bytes()) {
                        self.widened.push((ingress, host, text, route.clone()));
                    }
                    self.insert(ingress, host, format_args!("Path {text}"), route);
                }
            }
        }
        if spec.default_backend.is_some() {
            hosts.retain(|host| self.scope.contains(*host));
            for host in hosts {
                let route = Route {
                    action: admitted.default_action.clone(),
                    ..self.route(admitted, host)
                };
                if admitted.options.canary.enabled {
                    self.attach_canary(ingress, host, None, &route);
                } else {
                    self.insert(ingress, host, "The default backend", route);
                }
            }
        }
    }

    /// An alias stands for the whole first host, so that the protected rules of other Ingresses apply there too.
    fn add_aliases(&mut self, Admitted { ingress, options, .. }: &'a Admitted) {
        let target = rule_hosts(ingress).find(|host| !host.is_empty() && !options.canary.enabled);
        let Some(target) = target else { return };
        for alias in aliases(ingress) {
            if self.scope.contains(alias) && self.may_use(ingress, alias) && self.owns(ingress, alias) {
                let site = self.part.sites.entry(alias.to_owned()).or_default();
                site.alias_of.get_or_insert_with(|| target.to_owned());
            }
        }
    }

    /// Applies the options that concern a whole host. Only its owner can set them, and the first Ingress wins.
    fn add_site(&mut self, admitted: &Admitted, host: &str) {
        let (options, is_owner) = (&admitted.options, self.owns(&admitted.ingress, host));
        let site = self.part.sites.entry(host.to_owned()).or_default();
        if is_owner && !self.secure_hosts.contains(host) {
            let tls = admitted
                .ingress
                .spec
                .iter()
                .flat_map(|spec| spec.tls.iter().flatten());
            let secrets =
                tls.filter_map(|tls| Some(Key::new(namespace(&admitted.ingress), tls.secret_name.as_ref()?)));
            let room = SPARE_SECRETS_MAX - site.spare_secrets.len();
            site.spare_secrets.extend(secrets.take(room));
        }
        if options.block.is_some() {
            return;
        }
        let report = self.part.reports.entry(host.to_owned()).or_default();
        report.has_tls_options |= options.client_auth.is_set() || options.passthrough;
        site.asks_for_certificate |= options.client_auth.verify() != Verify::Off;
        site.www_redirect |= is_owner && options.www_redirect;
        if is_owner && site.app_root.is_none() {
            site.app_root.clone_from(&options.app_root);
        }
        if is_owner && options.client_auth.verify() != Verify::Off {
            site.client_auth
                .get_or_insert_with(|| options.client_auth.clone());
        }
    }

    /// Makes a canary's backend the alternative of its namespace's equal rule. It relies on that rule's protections,
    /// so it never gets a rule of its own.
    fn attach_canary(&mut self, ingress: &Ingress, host: &str, text: Option<&str>, canary: &Route) {
        let routes = match self.part.sites.get_mut(host) {
            Some(site) if !host.is_empty() => &mut site.routes,
            _ => &mut self.part.hostless,
        };
        // A canary need not repeat the annotation that makes its primary's path an expression.
        let is_prefix = matches!(canary.matcher, Matcher::Prefix(_));
        let as_expression = text
            .filter(|_| is_prefix)
            .map(|text| (1, text.len(), text.as_bytes()));
        let position = [Some(canary.matcher.precedence()), as_expression]
            .into_iter()
            .flatten()
            .find_map(|wanted| {
                let start = routes.partition_point(|other| other.matcher.precedence() > wanted);
                let mut equal = routes[start..]
                    .iter()
                    .take_while(|other| other.matcher.precedence() == wanted);
                let offset = equal.position(|other| other.namespace() == canary.namespace());
                Some(start + offset?)
            });
        let Some(primary) = position.map(|position| &mut routes[position]) else {
            let message = format_args!(
                "The canary for {host}{} is ignored: no other Ingress of the namespace has the same rule",
                text.unwrap_or_default()
            );
            return self.warn(host, ingress, "PathConflict", message);
        };
        // The primary's options apply, so the canary's own restrictions would not.
        let annotations = primary.source.metadata().annotations.as_ref();
        let is_shared = |(key, value)| annotations.and_then(|all| all.get::<String>(key)) == Some(value);
        let problem = match canary.action.backend() {
            _ if primary.action.targets.len() > 1 => "the rule already has a canary",
            _ if canary.options.block.is_some() || !restrictions(ingress).all(is_shared) => {
                "it restricts access in another way than the primary Ingress"
            }
            Some(backend) => {
                let (backend, rule) = (backend.clone(), canary.options.canary.clone());
                Arc::make_mut(primary).action = actions::with_canary(&primary.action, backend, rule);
                return;
            }
            None => return,
        };
        let message = format_args!(
            "The canary for {host}{} is ignored: {problem}",
            text.unwrap_or_default()
        );
        self.warn(host, ingress, "PathConflict", message);
    }

    /// Serves the paths of an ACME solver, whoever owns their hosts.
    pub fn add_challenges(&mut self, solver: &Admitted) {
        for (host, paths) in rule_hosts(&solver.ingress).zip(&solver.rules) {
            if !self.scope.contains(host) {
                continue;
            }
            let template = self.route(solver, host);
            for path in paths {
                let route = Arc::new(with_path(&template, path));
                self.part
                    .challenges
                    .entry(host.to_owned())
                    .or_default()
                    .push(route);
            }
        }
    }

    /// A route for every path of `host`, without a backend.
    fn route(&self, admitted: &Admitted, host: &str) -> Route {
        let Admitted { ingress, options, .. } = admitted;
        let owner = self
            .ownership
            .election
            .winners
            .get(host)
            .copied()
            .unwrap_or(namespace(ingress));
        Route {
            redirect_to_https: options.force_ssl_redirect
                || options.ssl_redirect && self.secure_hosts.contains(host),
            blocked: options.block.is_some()
                || self.blocked_hosts.contains(&(host, owner))
                || options.passthrough && !self.owns(ingress, host),
            expression_use: match self.expression_users.get(host) {
                Some(users) if users.contains(namespace(ingress)) => ExpressionUse::OwnNamespace,
                Some(_) if !host.is_empty() => ExpressionUse::OtherNamespace,
                _ => ExpressionUse::None,
            },
            ..Route::new(ingress.clone(), options.clone())
        }
    }

    /// Of equal rules the first wins. One without a host is kept behind the winner, which may not apply to every host.
    fn insert(&mut self, ingress: &Ingress, host: &str, rule: impl Display, route: Route) {
        let routes = match host {
            "" => &mut self.part.hostless,
            _ => &mut self.part.sites.entry(host.to_owned()).or_default().routes,
        };
        let precedence = route.matcher.precedence();
        let start = routes.partition_point(|other| other.matcher.precedence() > precedence);
        let end = routes.partition_point(|other| other.matcher.precedence() >= precedence);
        if start < end {
            let winner = Key::new(routes[start].namespace(), routes[start].name());
            let name = if host.is_empty() { "unlisted hosts" } else { host };
            let message = format_args!("{rule} is ignored for {name}: Ingress {winner} has the same rule");
            let report = self.part.reports.entry(host.to_owned()).or_default();
            report.warnings.add(ingress, "PathConflict", message);
        }
        // A protection still guards its namespace's other rules when a guest has taken its path.
        let is_guard = route.is_protected()
            && routes[start..end]
                .iter()
                .all(|other| other.namespace() != route.namespace());
        if start == end || host.is_empty() || is_guard {
            routes.insert(end, Arc::new(route));
        }
    }

    /// Reports the protected rules that may take requests from a less protected one.
    fn report_widened(&mut self) {
        for (ingress, host, text, route) in std::mem::take(&mut self.widened) {
            let routes = self
                .part
                .sites
                .get(host)
                .map_or(&self.part.hostless, |site| &site.routes);
            let mut shortest = routes.iter().rev().take(COMPARED_RULES_MAX);
            if !route.blocked
                && !route.options.like_nginx
                && shortest
                    .any(|other| other.namespace() == route.namespace() && !other.has_protections_of(&route))
            {
                let reach = match route.expression_use {
                    ExpressionUse::None => "every path that starts with this text",
                    _ => "what it matches as a case-insensitive expression",
                };
                let message =
                    format_args!("The protection of {host}{text} covers {reach}, as in ingress-nginx");
                self.warn(host, ingress, "PathWidened", message);
            }
        }
    }

    /// Lets a host fall back to its own namespace's rules without a host, and to no other namespace's.
    pub fn finish(mut self) -> Part {
        self.report_widened();
        for site in self.part.sites.values_mut() {
            site.has_protections = site.routes.iter().any(|route| route.is_protected());
        }
        for ((host, claimant), awaited) in self.ownership.election.refused() {
            self.part
                .report(host)
                .excluded
                .insert(claimant.to_owned(), awaited);
        }
        for (&host, &owner) in &self.ownership.election.winners {
            // A host that appears only in `spec.tls` is protected too.
            let is_blocked = self.blocked_hosts.contains(&(host, owner));
            let wildcard = self.own_wildcard(host, owner);
            if is_blocked || !wildcard.is_some_and(|wildcard| self.part.sites.contains_key(&wildcard)) {
                self.part.sites.entry(host.to_owned()).or_default();
            }
            if let Some(site) = self.part.sites.get_mut(host) {
                site.fallback = (!is_blocked).then(|| owner.to_owned());
                // The last has the shortest path.
                let passes = |route: &&Arc<Route>| route.options.passthrough && route.namespace() == owner;
                site.passthrough = site.routes.iter().rfind(passes).cloned();
            }
            self.part.report(host).holder = Some(owner.to_owned());
            if owner != NOBODY {
                let is_named = self.ownership.named_by(host, owner).is_some();
                let owner = Owner {
                    namespace: owner.to_owned(),
                    is_named,
                    is_served: is_named && !self.ownership.unserved.contains(&(host, owner)),
                };
                self.part.owners.insert(host.to_owned(), owner);
            }
        }
        self.part
    }
}

fn with_path(template: &Route, path: &Path) -> Route {
    Route {
        matcher: path.matcher.clone(),
        reading: Some(path.reading.clone()),
        action: path.action.clone(),
        ..template.clone()
    }
}
