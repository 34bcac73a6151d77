//! Serves HTTP/1 and HTTP/2, with upgrades, on an admitted connection.

use std::convert::Infallible;
use std::error::Error;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use http::{HeaderValue, Request, Response, StatusCode, Version, header};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Connection, OpenRequest, http_builder};

impl Connection {
    /// Answers requests with `handler` until the client or the policy ends the connection, or until it is upgraded.
    pub async fn serve_http<I, F, B>(&self, io: I, handler: impl Fn(Request<Incoming>) -> F)
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin + Send + 'static,
    {
        let builder = http_builder(TokioExecutor::new());
        self.serve_http_with(io, &builder, handler).await;
    }

    /// As [`Self::serve_http`], with the caller's protocol settings. The builder needs no header timeout.
    pub async fn serve_http_with<I, F, B>(
        &self,
        io: I,
        builder: &Builder<TokioExecutor>,
        handler: impl Fn(Request<Incoming>) -> F,
    ) where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin + Send + 'static,
    {
        let connection = self.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let (connection, version) = (connection.clone(), request.version());
            let open = connection.request();
            let response = handler(request);
            async move {
                let mut response = response.await;
                connection.close_if_unauthorized(version, &mut response);
                Ok::<_, Infallible>(response.map(|body| Tracked { body, _open: open }))
            }
        });
        let serving = pin!(builder.serve_connection_with_upgrades(TokioIo::new(self.hold(io)), service));
        if let Some(Err(error)) = self.drive(serving, |serving| serving.graceful_shutdown()).await {
            tracing::debug!(%error, peer = %self.peer(), "connection failed");
        }
    }

    /// Closes the connection after a 401: with `Connection: close` on HTTP/1, and with GOAWAY on HTTP/2, where other
    /// open streams run to their end. [`Self::serve_http`] does this itself.
    pub fn close_if_unauthorized<B>(&self, version: Version, response: &mut Response<B>) {
        if response.status() != StatusCode::UNAUTHORIZED || !self.policy().close_after_401 {
            return;
        }
        if version < Version::HTTP_2 {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
        }
        self.close();
    }
}

/// A response body that keeps its request open.
struct Tracked<B> {
    body: B,
    _open: OpenRequest,
}

impl<B: Body + Unpin> Body for Tracked<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
