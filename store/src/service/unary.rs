//! Message framing for the KV service's unary calls, which lets range responses be streamed.

use std::convert::Infallible;
use std::pin::pin;

use ::http::{HeaderMap, HeaderValue, Response, header};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame};
use http_body_util::{BodyExt, Full};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::StdError;

use super::kv::{Answer, Short};

/// gRPC's prefix: whether the message is compressed, and four bytes of length.
pub const PREFIX_BYTES: usize = 5;

/// Writes the prefix of a message of this length. Answers of unary calls are bounded by their requests.
pub fn put_prefix(out: &mut BytesMut, length: usize) {
    out.put_u8(0);
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

/// An answer with its prefix.
pub fn frame(answer: &Short) -> Bytes {
    let mut framed = BytesMut::with_capacity(PREFIX_BYTES + answer.encoded_len());
    answer.encode(&mut framed);
    framed.freeze()
}

/// An answer as a general response.
pub fn response(answered: Result<Answer, Status>) -> Response<Body> {
    let body = match answered {
        Ok(Answer::Range(body)) => Body::new(body),
        Ok(Answer::Short(answer)) => {
            let trailers = std::future::ready(Some(Ok(trailers())));
            Body::new(Full::new(frame(&answer)).with_trailers(trailers))
        }
        Err(refused) => return refused.into_http(),
    };
    let mut response = Response::new(body);
    let kind = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// What follows a successful answer.
pub fn trailers() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// Reads a request's only message, of at most so many bytes, with its prefix.
pub async fn read<B>(body: B, most: usize) -> Result<Bytes, Status>
where
    B: HttpBody + Send,
    B::Error: Into<StdError>,
{
    let mut body = pin!(body);
    let mut whole = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame: Frame<B::Data> = frame.map_err(|error| Status::from_error(error.into()))?;
        let Ok(data) = frame.into_data() else { continue };
        whole.put(data);
        if whole.len() > PREFIX_BYTES + most {
            return Err(too_long(&whole, most));
        }
    }
    Ok(whole.into())
}

/// Refuses what `prefixed` is the start of.
pub fn too_long(prefixed: &[u8], most: usize) -> Status {
    let found = length_of(prefixed).unwrap_or(prefixed.len());
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({found} vs. {most})"
    ))
}

fn length_of(prefixed: &[u8]) -> Option<usize> {
    let length = prefixed.get(1..PREFIX_BYTES)?.try_into().ok()?;
    usize::try_from(u32::from_be_bytes(length)).ok()
}

/// Reads a message behind its prefix.
pub fn decode<M: Message + Default>(mut prefixed: Bytes) -> Result<M, Status> {
    let Some(length) = length_of(&prefixed) else {
        return Err(Status::internal("Missing request message."));
    };
    if prefixed[0] != 0 {
        return Err(Status::unimplemented("compressed messages are not supported"));
    }
    prefixed.advance(PREFIX_BYTES);
    if prefixed.len() != length {
        return Err(Status::internal(
            "a unary request must contain exactly one message",
        ));
    }
    M::decode(prefixed).map_err(|error| Status::internal(error.to_string()))
}

/// A body's data that cannot fail.
pub type Sent = Result<Frame<Bytes>, Infallible>;

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream};
    use http_body_util::StreamBody;
    use keelson_proto::etcd::etcdserverpb as pb;

    use super::*;

    /// A put of `length` bytes, sent in frames of `piece`.
    async fn send(length: usize, piece: usize, most: usize, flag: u8) -> Result<pb::PutRequest, Status> {
        let put = pb::PutRequest {
            value: vec![7; length].into(),
            ..Default::default()
        };
        let mut bytes = vec![flag];
        bytes.extend((put.encoded_len() as u32).to_be_bytes());
        bytes.extend(put.encode_to_vec());
        let frames: Vec<_> = bytes.chunks(piece).map(Bytes::copy_from_slice).collect();
        let frames = stream::iter(frames).map(|piece| Ok::<_, Infallible>(Frame::data(piece)));
        decode(read(StreamBody::new(frames), most).await?)
    }

    #[tokio::test]
    async fn reads_fragmented_messages_up_to_the_limit() {
        for piece in [1, 4, 5, 6, 100, 10_000] {
            assert_eq!(
                send(1_000, piece, 1_010, 0).await.unwrap().value.len(),
                1_000,
                "{piece}"
            );
        }
        let overhead = 3;
        assert!(send(1_000, 64, 1_000 + overhead, 0).await.is_ok());
        let refused = send(1_000, 64, 1_000 + overhead - 1, 0).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert_eq!(
            refused.message(),
            "grpc: received message larger than max (1003 vs. 1002)"
        );
        assert_eq!(
            send(10, 64, 100, 1).await.unwrap_err().code(),
            tonic::Code::Unimplemented
        );
        let empty = StreamBody::new(stream::empty::<Sent>());
        let refused = decode::<pb::PutRequest>(read(empty, 100).await.unwrap());
        assert_eq!(refused.unwrap_err().code(), tonic::Code::Internal);
    }
}
