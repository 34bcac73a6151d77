//! SubjectAccessReview, SelfSubjectAccessReview and LocalSubjectAccessReview.

use std::sync::Arc;

use keelson_machinery::gvk::GroupKind;
use keelson_machinery::{Status, fields, meta};
use serde_json::{Value, json};

use crate::authz::{Attributes, Authorizer, Decision, SelectorRequirement};
use crate::user::UserInfo;

const GROUP: &str = "authorization.k8s.io";

/// Answers a SubjectAccessReview about the user it names.
///
/// # Errors
/// The review is not valid.
pub fn subject_access_review(review: &Value, authorizer: &dyn Authorizer) -> Result<Value, Status> {
    validate(review, "subjectaccessreviews")?;
    let user = named_user(&review["spec"]);
    Ok(answered(review, &Arc::new(user), authorizer))
}

/// Answers a SelfSubjectAccessReview about its author.
///
/// # Errors
/// The review is not valid.
pub fn self_subject_access_review(
    review: &Value,
    user: &Arc<UserInfo>,
    authorizer: &dyn Authorizer,
) -> Result<Value, Status> {
    validate(review, "selfsubjectaccessreviews")?;
    Ok(answered(review, user, authorizer))
}

/// Answers a LocalSubjectAccessReview, which may only ask about its own namespace.
///
/// # Errors
/// The review is not valid, or asks about another namespace.
pub fn local_subject_access_review(
    review: &Value,
    namespace: &str,
    authorizer: &dyn Authorizer,
) -> Result<Value, Status> {
    let own = review["metadata"]["namespace"].as_str().unwrap_or_default();
    if !own.is_empty() && own != namespace {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    let review = &mut review.clone();
    meta::set_str(review, "namespace", namespace);
    validate(review, "localsubjectaccessreviews")?;
    let user = named_user(&review["spec"]);
    Ok(answered(review, &Arc::new(user), authorizer))
}

fn named_user(spec: &Value) -> UserInfo {
    let text = |key: &str| spec[key].as_str().unwrap_or("").to_owned();
    let list = |value: &Value| -> Vec<String> {
        let items = value.as_array().into_iter().flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let extra = spec["extra"].as_object().into_iter().flatten();
    UserInfo {
        name: text("user"),
        uid: text("uid"),
        groups: list(&spec["groups"]),
        extra: extra
            .map(|(key, values)| (key.to_lowercase(), list(values)))
            .collect(),
    }
}

/// Upstream reports these errors with an empty kind.
fn validate(review: &Value, resource: &str) -> Result<(), Status> {
    let kind = keelson_kinds::find(GROUP, resource).ok_or_else(Status::no_such_path)?;
    let errors = kind.validate(review, None);
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(&GroupKind::new(GROUP, ""), "", &errors)),
    }
}

/// One message for each selector that the authorizers did not see in full.
fn selector_errors(spec: &Value, request: &Attributes) -> Vec<String> {
    let selectors = [
        ("fieldSelector", &request.field_selector),
        ("labelSelector", &request.label_selector),
    ];
    let errors = selectors.into_iter().filter_map(|(field, parsed)| {
        let given = &spec["resourceAttributes"][field];
        let has_raw = given["rawSelector"].as_str().is_some_and(|raw| !raw.is_empty());
        let expected = given["requirements"]
            .as_array()
            .map_or(usize::from(has_raw), Vec::len);
        let extent = if parsed.is_empty() { "" } else { "partially " };
        (parsed.len() < expected)
            .then(|| format!("spec.resourceAttributes.{field} {extent}ignored due to parse error"))
    });
    errors.collect()
}

fn answered(review: &Value, user: &Arc<UserInfo>, authorizer: &dyn Authorizer) -> Value {
    let request = attributes(&review["spec"], user);
    let (decision, reason) = authorizer.authorize(&request);
    let mut status = json!({"allowed": decision == Decision::Allow});
    if decision == Decision::Deny {
        status["denied"] = true.into();
    }
    if !reason.is_empty() {
        status["reason"] = reason.into();
    }
    let errors = selector_errors(&review["spec"], &request);
    if !errors.is_empty() {
        status["evaluationError"] = errors.join("; ").into();
    }
    let mut answer = review.clone();
    answer["status"] = status;
    answer
}

