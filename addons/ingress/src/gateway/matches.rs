//! Compiles the matches of HTTPRoutes and GRPCRoutes.

use std::sync::Arc;

use super::objects::Kind;
use super::problem::Problem;
use super::spec::{self, GrpcMethod, MethodMatch, NamedValue};
use crate::routing::conditions::{Conditions, ValueMatcher};
use crate::routing::expression::{Expression, Expressions};
use crate::routing::path::Matcher;

const REGEX: &str = "RegularExpression";

/// The greater value wins.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Precedence {
    class: Class,
    /// The length of the path, or of the gRPC service.
    path: usize,
    method: usize,
    headers: usize,
    parameters: usize,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    #[default]
    Prefix,
    Regex,
    Exact,
    Grpc,
}

pub struct Match {
    pub precedence: Precedence,
    pub path: Matcher,
    pub conditions: Conditions,
}

impl Match {
    /// Takes the place of an unusable match. It covers every path, before any prefix or expression.
    pub fn stand_in(kind: Kind) -> Self {
        let grpc = kind == Kind::GrpcRoute;
        Self {
            precedence: Precedence {
                class: if grpc { Class::Grpc } else { Class::Regex },
                path: usize::MAX,
                ..Precedence::default()
            },
            path: Matcher::Any,
            conditions: Conditions {
                grpc,
                ..Conditions::default()
            },
        }
    }
}

pub struct MatchCompiler<'a> {
    pub expressions: &'a mut Expressions,
    pub limit_factor: usize,
    /// Each expression that was asked for, and whether it compiled.
    pub used: Vec<(String, bool)>,
}

impl MatchCompiler<'_> {
    pub fn compile(&mut self, kind: Kind, spec: &spec::Match) -> Result<Match, Problem> {
        let mut conditions = Conditions {
            grpc: kind == Kind::GrpcRoute,
            method: None,
            headers: self.values(&spec.headers)?,
            parameters: self.values(&spec.query_params)?,
        };
        let (mut path, class, length) = match spec.path.as_ref().map(|path| (&*path.r#type, &path.value)) {
            None => (
                Matcher::Any,
                if conditions.grpc {
                    Class::Grpc
                } else {
                    Class::Prefix
                },
                0,
            ),
            Some(("Exact", value)) => (Matcher::exact(value), Class::Exact, 0),
            Some(("PathPrefix", value)) => (
                Matcher::prefix(value),
                Class::Prefix,
                value.trim_end_matches('/').len(),
            ),
            Some((REGEX, value)) => (Matcher::Regex(self.expression(value)?), Class::Regex, value.len()),
            Some((other, _)) => return Err(Problem::unsupported("path type", other)),
        };
        let mut precedence = Precedence {
            class,
            path: length,
            method: 0,
            headers: conditions.headers.len(),
            parameters: conditions.parameters.len(),
        };
        match &spec.method {
            Some(MethodMatch::Http(name)) => {
                conditions.method = Some(name.parse().map_err(|_| Problem::unsupported("method", name))?);
                precedence.method = 1;
            }
            Some(MethodMatch::Grpc(method)) => {
                path = self.grpc_path(method)?;
                (precedence.path, precedence.method) = (method.service.len(), method.method.len());
            }
            None => {}
        }
        Ok(Match {
            precedence,
            path,
            conditions,
        })
    }

    fn grpc_path(&mut self, spec: &GrpcMethod) -> Result<Matcher, Problem> {
        let segment = |text: &str| format!("/(?:{})", if text.is_empty() { "[^/]+" } else { text });
        let expression = match (&*spec.r#type, spec.service.trim_start_matches('.'), &*spec.method) {
            ("Exact", "", method) => segment("") + &segment(&regex_syntax::escape(method)),
            ("Exact", service, "") => return Ok(Matcher::prefix(&format!("/{service}"))),
            ("Exact", service, method) => return Ok(Matcher::exact(&format!("/{service}/{method}"))),
            (REGEX, ..) => {
                let parts = [&spec.service, &spec.method];
                parts
                    .map(|part| segment(part.trim_start_matches('^').trim_end_matches('$')))
                    .concat()
            }
            (other, ..) => return Err(Problem::unsupported("method type", other)),
        };
        self.expression(&expression).map(Matcher::Regex)
    }

    /// Of entries with equivalent names, only the first counts.
    fn values<N: std::str::FromStr + PartialEq>(
        &mut self,
        specs: &[NamedValue],
    ) -> Result<Vec<(N, ValueMatcher)>, Problem> {
        let mut values: Vec<(N, _)> = Vec::with_capacity(specs.len());
        for spec in specs {
            let name = spec
                .name
                .parse()
                .map_err(|_| Problem::unsupported("name", &spec.name))?;
            let matcher = match &*spec.r#type {
                _ if values.iter().any(|(known, _)| *known == name) => continue,
                "Exact" => ValueMatcher::Exact(spec.value.clone()),
                REGEX => ValueMatcher::Regex(self.expression(&spec.value)?),
                other => return Err(Problem::unsupported("match type", other)),
            };
            values.push((name, matcher));
        }
        Ok(values)
    }

    /// It is case-sensitive and must match the whole value.
    fn expression(&mut self, text: &str) -> Result<Arc<Expression>, Problem> {
        let whole = format!("(?-i:{text})$");
        let compiled = self.expressions.get(&whole, self.limit_factor);
        self.used.push((whole, compiled.is_ok()));
        compiled
            .map_err(|error| Problem::new("UnsupportedValue", format_args!("Invalid expression: {error}")))
    }
}
