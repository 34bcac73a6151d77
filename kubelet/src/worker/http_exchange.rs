//! Sends one request of a probe or hook over a new connection, with HTTP/1.1 or HTTP/2.

use crate::rules::reply_head::Scanner;
use bytes::Bytes;
use http::header::{CONNECTION, HOST};
use http::{Request, Response, Uri};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::task::AbortOnDropHandle;

const RESPONSE_HEADERS_MAX: usize = 1000;
const RESPONSE_HEAD_BYTES_MAX: u32 = 400 * 1024;

/// The reply, and the task that reads its body. Dropping that closes the connection.
pub(super) type Exchange = (Response<Incoming>, AbortOnDropHandle<hyper::Result<()>>);

pub(super) async fn over_http1<S>(stream: S, request: Request<Empty<Bytes>>) -> hyper::Result<Exchange>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(Scanned(reader, Scanner::default()), writer);
    // Applications are tested against Go's client, so responses that it reads must pass.
    let (mut sender, connection) = http1::Builder::new()
        .title_case_headers(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .max_headers(RESPONSE_HEADERS_MAX)
        .handshake(TokioIo::new(stream))
        .await?;
    let driver = AbortOnDropHandle::new(tokio::spawn(connection));
    Ok((sender.send_request(request).await?, driver))
}

/// `request` must have passed `for_http2`.
pub(super) async fn over_http2<S>(stream: S, request: Request<Empty<Bytes>>) -> hyper::Result<Exchange>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http2::Builder::new(TokioExecutor::new())
        .max_header_list_size(RESPONSE_HEAD_BYTES_MAX)
        .handshake(TokioIo::new(stream))
        .await?;
    let driver = AbortOnDropHandle::new(tokio::spawn(connection));
    Ok((sender.send_request(request).await?, driver))
}

/// Moves the `Host` header into the URI and drops the `Connection` header.
pub(super) fn for_http2<B>(mut request: Request<B>) -> http::Result<Request<B>> {
    request.headers_mut().remove(CONNECTION);
    let host = request.headers_mut().remove(HOST);
    let target = request
        .uri()
        .path_and_query()
        .map_or("/", |target| target.as_str());
    *request.uri_mut() = Uri::builder()
        .scheme("https")
        .authority(host.as_ref().map_or(&[][..], |host| host.as_bytes()))
        .path_and_query(target)
        .build()?;
    Ok(request)
}

struct Scanned<R>(R, Scanner);

impl<R: AsyncRead + Unpin> AsyncRead for Scanned<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        match ready!(Pin::new(&mut self.0).poll_read(context, buffer)) {
            // Go accepts a TLS stream that ends without `close_notify`. hyper still notices a short body.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            read => read?,
        }
        let scanned = self.1.scan(&mut buffer.filled_mut()[start..]);
        Poll::Ready(scanned.map_err(io::Error::other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends as a TLS stream does when its peer closes the socket without `close_notify`.
    struct Abrupt;

    impl AsyncRead for Abrupt {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
        }
    }

    #[tokio::test]
    async fn closing_without_close_notify_ends_only_an_unsized_body() {
        use http_body_util::BodyExt;
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        for (length, is_complete) in [("", true), ("Content-Length: 9\r\n", false)] {
            let (client, mut server) = tokio::io::duplex(1024);
            tokio::spawn(async move {
                server.read_u8().await.unwrap();
                let reply = format!("HTTP/1.0 200 OK\r\n{length}\r\nok");
                server.write_all(reply.as_bytes()).await.unwrap();
            });
            let (reader, writer) = tokio::io::split(client);
            let stream = tokio::io::join(reader.chain(Abrupt), writer);
            let (reply, _driver) = over_http1(stream, Request::default()).await.unwrap();
            assert_eq!(reply.into_body().collect().await.is_ok(), is_complete, "{length}");
        }
    }
}
