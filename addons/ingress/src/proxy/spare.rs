//! The copy of a request without a body that is kept in case it has to be repeated.

use bytes::{Buf, BufMut};
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method, Request, Version};

use super::body::Body;

const LENGTH_BYTES: usize = size_of::<u32>();

/// One small allocation. A clone of the head would take several, and keep the client's read buffer from being reused.
pub struct Spare {
    method: Method,
    version: Version,
    /// The target, and then names and values, each after its length.
    fields: Vec<u8>,
}

impl Spare {
    pub fn of(request: &Request<Body>) -> Self {
        let (uri, headers) = (request.uri(), request.headers());
        let absolute = uri.authority().map(|_| uri.to_string());
        let target = absolute
            .as_deref()
            .unwrap_or_else(|| uri.path_and_query().map_or("/", PathAndQuery::as_str));
        let sizes = headers
            .iter()
            .map(|(name, value)| 2 * LENGTH_BYTES + name.as_str().len() + value.len());
        let mut fields = Vec::with_capacity(LENGTH_BYTES + target.len() + sizes.sum::<usize>());
        let mut push = |field: &[u8]| {
            fields.put_u32_ne(field.len() as u32);
            fields.extend_from_slice(field);
        };
        push(target.as_bytes());
        for (name, value) in headers {
            push(name.as_ref());
            push(value.as_bytes());
        }
        Self {
            method: request.method().clone(),
            version: request.version(),
            fields,
        }
    }

    pub fn into_request(self) -> Option<Request<Body>> {
        let mut rest = &self.fields[..];
        let mut next = || {
            let length = rest.try_get_u32_ne().ok()?;
            rest.split_off(..length as usize)
        };
        let target = next()?;
        let mut request = Request::builder().method(self.method).version(self.version);
        request = match target {
            // What `http://host?query` leaves.
            [b'?', ..] => request.uri([b"/", target].concat()),
            _ => request.uri(target),
        };
        while let Some(name) = next() {
            request = request.header(
                HeaderName::from_bytes(name).ok()?,
                HeaderValue::from_bytes(next()?).ok()?,
            );
        }
        request.body(Body::Empty).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restores_the_head() {
        for (target, version) in [
            ("//a?b", Version::HTTP_11),
            ("https://a.test:1/é?", Version::HTTP_2),
        ] {
            let request = Request::delete(target)
                .version(version)
                .header("a", "")
                .header("b", &b"\xff"[..]);
            let request = request.header("a", "2").body(Body::Empty).unwrap();
            let restored = Spare::of(&request).into_request().unwrap();
            assert_eq!(
                format!("{:?}", restored.map(drop)),
                format!("{:?}", request.map(drop))
            );
        }
    }
}
