//! Serves `/openapi/v2` and `/openapi/v3` as JSON or protobuf. Clients and the server cache the documents by hash.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use keelson_base::version::FULL;
use keelson_machinery::Status;
use keelson_openapi::{Other, Published};
use keelson_schema::resources::ResourceInfo;

use super::compressed::Compressed;
use crate::handlers::Api;
use crate::handlers::aggregator::remote::Remotes;
use crate::handlers::aggregator::{AllTold, discovery};
use crate::long_work::aside;
use crate::registry::additions;
use crate::registry::crd::CustomResources;
use crate::request::context::Context;
use crate::wire::body::{self, Body, Response};
use crate::wire::negotiate;

const JSON: &str = "application/json";
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
/// What clients up to now ask for: no media type by RFC 7231, so the answer names the other.
const PROTOBUF_DEPRECATED: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";

const PROTOBUF_V3: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";
const PROTOBUF_V3_DEPRECATED: &str = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf";

/// The response if the request is for an OpenAPI path. Requests share the documents, which other threads build.
pub(crate) async fn serve_shared(api: &Api, context: &Context) -> Option<Result<Response, Status>> {
    if !matches!(context.info.verb.as_str(), "get" | "head") {
        return None;
    }
    let path = context.info.path.trim_end_matches('/');
    let mut last: Option<(Document, Compressed)> = None;
    // If the sources changed during the wait, the request waits once more, for the newer document.
    for _ in 0..2 {
        let (sources, document) = match plan(api, context, path)? {
            Plan::Respond(outcome) => return Some(outcome),
            Plan::Send(sources, document) => (sources, document),
        };
        if last.as_ref().is_some_and(|(sent, _)| sent.hash == document.hash) {
            break;
        }
        let (name, wanted) = (
            format!("{} {}", document.name, document.media_type),
            document.clone(),
        );
        let build = move || wanted.compressed(&sources);
        let built = api.discovery.openapi.get(name, &document.hash, build).await;
        match built {
            Ok(text) => last = Some((document, text)),
            Err(status) => return Some(Err(status)),
        }
    }
    let (document, text) = last?;
    let mut response = document.respond(context, Bytes::new());
    response
        .headers_mut()
        .insert(header::CONTENT_LENGTH, text.length().into());
    *response.body_mut() = text.into_body();
    Some(Ok(response))
}

/// The response if the path is an OpenAPI path. The document is built on the caller's thread, and not kept.
pub fn serve(api: &Api, context: &Context, path: &str) -> Option<Result<Response, Status>> {
    Some(match plan(api, context, path)? {
        Plan::Respond(outcome) => outcome,
        Plan::Send(sources, document) => Ok(document.respond(context, document.build(&sources).into())),
    })
}

/// A snapshot of what the documents describe.
struct Sources {
    minor: u32,
    custom_resources: Arc<CustomResources>,
    remotes: Arc<Remotes>,
    discovered: Arc<AllTold>,
}

impl Sources {
    fn of(api: &Api) -> Self {
        Self {
            minor: api.registry.minor.get(),
            custom_resources: api.registry.custom_resources(),
            remotes: api.aggregator.remotes(&*api.reader),
            discovered: api.aggregator.told(),
        }
    }

    fn published<T>(&self, read: impl FnOnce(Published<'_>) -> T) -> T {
        let custom_resources = self.custom_resources.described();
        let held_back = additions::resources_after(self.minor);
        let schema = |info: &ResourceInfo| self.custom_resources.published_schema(info);
        read(Published::new(&custom_resources, &held_back).with_schemas(&schema))
    }

    fn others(&self) -> Vec<&Other> {
        discovery::documents(&self.remotes, &self.discovered)
    }
}

enum Plan {
    Respond(Result<Response, Status>),
    Send(Sources, Document),
}

fn plan(api: &Api, context: &Context, path: &str) -> Option<Plan> {
    if !path.starts_with("/openapi/v") {
        return None;
    }
    let (sources, headers) = (Sources::of(api), &context.parts.headers);
    let document = match path {
        "/openapi/v2" => Document::v2(headers, &sources),
        "/openapi/v3" => {
            let build = || aside(|| sources.published(|all| all.v3_index(FULL)));
            let kept = &api.discovery.openapi_index;
            let own = kept.get(sources.minor, &sources.custom_resources, build);
            let index = discovery::add_schemas(own, &sources.remotes, &sources.discovered);
            return Some(Plan::Respond(Ok(answer(JSON, index.into()))));
        }
        _ => {
            let name = path.strip_prefix("/openapi/v3/")?;
            let hash =
                sources.published(|all| all.documents().contains(name).then(|| all.hash(name, FULL, &[])))?;
            Document::v3(headers, name, hash)
        }
    };
    Some(match document {
        Err(status) => Plan::Respond(Err(status)),
        Ok(document) => match document.without_body(context) {
            Some(response) => Plan::Respond(Ok(response)),
            None => Plan::Send(sources, document),
        },
    })
}

/// One revision of a document in one encoding.
#[derive(Clone)]
struct Document {
    /// [`V2`], or the path of a v3 document.
    name: String,
    media_type: &'static str,
    hash: String,
}

const V2: &str = "v2";

impl Document {
    fn v2(headers: &HeaderMap, sources: &Sources) -> Result<Self, Status> {
        let (media_type, hashed) = match accepted(headers, &[JSON, PROTOBUF_DEPRECATED, PROTOBUF])? {
            JSON => (JSON, V2),
            _ => (PROTOBUF, "v2.protobuf"),
        };
        Ok(Self {
            name: V2.to_owned(),
            media_type,
            hash: sources.published(|all| all.hash(hashed, FULL, &sources.others())),
        })
    }

