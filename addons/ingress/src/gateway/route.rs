//! Compiles one route of any kind, without regard to its parents or to the state of its backends.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use keelson_client::Key;
use keelson_machinery::time::parse_std_duration;

use super::filters;
use super::matches::{MatchCompiler, Precedence};
use super::objects::{Kind, Object};
use super::problem::Problem;
use super::references::require_kind;
use super::spec::{self, Reference};
use crate::limits::gateway::TIMEOUT_MAX;
use crate::limits::{READ_TIMEOUT_DEFAULT, TUNNEL_IDLE_TIMEOUT};
use crate::routing::Route;
use crate::routing::action::{Action, ServicePort, Target};
use crate::routing::backend::{Backend, BackendError, Port};
use crate::routing::options::Options;

/// The settings' defaults for annotations do not apply to Gateways.
static OPTIONS: LazyLock<Arc<Options>> = LazyLock::new(Arc::default);

/// The kind of the route is part of it, because a ReferenceGrant is for one kind.
pub type ServiceId = (Kind, Key, u16);
pub type Services = BTreeMap<ServiceId, Arc<ServicePort>>;

/// What is read of a route before it counts against the limits.
#[derive(Clone)]
pub struct Outline {
    pub kind: Kind,
    pub object: Arc<Object>,
    pub parents: Box<[Reference]>,
    pub hostnames: Box<[String]>,
    pub guests: Option<Arc<str>>,
    pub matches: usize,
    pub backends: usize,
}

pub struct CompiledRoute {
    pub outline: Outline,
    pub rules: Vec<(Precedence, Arc<Route>)>,
    pub services: Vec<(ServiceId, Arc<ServicePort>)>,
    pub expressions: Vec<(String, bool)>,
    /// No parent accepts the route.
    pub refusal: Option<Problem>,
    /// The first of the rules that are invalid, if others are valid.
    pub dropped: Option<Problem>,
    pub has_experimental_fields: bool,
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
            services: Vec::new(),
            expressions: Vec::new(),
            refusal,
            dropped: None,
            has_experimental_fields: false,
            invalid_reference: None,
        }
    }

    /// Adds the route's backends to `services`. New ones have no endpoints yet.
    pub fn compile(outline: Outline, mut matches: MatchCompiler, services: &mut Services) -> Self {
        let rules = outline.object.spec.parse::<spec::Route>().rules;
        let mut route = Self::without_rules(outline, None);
        let mut has_valid_rule = false;
        for (index, rule) in rules.iter().enumerate() {
            route.has_experimental_fields |= rule.retry.is_some() || rule.session_persistence.is_some();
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
        let matches = Result::<Vec<_>, _>::from_iter(specs.iter().map(|spec| compiler.compile(kind, spec)))?;
        let (action, outcome) = match self.action(rule, services) {
            Ok(action) => (action, Ok(())),
            Err(problem) if problem.reason == "InvalidKind" => {
                self.invalid_reference.get_or_insert(problem);
                (Action::default(), Ok(()))
            }
            Err(problem) => (Action::default(), Err(problem)),
        };
        let mut options = OPTIONS.clone();
        let idle = if kind == Kind::HttpRoute {
            READ_TIMEOUT_DEFAULT
        } else {
            TUNNEL_IDLE_TIMEOUT
        };
        let read_timeout = action.timeout.unwrap_or(idle);
        if read_timeout != options.read_timeout {
            Arc::make_mut(&mut options).read_timeout = read_timeout;
        }
        let action = Arc::new(action);
        for one in matches {
            let route = Route {
                matcher: one.path,
                conditions: (!one.conditions.is_empty()).then(|| Arc::new(one.conditions)),
                action: Some(action.clone()),
                ..Route::new(self.outline.object.clone(), options.clone())
            };
            self.rules.push((one.precedence, Arc::new(route)));
        }
        outcome
    }

    fn action(&mut self, rule: &spec::Rule, services: &mut Services) -> Result<Action, Problem> {
        let mut service = |reference: &Reference| self.service(reference, services);
        let mut targets = Vec::with_capacity(rule.backend_refs.len());
        for backend in &rule.backend_refs {
            targets.push(Target {
                weight: backend.weight.unwrap_or(1),
                service: service(&backend.reference),
                filters: filters::compile(&backend.filters, &mut service)?,
            });
        }
        let timeouts = rule.timeouts.request.iter().chain(&rule.timeouts.backend_request);
        Ok(Action {
            filters: filters::compile(&rule.filters, service)?,
            targets,
            timeout: Result::<Vec<_>, _>::from_iter(timeouts.map(|text| timeout(text)))?
                .into_iter()
                .min(),
            ..Action::default()
        })
    }

    fn service(&mut self, reference: &Reference, services: &mut Services) -> Option<Arc<ServicePort>> {
        if let Err(problem) = require_kind(reference, "Service", "InvalidKind") {
            self.invalid_reference.get_or_insert(problem);
            return None;
        }
        let id = (
            self.outline.kind,
            reference.key(self.outline.object.namespace()),
            reference.port.unwrap_or_default(),
        );
        let service = services
            .entry(id.clone())
            .or_insert_with_key(|(kind, key, port)| {
                let mut backend = Backend::new(key.clone(), Port::Number((*port).into()));
                if *kind == Kind::UdpRoute {
                    backend.transport = "UDP";
                }
                Arc::new(ServicePort {
                    backend: Arc::new(backend),
                    verification: None.into(),
                })
            });
        self.services.push((id, service.clone()));
        Some(service.clone())
    }

    /// The first reference that does not resolve at present.
    pub fn unresolved(&self) -> Option<Problem> {
        let of_service = |(_, service): &(_, Arc<ServicePort>)| {
            let error = service.backend.endpoints().err()?;
            let reason = match error {
                BackendError::NoEndpoints => return None,
                BackendError::NoService | BackendError::NoPort(..) => "BackendNotFound",
                BackendError::NotPermitted | BackendError::Loop => "RefNotPermitted",
                BackendError::ExternalName => "InvalidKind",
                BackendError::Quota(_) => "LimitExceeded",
            };
            Some(Problem::new(
                reason,
                format_args!("Service {} {error}", service.backend.service),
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
