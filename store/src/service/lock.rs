//! The Lock service, and the wait queue that elections share.
//!
//! Contenders are the keys under the lock's name. The oldest holds the lock; each other waits for its predecessor.

use std::sync::Arc;

use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use keelson_proto::etcd::mvccpb::KeyValue;
use keelson_proto::etcd::v3lockpb::lock_server::Lock;
use keelson_proto::etcd::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use keelson_store_mvcc::ApiError;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::watch::Interest;
use tonic::{Request, Response, Status};

use super::{caller, check_leader, check_learner};
use crate::api::{Api, Result as ApiResult};

/// TTL of the lease a client that brings none gets.
const SESSION_TTL_S: i64 = 60;

/// The service.
#[derive(Clone)]
pub struct LockService(pub Arc<Api>);

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let caller = enter(&self.0, &request).await?;
        let LockRequest { name, lease } = request.into_inner();
        let lease = session(&self.0, &caller, lease).await.map_err(unknown)?;
        let place = queue(&self.0, &caller, &name, lease, Bytes::new())
            .await
            .map_err(unknown)?;
        let waited = wait_for_turn(&self.0, &caller, &name, &place).await;
        // The lease may have expired while waiting.
        let held = held(&self.0, &caller, place.key.clone()).await.map_err(unknown)?;
        if held.kvs.is_empty() {
            return Err(Status::unknown("mutex: session is expired"));
        }
        Waited::keep(waited);
        Ok(Response::new(LockResponse {
            header: held.header,
            key: place.key,
        }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        let caller = enter(&self.0, &request).await?;
        let delete = pb::DeleteRangeRequest {
            key: request.into_inner().key,
            ..Default::default()
        };
        let answer = self.0.delete_range(&caller, delete).await.map_err(unknown)?;
        Ok(Response::new(UnlockResponse {
            header: answer.header,
        }))
    }
}

/// etcd's locks and elections are clients of its own store, and pass on an error's text without its code.
pub(super) fn unknown(error: ApiError) -> Status {
    Status::unknown(error.text())
}

/// What both services ask of every call: who makes it.
pub(super) async fn enter<T>(api: &Api, request: &Request<T>) -> Result<Caller, Status> {
    check_leader(api, request.metadata().as_ref())?;
    check_learner(api)?;
    let caller = caller(api, request).await;
    caller.map_err(|refused| Status::unknown(refused.message()))
}

/// The client's lease, or a new one.
pub(super) async fn session(api: &Api, caller: &Caller, lease: i64) -> ApiResult<i64> {
    if lease != 0 {
        return Ok(lease);
    }
    let request = pb::LeaseGrantRequest {
        ttl: SESSION_TTL_S,
        id: 0,
    };
    Ok(api.lease_grant(caller, request).await?.id)
}

/// Puts an owner's key if it is not there; gives the key as it is.
pub(super) async fn queue(
    api: &Api,
    caller: &Caller,
    name: &[u8],
    lease: i64,
    value: Bytes,
) -> ApiResult<KeyValue> {
    let mut key = name.to_vec();
    key.extend_from_slice(format!("/{lease:x}").as_bytes());
    let key = Bytes::from(key);
    let put = pb::PutRequest {
        key: key.clone(),
        value: value.clone(),
        lease,
        ..Default::default()
    };
    let get = pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![created_at(key.clone(), 0)],
        success: vec![op(pb::request_op::Request::RequestPut(put))],
        failure: vec![op(pb::request_op::Request::RequestRange(get))],
    };
    let answer = api.txn(caller, txn).await?;
    let revision = answer.header.as_ref().map_or(0, |header| header.revision);
    let existing = answer
        .responses
        .into_iter()
        .find_map(|response| match response.response {
            Some(pb::response_op::Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        });
    Ok(existing.unwrap_or(KeyValue {
        key,
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        value,
        lease,
    }))
}

/// The key of an owner that had to wait. Unless it is kept, it is deleted: a client that has given up would hold the lock
/// later without knowing, and with a lease that is kept alive nobody else would ever get it.
pub(super) struct Waited {
    api: Arc<Api>,
    caller: Caller,
    key: Bytes,
    revision: i64,
    is_kept: bool,
}

impl Waited {
    /// The owner learns that it holds the name, whether it had to wait or not.
    pub(super) fn keep(waited: Option<Self>) {
        if let Some(mut waited) = waited {
            waited.is_kept = true;
        }
    }
}

impl Drop for Waited {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        if self.is_kept {
            return;
        }
        let (api, caller, key) = (self.api.clone(), self.caller.clone(), self.key.clone());
        let revision = self.revision;
        runtime.spawn(async move {
            let caller = as_of_now(&api, &caller);
            if let Err(error) = leave(&api, &caller, key, revision).await {
                tracing::warn!(%error, "cannot remove the queue entry of a cancelled lock request");
            }
        });
    }
}

/// Who asked some time ago. Permissions may have changed since, and are looked at again.
fn as_of_now(api: &Api, caller: &Caller) -> Caller {
    if caller.user.is_empty() {
        return caller.clone();
    }
    api.shared.state.read().auth().caller_by_name(&caller.user)
}

/// Deletes an owner's key if it is still the one created at `revision`.
pub(super) async fn leave(
    api: &Api,
    caller: &Caller,
    key: Bytes,
    revision: i64,
) -> ApiResult<pb::TxnResponse> {
    let delete = pb::DeleteRangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![created_at(key, revision)],
        success: vec![op(pb::request_op::Request::RequestDeleteRange(delete))],
        failure: Vec::new(),
    };
    api.txn(caller, txn).await
}

/// Returns when no owner created before this one is left; `None` when there was none.
pub(super) async fn wait_for_turn(
    api: &Arc<Api>,
    caller: &Caller,
    name: &[u8],
    place: &KeyValue,
) -> Option<Waited> {
    let (from, to) = owners(name);
    let interest = Interest {
        key: from.clone(),
        range_end: to.clone(),
        no_put: true,
        no_delete: false,
        prev_kv: false,
    };
    let request = pb::RangeRequest {
        key: from,
        range_end: to,
        max_create_revision: place.create_revision - 1,
        limit: 1,
        keys_only: true,
        ..Default::default()
    };
    let mut waited = None;
    let look = |state: &keelson_store_mvcc::Mvcc| {
        let engine = state.engine().clone();
        let plan = state.plan_range(request.clone()).ok()?;
        let before = plan
            .finish(engine.as_ref(), &mut |revision| state.relocate(revision))
            .ok()?;
        if !before.kvs.is_empty() {
            waited.get_or_insert_with(|| Waited {
                api: api.clone(),
                caller: caller.clone(),
                key: place.key.clone(),
                revision: place.create_revision,
                is_kept: false,
            });
            return None;
        }
        Some(())
    };
    api.wait_until(&interest, look).await;
    waited
}

/// The range of a name's owners.
pub(super) fn owners(name: &[u8]) -> (Bytes, Bytes) {
    let mut from = name.to_vec();
    from.push(b'/');
    let mut to = name.to_vec();
    to.push(b'/' + 1);
    (from.into(), to.into())
}

/// An owner's key when its turn has come.
pub(super) async fn held(api: &Api, caller: &Caller, key: Bytes) -> ApiResult<pb::RangeResponse> {
    let request = pb::RangeRequest {
        key,
        ..Default::default()
    };
    api.range(&as_of_now(api, caller), request).await
}

/// Compares a key's creation.
pub(super) fn created_at(key: Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key,
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

pub(super) fn op(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}
