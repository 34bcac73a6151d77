//! An authorization webhook's settings, match conditions and SubjectAccessReviews.

use std::path::PathBuf;
use std::time::Duration;

use keelson_cel::{EvaluateError, Type};
use keelson_machinery::{FieldErrors, Path};
use serde_json::{Value, json};

use super::{Attributes, Decision};
use crate::config_file::{Expression, Variable};
use crate::limits::MATCH_CONDITIONS_MAX;

/// One authorization webhook.
#[derive(Debug)]
pub struct Webhook {
    pub kubeconfig: PathBuf,
    /// Version of the SubjectAccessReview: `v1` or `v1beta1`.
    pub version: String,
    pub timeout: Duration,
    /// How long "allowed" is cached; zero disables caching.
    pub authorized_ttl: Duration,
    /// How long every other decision is cached.
    pub unauthorized_ttl: Duration,
    /// The decision when the webhook or a match condition fails. Never `Allow`.
    pub on_failure: Decision,
    pub conditions: MatchConditions,
}

impl Webhook {
    /// The review to send for a request.
    pub fn request(&self, request: &Attributes) -> Value {
        let mut spec = request.to_review_spec();
        if self.version == "v1beta1" {
            spec["group"] = spec["groups"].take();
        }
        omit_empty(&mut spec);
        for part in ["resourceAttributes", "nonResourceAttributes"] {
            spec.get_mut(part).into_iter().for_each(omit_empty);
        }
        json!({
            "apiVersion": format!("authorization.k8s.io/{}", self.version), "kind": "SubjectAccessReview",
            "metadata": {}, "spec": spec, "status": {"allowed": false},
        })
    }
}

fn omit_empty(object: &mut Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| ![Value::Null, json!(""), json!([]), json!({})].contains(value));
    }
}

/// The decision and reason in a webhook's response; `None` if it is malformed. `denied` overrides `allowed`.
pub fn decision(response: &Value) -> Option<(Decision, String)> {
    let status = response.get("status").filter(|status| status.is_object())?;
    let flag = |name: &str| status[name].as_bool().or(status[name].is_null().then_some(false));
    let decision = match (flag("allowed")?, flag("denied")?) {
        (_, true) => Decision::Deny,
        (true, false) => Decision::Allow,
        (false, false) => Decision::NoOpinion,
    };
    Some((decision, status["reason"].as_str().unwrap_or_default().to_owned()))
}

/// CEL conditions that must all hold for a request to be sent to the webhook.
#[derive(Debug, Default)]
pub struct MatchConditions(Vec<Expression>);

impl MatchConditions {
    pub(super) fn compile(sources: &[&str], path: &Path, errors: &mut FieldErrors) -> Self {
        if sources.len() > MATCH_CONDITIONS_MAX {
            errors.too_many(path, sources.len(), MATCH_CONDITIONS_MAX);
            return Self::default();
        }
        let request = Variable("request", request_type());
        let compiled = sources.iter().enumerate().filter_map(|(index, source)| {
            request.condition(source, &path.index(index).child("expression"), errors)
        });
        Self(compiled.collect())
    }

    /// What upstream refuses in these conditions. Earlier releases accepted it.
    #[doc(hidden)]
    pub fn warnings(&self) -> Vec<String> {
        crate::config_file::conditions_warnings("matchConditions", self.0.iter())
    }

    /// Whether every request is sent.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// # Errors
    /// A condition failed to evaluate and no other was false.
    pub fn matches(&self, request: &Attributes) -> Result<bool, EvaluateError> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let input = (&request.to_review_spec()).into();
        let mut outcome = Ok(true);
        for condition in &self.0 {
            match condition.holds(&input) {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

fn request_type() -> Type {
    let strings = || Type::list(Type::String);
    let object = |name: &str, texts: &[&'static str], others: Vec<(&'static str, Type)>| {
        let texts = texts.iter().map(|field| (*field, Type::String));
        Type::object(format!("kubernetes.{name}"), texts.chain(others))
    };
    let requirement = object(
        "SelectorRequirement",
        &["key", "operator"],
        vec![("values", strings())],
    );
    let selector = object(
        "SelectorAttributes",
        &["rawSelector"],
        vec![("requirements", Type::list(requirement))],
    );
    let texts = [
        "namespace",
        "verb",
        "group",
        "version",
        "resource",
        "subresource",
        "name",
    ];
    let selectors = vec![("fieldSelector", selector.clone()), ("labelSelector", selector)];
    let parts = vec![
        (
            "resourceAttributes",
            object("ResourceAttributes", &texts, selectors),
        ),
        (
            "nonResourceAttributes",
            object("NonResourceAttributes", &["path", "verb"], Vec::new()),
        ),
        ("groups", strings()),
        ("extra", Type::map(Type::String, strings())),
    ];
    object("SubjectAccessReviewSpec", &["user", "uid"], parts)
}
