//! Serves and forwards gRPC calls without knowing their types.

use anyhow::Result;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::body::Frame;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::Status;

pub type Response = http::Response<BoxBody<Bytes, hyper::Error>>;
pub type Answer = Result<Bytes, Status>;

/// A flag and the length.
const PREFIX_BYTES: usize = 5;

pub struct Call {
    pub path: String,
    pub user_agent: String,
    pub message: Bytes,
}

impl Call {
    pub fn method(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    pub fn decode<M: prost::Message + Default>(&self) -> Result<M, Status> {
        M::decode(self.message.clone()).map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

pub fn encode(message: impl prost::Message) -> Answer {
    Ok(message.encode_to_vec().into())
}

pub fn listen<F>(socket: &str, handle: impl Fn(Call) -> F + Clone + Send + Sync + 'static) -> Result<()>
where
    F: Future<Output = Response> + Send + 'static,
{
    let mut incoming = Box::pin(keelson_proto::unix::incoming(tokio::net::UnixListener::bind(
        socket,
    )?));
    tokio::spawn(async move {
        while let Some(Ok(stream)) = incoming.next().await {
            tokio::spawn(serve(stream, handle.clone()));
        }
    });
    Ok(())
}

pub async fn serve<F>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    handle: impl Fn(Call) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = Response> + Send + 'static,
{
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let handle = handle.clone();
        async move {
            let (head, body) = request.into_parts();
            let agent = head
                .headers
                .get("user-agent")
                .and_then(|value| value.to_str().ok());
            let call = Call {
                path: head.uri.path().to_owned(),
                user_agent: agent.unwrap_or_default().to_owned(),
                message: without_prefix(body.collect().await?.to_bytes()),
            };
            // A call completes even if its client has gone.
            let answer = tokio::spawn(handle(call)).await;
            Ok::<_, hyper::Error>(
                answer.unwrap_or_else(|error| respond(Err(Status::internal(error.to_string())))),
            )
        }
    });
    // Clients may close their connections at any time.
    let _ = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(None)
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

fn with_prefix(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message]
        .concat()
        .into()
}

fn without_prefix(body: Bytes) -> Bytes {
    body.slice(PREFIX_BYTES.min(body.len())..)
}

pub fn respond(answer: Answer) -> Response {
    let (body, status) = match answer {
        Ok(message) => (with_prefix(&message), Status::ok("")),
        Err(status) => (Bytes::new(), status),
    };
    let mut trailers = http::HeaderMap::new();
    status
        .add_header(&mut trailers)
        .expect("the message is percent-encoded");
    response(futures::stream::iter([
        Frame::data(body),
        Frame::trailers(trailers),
    ]))
}

pub fn stream(messages: impl Stream<Item = Bytes> + Send + Sync + 'static) -> Response {
    response(messages.map(|message| Frame::data(with_prefix(&message))))
}

fn response(frames: impl Stream<Item = Frame<Bytes>> + Send + Sync + 'static) -> Response {
    let body = http_body_util::StreamBody::new(frames.map(Ok));
    let mut response = http::Response::new(BodyExt::boxed(body));
    let content_type = http::HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", content_type);
    response
}

#[derive(Clone)]
pub struct Client(SendRequest<Full<Bytes>>);

impl Client {
    pub async fn connect(socket: &str) -> Result<Self> {
        let stream = TokioIo::new(tokio::net::UnixStream::connect(socket).await?);
        let (sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// The response may be a stream.
    pub async fn forward(&self, call: &Call) -> Result<Response, Status> {
        let request = http::Request::post(format!("http://localhost{}", call.path))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(with_prefix(&call.message).into())
            .map_err(|error| Status::internal(error.to_string()))?;
        let response = self.0.clone().send_request(request).await;
        Ok(response.map_err(unavailable)?.map(BodyExt::boxed))
    }

    pub async fn unary(&self, call: &Call) -> Answer {
        let (head, body) = self.forward(call).await?.into_parts();
        let body = body.collect().await.map_err(unavailable)?;
        match Status::from_header_map(body.trailers().unwrap_or(&head.headers)) {
            Some(status) if status.code() != tonic::Code::Ok => Err(status),
            _ => Ok(without_prefix(body.to_bytes())),
        }
    }
}

fn unavailable(error: hyper::Error) -> Status {
    Status::unavailable(error.to_string())
}
