//! Handles one request: carries out its decision and completes the response.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::header::{
    CONNECTION, CONTENT_TYPE, LOCATION, SERVER, SET_COOKIE, STRICT_TRANSPORT_SECURITY, TRANSFER_ENCODING,
    VARY, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use keelson_base::error::chain;
use tokio::time::Instant;

use super::activity::Exchange;
use super::body::Body;
use super::connection::{Connection, Tunnel};
use super::error::Error;
use super::gzip::Gzip;
use super::pipeline::{self, Additions, Outgoing, Step, Subrequest};
use super::shared::Shared;
use super::{buffering, headers, mirror, retry, syntax};
use crate::ingress::Table;
use crate::limits::TUNNEL_IDLE_TIMEOUT;
use crate::limits::gateway::RETRY_BODY_BYTES_MAX;
use crate::routing::options::Options;

pub async fn handle(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let (mut head, body) = request.into_parts();
    let (is_head, version) = (head.method == Method::HEAD, head.version);
    let (table, start) = (connection.shared.table(), Instant::now());
    let log = table
        .settings
        .access_log
        .then(|| describe(&connection, &table, &head));
    let mut additions = Additions::default();
    let outcome = match decide(&connection, table, &mut head, &body, &mut additions).await {
        Ok(Step::Continue((to, exchange))) => forward(&connection, to, exchange, head, body).await,
        Ok(Step::Answer(status, text)) => Ok(local_response(&connection, status, Body::Text(text))),
        Err(error) => Err(error),
    };
    let status = outcome.as_ref().map_or_else(Error::status, Response::status);
    connection.shared.metrics.count(status);
    if let Some(route) = &additions.route {
        connection
            .shared
            .metrics
            .routes
            .record(route, status, start.elapsed());
    }
    if let Some(request) = log {
        let error = outcome
            .as_ref()
            .err()
            .filter(|_| !status.is_redirection())
            .map(|error| chain(error));
        tracing::info!(request, status = status.as_u16(), elapsed = ?start.elapsed(), error, "access");
    }
    let is_malformed =
        outcome.is_err() && matches!(status, StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED);
    let mut response = outcome.unwrap_or_else(|error| refusal(&connection, error, is_head));
    complete(&mut response, additions);
    let is_last =
        connection.shared.is_ending.load(Ordering::Relaxed) && status != StatusCode::SWITCHING_PROTOCOLS;
    if is_malformed || is_last || version == Version::HTTP_10 && response.body().size_hint().exact().is_none()
    {
        close_after(&mut response, version);
    }
    Ok(response)
}

fn close_after(response: &mut Response<Body>, client: Version) {
    match client {
        // Otherwise hyper would promise keep-alive.
        Version::HTTP_10 => *response.version_mut() = client,
        Version::HTTP_11 => {
            _ = response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"))
        }
        _ => {}
    }
}

fn refusal(connection: &Connection, error: Error, is_head: bool) -> Response<Body> {
    let status = error.status();
    let body = match is_head || status.is_redirection() {
        true => Body::Empty,
        false => Body::Text(format!("{status}: {error}\n").into()),
    };
    let mut response = local_response(connection, status, body);
    match error {
        Error::Redirect(_, location) => _ = response.headers_mut().insert(LOCATION, location),
        Error::Unauthorized(Some(challenge)) => {
            _ = response.headers_mut().insert(WWW_AUTHENTICATE, challenge)
        }
        _ => {}
    }
    response
}

fn complete(response: &mut Response<Body>, additions: Additions) {
    let sets_cookies = additions.login_cookies_on_errors || response.status() < StatusCode::BAD_REQUEST;
    let headers = response.headers_mut();
    headers
        .entry(SERVER)
        .or_insert(HeaderValue::from_static("keelson"));
    if let Some(hsts) = additions.hsts {
        headers.entry(STRICT_TRANSPORT_SECURITY).or_insert(hsts);
    }
    if let Some(cors) = additions.cors {
        headers.extend(*cors);
    }
    if additions.varies_by_origin {
        headers.append(VARY, HeaderValue::from_static("Origin"));
    }
    for filters in &additions.filters {
        headers::change(headers, &filters.response_headers);
    }
    for cookie in additions.login_cookies.into_iter().filter(|_| sets_cookies) {
        headers.append(SET_COOKIE, cookie);
    }
}

/// The request for the access log, without its query, which often carries credentials.
fn describe(connection: &Connection, table: &Table, head: &Parts) -> String {
    let origin = connection
        .peer
        .resolve(&head.headers, &table.settings.trusted_proxies);
    let client = origin.map_or(connection.peer.ip, |origin| origin.ip);
    let authority = headers::authority(head);
    let host = authority
        .as_ref()
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    format!("{client} {} {host}{}", head.method, head.uri.path())
}

