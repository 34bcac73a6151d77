//! Routes log, exec, attach, port-forward and proxy requests. `keelson-streams` copies the bytes.

mod kubelet;
mod log_options;
mod options;
mod proxy;

use bytes::Bytes;
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use keelson_admission::Operation;
use keelson_machinery::{Status, Value};
use keelson_streams::location;

use crate::handlers::Api;
use crate::handlers::authorization::may_create;
use crate::handlers::verbs::admit::Write;
use crate::handlers::verbs::{Target, get};
use crate::request::context::Context;
use crate::wire::{Body, Response};

pub use crate::outbound::service::endpoints;
pub(crate) use kubelet::KUBELET_PROTOCOL;
pub use kubelet::{Kubelets, any_server};

/// Answers a streaming subresource.
pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    // With WebSockets these are GETs, which the right to read must not be enough for.
    if matches!(target.subresource.as_str(), "exec" | "attach" | "portforward") {
        may_create(api, context).await?;
    }
    if target.subresource == "proxy" {
        admit(api, context, target).await?;
        return proxy::serve(api, context, target).await;
    }
    if target.subresource == "log" {
        log_options::validate(&context.query, &target.name)?;
    }
    let pod = get::fetch(api, context, target).await?.value();
    let query = &match target.subresource.as_str() {
        "log" => context.query.pairs().to_vec(),
        _ => options::pairs(&admit(api, context, target).await?),
    };
    let all = |name: &str| {
        let named = query.iter().filter(|(key, _)| key == name);
        Vec::from_iter(named.map(|(_, value)| value.clone()))
    };
    let container = || location::container(&pod, all("container").first().map_or("", String::as_str));
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default();
    let onward = |path_and_query: String| -> Result<keelson_streams::Target, Status> {
        if node.is_empty() {
            let name = &target.name;
            return Err(Status::bad_request(format!(
                "pod {name} does not have a host assigned"
            )));
        }
        Ok(keelson_streams::Target {
            backend: api.kubelets.backend(&*api.reader, node)?,
            path_and_query,
        })
    };
    let answer = match target.subresource.as_str() {
        "log" => {
            let path = location::log(&pod, &container()?, query);
            if node.is_empty() {
                let mut empty = Response::new(Body::Empty);
                *empty.status_mut() = http::StatusCode::NO_CONTENT;
                return Ok(empty);
            }
            let mut onward = onward(path)?;
            if context.query.flag("insecureSkipTLSVerifyBackend") == Some(true) {
                onward.backend.tls = Some(api.kubelets.unverified());
            }
            keelson_streams::serve_log(request(api, context), onward).await?
        }
        "exec" => {
            let streams = location::streams(query)?;
            let path = location::exec(&pod, &container()?, streams, &all("command"));
            let onward = onward(path)?;
            keelson_streams::exec(request(api, context), onward, streams).await?
        }
        "attach" => {
            let streams = location::streams(query)?;
            let onward = onward(location::attach(&pod, &container()?, streams))?;
            keelson_streams::exec(request(api, context), onward, streams).await?
        }
        "portforward" => {
            let onward = onward(location::port_forward(&pod, &all("ports")))?;
            keelson_streams::port_forward(request(api, context), onward).await?
        }
        _ => return Err(Status::no_such_path()),
    };
    Ok(answer.map(Body::wrap))
}

/// Admission of a connection; the object is the options it is asked for with. Returns them as admitted.
async fn admit(api: &Api, context: &mut Context, target: &Target) -> Result<Value, Status> {
    let Some(info) = target.served.info.subresource(&target.subresource) else {
        return Err(Status::no_such_path());
    };
    // Decoded, as the backend will read it.
    let path = crate::wire::query::decode(context.info.split_at_rest().1, false);
    let mut write = Write::new(target, Operation::Connect, None, false);
    let mut options;
    (write.kind, options) = options::of(info, &context.query, &path)?;
    write.mutate(api, context, &mut options).await?;
    write.validate(api, context, &options).await?;
    Ok(options)
}

/// The request itself, its upgrade included; it runs until its streams end.
pub fn request(api: &Api, context: &mut Context) -> http::Request<Either<Incoming, Empty<Bytes>>> {
    let running = api.metrics.requests.running(context);
    let body = context
        .body
        .take()
        .map_or(Either::Right(Empty::new()), Either::Left);
    let mut request = http::Request::new(body);
    *request.method_mut() = context.parts.method.clone();
    *request.uri_mut() = context.parts.uri.clone();
    *request.version_mut() = context.parts.version;
    *request.headers_mut() = context.parts.headers.clone();
    *request.extensions_mut() = std::mem::take(&mut context.parts.extensions);
    request.extensions_mut().insert(keelson_streams::Held(running));
    request
}
