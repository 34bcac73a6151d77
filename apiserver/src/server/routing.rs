//! Handles one request: filters, routing to a handler, response headers, metrics and auditing.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use hyper::body::Incoming;
use jiff::Timestamp;
use keelson_cel::Work;
use keelson_machinery::Status;

use crate::filters::{self, MissedDeadline};
use crate::handlers::aggregator;
use crate::handlers::discovery;
use crate::handlers::encoding::object::respond_status;
use crate::handlers::verbs;
use crate::incomplete;
use crate::limits::{START_WAIT, STORE_GONE_WAIT};
use crate::long_work;
use crate::metrics::UnknownResource;
use crate::request::audit;
use crate::request::context::{Context, Peer};
use crate::server::Server;
use crate::server::connection::Asked;
use crate::server::sending::{self, Sending};
use crate::server::{health, invalid_objects};
use crate::wire::negotiate::Form;
use crate::wire::{Body, Query, RequestInfo, Response, body};

/// Answers one request; never fails, whatever happens inside.
pub async fn handle(
    server: Arc<Server>,
    peer: Peer,
    asked: Asked,
    request: http::Request<Incoming>,
) -> Result<http::Response<Sending>, Infallible> {
    let mut context = Context::new(request, peer, Timestamp::now());
    let outcome = AssertUnwindSafe(incomplete::guard(pin!(answer(&server, &mut context))))
        .catch_unwind()
        .await;
    let has_panicked = outcome.is_err();
    let outcome = outcome.unwrap_or_else(|_| {
        tracing::error!(path = context.info.path, "request handler panicked");
        let message = "This request caused apiserver to panic. Look in the logs for details.";
        Err(Status::internal(message))
    });
    let (mut response, refusal) = match outcome {
        Ok(response) => (response, None),
        Err(status) if status == Status::no_such_path() && !is_built_in(&server, &context.info.path) => {
            (page_not_found(), None)
        }
        Err(status) if context.parts.extensions.get::<MissedDeadline>().is_some() => {
            (untyped(&status), Some(status))
        }
        Err(status) => (
            refuse(&context.parts.headers, &context.query, &status),
            Some(status),
        ),
    };
    add_warnings(&context, &mut response);
    add_headers(&server, &context, response.headers_mut());
    if context.parts.method == Method::HEAD {
        *response.body_mut() = Body::Empty;
    }
    if context.info.is_resource && !is_served(&server, &context.info) {
        context.parts.extensions.insert(UnknownResource);
    }
    let mut response = server.api.metrics.requests.answered(&mut context, response);
    audit::answered(
        server.filters.audit.as_ref(),
        &server.api.metrics.audits,
        &mut context,
        &mut response,
        refusal.as_ref(),
        has_panicked,
    )
    .await;
    tracing::debug!(
        verb = context.info.verb,
        path = context.info.path,
        user = context.user.name,
        status = response.status().as_u16(),
        micros = u64::try_from(context.received.elapsed().as_micros()).unwrap_or(u64::MAX),
        "request"
    );
    Ok(sending::send(
        response,
        asked,
        &mut context,
        &server.api.metrics.requests,
    ))
}

/// Adds the headers that do not depend on the outcome.
fn add_headers(server: &Server, context: &Context, headers: &mut http::HeaderMap) {
    if !context.info.is_resource {
        let uncached = HeaderValue::from_static("no-cache, private");
        headers.entry(header::CACHE_CONTROL).or_insert(uncached);
    }
    if let Some(class) = &context.flow_class {
        class.add_headers(headers);
    }
    if let Some(directives) = &server.strict_transport_security {
        headers.insert(header::STRICT_TRANSPORT_SECURITY, directives.clone());
    }
}

