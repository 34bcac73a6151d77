//! Routes that a component adds to its secure port.

use std::pin::Pin;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Response, header};
use http_body_util::Full;
use keelson_base::zpages::Pages;
use keelson_identity::Attributes;
use keelson_machinery::Status;

/// The pending response of a route.
pub type Reply<'a> = Pin<Box<dyn Future<Output = Result<Response<Full<Bytes>>, Status>> + Send + 'a>>;

/// Handles authorized requests.
pub trait Routes: Send + Sync {
    /// The verb and resource to authorize the request for. With `None`, its method and path are authorized.
    fn attributes(&self, _request: &Parts) -> Option<Attributes> {
        None
    }

    /// `None` for a path that is not one of these routes.
    fn respond(&self, request: &Parts) -> Option<Reply<'_>>;
}

/// No routes.
impl Routes for () {
    fn respond(&self, _: &Parts) -> Option<Reply<'_>> {
        None
    }
}

/// `/statusz` and `/flagz`.
impl Routes for Pages {
    fn respond(&self, request: &Parts) -> Option<Reply<'_>> {
        let page = Pages::respond(self, request.uri.path(), &request.headers)?;
        Some(Box::pin(std::future::ready(page.map(Response::from))))
    }
}

/// The routes of both.
impl<A: Routes, B: Routes> Routes for (A, B) {
    fn attributes(&self, request: &Parts) -> Option<Attributes> {
        self.0.attributes(request).or_else(|| self.1.attributes(request))
    }

    fn respond(&self, request: &Parts) -> Option<Reply<'_>> {
        self.0.respond(request).or_else(|| self.1.respond(request))
    }
}

/// The paths that every secure port serves, for `/statusz`.
pub const PATHS: &[&str] = &["/healthz", "/livez", "/metrics", "/readyz", "/version"];

/// A response with status 200.
pub fn ok_response(content_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
