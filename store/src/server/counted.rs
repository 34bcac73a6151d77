//! Records each gRPC call's status code when its response ends.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use ::http::{HeaderMap, Response};
use bytes::Bytes;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::metrics::calls::Method;

/// A call under way. One that ends without a status was given up by its client.
pub struct Call {
    method: Arc<Method>,
    began: Instant,
    code: Code,
}

impl Call {
    /// It begins.
    pub fn new(method: Arc<Method>) -> Self {
        Self {
            began: method.begin(),
            method,
            code: Code::Cancelled,
        }
    }

    /// Waits for the status at the end of an answer.
    pub fn follow(mut self, response: Response<Body>) -> Response<Body> {
        if self.heed(response.headers()) {
            // A refusal is a head alone.
            return response;
        }
        response.map(|body| Body::new(Counted { body, call: self }))
    }

    fn heed(&mut self, headers: &HeaderMap) -> bool {
        let status = headers.get(Status::GRPC_STATUS);
        if let Some(status) = status {
            self.code = Code::from_bytes(status.as_bytes());
        }
        status.is_some()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.method.end(self.began, self.code);
    }
}

struct Counted {
    body: Body,
    call: Call,
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(trailers) = frame.trailers_ref()
        {
            this.call.heed(trailers);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
