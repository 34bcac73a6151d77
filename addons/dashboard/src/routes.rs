//! Routes requests to the page, the API server or the health endpoints, and sets the security headers.

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use keelson_base::health::{self, Checks};
use keelson_base::metrics::Registry;
use keelson_machinery::Status;
use prometheus_client::metrics::{counter::Counter, family::Family};

use crate::assets;
use crate::forward::{self, Forwarder};

/// Trusted Types without a policy make the browser reject every attempt to parse a string as HTML.
const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";
/// API responses hold users' content, which must never run in the dashboard's origin.
const API_POLICY: &str = "default-src 'none'; frame-ancestors 'none'; sandbox";

pub struct Routes {
    checks: Checks,
    metrics: Registry,
    api_requests: Family<[(&'static str, u16); 1], Counter>,
}

impl Routes {
    pub fn new() -> Self {
        let (metrics, api_requests) = (Registry::default(), Family::default());
        metrics.register(
            "keelson_dashboard_api_requests",
            "API requests from browsers by status code",
            api_requests.clone(),
        );
        Self {
            checks: Checks::default(),
            metrics,
            api_requests,
        }
    }

    pub async fn respond(
        &self,
        request: Request<Incoming>,
        api: &Forwarder,
    ) -> Response<Either<Full<Bytes>, Incoming>> {
        if !request.uri().path().starts_with(forward::PREFIX) {
            return with_security_headers(self.respond_locally(&request).map(Either::Left), PAGE_POLICY);
        }
        let response = match api.forward(request).await {
            Ok(response) => response.map(Either::Right),
            Err(status) => failure(&status).map(Either::Left),
        };
        self.api_requests
            .get_or_create(&[("code", response.status().as_u16())])
            .inc();
        with_security_headers(response, API_POLICY)
    }

    fn respond_locally(&self, request: &Request<Incoming>) -> Response<Full<Bytes>> {
        let uri = request.uri();
        let found = || {
            assets::respond(uri.path())
                .unwrap_or_else(|| health::answer(uri.path(), uri.query(), &self.checks, &self.metrics))
        };
        match *request.method() {
            Method::GET => found(),
            Method::HEAD => found().map(|_| Full::default()),
            _ => failure(&Status::method_not_allowed("only GET and HEAD are allowed")),
        }
    }
}

fn failure(status: &Status) -> Response<Full<Bytes>> {
    Response::builder()
        .status(StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
        .header(header::CONTENT_TYPE, "application/json")
        .body(status.to_value().to_string().into())
        .expect("the status and header are valid")
}

fn with_security_headers<B>(mut response: Response<B>, policy: &'static str) -> Response<B> {
    for (name, value) in [
        ("content-security-policy", policy),
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}
