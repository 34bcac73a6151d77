//! The etcd v3 client: linearizable reads, compare-and-write, watches, leases.
//!
//! Reads move to the next endpoint when one does not answer. A write moves on only when it surely never left this
//! process: what may have been executed must not be executed twice.

mod monitor;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use keelson_encryption::Encryption;
use keelson_machinery::Status;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::mvccpb::KeyValue;
use parking_lot::Mutex;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request;
use pb::response_op::Response;
use pb::watch_client::WatchClient;
use tokio::sync::Notify;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::endpoints::{EndpointError, EndpointOptions, Endpoints, cheapest_read};
use super::identity::{Identity, Refusal};
use super::keys::range_end;
use crate::limits::{STORE_FAILOVER_GRACE, STORE_GONE_WAIT, STORE_TIMEOUT};
use crate::long_work;

/// A failed store request.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{0}")]
    Rpc(tonic::Status),
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("the store request timed out after {}s", STORE_TIMEOUT.as_secs())]
    Timeout,
    #[error("the store returned the wrong number of responses for a transaction")]
    Malformed,
}

impl StoreError {
    /// Whether the store refused a write because of its quota.
    pub(super) fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Rpc(status) if is_out_of_space(status))
    }
}

/// Whether the store or its gRPC server refused a request for its size.
fn is_too_large(status: &tonic::Status) -> bool {
    ["request is too large", "message larger than max"]
        .iter()
        .any(|text| status.message().contains(text))
}

impl From<tonic::Status> for StoreError {
    fn from(status: tonic::Status) -> Self {
        if status.code() == Code::OutOfRange && status.message().contains("compacted") {
            Self::Compacted
        } else {
            Self::Rpc(status)
        }
    }
}

impl From<StoreError> for Status {
    fn from(error: StoreError) -> Self {
        match &error {
            StoreError::Compacted => Status::expired("The provided resource version is too old."),
            StoreError::Timeout => Status::timeout("etcdserver: request timed out", 0),
            StoreError::Rpc(status) if is_too_large(status) => {
                let mut refusal = Status::request_entity_too_large(0);
                refusal.message = match status.message().split_once("message larger than max") {
                    // Upstream's client applies the gRPC limit itself.
                    Some((_, sizes)) => format!(
                        "rpc error: code = ResourceExhausted desc = trying to send message larger than max{sizes}"
                    ),
                    None => "etcdserver: request is too large".to_owned(),
                };
                refusal
            }
            StoreError::Rpc(status) if unavailable(status) => {
                Status::service_unavailable(format!("the store is unavailable: {}", status.message()))
            }
            StoreError::Rpc(status) => Status::internal(status.message()),
            StoreError::Malformed => Status::internal(error.to_string()),
        }
    }
}

/// The outcome of a compare-and-write.
#[derive(Debug)]
pub enum Written {
    /// Done, at this revision.
    Done(i64),
    /// The key was at another revision; this is what it holds now, `None` where it does not exist.
    Conflict(Option<KeyValue>),
}

/// A client of the store; clones share its connections.
#[derive(Clone, Debug)]
pub struct Etcd {
    endpoints: Arc<Endpoints>,
    progress: Arc<AtomicBool>,
    encryption: Arc<Encryption>,
    /// When the oldest unanswered health probe was sent.
    unanswered_since: Arc<Mutex<Option<Instant>>>,
    /// Wakes the compactor.
    out_of_space: Arc<Notify>,
}

impl Etcd {
    pub fn new(options: &EndpointOptions) -> Result<Self, EndpointError> {
        Self::with_identity(options, Identity::default())
    }

    pub(crate) fn with_identity(
        options: &EndpointOptions,
        identity: Identity,
    ) -> Result<Self, EndpointError> {
        Ok(Self {
            endpoints: Arc::new(Endpoints::with_identity(options, identity)?),
            out_of_space: Arc::default(),
            progress: Arc::new(AtomicBool::new(false)),
            encryption: Arc::default(),
            unanswered_since: Arc::default(),
        })
    }

    #[must_use]
    pub fn with_encryption(self, encryption: Arc<Encryption>) -> Self {
        Self { encryption, ..self }
    }

