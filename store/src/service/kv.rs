//! The KV service: decodes and dispatches its calls.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use keelson_proto::etcd::etcdserverpb as pb;
use prost::Message;
use tonic::Status;

use super::range::{self, RangeBody};
use super::unary::{decode, put_prefix};
use super::{Asker, check_leader, check_learner, identify, status};
use crate::api::Api;

/// The calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
    Compact,
}

impl Method {
    /// The call a path names.
    pub fn of(path: &str) -> Option<Self> {
        Some(match path.strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Self::Range,
            "Put" => Self::Put,
            "DeleteRange" => Self::DeleteRange,
            "Txn" => Self::Txn,
            "Compact" => Self::Compact,
            _ => return None,
        })
    }
}

/// An answer: long ones are encoded piece by piece.
pub enum Answer {
    Range(RangeBody),
    Short(Short),
}

/// An answer that is encoded at once.
#[derive(Debug)]
pub enum Short {
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compact(pb::CompactionResponse),
}

impl Short {
    /// The message's length.
    pub fn encoded_len(&self) -> usize {
        match self {
            Self::Put(answer) => answer.encoded_len(),
            Self::DeleteRange(answer) => answer.encoded_len(),
            Self::Txn(answer) => answer.encoded_len(),
            Self::Compact(answer) => answer.encoded_len(),
        }
    }

    /// Writes prefix and message.
    pub fn encode(&self, out: &mut BytesMut) {
        put_prefix(out, self.encoded_len());
        match self {
            Self::Put(answer) => answer.encode_raw(out),
            Self::DeleteRange(answer) => answer.encode_raw(out),
            Self::Txn(answer) => answer.encode_raw(out),
            Self::Compact(answer) => answer.encode_raw(out),
        }
    }
}

/// Answers a call.
pub async fn call(
    api: &Arc<Api>,
    method: Method,
    asker: &Asker<'_>,
    message: Bytes,
) -> Result<Answer, Status> {
    check_leader(api, asker.headers)?;
    if method != Method::Range {
        check_learner(api)?;
    }
    let caller = identify(api, asker).await?;
    let answered = match method {
        Method::Range => {
            let request: pb::RangeRequest = decode(message)?;
            // A learner serves what it has.
            if !request.serializable {
                check_learner(api)?;
            }
            return range::answer(api, caller, request).await.map(Answer::Range);
        }
        Method::Put => api.put(&caller, decode(message)?).await.map(Short::Put),
        Method::DeleteRange => {
            let answered = api.delete_range(&caller, decode(message)?).await;
            answered.map(Short::DeleteRange)
        }
        Method::Txn => api.txn(&caller, decode(message)?).await.map(Short::Txn),
        Method::Compact => {
            let request = decode(message)?;
            let checked = api.shared.state.read().auth().check_admin(&caller);
            checked.map_err(status)?;
            api.compact(&caller, request).await.map(Short::Compact)
        }
    };
    answered.map(Answer::Short).map_err(status)
}
