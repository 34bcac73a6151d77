//! Serves `/openapi/v2` and `/openapi/v3` as JSON or protobuf. Clients cache the documents by hash; the server does not.

use http::{HeaderMap, HeaderValue, StatusCode, header};
use keelson_base::version::FULL;
use keelson_machinery::Status;
use keelson_openapi::{Other, Published};
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::handlers::Api;
use crate::handlers::aggregator::discovery;
use crate::registry::{additions, aside};
use crate::request::context::Context;
use crate::wire::body::{self, Body, Response};
use crate::wire::negotiate;

const JSON: &str = "application/json";
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
/// What clients up to now ask for: no media type by RFC 7231, so the answer names the other.
const PROTOBUF_DEPRECATED: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

const PROTOBUF_V3: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";
const PROTOBUF_V3_DEPRECATED: &str = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf";

/// The answer, where the path is one of these.
pub fn serve(api: &Api, context: &Context, path: &str) -> Option<Result<Response, Status>> {
    if !path.starts_with("/openapi/v") {
        return None;
    }
    let custom_resources = api.registry.custom_resources();
    let custom_resources = custom_resources.published();
    let held_back = additions::resources_after(api.registry.minor.get());
    let published = Published::new(&custom_resources, &held_back);
    let discovered = api.aggregator.told();
    match path {
        "/openapi/v2" => {
            let remotes = api.aggregator.remotes(&*api.reader);
            Some(swagger(
                context,
                published,
                &discovery::documents(&remotes, &discovered),
            ))
        }
        "/openapi/v3" => {
            let own = published.v3_index(FULL);
            let remotes = api.aggregator.remotes(&*api.reader);
            Some(Ok(answer(
                JSON,
                discovery::add_schemas(own, &remotes, &discovered),
            )))
        }
        _ => {
            let name = path.strip_prefix("/openapi/v3/")?;
            let known = published.documents().contains(name);
            known.then(|| versioned(context, name, published))
        }
    }
}

/// The whole API in one document.
fn swagger(context: &Context, published: Published<'_>, others: &[&Other]) -> Result<Response, Status> {
    let media_type = accepted(&context.parts.headers, &[JSON, PROTOBUF_DEPRECATED, PROTOBUF])?;
    let hash = |name: &str| published.hash(name, FULL, others);
    let mut response = if media_type == JSON {
        document(context, &hash("v2"), JSON, || published.v2(FULL, others))
    } else {
        let make = || published.v2_protobuf(FULL, others);
        document(context, &hash("v2.protobuf"), PROTOBUF, make)
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

/// What of ours the client takes.
fn accepted<'a>(headers: &HeaderMap, ours: &[&'a str]) -> Result<&'a str, Status> {
    negotiate::media_type(headers, ours).ok_or_else(|| Status::not_acceptable(&ours.join(", ")))
}

/// A document of v3; one asked for by a hash that is no longer its own is sent to where it is.
fn versioned(context: &Context, name: &str, published: Published<'_>) -> Result<Response, Status> {
    let ours = [JSON, PROTOBUF_V3_DEPRECATED, PROTOBUF_V3];
    let media_type = accepted(&context.parts.headers, &ours)?;
    let hash = published.hash(name, FULL, &[]);
    let asked = context.query.get("hash");
    if asked.is_some_and(|asked| asked != hash) {
        let mut moved = body::text(StatusCode::MOVED_PERMANENTLY, "");
        if let Ok(place) = HeaderValue::try_from(format!("/openapi/v3/{name}?hash={hash}")) {
            moved.headers_mut().insert(header::LOCATION, place);
        }
        return Ok(moved);
    }
    let mut response = if media_type == JSON {
        document(context, &hash, JSON, || {
            published.v3(name, FULL).unwrap_or_default()
        })
    } else {
        let make = || published.v3_protobuf(name, FULL).unwrap_or_default();
        document(context, &hash, PROTOBUF_V3, make)
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    if asked.is_some() {
        let forever = HeaderValue::from_static("public, immutable");
        response.headers_mut().insert(header::CACHE_CONTROL, forever);
    }
    Ok(response)
}

/// A document under its hash as ETag, or 304 where the client has it.
fn document(
    context: &Context,
    hash: &str,
    media_type: &'static str,
    make: impl FnOnce() -> Vec<u8>,
) -> Response {
    let etag = format!("\"{hash}\"");
    let held = context.parts.headers.get(header::IF_NONE_MATCH);
    let mut response = if held.is_some_and(|value| value.as_bytes() == etag.as_bytes()) {
        let mut unchanged = answer(media_type, Vec::new());
        *unchanged.status_mut() = StatusCode::NOT_MODIFIED;
        unchanged
    } else {
        answer(media_type, build(make))
    };
    if let Ok(value) = HeaderValue::from_str(&etag) {
        response.headers_mut().insert(header::ETAG, value);
    }
    response
}

/// A large document takes long, so another thread takes over this one's requests. At most one thread is added for that.
fn build(make: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    static EXTRA_THREAD: Mutex<()> = Mutex::new(());
    let has_workers = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
    match EXTRA_THREAD.try_lock() {
        Some(_held) if has_workers => aside(make),
        _ => make(),
    }
}

fn answer(media_type: &'static str, bytes: Vec<u8>) -> Response {
    let body = if bytes.is_empty() {
        Body::Empty
    } else {
        Body::whole(bytes)
    };
    body::response(StatusCode::OK, media_type, body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_requests_run_while_a_document_is_built() {
        let building = tokio::spawn(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(vec![1]) });
            build(|| receiver.recv_timeout(std::time::Duration::from_secs(60)).unwrap())
        });
        assert_eq!(building.await.unwrap(), [1]);
    }
}
