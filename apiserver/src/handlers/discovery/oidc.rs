//! The token issuer's discovery: `.well-known/openid-configuration` and the key set.

use std::sync::Arc;

use http::{HeaderValue, StatusCode, header};
use keelson_machinery::Value;

use crate::wire::body::{self, Body, Response};

/// Produces the OpenID configuration and the key set.
#[derive(Clone)]
pub struct Documents(Arc<dyn Fn() -> (Value, Value) + Send + Sync>);

impl std::fmt::Debug for Documents {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Documents").field(&self.0()).finish()
    }
}

impl Documents {
    /// Documents that never change.
    pub fn new(configuration: &Value, keys: &Value) -> Self {
        let documents = (configuration.clone(), keys.clone());
        Self::current(move || documents.clone())
    }

    /// Documents that are produced for each request, so that they follow reloaded keys.
    pub fn current(produce: impl Fn() -> (Value, Value) + Send + Sync + 'static) -> Self {
        Self(Arc::new(produce))
    }

    /// The response, if the path is one of the two.
    pub fn serve(&self, path: &str) -> Option<Response> {
        let (content_type, document) = match path {
            "/.well-known/openid-configuration" => ("application/json", self.0().0),
            "/openid/v1/jwks" => ("application/jwk-set+json", self.0().1),
            _ => return None,
        };
        let mut response = body::response(
            StatusCode::OK,
            content_type,
            Body::whole(bytes::Bytes::from(document.to_string())),
        );
        response.headers_mut().insert(
            header::CACHE_CONTROL,
            HeaderValue::from_static("public, max-age=3600"),
        );
        Some(response)
    }
}