    fn v3(headers: &HeaderMap, name: &str, hash: String) -> Result<Self, Status> {
        let media_type = match accepted(headers, &[JSON, PROTOBUF_V3_DEPRECATED, PROTOBUF_V3])? {
            JSON => JSON,
            _ => PROTOBUF_V3,
        };
        Ok(Self {
            name: name.to_owned(),
            media_type,
            hash,
        })
    }

    fn build(&self, sources: &Sources) -> Vec<u8> {
        sources.published(|all| match (self.name.as_str(), self.media_type) {
            (V2, JSON) => all.v2(FULL, &sources.others()),
            (V2, _) => all.v2_protobuf(FULL, &sources.others()),
            (name, JSON) => all.v3(name, FULL).unwrap_or_default(),
            (name, _) => all.v3_protobuf(name, FULL).unwrap_or_default(),
        })
    }

    /// The v2 document has the schemas of all CRDs, so it is never held uncompressed.
    fn compressed(&self, sources: &Sources) -> Compressed {
        if self.name != V2 {
            return Compressed::new(&self.build(sources));
        }
        let others = sources.others();
        sources.published(|all| {
            Compressed::from_parts(|sink| match self.media_type {
                JSON => all.v2_in_parts(FULL, &others, sink),
                _ => all.v2_protobuf_in_parts(FULL, &others, sink),
            })
        })
    }

    /// The hash in the URL of a v3 document.
    fn asked_hash<'a>(&self, context: &'a Context) -> Option<&'a str> {
        context.query.get("hash").filter(|_| self.name != V2)
    }

    fn etag(&self) -> String {
        format!("\"{}\"", self.hash)
    }

    /// A redirect from an outdated hash, or 304 if the client has the document.
    fn without_body(&self, context: &Context) -> Option<Response> {
        if self.asked_hash(context).is_some_and(|asked| asked != self.hash) {
            let mut moved = body::text(StatusCode::MOVED_PERMANENTLY, "");
            if let Ok(place) = HeaderValue::try_from(format!("/openapi/v3/{}?hash={}", self.name, self.hash))
            {
                moved.headers_mut().insert(header::LOCATION, place);
            }
            return Some(moved);
        }
        (context.header("if-none-match") == self.etag()).then(|| {
            let mut unchanged = self.respond(context, Bytes::new());
            *unchanged.status_mut() = StatusCode::NOT_MODIFIED;
            unchanged
        })
    }

    fn respond(&self, context: &Context, bytes: Bytes) -> Response {
        let mut response = answer(self.media_type, bytes);
        let headers = response.headers_mut();
        if let Ok(etag) = HeaderValue::try_from(self.etag()) {
            headers.insert(header::ETAG, etag);
        }
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
        if self.asked_hash(context).is_some() {
            headers.insert(
                header::CACHE_CONTROL,
                HeaderValue::from_static("public, immutable"),
            );
        }
        response
    }
}

/// What of ours the client takes.
fn accepted<'a>(headers: &HeaderMap, ours: &[&'a str]) -> Result<&'a str, Status> {
    negotiate::media_type(headers, ours).ok_or_else(|| Status::not_acceptable(&ours.join(", ")))
}

fn answer(media_type: &'static str, bytes: Bytes) -> Response {
    let body = if bytes.is_empty() {
        Body::Empty
    } else {
        Body::whole(bytes)
    };
    body::response(StatusCode::OK, media_type, body)
}
