//! Proxies a request to an aggregated API server and streams the response.

use std::time::Instant;

use http::header::{HOST, HeaderName, VIA};
use http::uri::{Authority, PathAndQuery, Scheme, Uri};
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::Incoming;
use keelson_base::Shutdown;
use keelson_machinery::{Status, Value};
use keelson_streams::{Backend, Target, is_upgrade, without_hop_by_hop};
use tokio::sync::OwnedSemaphorePermit;

use super::client::Way;
use super::identity;
use super::remote::Remote;
use crate::handlers::Api;
use crate::handlers::streams;
use crate::limits::AGGREGATED_DISCOVERY_TIMEOUT;
use crate::outbound::{Payload, service};
use crate::request::context::Context;
use crate::wire::body::{self, Body, BodyError, Response};
use crate::wire::query::decode;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Answers a request that is another server's. Refusals are lines of text, as upstream's.
pub async fn serve(api: &Api, context: &mut Context, remote: &Remote) -> Result<Response, Status> {
    let aggregator = &api.aggregator;
    if !is_plain(&context.info.path) {
        return Err(Status::no_such_path());
    }
    check_loop(&context.parts.headers, &aggregator.pseudonym)?;
    if !remote.is_available {
        return Ok(unavailable("service unavailable"));
    }
    let way = match aggregator.clients.get(&remote.proof) {
        Ok(way) => way,
        Err(why) => return Ok(refused(StatusCode::INTERNAL_SERVER_ERROR, &why)),
    };
    let authority = match service::resolve(&*api.reader, &remote.service, aggregator.by_endpoint) {
        Ok(authority) => authority,
        Err(why) => {
            tracing::warn!(api_service = remote.name, why, "the service cannot be resolved");
            return Ok(unavailable("service unavailable"));
        }
    };
    introduce(context, &aggregator.pseudonym)?;
    if is_upgrade(&context.parts.headers) {
        return upgrade(api, context, &way, &authority).await;
    }
    let stays_open = context.info.is_long_running();
    let request = onward(context, &authority)?;
    let client = if stays_open { &way.long } else { &way.short };
    let answer = client.send(request);
    let answer = match is_discovery(context) {
        true => match tokio::time::timeout(AGGREGATED_DISCOVERY_TIMEOUT, answer).await {
            Ok(answer) => answer,
            Err(_) => return Ok(unreachable("context deadline exceeded")),
        },
        false => answer.await,
    };
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => return Ok(unreachable(&error.to_string())),
    };
    let (mut head, incoming) = answer.into_parts();
    without_hop_by_hop(&mut head.headers);
    let rest = Rest {
        incoming,
        deadline: context.deadline,
        shutdown: api.shutdown.clone(),
        // One that stays open has its place until it ends anyway.
        _place: if stays_open { None } else { context.permit.take() },
    };
    Ok(http::Response::from_parts(head, rest.body()))
}

/// Whether the path means to every server what it means to this one, which has judged it: Go takes an encoded slash for a
/// slash.
fn is_plain(path: &str) -> bool {
    path.split('/').all(|part| {
        let part = decode(part, false);
        !part.contains('/') && part != "." && part != ".."
    })
}

/// An APIService can lead back here.
fn check_loop(headers: &HeaderMap, pseudonym: &str) -> Result<(), Status> {
    let mut passed = headers.get_all(VIA).iter();
    match passed.any(|via| via.to_str().is_ok_and(|via| via.contains(pseudonym))) {
        false => Ok(()),
        true => {
            let message = "the APIService of this group and version points back to this server";
            let code = StatusCode::LOOP_DETECTED.as_u16();
            Err(Status::new(code, "ServiceUnavailable", message, Value::Null))
        }
    }
}

/// Tells in the request's headers who asks, and through whom.
fn introduce(context: &mut Context, pseudonym: &str) -> Result<(), Status> {
    let client = context.peer.address.ip().to_string();
    let forwarded = match context.header(FORWARDED_FOR.as_str()) {
        "" => client,
        before => format!("{before}, {client}"),
    };
    let audit_id = context.audit.as_ref().map(|record| record.id().to_owned());
    let headers = &mut context.parts.headers;
    identity::set(headers, &context.user)?;
    for (name, text) in [(FORWARDED_FOR, Some(forwarded)), (AUDIT_ID, audit_id)] {
        if let Some(Ok(value)) = text.map(HeaderValue::try_from) {
            headers.insert(name, value);
        }
    }
    if let Ok(value) = HeaderValue::try_from(format!("1.1 {pseudonym}")) {
        headers.append(VIA, value);
    }
    Ok(())
}