/// Refuses what is asked on a connection for which there is no room.
pub fn no_room(request: &http::Request<Incoming>, most: usize, asked: Asked) -> http::Response<Sending> {
    let message = format!("too many connections: the limit of {most} is reached");
    let status = Status::too_many_requests(message, 1);
    let query = Query::parse(request.uri().query());
    let mut response = refuse(request.headers(), &query, &status);
    if request.version() < Version::HTTP_2 {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    sending::refuse(response, asked)
}

async fn answer(server: &Arc<Server>, context: &mut Context) -> Result<Response, Status> {
    wait_for_policy(server, context).await?;
    wait_for_collection(server, context).await;
    filters::apply(&server.filters, context).await?;
    incomplete::check()?;
    if let Some(record) = &mut context.audit
        && !Box::pin(record.received(&context.user)).await
    {
        return Err(Status::internal("failed to store audit event"));
    }
    let outcome = {
        let (deadline, user) = (context.deadline, Arc::clone(&context.user));
        let work = context
            .parts
            .extensions
            .remove()
            .unwrap_or_else(Work::for_request);
        let mut routed = pin!(route(server, context));
        let routed = std::future::poll_fn(|cx| work.run(|| routed.as_mut().poll(cx)));
        let routed = pin!(long_work::run(&user.name, routed));
        match deadline {
            Some(deadline) => filters::until(deadline, routed).await,
            None => Some(routed.await),
        }
    };
    outcome.unwrap_or_else(|| Err(filters::missed(context)))
}

/// Until its caches are filled, and in a new store the policy is written, a server knows no roles and no service
/// accounts, and would refuse whom it must serve.
async fn wait_for_policy(server: &Server, context: &Context) -> Result<(), Status> {
    if health::tells_state(&context.info.path) {
        return Ok(());
    }
    let (feed, store) = (&server.api.feed, &server.api.store);
    if !feed.is_ready()
        && store.unresponsive_for() > STORE_GONE_WAIT
        && let Some(refusal) = store.refusal()
    {
        return Err(Status::service_unavailable(refusal.to_string()));
    }
    if feed.wait_ready(START_WAIT).await {
        server.bootstrapped.wait_policy(START_WAIT).await;
        return Ok(());
    }
    Err(Status::service_unavailable(
        "this server is starting and has not yet read the store: retry, and check /readyz?verbose if this persists",
    ))
}

/// A request for a collection waits for its cache here, where it holds no seat that a Lease renewal could need.
async fn wait_for_collection(server: &Server, context: &Context) {
    let info = &context.info;
    if matches!(&*info.verb, "list" | "watch" | "deletecollection")
        && let Some(served) = server
            .api
            .registry
            .find(&info.group, &info.version, &info.resource)
    {
        let left = START_WAIT.saturating_sub(context.received.elapsed());
        served.hub.cache.wait_loaded(left).await;
    }
}

async fn route(server: &Arc<Server>, context: &mut Context) -> Result<Response, Status> {
    if let Some(remote) = server
        .api
        .aggregator
        .find(&*server.api.reader, &context.info.path)
    {
        let response = Box::pin(aggregator::proxy::serve(&server.api, context, &remote)).await?;
        // A client would follow the redirect with its credentials. OpenAPI documents redirect to their current hash.
        let is_redirect =
            response.status().is_redirection() && response.headers().contains_key(header::LOCATION);
        if is_redirect && server.reject_forwarded_redirects && !redirects_to_own_path(context, &response) {
            return Ok(body::text(
                StatusCode::BAD_GATEWAY,
                "the backend attempted to redirect this request, which is not permitted",
            ));
        }
        return Ok(response);
    }
    if context.info.is_resource {
        return verbs::serve(&server.api, context).await;
    }
    if let Some(response) = Box::pin(health::serve(server, context)).await {
        return Ok(response);
    }
    if let Some(outcome) = server.zpages.serve(context) {
        return outcome;
    }
    if context.info.path == invalid_objects::PATH && context.parts.method == Method::GET {
        return Ok(Box::pin(invalid_objects::serve(&server.api.registry)).await);
    }
    if discovery::tells_resources(&context.info.path) {
        server.api.followed.wait_started(START_WAIT).await?;
    }
    if let Some(outcome) = Box::pin(discovery::openapi::serve_shared(&server.api, context)).await {
        return outcome;
    }
    if let Some(outcome) = discovery::serve(&server.api, context) {
        return outcome;
    }
    Err(Status::no_such_path())
}

/// Whether this server or an aggregated one has the resource and subresource of a request.
fn is_served(server: &Server, info: &RequestInfo) -> bool {
    let (api, group, version) = (&server.api, &info.group, &info.version);
    if let Some(served) = api.registry.find(group, version, &info.resource) {
        return info.names(&served.info);
    }
    // Reviews and bindings are not stored, so the registry may lack them.
    if let Some(resource) = keelson_schema::resources::find(group, version, &info.resource) {
        return info.names(resource);
    }
    let discovered = api.aggregator.told();
    let mut resources = discovered.values().flat_map(|server| &server.resources);
    resources.any(|resource| resource.group == *group && resource.version == *version && info.names(resource))
}

/// Whether the path is below a built-in API group. Only there is an unknown path answered with a Status.
fn is_built_in(server: &Server, path: &str) -> bool {
    let mut segments = path.split('/').skip(1);
    match (segments.next(), segments.next()) {
        (Some("api" | "version"), _) => true,
        (Some("apis"), Some(group)) => discovery::serves_built_in_group(&server.api.registry, group),
        _ => false,
    }
}

fn page_not_found() -> Response {
    let mut response = body::text(StatusCode::NOT_FOUND, "404 page not found\n");
    response.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

/// Upstream sends a missed deadline as plain text without a kind, for which Go clients have their own message.
fn untyped(status: &Status) -> Response {
    let mut value = status.to_value();
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, _| name != "kind" && name != "apiVersion");
    }
    body::text(StatusCode::GATEWAY_TIMEOUT, format!("{value}\n"))
}