    /// Encrypts and decrypts objects. The client's own methods move values unchanged.
    pub fn encryption(&self) -> &Encryption {
        &self.encryption
    }

    /// Why an endpoint is refused, if one is. Others may still be in use.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.endpoints.refusal()
    }

    /// Returns once a write has been refused for lack of space, also if that was before the call.
    pub(super) async fn out_of_space(&self) {
        self.out_of_space.notified().await;
    }

    /// The next response of a watch stream of this endpoint.
    pub(crate) async fn next_response(
        &self,
        endpoint: usize,
        stream: &mut Streaming<pb::WatchResponse>,
    ) -> tonic::Result<Option<pb::WatchResponse>> {
        let response = self.unless_abandoned(endpoint, stream.message()).await?;
        // The cancellation of a watch may come with an empty header.
        let header = response
            .as_ref()
            .filter(|response| !response.canceled)
            .and_then(|response| response.header.as_ref());
        self.endpoints.check(endpoint, header)?;
        Ok(response)
    }

    /// A store that never answers.
    #[cfg(test)]
    pub fn nowhere() -> Self {
        let options = EndpointOptions {
            servers: vec!["http://127.0.0.1:1".to_owned()],
            ca: None,
            cert_key: None,
        };
        Self::new(&options).expect("the address is one")
    }

    /// Whether the endpoint in use supports progress requests; known after `probe`.
    pub fn has_progress(&self) -> bool {
        self.progress.load(Ordering::Relaxed)
    }

    /// Checks the version of the endpoint in use. Only it receives progress requests, so the others may be down.
    pub async fn probe(&self) {
        if let Ok(status) = self.status().await {
            self.progress
                .store(progress_works(&status.version), Ordering::Relaxed);
        }
    }

    async fn status(&self) -> Result<pb::StatusResponse, StoreError> {
        self.read(|channel| async move { MaintenanceClient::new(channel).status(pb::StatusRequest {}).await })
            .await
    }

    /// Fails a call that is still pending shortly after its endpoint was abandoned. A frozen member never closes its connections.
    pub async fn unless_abandoned<T>(
        &self,
        endpoint: usize,
        call: impl Future<Output = tonic::Result<T>>,
    ) -> tonic::Result<T> {
        let abandoned = async {
            self.endpoints.abandoned(endpoint).await;
            tokio::time::sleep(STORE_FAILOVER_GRACE).await;
        };
        tokio::select! {
            biased;
            outcome = call => outcome,
            () = abandoned => Err(tonic::Status::unavailable("the member stopped responding")),
        }
    }

    /// Fails with `Compacted` if the store no longer has this revision.
    pub async fn check_revision(&self, revision: i64) -> Result<(), StoreError> {
        self.range(pb::RangeRequest {
            revision,
            ..cheapest_read()
        })
        .await
        .map(drop)
    }

    fn kv(channel: Channel) -> KvClient<Channel> {
        KvClient::new(channel).max_decoding_message_size(usize::MAX)
    }

    /// Runs a read, again and on another endpoint where one is unavailable.
    async fn read<T: Headed, F, Fut>(&self, call: F) -> Result<T, StoreError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'static,
    {
        self.call(call, unavailable).await
    }

    /// Runs a write, again only where the store has not seen it.
    async fn write<T: Headed, F, Fut>(&self, call: F) -> Result<T, StoreError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'static,
    {
        self.call(call, never_sent).await
    }

    async fn call<T: Headed, F, Fut>(
        &self,
        call: F,
        again: fn(&tonic::Status) -> bool,
    ) -> Result<T, StoreError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'static,
    {
        let began = Instant::now();
        let mut attempt = 0;
        loop {
            let (number, channel) = self.endpoints.current();
            attempt += 1;
            // A gRPC call's state takes kilobytes, which would otherwise be copied into every caller's future.
            let pending = self.unless_abandoned(number, long_work::unqueued_if_long(Box::pin(call(channel))));
            let Ok(answer) = tokio::time::timeout(STORE_TIMEOUT, pending).await else {
                self.endpoints.failed(number);
                return Err(StoreError::Timeout);
            };
            let status = match answer.map(tonic::Response::into_inner) {
                Ok(answer) => match self.endpoints.check(number, answer.header()) {
                    Ok(()) => return Ok(answer),
                    Err(status) => status,
                },
                Err(status) => status,
            };
            if is_out_of_space(&status) {
                self.out_of_space.notify_one();
            }
            if unavailable(&status) {
                self.endpoints.failed(number);
            }
            if !again(&status) || (attempt >= self.endpoints.len() && began.elapsed() > STORE_GONE_WAIT) {
                return Err(status.into());
            }
            if attempt >= self.endpoints.len() {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// A range as asked for.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        self.read(|channel| {
            let request = request.clone();
            async move { Self::kv(channel).range(request).await }
        })
        .await
    }

    /// One key, linearizable.
    pub async fn get(&self, key: &str) -> Result<Option<KeyValue>, StoreError> {
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ..Default::default()
        };
        Ok(self.range(request).await?.kvs.into_iter().next())
    }

    /// Everything below a prefix, linearizable, and the revision it was read at.
    pub async fn list(&self, prefix: &str) -> Result<(Vec<KeyValue>, i64), StoreError> {
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(prefix.as_bytes()),
            range_end: range_end(prefix.as_bytes()).into(),
            ..Default::default()
        };
        let answer = self.range(request).await?;
        Ok((answer.kvs, answer.header.map_or(0, |header| header.revision)))
    }

    /// The store's revision now: every write acknowledged before the call is in it.
    pub async fn revision(&self) -> Result<i64, StoreError> {
        let request = cheapest_read();
        Ok(self
            .range(request)
            .await?
            .header
            .map_or(0, |header| header.revision))
    }

    /// Puts `value` if the key is at `expected` (0: does not exist).
    pub async fn put_if(
        &self,
        key: &str,
        expected: i64,
        value: Bytes,
        lease: i64,
    ) -> Result<Written, StoreError> {
        let put = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value,
            lease,
            ..Default::default()
        };
        match self.compare(key, expected, Request::RequestPut(put)).await {
            // A full store refuses before it compares. A starting server must still learn that its objects exist.
            Err(error) if error.is_out_of_space() => match Box::pin(self.get(key)).await? {
                found if found.as_ref().map_or(0, |kv| kv.mod_revision) == expected => Err(error),
                found => Ok(Written::Conflict(found)),
            },
            outcome => outcome,
        }
    }

    /// Puts whatever is there.
    pub async fn put(&self, key: &str, value: Bytes, lease: i64) -> Result<i64, StoreError> {
        let request = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value,
            lease,
            ..Default::default()
        };
        let answer = self
            .write(|channel| {
                let request = request.clone();
                async move { Self::kv(channel).put(request).await }
            })
            .await?;
        Ok(answer.header.map_or(0, |header| header.revision))
    }

    /// Deletes the key if it is at `expected`.
    pub async fn delete_if(&self, key: &str, expected: i64) -> Result<Written, StoreError> {
        let delete = pb::DeleteRangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ..Default::default()
        };
        self.compare(key, expected, Request::RequestDeleteRange(delete))
            .await
    }

    async fn compare(&self, key: &str, expected: i64, then: Request) -> Result<Written, StoreError> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let request = pb::TxnRequest {
            compare: vec![pb::Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: key.clone(),
                range_end: Bytes::new(),
                target_union: Some(TargetUnion::ModRevision(expected)),
            }],
            success: vec![pb::RequestOp { request: Some(then) }],
            failure: vec![pb::RequestOp {
                request: Some(Request::RequestRange(pb::RangeRequest {
                    key,
                    ..Default::default()
                })),
            }],
        };
        let answer = self.txn(request).await?;
        if answer.succeeded {
            return Ok(Written::Done(answer.header.map_or(0, |header| header.revision)));
        }
        match answer.responses.into_iter().next().and_then(|one| one.response) {
            Some(Response::ResponseRange(range)) => Ok(Written::Conflict(range.kvs.into_iter().next())),
            _ => Err(StoreError::Malformed),
        }
    }

    /// Any transaction.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        self.write(|channel| {
            let request = request.clone();
            async move { Self::kv(channel).txn(request).await }
        })
        .await
    }

    /// Bytes the store's database takes on its disk.
    pub async fn size(&self) -> Result<i64, StoreError> {
        Ok(self.status().await?.db_size)
    }

    /// Discards history before this revision.
    pub async fn compact(&self, revision: i64) -> Result<(), StoreError> {
        let request = pb::CompactionRequest {
            revision,
            physical: false,
        };
        self.write(|channel| async move { Self::kv(channel).compact(request).await })
            .await
            .map(|_| ())
    }

    /// A lease of `ttl_s` seconds.
    pub async fn grant(&self, ttl_s: i64) -> Result<i64, StoreError> {
        let request = pb::LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let answer = self
            .write(|channel| async move { LeaseClient::new(channel).lease_grant(request).await })
            .await?;
        Ok(answer.id)
    }

    /// Opens a watch stream; what is sent into `requests` goes to the store.
    pub async fn watch(
        &self,
        requests: tokio::sync::mpsc::Receiver<pb::WatchRequest>,
    ) -> Result<(usize, Streaming<pb::WatchResponse>), StoreError> {
        let (number, channel) = self.endpoints.current();
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let mut request = tonic::Request::new(tokio_stream::wrappers::ReceiverStream::new(requests));
        // The store ends the stream when its member loses the leader, so that another member is asked.
        request
            .metadata_mut()
            .insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        match self.unless_abandoned(number, client.watch(request)).await {
            Ok(stream) => Ok((number, stream.into_inner())),
            Err(status) => {
                self.endpoints.failed(number);
                Err(status.into())
            }
        }
    }

    /// Tells that an endpoint's watch stream broke.
    pub fn failed(&self, number: usize) {
        self.endpoints.failed(number);
    }
}