fn local_response(connection: &Connection, status: StatusCode, body: Body) -> Response<Body> {
    connection.activity.extend(Instant::now());
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

/// Takes the request through the pipeline. It counts as in progress from its login on.
async fn decide(
    connection: &Connection,
    table: Arc<Table>,
    head: &mut Parts,
    body: &Incoming,
    additions: &mut Additions,
) -> Result<Step<(Outgoing, Arc<Exchange>)>, Error> {
    let pending = match pipeline::admit(
        &connection.client(),
        &table,
        head,
        body.size_hint().lower(),
        additions,
    )? {
        Step::Answer(status, text) => return Ok(Step::Answer(status, text)),
        Step::Continue(pending) => pending,
    };
    // A slow request must not keep an outdated table in memory.
    drop(table);
    let (shared, route) = (&connection.shared, pending.route().clone());
    let exchange = connection
        .activity
        .begin(route.options.read_timeout, pending.requester())?;
    let ask = |subrequest: Subrequest| subrequest.send(shared, &connection.pool, route.namespace());
    let cleared = tokio::select! {
        biased;
        cleared = pending.log_in(shared, ask, additions) => cleared?,
        () = exchange.timed_out() => return Err(Error::Timeout),
    };
    if route.options.login.is_set() {
        exchange.progress();
    }
    Ok(match cleared.forward(shared, !body.is_end_stream(), additions)? {
        Step::Answer(status, text) => Step::Answer(status, text),
        Step::Continue(to) => Step::Continue((to, exchange)),
    })
}

async fn forward(
    connection: &Connection,
    mut to: Outgoing,
    exchange: Arc<Exchange>,
    mut head: Parts,
    body: Incoming,
) -> Result<Response<Body>, Error> {
    let (route, shared) = (to.verdict.route(), &connection.shared);
    let options = &route.options;
    let retry = route.action.retry.as_deref().filter(|_| to.may_retry);
    let timeout = route.action.timeout;
    let is_kept = retry.is_some() && matches!(body.size_hint().exact(), Some(1..=RETRY_BODY_BYTES_MAX));
    if let Some(timeout) = timeout.filter(|_| retry.is_none()) {
        _ = exchange.deadline.set(Instant::now() + timeout);
    }
    let mut body = Body::upload(body, &exchange, options);
    if is_kept || options.buffers_requests && head.headers.contains_key(TRANSFER_ENCODING) {
        let buffered = buffering::buffer(body, &mut head.headers, shared.buffers.of(route.namespace()));
        body = Box::pin(buffered)
            .await
            .map_err(|error| exchange.cause_of(error))?;
    }
    if !to.mirrors.is_empty() {
        body = mirror::send(
            &connection.pool,
            shared.mirrors.of(route.namespace()),
            to.mirrors,
            body,
        );
    }
    let sent = match retry {
        Some(retry) => {
            let attempts = retry::send(
                connection,
                &exchange,
                (head, body),
                &mut to.upstream,
                retry,
                timeout,
            );
            Box::pin(attempts).await
        }
        None => tokio::select! {
            biased;
            sent = connection.pool.send(Request::from_parts(head, body), &to.upstream) => sent,
            () = exchange.timed_out() => Err(Error::Timeout),
        },
    };
    if exchange.too_large.load(Ordering::Relaxed) {
        return Err(Error::TooLarge);
    }
    let (mut response, lease) = sent.map_err(|error| exchange.cause_of(error))?;
    syntax::check_response(response.headers_mut())?;
    exchange.progress();
    *response.version_mut() = Version::HTTP_11;
    if let Some(cookie) = to.affinity_cookie {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        drop(exchange);
        *connection.tunnel.lock() = Some(Tunnel {
            client: to.upgrade.ok_or(Error::UnexpectedUpgrade)?,
            backend: hyper::upgrade::on(&mut response),
            exchange: connection.activity.begin(
                options.read_timeout.max(TUNNEL_IDLE_TIMEOUT),
                to.verdict.requester(),
            )?,
        });
        return Ok(response.map(|_| Body::Empty));
    }
    headers::remove_hop_by_hop(response.headers_mut(), |_| false);
    headers::change(response.headers_mut(), &options.response_headers);
    let response = response.map(|body| Body::download(body, &exchange, lease));
    Ok(compress(response, shared, options, to.accepts_gzip))
}

fn compress(
    response: Response<Body>,
    shared: &Shared,
    options: &Options,
    accepts_gzip: bool,
) -> Response<Body> {
    let (mut head, mut body) = response.into_parts();
    if options.compression.applies_to(head.status, &head.headers) {
        head.headers
            .append(VARY, HeaderValue::from_static("Accept-Encoding"));
        if accepts_gzip && let Ok(permit) = shared.compressions.clone().try_acquire_owned() {
            let level = options.compression.level;
            body = Body::Gzip(Box::new(Gzip::new(body, &mut head.headers, level, permit)));
        }
    }
    Response::from_parts(head, body)
}
