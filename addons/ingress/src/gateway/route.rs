//! Compiles one route of any kind, without regard to its parents or to the state of its backends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keelson_client::Key;
use keelson_machinery::time::parse_std_duration;

use super::annotations::Annotations;
use super::filters;
use super::matches::{Match, MatchCompiler, Precedence};
use super::objects::{Kind, Object};
use super::problem::Problem;
use super::references::require_kind;
use super::spec::{self, Reference};
use crate::limits::gateway::{RETRIES_MAX, RETRY_BACKOFF_DEFAULT, TIMEOUT_MAX};
use crate::limits::{READ_TIMEOUT_DEFAULT, TUNNEL_IDLE_TIMEOUT};
use crate::routing::Route;
use crate::routing::action::{Action, Retry, Target};
use crate::routing::backend::{Backend, BackendError, Port};
use crate::routing::options::login::Authenticator;
use crate::routing::ownership::Guests;

/// The kind of the route is part of it, because a ReferenceGrant is for one kind.
pub type ServiceId = (Kind, Key, u16, Role);
pub type Services = BTreeMap<ServiceId, Arc<Backend>>;

/// What a route uses a Service for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Backend,
    /// A mirror or an authenticator. It gets a further request, which would multiply in a loop.
    Auxiliary,
}

/// What is read of a route before it counts against the limits.
#[derive(Clone)]
pub struct Outline {
    pub kind: Kind,
    pub object: Arc<Object>,
    pub parents: Box<[Reference]>,
    pub hostnames: Box<[String]>,
    pub guests: Option<Guests>,
    pub matches: usize,
    pub backends: usize,
}

#[derive(Clone)]
pub struct CompiledRoute {
    pub annotations: Annotations,
    pub outline: Outline,
    pub rules: Vec<(Precedence, Arc<Route>)>,
    pub services: Vec<(ServiceId, Arc<Backend>)>,
    pub expressions: Vec<(String, bool)>,
    /// No parent accepts the route.
    pub refusal: Option<Problem>,
    /// The first of the rules that are invalid, if others are valid.
    pub dropped: Option<Problem>,
    pub has_session_persistence: bool,
    invalid_reference: Option<Problem>,
}

impl Outline {
    pub fn read(kind: Kind, object: &Arc<Object>) -> Self {
        let spec: spec::Route = object.spec.parse();
        let backends = |rule: &spec::Rule| {
            let filters = rule
                .backend_refs
                .iter()
                .flat_map(|backend| &backend.filters)
                .chain(&rule.filters);
            rule.backend_refs.len() + filters.filter(|filter| filter.r#type == "RequestMirror").count()
        };
        Self {
            kind,
            object: object.clone(),
            guests: object.guests(),
            matches: spec.rules.iter().map(|rule| rule.matches.len().max(1)).sum(),
            backends: spec.rules.iter().map(backends).sum(),
            parents: spec.parent_refs.into(),
            hostnames: spec.hostnames.into(),
        }
    }
}

impl CompiledRoute {
    pub fn without_rules(outline: Outline, refusal: Option<Problem>) -> Self {
        Self {
            outline,
            rules: Vec::new(),
            annotations: Annotations::default(),
            services: Vec::new(),
            expressions: Vec::new(),
            refusal,
            dropped: None,
            has_session_persistence: false,
            invalid_reference: None,
        }
    }

    /// Adds the route's backends to `services`. New ones have no endpoints yet.
    pub fn compile(outline: Outline, mut matches: MatchCompiler, services: &mut Services) -> Self {
        let rules = outline.object.spec.parse::<spec::Route>().rules;
        let mut route = Self::without_rules(outline, None);
        route.annotations = Annotations::read(route.outline.kind, &route.outline.object);
        // A route that restricts access stays in place, so that its requests reach no other.
        let mut has_valid_rule = route.outline.object.has_restriction();
        for (index, rule) in rules.iter().enumerate() {
            route.has_session_persistence |= rule.session_persistence.is_some();
            match route.add_rule(rule, &mut matches, services) {
                Ok(()) => has_valid_rule = true,
                Err(problem) => {
                    let message = format_args!("Dropped Rule {index}: {problem}");
                    route.dropped.get_or_insert(Problem::new(problem.reason, message));
                }
            }
        }
        route.refusal = route.dropped.take_if(|_| !has_valid_rule);
        route.expressions = matches.used;
        route.rules.shrink_to_fit();
        route.services.shrink_to_fit();
        route
    }

    /// The requests of a rule with an unusable filter fail, so that they do not reach a rule without that filter.
    fn add_rule(
        &mut self,
        rule: &spec::Rule,
        compiler: &mut MatchCompiler,
        services: &mut Services,
    ) -> Result<(), Problem> {
        let (kind, any) = (self.outline.kind, [spec::Match::default()]);
        let specs = if rule.matches.is_empty() {
            &any[..]
        } else {
            &rule.matches
        };
        let (matches, action) = match specs.iter().map(|spec| compiler.compile(kind, spec)).collect() {
            Ok(matches) => (matches, self.action(rule, services)),
            Err(problem) if self.outline.object.has_restriction() => {
                (vec![Match::stand_in(kind)], Err(problem))
            }
            Err(problem) => return Err(problem),
        };
        let (action, outcome) = match action {
            Ok(action) => (action, Ok(())),
            Err(problem) if problem.reason == "InvalidKind" => {
                self.invalid_reference.get_or_insert(problem);
                (Action::default(), Ok(()))
            }
            Err(problem) => (Action::default(), Err(problem)),
        };
        let mut options = self.annotations.options.clone();
        let idle = if kind == Kind::HttpRoute {
            READ_TIMEOUT_DEFAULT
        } else {
            TUNNEL_IDLE_TIMEOUT
        };
        let per_attempt = action.retry.as_ref().and_then(|retry| retry.timeout);
        let read_timeout = action.timeout.or(per_attempt).unwrap_or(idle);
        if read_timeout != options.read_timeout {
            Arc::make_mut(&mut options).read_timeout = read_timeout;
        }
        let action = Arc::new(action);
        for one in matches {
            let route = Route {
                matcher: one.path,
                conditions: (!one.conditions.is_empty()).then(|| Arc::new(one.conditions)),
                action: action.clone(),
                blocked: options.block.is_some(),
                ..Route::new(self.outline.object.clone(), options.clone())
            };
            self.rules.push((one.precedence, Arc::new(route)));
        }
        outcome
    }

