//! Handles one request: routing, access checks, redirects and forwarding.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::header::{CONNECTION, CONTENT_TYPE, LOCATION, SERVER, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use keelson_base::error::chain;
use tokio::time::Instant;

use super::Error;
use super::activity::Requester;
use super::body::Body;
use super::connection::{Connection, Tunnel};
use super::headers::{self, Origin};
use super::rate::Permit;
use crate::limits::TUNNEL_IDLE_TIMEOUT;
use crate::routing::backend::{Endpoints, Protocol};
use crate::routing::hosts::namespace;
use crate::routing::{ACME_CHALLENGES, Miss, Route, Table, path};

enum Decision {
    Challenge(bytes::Bytes),
    Redirect(StatusCode, HeaderValue),
    Forward(Destination),
}

struct Destination {
    route: Arc<Route>,
    endpoints: Arc<Endpoints>,
    turn: usize,
    protocol: Protocol,
    upgrade: Option<OnUpgrade>,
    client: IpAddr,
    permit: Option<Permit>,
}

pub async fn handle(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let (mut head, body) = request.into_parts();
    let is_head = head.method == Method::HEAD;
    let table = connection.shared.table();
    let log = table
        .settings
        .access_log
        .then(|| (describe(&connection, &table, &head), Instant::now()));
    let decision = decide(&connection, &table, &mut head, &body);
    // A slow request must not keep an outdated table in memory.
    drop(table);
    let outcome = match decision {
        Ok(Decision::Forward(destination)) => forward(&connection, destination, head, body).await,
        Ok(Decision::Challenge(answer)) => {
            Ok(local_response(&connection, StatusCode::OK, Body::Text(answer)))
        }
        Ok(Decision::Redirect(status, location)) => {
            let mut response = local_response(&connection, status, Body::Empty);
            response.headers_mut().insert(LOCATION, location);
            Ok(response)
        }
        Err(error) => Err(error),
    };
    let status = outcome.as_ref().map_or_else(Error::status, Response::status);
    connection.shared.metrics.count(status);
    if let Some((request, start)) = log {
        let error = outcome.as_ref().err().map(|error| chain(error));
        tracing::info!(request, status = status.as_u16(), elapsed = ?start.elapsed(), error, "access");
    }
    let mut response = outcome.unwrap_or_else(|error| {
        let body = if is_head {
            Body::Empty
        } else {
            Body::Text(format!("{status}: {error}\n").into())
        };
        local_response(&connection, status, body)
    });
    response
        .headers_mut()
        .entry(SERVER)
        .or_insert(HeaderValue::from_static("keelson"));
    Ok(response)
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

/// Finds the route and checks access. If the request is to be forwarded, rewrites `head` for the backend.
fn decide(
    connection: &Connection,
    table: &Table,
    head: &mut Parts,
    body: &Incoming,
) -> Result<Decision, Error> {
    let authority = headers::authority(head)
        .filter(|_| head.method != Method::CONNECT)
        .ok_or(Error::BadRequest)?;
    let (host, port) = headers::split_authority(&authority).ok_or(Error::BadRequest)?;
    let path = path::normalize(head.uri.path()).ok_or(Error::BadRequest)?;
    if let Some(token) = head.uri.path().strip_prefix(ACME_CHALLENGES)
        && let Some(answer) = connection
            .shared
            .challenges
            .read()
            .get(&(host.to_string(), token.to_owned()))
    {
        return Ok(Decision::Challenge(answer.clone()));
    }
    let route = table.route(&host, &path).map_err(|miss| match miss {
        Miss::NoRoute => Error::NoRoute,
        Miss::TooCostly => Error::PathTooLong,
    })?;
    let options = &route.options;
    let origin = connection
        .peer
        .resolve(&head.headers, &table.settings.trusted_proxies);
    let origin = origin
        .filter(|origin| !route.blocked && options.admits(origin.ip))
        .ok_or(Error::Forbidden)?;
    if let Some(redirect) = redirect(route, &origin, &host, &path, head)? {
        return Ok(redirect);
    }
    let limiter = &connection.shared.rate_limiter;
    let admit = || {
        limiter.admit(
            &route.ingress,
            origin.ip,
            &options.rate,
            Instant::now().into_std(),
        )
    };
    let permit = options
        .rate
        .apply_to(origin.ip)
        .then(|| admit().ok_or(Error::RateLimited))
        .transpose()?;
    if body.size_hint().lower() > options.body_bytes_max {
        return Err(Error::TooLarge);
    }
    let backend = route.backend.as_ref().ok_or(Error::NoEndpoint)?;
    let endpoints = backend.endpoints().map_err(|_| Error::NoEndpoint)?;
    if let Some(rewrite) = &route.rewrite {
        let target = rewrite.apply(&path, &route.matcher.groups(&path), head.uri.query());
        head.uri = target
            .and_then(|target| target.parse().ok())
            .ok_or(Error::BadRequest)?;
    }

    let mut protocol = options.protocol.unwrap_or(endpoints.protocol);
    let upgrade = headers::requested_upgrade(head);
    headers::set_forwarded(&mut head.headers, &origin, &authority, port);
    let upgrade = upgrade.and_then(|name| {
        protocol.http2 = false;
        head.headers
            .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        head.headers.insert(UPGRADE, name);
        head.extensions.remove()
    });
    headers::convert(head, &authority, protocol, !body.is_end_stream()).ok_or(Error::BadRequest)?;
    Ok(Decision::Forward(Destination {
        route: route.clone(),
        endpoints,
        turn: backend.next_turn(),
        protocol,
        upgrade,
        client: origin.ip,
        permit,
    }))
}

fn redirect(
    route: &Route,
    origin: &Origin,
    host: &str,
    path: &[u8],
    head: &Parts,
) -> Result<Option<Decision>, Error> {
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    // Challenges are exempt, so that a host's first certificate can be issued.
    if route.redirect_to_https && !origin.https && !path.starts_with(ACME_CHALLENGES.as_bytes()) {
        let location = format!("https://{host}{target}")
            .try_into()
            .map_err(|_| Error::BadRequest)?;
        return Ok(Some(Decision::Redirect(StatusCode::PERMANENT_REDIRECT, location)));
    }
    let configured = route
        .options
        .redirects
        .iter()
        .find_map(|redirect| redirect.apply(target));
    Ok(configured.map(|(status, location)| Decision::Redirect(status, location)))
}

async fn forward(
    connection: &Connection,
    to: Destination,
    head: Parts,
    body: Incoming,
) -> Result<Response<Body>, Error> {
    let options = &to.route.options;
    let requester = Requester {
        client: to.client,
        namespace: namespace(&to.route.ingress),
        permit: to.permit,
    };
    let exchange = connection
        .activity
        .begin(options.read_timeout, requester.clone())?;
    let request = Request::from_parts(head, Body::relay(body, &exchange, options.body_bytes_max, None));
    let sent = tokio::select! {
        biased;
        sent = connection.pool.send(request, &to.endpoints.addresses, to.turn, to.protocol) => sent,
        () = exchange.timed_out() => Err(Error::Timeout),
    };
    if exchange.too_large.load(Ordering::Relaxed) {
        return Err(Error::TooLarge);
    }
    let (mut response, lease) = sent?;
    exchange.progress();
    *response.version_mut() = Version::HTTP_11;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        drop(exchange);
        *connection.tunnel.lock() = Some(Tunnel {
            client: to.upgrade.ok_or(Error::UnexpectedUpgrade)?,
            backend: hyper::upgrade::on(&mut response),
            exchange: connection
                .activity
                .begin(options.read_timeout.max(TUNNEL_IDLE_TIMEOUT), requester)?,
        });
        return Ok(response.map(|_| Body::Empty));
    }
    headers::remove_hop_by_hop(response.headers_mut(), |_| false);
    headers::change(response.headers_mut(), &options.response_headers);
    Ok(response.map(|body| Body::relay(body, &exchange, u64::MAX, lease)))
}
