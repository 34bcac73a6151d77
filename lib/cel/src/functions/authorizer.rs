//! Questions to the server's authorizer, put together step by step:
//! `authorizer.group('apps').resource('deployments').namespace('x').check('create').allowed()`.

use std::fmt;
use std::sync::Arc;

use keelson_machinery::names;

use super::{Cost, Row, text};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

/// May someone do something? Empty texts are what was not said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// Namespace and name of the service account asked about; the request's user otherwise.
    pub service_account: Option<(String, String)>,
    /// Set where no resource but a path is meant.
    pub path: String,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// As written; one that does not parse restricts nothing.
    pub field_selector: String,
    pub label_selector: String,
    pub verb: String,
}

/// Decides authorization checks.
pub trait Authorize: Send + Sync {
    /// Whether it is allowed, and the reason where there is one.
    fn authorize(&self, question: &Question) -> (bool, String);
}

/// How far the question is put together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Authorizer,
    Path,
    Group,
    Resource,
    Decision,
}

/// A question in the making, or its answer.
#[derive(Clone)]
pub struct Request {
    authorizer: Arc<dyn Authorize>,
    stage: Stage,
    question: Question,
    allowed: bool,
    reason: String,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request")
            .field("stage", &self.stage)
            .field("question", &self.question)
            .finish_non_exhaustive()
    }
}

impl Request {
    /// The bytes of the texts that an expression can set.
    pub(crate) fn bytes(&self) -> usize {
        let q = &self.question;
        let texts = [
            &q.path,
            &q.group,
            &q.resource,
            &q.subresource,
            &q.namespace,
            &q.name,
            &q.verb,
        ];
        texts
            .into_iter()
            .chain([&q.field_selector, &q.label_selector])
            .map(String::len)
            .sum()
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self.stage {
            Stage::Authorizer => "kubernetes.authorization.Authorizer",
            Stage::Path => "kubernetes.authorization.PathCheck",
            Stage::Group => "kubernetes.authorization.GroupCheck",
            Stage::Resource => "kubernetes.authorization.ResourceCheck",
            Stage::Decision => "kubernetes.authorization.Decision",
        }
    }
}

impl Value {
    /// The value of `authorizer`.
    pub fn authorizer(authorizer: Arc<dyn Authorize>) -> Self {
        Self::question(authorizer, Stage::Authorizer, Question::default())
    }

    /// The value of `authorizer.requestResource`: a question that lacks only the verb.
    pub fn resource_check(authorizer: Arc<dyn Authorize>, question: Question) -> Self {
        Self::question(authorizer, Stage::Resource, question)
    }

    fn question(authorizer: Arc<dyn Authorize>, stage: Stage, question: Question) -> Self {
        Self::Authorizer(Arc::new(Request {
            authorizer,
            stage,
            question,
            allowed: false,
            reason: String::new(),
        }))
    }
}

pub(crate) const FUNCTIONS: &[Row] = &[
    (
        ".path(kubernetes.authorization.Authorizer, string) kubernetes.authorization.PathCheck",
        Cost::Text,
        |args, _| named(args, "path", Stage::Path, |question, path| question.path = path),
    ),
    (
        ".group(kubernetes.authorization.Authorizer, string) kubernetes.authorization.GroupCheck",
        Cost::Text,
        |args, _| next(args, Stage::Group, |question, group| question.group = group),
    ),
    (
        ".serviceAccount(kubernetes.authorization.Authorizer, string, string) kubernetes.authorization.Authorizer",
        Cost::Text,
        |args, _| service_account(args),
    ),
    (
        ".resource(kubernetes.authorization.GroupCheck, string) kubernetes.authorization.ResourceCheck",
        Cost::Text,
        |args, _| {
            named(args, "resource", Stage::Resource, |question, resource| {
                question.resource = resource
            })
        },
    ),
    (
        ".subresource(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.ResourceCheck",
        Cost::Text,
        |args, _| next(args, Stage::Resource, |question, of| question.subresource = of),
    ),
    (
        ".namespace(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.ResourceCheck",
        Cost::Text,
        |args, _| {
            next(args, Stage::Resource, |question, namespace| {
                question.namespace = namespace
            })
        },
    ),
    (
        ".name(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.ResourceCheck",
        Cost::Text,
        |args, _| next(args, Stage::Resource, |question, name| question.name = name),
    ),
    (
        ".fieldSelector(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.ResourceCheck",
        Cost::Text,
        |args, _| {
            next(args, Stage::Resource, |question, selector| {
                question.field_selector = selector
            })
        },
    ),
    (
        ".labelSelector(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.ResourceCheck",
        Cost::Text,
        |args, _| {
            next(args, Stage::Resource, |question, selector| {
                question.label_selector = selector
            })
        },
    ),
    (
        ".check(kubernetes.authorization.PathCheck, string) kubernetes.authorization.Decision",
        Cost::Text,
        |args, _| check(args),
    ),
    (
        ".check(kubernetes.authorization.ResourceCheck, string) kubernetes.authorization.Decision",
        Cost::Text,
        |args, _| check(args),
    ),
    (
        ".allowed(kubernetes.authorization.Decision) bool",
        Cost::Text,
        |args, _| Ok(Value::Bool(request(&args[0])?.allowed)),
    ),
    (
        ".reason(kubernetes.authorization.Decision) string",
        Cost::Text,
        |args, _| Ok(Value::string(request(&args[0])?.reason.as_str())),
    ),
    // The server's authorizers answer from memory: none fails.
    (
        ".errored(kubernetes.authorization.Decision) bool",
        Cost::Text,
        |_, _| Ok(Value::Bool(false)),
    ),
    (
        ".error(kubernetes.authorization.Decision) string",
        Cost::Text,
        |_, _| Ok(Value::string("")),
    ),
];

fn request(value: &Value) -> Result<&Request, EvaluateError> {
    match value {
        Value::Authorizer(request) => Ok(request),
        _ => Err(no_overload()),
    }
}

fn next(args: &[Value], stage: Stage, change: fn(&mut Question, String)) -> Outcome {
    let mut request = request(&args[0])?.clone();
    request.stage = stage;
    change(&mut request.question, text(&args[1])?.to_owned());
    Ok(Value::Authorizer(Arc::new(request)))
}

fn named(args: &[Value], what: &str, stage: Stage, change: fn(&mut Question, String)) -> Outcome {
    match text(&args[1])?.trim() {
        "" => Err(EvaluateError::new(format!("{what} must not be empty"))),
        _ => next(args, stage, change),
    }
}

fn service_account(args: &[Value]) -> Outcome {
    let (namespace, name) = (text(&args[1])?, text(&args[2])?);
    for (what, messages) in [
        ("name", names::is_dns1123_subdomain(name)),
        ("namespace", names::is_dns1123_label(namespace)),
    ] {
        if !messages.is_empty() {
            let why = messages.join(", ");
            return Err(EvaluateError::new(format!(
                "Invalid service account {what}: {why}"
            )));
        }
    }
    let mut request = request(&args[0])?.clone();
    request.question.service_account = Some((namespace.to_owned(), name.to_owned()));
    Ok(Value::Authorizer(Arc::new(request)))
}

fn check(args: &[Value]) -> Outcome {
    let mut request = request(&args[0])?.clone();
    text(&args[1])?.clone_into(&mut request.question.verb);
    (request.allowed, request.reason) = request.authorizer.authorize(&request.question);
    request.stage = Stage::Decision;
    Ok(Value::Authorizer(Arc::new(request)))
}