    fn action(&mut self, rule: &spec::Rule, services: &mut Services) -> Result<Action, Problem> {
        let mut targets = Vec::with_capacity(rule.backend_refs.len());
        for backend in &rule.backend_refs {
            targets.push(Target {
                weight: backend.weight.unwrap_or(1),
                backend: self.service(&backend.reference, Role::Backend, services),
                canary: None,
                filters: filters::compile(&backend.filters, |mirror| {
                    self.service(mirror, Role::Auxiliary, services)
                })?,
            });
        }
        let whole = rule.timeouts.request.as_deref().map(timeout).transpose()?;
        let mut each = rule
            .timeouts
            .backend_request
            .as_deref()
            .map(timeout)
            .transpose()?;
        Ok(Action {
            filters: filters::compile(&rule.filters, |mirror| {
                self.service(mirror, Role::Auxiliary, services)
            })?,
            targets,
            retry: rule
                .retry
                .as_ref()
                .map(|spec| retry(spec, each.take()))
                .transpose()?,
            timeout: whole.into_iter().chain(each).min(),
            authenticator: self.authenticator(services),
            ..Action::default()
        })
    }

    /// Like a backend, one in another namespace needs a ReferenceGrant.
    fn authenticator(&mut self, services: &mut Services) -> Option<Arc<Backend>> {
        let url = self.annotations.options.login.url.as_ref()?;
        let Authenticator::Service(key) = &url.server else {
            return None;
        };
        let reference = Reference {
            kind: "Service".to_owned(),
            namespace: Some(key.namespace.clone()),
            name: key.name.clone(),
            port: Some(url.port),
            ..Reference::default()
        };
        self.service(&reference, Role::Auxiliary, services)
    }

    /// The same route, denying every request.
    pub fn closed(&self) -> Self {
        let mut closed = self.clone();
        closed
            .rules
            .iter_mut()
            .for_each(|(_, rule)| *rule = rule.closed());
        let message =
            "Requests get 403 because a route that restricts access is beyond the namespace's limits";
        closed
            .annotations
            .problems
            .push(("AccessBlocked", message.to_owned()));
        closed
    }

    fn service(
        &mut self,
        reference: &Reference,
        role: Role,
        services: &mut Services,
    ) -> Option<Arc<Backend>> {
        if let Err(problem) = require_kind(reference, "Service", "InvalidKind") {
            self.invalid_reference.get_or_insert(problem);
            return None;
        }
        let id = (
            self.outline.kind,
            reference.key(self.outline.object.namespace()),
            reference.port.unwrap_or_default(),
            role,
        );
        let service = services
            .entry(id.clone())
            .or_insert_with_key(|(kind, key, port, _)| {
                let mut backend = Backend::new(key.clone(), Port::Number((*port).into()));
                if *kind == Kind::UdpRoute {
                    backend.transport = "UDP";
                }
                backend.may_be_proxy =
                    role == Role::Backend && matches!(kind, Kind::HttpRoute | Kind::GrpcRoute);
                Arc::new(backend)
            });
        self.services.push((id, service.clone()));
        Some(service.clone())
    }

    /// The first reference that does not resolve at present.
    pub fn unresolved(&self) -> Option<Problem> {
        let of_service = |(_, service): &(_, Arc<Backend>)| {
            let error = service.endpoints().err()?;
            let reason = match error {
                BackendError::NoEndpoints => return None,
                BackendError::NoService | BackendError::NoPort(..) => "BackendNotFound",
                BackendError::NotPermitted | BackendError::Loop => "RefNotPermitted",
                BackendError::ExternalName => "InvalidKind",
                BackendError::Quota(_) => "LimitExceeded",
            };
            Some(Problem::new(
                reason,
                format_args!("Service {} {error}", service.service),
            ))
        };
        self.invalid_reference
            .clone()
            .or_else(|| self.services.iter().find_map(of_service))
    }
}

fn timeout(text: &str) -> Result<Duration, Problem> {
    match parse_std_duration(text) {
        Ok(Duration::ZERO) => Ok(TIMEOUT_MAX),
        Ok(timeout) => Ok(timeout.min(TIMEOUT_MAX)),
        Err(_) => Err(Problem::unsupported("timeout", text)),
    }
}

fn retry(spec: &spec::Retry, timeout: Option<Duration>) -> Result<Box<Retry>, Problem> {
    let parse = |text| parse_std_duration(text).map_err(|_| Problem::unsupported("backoff", text));
    let backoff = spec.backoff.as_deref().map(parse).transpose()?;
    Ok(Box::new(Retry {
        codes: spec.codes.clone(),
        attempts: spec.attempts.unwrap_or(1).clamp(0, RETRIES_MAX) as usize,
        backoff: backoff.unwrap_or(RETRY_BACKOFF_DEFAULT).min(TIMEOUT_MAX),
        timeout,
    }))
}
