//! The CORS filter of an HTTPRoute. Its wildcards and defaults differ from those of the Ingress annotations.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN,
};
use http::request::Parts;
use http::{HeaderMap, Method};

pub struct CrossOrigin {
    origins: Vec<String>,
    /// All but the origin.
    headers: HeaderMap,
}

pub fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

impl CrossOrigin {
    pub fn new(origins: &[String], headers: HeaderMap) -> Self {
        Self {
            origins: origins.iter().map(|origin| normalize(origin)).collect(),
            headers,
        }
    }

    /// The headers for the response, if the request's origin is admitted.
    pub fn grant(&self, request: &HeaderMap) -> Option<HeaderMap> {
        let origin = request.get(ORIGIN)?;
        let text = normalize(origin.to_str().ok()?);
        self.origins.iter().find(|pattern| matches(pattern, &text))?;
        let mut headers = self.headers.clone();
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        // Browsers take `*` literally in a request with credentials.
        for (allowed, requested) in [
            (ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_REQUEST_METHOD),
            (ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_REQUEST_HEADERS),
        ] {
            if headers.get(&allowed).is_some_and(|value| value == "*") {
                headers.remove(&allowed);
                headers.extend(
                    request
                        .get_all(requested)
                        .iter()
                        .map(|value| (allowed.clone(), value.clone())),
                );
            }
        }
        Some(headers)
    }
}

fn normalize(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let usual_port = if origin.starts_with("https:") {
        ":443"
    } else {
        ":80"
    };
    origin.strip_suffix(usual_port).unwrap_or(&origin).to_owned()
}

/// A `*` in the host stands for any number of labels.
fn matches(pattern: &str, origin: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else {
        return pattern == origin;
    };
    let labels = origin
        .strip_prefix(before)
        .and_then(|rest| rest.strip_suffix(after));
    pattern == "*" || labels.is_some_and(|labels| !labels.is_empty() && !labels.contains([':', '/', '@']))
}
