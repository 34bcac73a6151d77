//! `KV.Range`. Its response may be large, so it is encoded incrementally as the connection accepts it, and stored pairs
//! are sent without decoding.
//!
//! The body follows gRPC's framing: one length-prefixed message, then trailers with the status.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::history::Pair;
use keelson_store_mvcc::range::Found;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use tonic::Status;

use super::status;
use super::unary::{self, PREFIX_BYTES};
use crate::api::Api;

/// Bytes encoded at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Tag of `RangeResponse.kvs`.
const KVS_TAG: u32 = 2;

/// Answers a request.
pub async fn answer(api: &Arc<Api>, caller: Caller, request: pb::RangeRequest) -> Result<RangeBody, Status> {
    let found = api.find(&caller, request).await.map_err(status)?;
    RangeBody::new(api.header(found.revision), found)
}

/// The answer's body.
pub struct RangeBody {
    /// Prefix and first fields; taken by the first piece.
    head: Option<BytesMut>,
    pairs: std::vec::IntoIter<Pair>,
    ended: bool,
}

impl RangeBody {
    fn new(header: Option<pb::ResponseHeader>, found: Found) -> Result<Self, Status> {
        // The fields that are not pairs may come first: a message is the concatenation of its fields.
        let fields = pb::RangeResponse {
            header,
            more: found.more,
            count: found.count,
            kvs: Vec::new(),
        };
        let pairs = found.pairs.iter().map(|pair| {
            let length = pair.encoded_len();
            key_len(KVS_TAG) + encoded_len_varint(length as u64) + length
        });
        let length = fields.encoded_len() + pairs.sum::<usize>();
        let prefix = u32::try_from(length).map_err(|_| {
            Status::resource_exhausted("the response exceeds gRPC's maximum message size; set a limit")
        })?;
        let mut head = BytesMut::with_capacity((PREFIX_BYTES + length).min(PIECE_BYTES));
        head.put_u8(0);
        head.put_u32(prefix);
        fields.encode_raw(&mut head);
        Ok(Self {
            head: Some(head),
            pairs: found.pairs.into_iter(),
            ended: false,
        })
    }

    /// The next bytes, prefix included; `None` after the last.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        let mut piece = match self.head.take() {
            Some(head) => head,
            None if self.pairs.len() == 0 => return None,
            None => BytesMut::with_capacity(PIECE_BYTES),
        };
        while let Some(pair) = self.pairs.next() {
            encode_key(KVS_TAG, WireType::LengthDelimited, &mut piece);
            encode_varint(pair.encoded_len() as u64, &mut piece);
            pair.encode(&mut piece);
            let next = self.pairs.as_slice().first().map_or(0, Pair::encoded_len);
            if piece.len() + next + PREFIX_BYTES > PIECE_BYTES {
                break;
            }
        }
        Some(piece.freeze())
    }
}

impl HttpBody for RangeBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if let Some(piece) = self.next_piece() {
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        self.ended = true;
        Poll::Ready(Some(Ok(Frame::trailers(unary::trailers()))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use keelson_proto::etcd::mvccpb::KeyValue;
    use keelson_store_mvcc::block::Record;

    use super::*;

    fn kv(number: usize, bytes: usize) -> KeyValue {
        KeyValue {
            key: format!("key {number}").into(),
            value: vec![number as u8; bytes].into(),
            mod_revision: number as i64,
            ..Default::default()
        }
    }

    fn drain(mut body: RangeBody) -> (Vec<usize>, Vec<u8>) {
        let (mut pieces, mut whole) = (Vec::new(), Vec::new());
        while let Some(piece) = body.next_piece() {
            pieces.push(piece.len());
            whole.extend_from_slice(&piece);
        }
        (pieces, whole)
    }

    /// Whatever the sizes of pairs and pieces, the client reads one message with the same content.
    #[test]
    fn pieces_add_up_to_one_message() {
        // A pair's length needs another byte, or a piece is full.
        let edges = (100..130)
            .chain(16_350..16_390)
            .chain(PIECE_BYTES - 50..PIECE_BYTES + 5);
        let cases = [(0, 0), (1, 10), (500, 1_000), (3, 200_000)].into_iter();
        for (count, bytes) in cases.chain(edges.map(|bytes| (3, bytes))) {
            let kvs: Vec<KeyValue> = (0..count).map(|number| kv(number, bytes)).collect();
            let pairs = kvs.iter().enumerate().map(|(number, kv)| match number % 2 {
                0 => Pair::Decoded(Arc::new(Record {
                    kv: kv.clone(),
                    tombstone: false,
                })),
                _ => Pair::Encoded(kv.encode_to_vec().into()),
            });
            let found = Found {
                revision: 7,
                count: 900,
                more: true,
                pairs: pairs.collect(),
            };
            let header = pb::ResponseHeader {
                revision: 7,
                ..Default::default()
            };
            let (pieces, whole) = drain(RangeBody::new(Some(header), found).unwrap());
            assert_eq!(
                whole[..5],
                [&[0], &((whole.len() - 5) as u32).to_be_bytes()[..]].concat()[..]
            );
            let expected = pb::RangeResponse {
                header: Some(header),
                kvs,
                more: true,
                count: 900,
            };
            assert_eq!(pb::RangeResponse::decode(&whole[5..]).unwrap(), expected);
            assert!(
                pieces
                    .iter()
                    .all(|length| *length <= PIECE_BYTES.max(bytes + 100)),
                "{pieces:?}"
            );
            assert!(count < 500 || pieces.len() > 5, "{pieces:?}");
        }
    }
}
