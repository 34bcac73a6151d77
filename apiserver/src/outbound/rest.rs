//! What every webhook gets from client-go's REST client upstream: a clean path, and repeated requests where it asks for them.
//!
//! Upstream follows every redirect, which lets a webhook aim the API server at other addresses (CVE-2020-8561). Here only a
//! redirect that adds a trailing slash is honoured, and the request stays with the same server.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::{Client, Error};
use crate::limits::{WEBHOOK_ANSWER_BYTES_MAX, WEBHOOK_RETRIES_MAX};
use crate::long_work;

/// What Go's `net/url` escapes in a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Decodes the URL's path, resolves `.` and `..`, drops repeated and trailing slashes, and encodes it again.
pub(super) fn with_clean_path(url: &str) -> String {
    let (url, query) = url.split_at(url.find(['?', '#']).unwrap_or(url.len()));
    let host_at = url.find("://").map_or(0, |at| at + "://".len());
    let (origin, path) = url.split_at(url[host_at..].find('/').map_or(url.len(), |at| host_at + at));
    let path = Vec::from_iter(percent_decode_str(path));
    let mut segments = Vec::new();
    for segment in path.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    format!(
        "{origin}/{}{query}",
        percent_encode(&segments.join(&b'/'), ESCAPED)
    )
}

impl Client {
    /// Sends a request to a webhook, and again while it asks for that and `timeout` allows. Returns the last response,
    /// without its body if that is too large.
    pub(super) async fn call_webhook(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Option<Bytes>>, Error> {
        long_work::unqueued(Box::pin(self.clone().call_with_retries(request, timeout))).await
    }

    async fn call_with_retries(
        self,
        mut request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Option<Bytes>>, Error> {
        let (started, mut retries) = (Instant::now(), 0);
        let left = || timeout.saturating_sub(started.elapsed());
        loop {
            let response = self
                .fetch_bounded(request.clone(), left(), WEBHOOK_ANSWER_BYTES_MAX)
                .await?;
            if let Some(uri) = with_requested_slash(request.uri(), &response) {
                *request.uri_mut() = uri;
                continue;
            }
            match requested_pause(&response) {
                Some(pause) if retries < WEBHOOK_RETRIES_MAX && pause < left() => {
                    tokio::time::sleep(pause).await
                }
                _ => return Ok(response),
            }
            retries += 1;
        }
    }
}

/// `uri` with a trailing slash, if it has none and the response redirects to that path.
fn with_requested_slash<B>(uri: &Uri, response: &Response<B>) -> Option<Uri> {
    if !response.status().is_redirection() || uri.path().ends_with('/') {
        return None;
    }
    let location: Uri = response
        .headers()
        .get(header::LOCATION)?
        .to_str()
        .ok()?
        .parse()
        .ok()?;
    if location.path().strip_suffix('/')? != uri.path() {
        return None;
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("{}/{query}", uri.path()).parse().ok()?);
    Uri::from_parts(parts).ok()
}

/// The `Retry-After` of an overloaded or failing server.
fn requested_pause<B>(response: &Response<B>) -> Option<Duration> {
    let status = response.status();
    if status != StatusCode::TOO_MANY_REQUESTS && !status.is_server_error() {
        return None;
    }
    let seconds = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?;
    seconds.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::super::dial::Dial;
    use super::super::trust;
    use super::*;

    /// A request that waits for its turn is not polled.
    #[tokio::test]
    async fn call_and_its_retry_need_no_poll_of_the_request() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let request = Request::post(format!("http://{}/", listener.local_addr().unwrap()));
        let authority = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
        let tls = trust::config(authority.cert.pem().as_bytes()).unwrap();
        let client = Client::new((Dial { services: None }, tls).into());
        let timeout = Duration::from_secs(60);
        let mut call = Box::pin(client.call_webhook(request.body(Bytes::new()).unwrap(), timeout));
        assert!(call.as_mut().now_or_never().is_none());
        let webhook = async {
            for status in ["429 Too Many Requests", "200 OK"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert_eq!(stream.read_u8().await.unwrap(), b'P');
                let head = "Retry-After: 0\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
                let answer = format!("HTTP/1.1 {status}\r\n{head}");
                stream.write_all(answer.as_bytes()).await.unwrap();
                stream.read_to_end(&mut Vec::new()).await.unwrap();
            }
        };
        let answered = tokio::time::timeout(timeout, webhook).await;
        answered.expect("the call is held up");
        assert_eq!(call.await.unwrap().status(), StatusCode::OK);
    }

    /// The expected paths are those that a webhook received from Kubernetes 1.34.3.
    #[test]
    fn cleans_paths_as_upstream() {
        for (path, cleaned) in [
            ("", "/"),
            ("/", "/"),
            ("//v", "/v"),
            ("/v/", "/v"),
            ("/a//b/./c/../d", "/a/b/d"),
            ("/../v", "/v"),
            ("/a%2F%2Fb", "/a/b"),
            ("/a b", "/a%20b"),
            ("/%41", "/A"),
            ("/é", "/%C3%A9"),
            ("/a:b@c$&+,;=", "/a:b@c$&+,;="),
            ("/a!'()*[]", "/a%21%27%28%29%2A%5B%5D"),
            ("/a%3Fb%25", "/a%3Fb%25"),
        ] {
            assert_eq!(
                with_clean_path(&format!("https://[::1]:1{path}")),
                format!("https://[::1]:1{cleaned}")
            );
        }
    }

    #[test]
    fn keeps_the_query_of_a_kubeconfig() {
        assert_eq!(with_clean_path("https://a//b/?c=//"), "https://a/b?c=//");
    }

    #[test]
    fn a_redirect_can_only_add_a_slash() {
        let follow = |from: &str, location: &str| {
            let response = Response::builder().status(307).header("location", location);
            let next = with_requested_slash(&from.parse().unwrap(), &response.body(Bytes::new()).unwrap());
            next.map(|uri| uri.to_string())
        };
        for location in ["/v/", "https://a/v/?other", "http://elsewhere/v/"] {
            assert_eq!(
                follow("https://a/v?t=1", location).as_deref(),
                Some("https://a/v/?t=1")
            );
        }
        for location in ["/w/", "/v", "/v//", "https://elsewhere/v"] {
            assert_eq!(follow("https://a/v", location), None, "{location}");
        }
        assert_eq!(follow("https://a/v/", "/v//"), None);
    }
}