/// A response that names its cluster and revision.
trait Headed: Send + 'static {
    fn header(&self) -> Option<&pb::ResponseHeader>;
}

macro_rules! headed {
    ($($response:ident),*) => {$(
        impl Headed for pb::$response {
            fn header(&self) -> Option<&pb::ResponseHeader> {
                self.header.as_ref()
            }
        }
    )*};
}
headed!(
    RangeResponse,
    PutResponse,
    TxnResponse,
    CompactionResponse,
    LeaseGrantResponse,
    StatusResponse
);

fn is_out_of_space(status: &tonic::Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message().contains("database space exceeded")
}

/// Between two tries at a store that none of its endpoints answered for.
const PAUSE: Duration = Duration::from_millis(25);

/// The store says so, or the connection broke: only a status made on this side has a source.
fn unavailable(status: &tonic::Status) -> bool {
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}

/// The connection was never made, so the store has seen nothing.
fn never_sent(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            return io.kind() == std::io::ErrorKind::ConnectionRefused;
        }
        source = error.source();
    }
    false
}

/// Progress requests lose events before 3.4.31 and 3.5.13 (etcd-io/etcd#15220); upstream draws the same line.
fn progress_works(version: &str) -> bool {
    let core = version.split(['-', '+']).next().unwrap_or_default();
    let mut numbers = core.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    let mut next = || numbers.next().unwrap_or(0);
    match (next(), next(), next()) {
        (3, 4, patch) => patch >= 31,
        (3, 5, patch) => patch >= 13,
        (major, minor, _) => (major, minor) > (3, 5),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_stores_are_not_asked_for_progress() {
        for (version, works) in [
            ("3.4.23", false),
            ("3.4.31", true),
            ("3.5.12", false),
            ("3.5.13", true),
            ("3.6.0", true),
            ("3.3.99", false),
            ("", false),
        ] {
            assert_eq!(progress_works(version), works, "{version}");
        }
    }

    #[test]
    fn write_above_the_grpc_limit_names_the_sizes() {
        let refused = tonic::Status::resource_exhausted("grpc: received message larger than max (9 vs. 8)");
        let status = Status::from(StoreError::Rpc(refused));
        assert_eq!(status.code, 413);
        assert!(status.message.ends_with("send message larger than max (9 vs. 8)"));
    }
}