fn attributes(spec: &Value, user: &Arc<UserInfo>) -> Attributes {
    let asked = &spec["resourceAttributes"];
    let text = |value: &Value, key: &str| value[key].as_str().unwrap_or("").to_owned();
    if !asked.is_object() {
        let asked = &spec["nonResourceAttributes"];
        return Attributes {
            user: user.clone(),
            verb: text(asked, "verb").into(),
            path: text(asked, "path"),
            ..Attributes::default()
        };
    }
    Attributes {
        user: user.clone(),
        verb: text(asked, "verb").into(),
        namespace: text(asked, "namespace"),
        group: text(asked, "group").into(),
        version: match text(asked, "version") {
            unset if unset.is_empty() => "*".into(),
            version => version.into(),
        },
        resource: text(asked, "resource").into(),
        subresource: text(asked, "subresource").into(),
        name: text(asked, "name"),
        path: String::new(),
        is_resource: true,
        field_selector: field_selector(&asked["fieldSelector"]),
        label_selector: match asked["labelSelector"]["rawSelector"].as_str() {
            None | Some("") => requirements(&asked["labelSelector"]),
            Some(raw) => Attributes::label_requirements(raw),
        },
    }
}

/// Requirements that cannot be read are left out: the request then counts as wider, and so less is allowed.
fn requirements(selector: &Value) -> Vec<SelectorRequirement> {
    let items = selector["requirements"].as_array().into_iter().flatten();
    items
        .filter_map(|item| {
            let operator = match item["operator"].as_str()? {
                "In" => "In",
                "NotIn" => "NotIn",
                "Exists" => "Exists",
                "DoesNotExist" => "DoesNotExist",
                _ => return None,
            };
            let values = item["values"].as_array().into_iter().flatten();
            Some(SelectorRequirement {
                key: item["key"].as_str()?.to_owned(),
                operator,
                values: values.filter_map(Value::as_str).map(str::to_owned).collect(),
            })
        })
        .collect()
}

fn field_selector(selector: &Value) -> Vec<SelectorRequirement> {
    let Some(raw) = selector["rawSelector"].as_str().filter(|raw| !raw.is_empty()) else {
        return requirements(selector);
    };
    Attributes::field_requirements(
        &fields::Selector::parse(raw).unwrap_or_else(|_| fields::Selector::everything()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::modes::{AlwaysAllow, AlwaysDeny};

    #[test]
    fn answers_carry_decision_and_reason() {
        let spec = json!({"user": "bob",
            "resourceAttributes": {"verb": "get", "resource": "pods", "namespace": "dev"}});
        let review = json!({"spec": spec});
        assert_eq!(
            subject_access_review(&review, &AlwaysAllow).unwrap()["status"],
            json!({"allowed": true})
        );
        assert_eq!(
            local_subject_access_review(&review, "dev", &AlwaysDeny).unwrap()["status"],
            json!({"allowed": false, "reason": "Everything is forbidden."})
        );
        let other = local_subject_access_review(&review, "prod", &AlwaysDeny).unwrap_err();
        assert_eq!(
            other.message,
            ".authorization.k8s.io \"\" is invalid: spec.resourceAttributes.namespace: \
             Invalid value: \"dev\": must match metadata.namespace"
        );
    }

    #[test]
    fn ignored_selectors_are_reported() {
        let selector = json!({"requirements": [{"key": "a", "operator": "Unknown"}]});
        let review = json!({"spec": {"user": "bob", "resourceAttributes": {"labelSelector": selector}}});
        assert_eq!(
            subject_access_review(&review, &AlwaysAllow).unwrap()["status"]["evaluationError"],
            "spec.resourceAttributes.labelSelector ignored due to parse error"
        );
    }

    #[test]
    fn invalid_reviews_are_refused_with_every_error() {
        let refused = subject_access_review(&json!({"spec": {}}), &AlwaysAllow).unwrap_err();
        assert_eq!(
            refused.message,
            ".authorization.k8s.io \"\" is invalid: \
             [spec.resourceAttributes: Invalid value: null: exactly one of nonResourceAttributes or resourceAttributes \
             must be specified, spec.user: Invalid value: \"\": at least one of user or group must be specified]"
        );
    }
}
