//! TokenReview, SelfSubjectReview and the access reviews.

use http::StatusCode;
use keelson_auth::{Authorizer, review};
use keelson_machinery::{GroupVersionKind, Status, Value, meta, time};
use keelson_schema::{managed, resources, types};
use serde_json::json;

use crate::access::LegacyTokenTracker;
use crate::handlers::Api;
use crate::handlers::encoding::object::respond_value;
use crate::handlers::verbs::{decode, method_not_allowed};
use crate::request::context::Context;
use crate::wire::Response;
use crate::wire::negotiate::Form;

/// Answers a review.
pub async fn create(api: &Api, context: &mut Context) -> Result<Response, Status> {
    if context.info.verb != "create" {
        return Err(method_not_allowed());
    }
    let info = resources::find(&context.info.group, &context.info.version, &context.info.resource)
        .ok_or_else(Status::no_such_path)?;
    if !info.namespaced && !context.info.namespace.is_empty() {
        return Err(Status::no_such_path());
    }
    let gvk: GroupVersionKind = info.group_version_kind();
    let def = types::of_kind(&gvk).ok_or_else(Status::no_such_path)?;
    let form = Form::negotiate_whole(&context.parts.headers, &context.query)?;
    let mut posted = decode::object(context, &gvk, def).await?;
    let now = time::format_rfc3339(context.now);
    match &*info.resource {
        "selfsubjectreviews" => posted["metadata"] = json!({"creationTimestamp": now}),
        "selfsubjectrulesreviews" => posted["metadata"] = json!({}),
        _ => {
            meta::of_mut(&mut posted);
            managed::update(None, &mut posted, def, &context.field_manager(), "", &now);
        }
    }
    let answer = Box::pin(answer(api, context, &posted)).await?;
    respond_value(StatusCode::CREATED, &answer, form)
}

async fn answer(api: &Api, context: &mut Context, posted: &Value) -> Result<Value, Status> {
    match context.info.resource.as_str() {
        "tokenreviews" => token_review(api, context, posted).await,
        "selfsubjectreviews" => Ok(review::self_subject_review(posted, &context.user)),
        "selfsubjectrulesreviews" => {
            review::self_subject_rules_review(posted, &context.user, &api.auth.resolvers)
        }
        _ => access_review(api, context, posted).await,
    }
}

async fn token_review(api: &Api, context: &mut Context, posted: &Value) -> Result<Value, Status> {
    let (token, audiences) = review::token_to_review(posted, &api.auth.bearer.audiences)?;
    let outcome = api
        .token_authenticators
        .review(token, &audiences, context.now)
        .await;
    if let Ok(Some((user, _))) = &outcome
        && LegacyTokenTracker::may_apply(user)
    {
        api.legacy_tokens.record(token, user, context);
    }
    if outcome.is_err() {
        Box::pin(api.legacy_tokens.record_refused(token, context)).await;
    }
    Ok(review::reviewed_token(posted, outcome))
}

async fn access_review(api: &Api, context: &Context, posted: &Value) -> Result<Value, Status> {
    let decide = |authorizer: &dyn Authorizer| match context.info.resource.as_str() {
        "subjectaccessreviews" => review::subject_access_review(posted, authorizer),
        "selfsubjectaccessreviews" => review::self_subject_access_review(posted, &context.user, authorizer),
        "localsubjectaccessreviews" => {
            review::local_subject_access_review(posted, &context.info.namespace, authorizer)
        }
        _ => Err(Status::no_such_path()),
    };
    let (answer, error) = api.authorizers.evaluate(decide).await;
    let mut answer = answer?;
    if let Some(error) = error {
        answer["status"]["evaluationError"] = error.into();
    }
    Ok(answer)
}