fn redirects_to_own_path(context: &Context, response: &Response) -> bool {
    let location = response
        .headers()
        .get(header::LOCATION)
        .and_then(|value| value.to_str().ok());
    location.and_then(|location| location.split('?').next()) == Some(&context.info.path)
        && context.info.path.starts_with("/openapi/")
}

/// A refusal in the encoding in which the client takes whole objects, or else in JSON.
fn refuse(headers: &HeaderMap, query: &Query, status: &Status) -> Response {
    let form = Form::negotiate_whole(headers, query).unwrap_or(Form::PLAIN);
    respond_status(status, form)
}

/// Once warnings exceed 4,096 characters, each is cut to 256 and later ones are sent only while there is room.
fn bounded(warnings: &[String]) -> Vec<String> {
    const TOTAL_MAX: usize = 4 * 1024;
    const EACH_MAX: usize = 256;
    let mut total = 0;
    let Some(overflow) = warnings.iter().position(|text| {
        total += text.chars().count();
        total > TOTAL_MAX
    }) else {
        return warnings.to_vec();
    };
    let (mut kept, mut total) = (Vec::new(), 0);
    for (index, text) in warnings.iter().enumerate() {
        if index > overflow && total >= TOTAL_MAX {
            break;
        }
        total += text.chars().count().min(EACH_MAX);
        kept.push(text.chars().take(EACH_MAX).collect());
    }
    kept
}

fn add_warnings(context: &Context, response: &mut Response) {
    for warning in bounded(&context.warnings) {
        // As upstream, because clients print warnings to a terminal.
        if warning.contains(char::is_control) {
            continue;
        }
        let escaped = warning.replace('\\', "\\\\").replace('"', "\\\"");
        let line = format!("299 - \"{escaped}\"");

        if let Ok(value) = HeaderValue::from_bytes(line.as_bytes()) {
            response.headers_mut().append(header::WARNING, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortens_warnings_only_beyond_the_total_limit() {
        let lengths = |count, length| -> Vec<usize> {
            bounded(&vec!["w".repeat(length); count])
                .iter()
                .map(String::len)
                .collect()
        };
        assert_eq!(lengths(4, 1000), [1000; 4]);
        assert_eq!(lengths(1, 5000), [256]);
        assert_eq!(lengths(50, 1000), [256; 16]);
    }
}
