//! Subresources, and resources that are answered without being stored.

mod binding;
mod component_status;
mod eviction;
mod reviews;
mod scale;
pub mod token;

use keelson_machinery::Status;

use crate::handlers::Api;
use crate::handlers::streams;
use crate::handlers::verbs::{Target, get, method_not_allowed, patch, target, update};
use crate::request::context::Context;
use crate::wire::Response;

/// Answers a request for a resource that is not stored: reviews, bindings. ComponentStatuses are brought up to date and
/// then read as any resource.
pub async fn virtual_resource(api: &Api, context: &mut Context) -> Option<Result<Response, Status>> {
    let info = &context.info;
    match (info.group.as_str(), info.version.as_str(), info.resource.as_str()) {
        ("authentication.k8s.io" | "authorization.k8s.io", "v1", _) | ("", "v1", "bindings")
            if !info.name.is_empty() =>
        {
            Some(Err(Status::no_such_path()))
        }
        ("authentication.k8s.io" | "authorization.k8s.io", "v1", _) => {
            Some(Box::pin(reviews::create(api, context)).await)
        }
        ("", "v1", "bindings") => Some(Box::pin(post_binding(api, context)).await),
        ("", "v1", "componentstatuses") => Box::pin(component_status::refresh(api)).await.err().map(Err),
        _ => None,
    }
}

async fn post_binding(api: &Api, context: &mut Context) -> Result<Response, Status> {
    if context.info.verb != "create" {
        return Err(method_not_allowed());
    }
    let pods = api
        .registry
        .find("", "v1", "pods")
        .ok_or_else(Status::no_such_path)?;
    let mut pod = target(context, pods)?;
    pod.name = String::new();
    pod.subresource = "binding".to_owned();
    binding::create(api, context, &pod).await
}

/// Answers a request for a subresource.
pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let Some(info) = target.served.info.subresource(&target.subresource) else {
        return Err(match target.served.def.custom {
            Some(_) => target.not_found(),
            None => Status::no_such_path(),
        });
    };
    let verb = context.info.verb.clone();
    if verb == "watch" && target.subresource == "proxy" {
        return Err(Status::no_such_path());
    }
    // A proxy takes every method, also OPTIONS, which has no verb.
    if target.subresource != "proxy" && !info.verbs.iter().any(|one| *one == verb) {
        return Err(method_not_allowed());
    }
    match (target.subresource.as_str(), verb.as_str()) {
        ("exec" | "attach" | "portforward" | "log" | "proxy", _) => {
            Box::pin(streams::serve(api, context, target)).await
        }
        ("scale", _) => Box::pin(scale::serve(api, context, target)).await,
        ("binding", "create") => binding::create(api, context, target).await,
        ("eviction", "create") => Box::pin(eviction::create(api, context, target)).await,
        ("token", "create") => Box::pin(token::create(api, context, target)).await,
        (_, "get") => get::serve(api, context, target).await,
        (_, "update") => update::serve(api, context, target).await,
        (_, "patch") => patch::serve(api, context, target).await,
        _ => Err(method_not_allowed()),
    }
}