/// `/apis/GROUP/VERSION`: clients ask every server for it before they do anything.
fn is_discovery(context: &Context) -> bool {
    !context.info.is_resource && context.info.path.trim_matches('/').split('/').count() == 3
}

/// The request as the other server gets it.
fn onward(context: &mut Context, authority: &str) -> Result<Request<Payload>, Status> {
    let path = context.parts.uri.path_and_query().cloned();
    let uri = Uri::builder()
        .scheme(Scheme::HTTPS)
        .authority(authority)
        .path_and_query(path.unwrap_or_else(|| PathAndQuery::from_static("/")))
        .build()
        .map_err(|error| Status::internal(error.to_string()))?;
    let payload = context.body.take();
    let mut request = Request::new(payload.map_or(Either::Right(Full::default()), Either::Left));
    *request.method_mut() = context.parts.method.clone();
    *request.uri_mut() = uri;
    let headers = request.headers_mut();
    *headers = context.parts.headers.clone();
    without_hop_by_hop(headers);
    headers.remove(HOST);
    Ok(request)
}

/// An upgraded connection is piped through, whatever is spoken on it.
async fn upgrade(api: &Api, context: &mut Context, way: &Way, authority: &str) -> Result<Response, Status> {
    let place: Authority = authority
        .parse()
        .map_err(|_| Status::internal(format!("invalid address {authority:?}")))?;
    let target = Target {
        backend: Backend {
            host: place.host().trim_matches(['[', ']']).to_owned(),
            port: place.port_u16().unwrap_or_default(),
            tls: Some(way.tls.clone()),
        },
        path_and_query: context
            .parts
            .uri
            .path_and_query()
            .map_or_else(String::new, ToString::to_string),
    };
    let answer = keelson_streams::upgrade(streams::request(api, context), target).await?;
    Ok(answer.map(Body::wrap))
}

/// What is still to come of an answer.
struct Rest {
    incoming: Incoming,
    /// When one that is to end is cut.
    deadline: Option<Instant>,
    shutdown: Shutdown,
    /// Among the requests in flight.
    _place: Option<OwnedSemaphorePermit>,
}

impl Rest {
    fn body(self) -> Body {
        let pieces = futures::stream::unfold(Some(self), |rest| async {
            let mut rest = rest?;
            match rest.next().await? {
                Ok(piece) => Some((Ok(piece.into()), Some(rest))),
                // The client is not to take it for whole.
                Err(error) => Some((Err(error), None)),
            }
        });
        Body::Stream(Box::pin(pieces))
    }

    async fn next(&mut self) -> Option<Result<bytes::Bytes, BodyError>> {
        loop {
            let frame = match self.deadline {
                Some(deadline) => tokio::time::timeout_at(deadline.into(), self.incoming.frame()).await,
                None => tokio::select! {
                    frame = self.incoming.frame() => Ok(frame),
                    () = self.shutdown.wait() => return None,
                },
            };
            let Ok(frame) = frame else {
                return Some(Err(
                    "the response did not complete within the allotted timeout".into()
                ));
            };
            match frame? {
                Ok(frame) => {
                    if let Ok(piece) = frame.into_data() {
                        return Some(Ok(piece));
                    }
                }
                Err(error) => return Some(Err(error.into())),
            }
        }
    }
}

fn unreachable(why: &str) -> Response {
    unavailable(&format!("error trying to reach service: {why}"))
}

fn unavailable(why: &str) -> Response {
    refused(StatusCode::SERVICE_UNAVAILABLE, why)
}

fn refused(code: StatusCode, why: &str) -> Response {
    body::text(code, format!("{why}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_others_read_otherwise_are_not_passed_on() {
        for (path, passes) in [
            ("/apis/a.example/v1/namespaces/x/as/b", true),
            ("/apis/a.example/v1/as/b%20c", true),
            ("/apis/a.example/v1/as/b%2fstatus", false),
            ("/apis/a.example/v1/../../../api/v1/secrets", false),
            ("/apis/a.example/v1/%2e%2e/secrets", false),
        ] {
            assert_eq!(is_plain(path), passes, "{path}");
        }
    }

    #[test]
    fn a_request_that_was_here_before_is_refused() {
        let mut headers = HeaderMap::new();
        headers.append(VIA, HeaderValue::from_static("1.1 other"));
        assert!(check_loop(&headers, "me").is_ok());
        headers.append(VIA, HeaderValue::from_static("1.1 me"));
        assert_eq!(check_loop(&headers, "me").unwrap_err().code, 508);
    }
}
