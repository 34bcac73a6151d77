//! The store's operations, as the gRPC services, the JSON gateway, locks and elections use them.

pub(crate) mod compression;
mod leases;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::Engine;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::command::{Command, MemberChange, Op, Response};
use keelson_store_mvcc::error::Failure;
use keelson_store_mvcc::limits::LEARNERS_MAX;
use keelson_store_mvcc::range::{Found, Plan};
use keelson_store_mvcc::txn::TxnPlan;
use keelson_store_mvcc::{ApiError, Mvcc, validate};
use prost::Message;
use tokio::sync::{Semaphore, oneshot};

use crate::jwt::Jwt;
use crate::keeper;
use crate::limits::{
    READS_WAITING_MAX, RECORDS_READ_AT_ONCE, REQUEST_BYTES_MAX, REQUEST_BYTES_WAITING_MAX,
    REQUESTS_WAITING_MAX, STREAMS_PER_CONNECTION_MAX, TXN_OPS_MAX,
};
use crate::member::{Input, Shared, request_timeout_ms};
use crate::tokens::Tokens;

/// A gRPC status, as a plain value: code and text.
pub type Result<T> = std::result::Result<T, ApiError>;

/// What a deployment may set.
#[derive(Debug, Clone)]
pub struct Options {
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    /// Streams one connection may have open.
    pub streams_max: u32,
    /// After this silence a client is asked whether it lives.
    pub keepalive_interval: Option<Duration>,
    pub keepalive_timeout: Duration,
    /// Bytes of live data at which writes are refused; 0 for none.
    pub quota_bytes: u64,
    pub election_timeout: Duration,
    pub progress_interval: Duration,
    pub client_cert_auth: bool,
    /// How long an authentication token lives without use.
    pub token_ttl: Duration,
    /// Least TTL of a lease, in seconds.
    pub lease_ttl_s_min: i64,
    pub learners_max: usize,
    /// Whether changes of members are refused that could cost the majority.
    pub strict_reconfig: bool,
}

impl Options {
    /// How long a request may take.
    pub fn request_timeout(&self) -> Duration {
        let election_ms = u64::try_from(self.election_timeout.as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(request_timeout_ms(election_ms))
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            request_bytes_max: REQUEST_BYTES_MAX,
            txn_ops_max: TXN_OPS_MAX,
            streams_max: STREAMS_PER_CONNECTION_MAX,
            keepalive_interval: None,
            keepalive_timeout: Duration::from_secs(20),
            quota_bytes: 8 << 30,
            election_timeout: Duration::from_secs(1),
            progress_interval: Duration::from_secs(600),
            client_cert_auth: false,
            token_ttl: Duration::from_secs(300),
            lease_ttl_s_min: 2,
            learners_max: LEARNERS_MAX,
            strict_reconfig: true,
        }
    }
}

/// Requests that only the leader can answer, sent to it.
#[tonic::async_trait]
pub trait Leader: Send + Sync {
    /// Renews a lease at the leader.
    async fn lease_renew(&self, leader: u64, id: i64) -> Result<Option<i64>>;
    /// Remaining seconds of a lease at the leader.
    async fn lease_remaining(&self, leader: u64, id: i64) -> Result<Option<i64>>;
    /// How far members are, as the leader knows.
    async fn progress(&self, leader: u64) -> Result<Vec<(u64, u64, bool)>>;
    /// Whether another member answers now.
    async fn answers(&self, member: u64) -> bool;
    /// Whether another member reads compressed data; an error if it does not answer.
    async fn reads_compressed(&self, _member: u64) -> Result<bool> {
        Err(ApiError::Unhealthy)
    }
}

/// The operations; shared by all services.
pub struct Api {
    pub shared: Arc<Shared>,
    pub options: Options,
    pub keeper: keeper::Handle,
    pub tokens: Tokens,
    /// Signed tokens, instead of those that the store holds.
    pub jwt: Option<Jwt>,
    inputs: mpsc::Sender<Input>,
    leader: Box<dyn Leader>,
    next_id: AtomicU64,
    /// One permit for each byte that pending writes may still take.
    write_bytes: Semaphore,
}

impl Api {
    /// Operations on a member; `seed` makes request ids unlike those of an earlier run.
    pub fn new(
        shared: Arc<Shared>,
        options: Options,
        keeper: keeper::Handle,
        inputs: mpsc::Sender<Input>,
        leader: Box<dyn Leader>,
        seed: u64,
    ) -> Self {
        let first = (shared.member_id << 48) | (seed & 0xffff_ffff_ff00);
        shared
            .metrics
            .quota
            .set(i64::try_from(options.quota_bytes).unwrap_or(i64::MAX));
        Self {
            shared,
            tokens: Tokens::new(options.token_ttl),
            options,
            jwt: None,
            keeper,
            inputs,
            leader,
            next_id: AtomicU64::new(first),
            write_bytes: Semaphore::new(REQUEST_BYTES_WAITING_MAX),
        }
    }

    /// A fresh request id.
    pub fn id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// A complete header.
    pub fn header(&self, revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            cluster_id: self.shared.cluster_id,
            member_id: self.shared.member_id,
            revision,
            raft_term: self.shared.term(),
        })
    }

    /// A header at the current revision.
    pub fn header_now(&self) -> Option<pb::ResponseHeader> {
        let revision = self.shared.state.read().revision();
        self.header(revision)
    }

    fn complete(&self, header: &mut Option<pb::ResponseHeader>) {
        *header = self.header(header.as_ref().map_or(0, |header| header.revision));
    }

    /// Gives the member's thread an input, and waits for its answer. A thread that waits for its disk is not asked: what
    /// it is given then would only pile up.
    pub async fn ask<T>(&self, input: impl FnOnce(oneshot::Sender<Result<T>>) -> Input) -> Result<T> {
        if self.shared.pulse.is_silent() {
            return Err(ApiError::NoLeader);
        }
        let (answer, answered) = oneshot::channel();
        self.inputs.send(input(answer)).map_err(|_| ApiError::Stopped)?;
        self.shared.pulse.answer(answered).await?
    }

    /// Waits until the local state holds everything that was committed when the request came.
    pub async fn linearize(&self) -> Result<()> {
        if self.shared.reads_are_linearizable() {
            return Ok(());
        }
        let waiting = self.shared.wait_to_read(READS_WAITING_MAX);
        if waiting.is_none() {
            self.shared.metrics.refuse("reads_waiting");
            return Err(ApiError::RequestTooManyRequests);
        }
        let outcome = self.ask(Input::Read).await;
        if outcome.is_err() {
            self.shared.metrics.read_indexes_failed.inc();
        }
        outcome
    }

    /// Replicates a command and gives its answer.
    pub async fn propose(&self, caller: &Caller, op: Op) -> Result<Response> {
        let command = Command {
            id: self.id(),
            user: caller.user.clone(),
            auth_revision: caller.revision,
            op: Some(op),
        };
        let bytes = command.encoded_len();
        if bytes > self.options.request_bytes_max {
            return Err(self.refused(ApiError::RequestTooLarge));
        }
        let waiting = self.shared.wait(REQUESTS_WAITING_MAX);
        let room = self
            .write_bytes
            .try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
        if waiting.is_none() || room.is_err() {
            return Err(self.refused(ApiError::RequestTooManyRequests));
        }
        let outcome = self.ask(|answer| Input::Propose(command, answer)).await;
        outcome.map_err(|error| {
            if is_unapplied(error) {
                self.shared.metrics.proposals_failed.inc();
            }
            if error == ApiError::RequestTooManyRequests {
                // Raft has more on its way than it may have.
                self.shared.metrics.refuse("uncommitted_bytes");
                return error;
            }
            self.refused(error)
        })
    }

    async fn propose_header(&self, caller: &Caller, op: Op) -> Result<Option<pb::ResponseHeader>> {
        match self.propose(caller, op).await? {
            Response::Done(revision) => Ok(self.header(revision)),
            other => unreachable!("a command answered by a header gave {other:?}"),
        }
    }

    /// An administrative command that answers with a header.
    pub async fn admin(&self, caller: &Caller, op: Op) -> Result<Option<pb::ResponseHeader>> {
        self.shared.state.read().auth().check_admin(caller)?;
        self.propose_header(caller, op).await
    }

    /// A command that answers with a header and needs no administrator.
    pub async fn command(&self, caller: &Caller, op: Op) -> Result<Option<pb::ResponseHeader>> {
        self.propose_header(caller, op).await
    }

    /// Refuses what would grow the store beyond its quota or fill its disk, and raises the alarm.
    async fn check_space(&self) -> Result<()> {
        if self.shared.disk_full() {
            return Err(self.refused(ApiError::NoSpace));
        }
        let quota = self.options.quota_bytes;
        if quota == 0 || self.shared.bytes_in_use() < quota {
            return Ok(());
        }
        let raised = self
            .shared
            .state
            .read()
            .alarms()
            .has(pb::AlarmType::Nospace, self.shared.member_id);
        if !raised {
            let alarm = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate as i32,
                member_id: self.shared.member_id,
                alarm: pb::AlarmType::Nospace as i32,
            };
            self.propose(&Caller::default(), Op::Alarm(alarm)).await?;
        }
        Err(self.refused(ApiError::NoSpace))
    }

    /// KV.Range.
    pub async fn range(&self, caller: &Caller, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
        let found = self.find(caller, request).await?;
        let mut response = found.into_response().map_err(|failure| self.failed(failure))?;
        self.complete(&mut response.header);
        Ok(response)
    }

    /// KV.Range, with pairs as they are stored.
    pub async fn find(&self, caller: &Caller, request: pb::RangeRequest) -> Result<Found> {
        validate::range(&request)?;
        self.shared.metrics.ranges.inc();
        if !request.serializable {
            self.linearize().await?;
        }
        loop {
            let planned = self.shared.plan(|state| {
                state
                    .auth()
                    .check_range(caller, &request.key, &request.range_end)?;
                state.plan_range(request.clone())
            });
            let (plan, ground) = planned.map_err(|failure| self.failed(failure))?;
            let found = if plan.records() <= RECORDS_READ_AT_ONCE {
                read(&self.shared, &plan, ground.engine.as_ref())
            } else {
                let (shared, engine) = (self.shared.clone(), ground.engine.clone());
                let reading = tokio::task::spawn_blocking(move || read(&shared, &plan, engine.as_ref()));
                reading.await.map_err(|_| ApiError::Stopped)?
            };
            if let Some(found) = self.shared.judge(&ground, found) {
                return found.map_err(|failure| self.failed(failure));
            }
        }
    }

    /// KV.Put.
    pub async fn put(&self, caller: &Caller, request: pb::PutRequest) -> Result<pb::PutResponse> {
        validate::put(&request)?;
        self.shared.metrics.puts.inc();
        self.check_space().await?;
        match self.propose(caller, Op::Put(request)).await? {
            Response::Put(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a put gave {other:?}"),
        }
    }

    /// KV.DeleteRange.
    pub async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse> {
        validate::delete_range(&request)?;
        self.shared.metrics.deletes.inc();
        match self.propose(caller, Op::DeleteRange(request)).await? {
            Response::DeleteRange(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a deletion gave {other:?}"),
        }
    }

    /// KV.Txn.
    pub async fn txn(&self, caller: &Caller, request: pb::TxnRequest) -> Result<pb::TxnResponse> {
        validate::txn(&request, self.options.txn_ops_max).map_err(|error| self.refused(error))?;
        self.shared.metrics.txns.inc();
        let mut response = if changes(&request) {
            if grows(&request) {
                self.check_space().await?;
            }
            match self.propose(caller, Op::Txn(request)).await? {
                Response::Txn(response) => response,
                other => unreachable!("a transaction gave {other:?}"),
            }
        } else {
            if !serializable(&request) {
                self.linearize().await?;
            }
            let plan = |state: &Mvcc| {
                state.auth().check_txn(caller, &request, state.leases())?;
                state.plan_txn(&request)
            };
            let read = self.shared.read_apart(plan, TxnPlan::finish);
            read.map_err(|failure| self.failed(failure))?
        };
        self.complete_txn(&mut response);
        Ok(response)
    }

    fn complete_txn(&self, response: &mut pb::TxnResponse) {
        // etcd leaves the headers of inner answers with the revision alone.
        self.complete(&mut response.header);
    }

    /// KV.Compact.
    pub async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse> {
        match self.propose(caller, Op::Compact(request)).await? {
            Response::Compact(mut response) => {
                if request.physical {
                    // Applying it has woken the keeper.
                    let mut compacted = self.shared.compacted.subscribe();
                    let over = compacted.wait_for(|compacted| *compacted >= request.revision);
                    over.await.map(drop).map_err(|_| ApiError::Stopped)?;
                }
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a compaction gave {other:?}"),
        }
    }

    /// Asks the leader, here or elsewhere, until it is one or time is over.
    async fn at_leader<T, F>(
        &self,
        here: impl Fn(oneshot::Sender<Result<T>>) -> Input,
        there: impl Fn(u64) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let deadline = tokio::time::Instant::now() + self.options.election_timeout * 3;
        let mut leaders = self.shared.leader.subscribe();
        loop {
            let leader = *leaders.borrow_and_update();
            let outcome = if leader == self.shared.member_id {
                self.ask(&here).await
            } else if leader == 0 {
                Err(ApiError::NoLeader)
            } else {
                there(leader).await
            };
            match outcome {
                Err(ApiError::NoLeader | ApiError::NotLeader | ApiError::Unhealthy) => {}
                outcome => return outcome,
            }
            // A new leader is announced; a leader that is not one yet says so soon.
            let pause = tokio::time::timeout(self.options.election_timeout / 10, leaders.changed());
            let _ = tokio::time::timeout_at(deadline, pause).await;
            if tokio::time::Instant::now() >= deadline {
                return Err(ApiError::Timeout);
            }
        }
    }

    /// How far each member's log is.
    pub async fn progress(&self) -> Result<Vec<(u64, u64, bool)>> {
        self.at_leader(
            |answer| {
                let (inner, answered) = oneshot::channel();
                tokio::spawn(async move {
                    let progress = answered.await.unwrap_or_default();
                    let _ = answer.send(Ok(progress));
                });
                Input::Progress(inner)
            },
            |leader| async move { self.leader.progress(leader).await },
        )
        .await
    }

    /// Whether a member answers now; this one does.
    pub async fn answers(&self, member: u64) -> bool {
        member == self.shared.member_id || self.leader.answers(member).await
    }

    /// Replicates a change of membership; gives the members after it.
    pub async fn change_member(&self, caller: &Caller, mut change: MemberChange) -> Result<Vec<pb::Member>> {
        change.learners_max = Some(self.options.learners_max as u64);
        {
            let state = self.shared.state.read();
            state.auth().check_admin(caller)?;
            let allowed = state.members().check(&change);
            allowed.map_err(|error| self.refused(error))?;
        }
        change.id = self.id();
        change.user.clone_from(&caller.user);
        match self.ask(|answer| Input::ProposeChange(change, answer)).await? {
            Response::Members(_, members) => Ok(members),
            other => unreachable!("a change of membership gave {other:?}"),
        }
    }

    /// Counts an error that means a limit.
    fn refused(&self, error: ApiError) -> ApiError {
        let limit = match error {
            ApiError::RequestTooLarge => "request_bytes",
            ApiError::RequestTooManyRequests => "requests_waiting",
            ApiError::TooManyOps => "txn_ops",
            ApiError::NoSpace => "space",
            ApiError::LeaseTTLTooLarge => "lease_ttl",
            ApiError::TooManyLearners => "learners",
            _ => return error,
        };
        self.shared.metrics.refuse(limit);
        error
    }

    /// What a failed read means to a client. A member that cannot read its state says so and is found by its health.
    pub fn failed(&self, failure: Failure) -> ApiError {
        match failure {
            Failure::Api(error) => error,
            Failure::Read(error) => {
                tracing::error!(%error, "a read failed");
                ApiError::Corrupt
            }
        }
    }
}

/// Reads what was planned, without the state's lock.
fn read(shared: &Shared, plan: &Plan, engine: &dyn Engine) -> std::result::Result<Found, Failure> {
    plan.read(engine, &mut |revision| shared.state.read().relocate(revision))
}

/// Whether a proposal failed, unlike a command that was applied and answered with an error.
fn is_unapplied(error: ApiError) -> bool {
    matches!(
        error,
        ApiError::NoLeader
            | ApiError::Timeout
            | ApiError::TimeoutDueToLeaderFail
            | ApiError::RequestTooManyRequests
    )
}

fn changes(request: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    request
        .success
        .iter()
        .chain(&request.failure)
        .any(|op| match &op.request {
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => true,
            Some(Request::RequestTxn(inner)) => changes(inner),
            _ => false,
        })
}

fn grows(request: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    request
        .success
        .iter()
        .chain(&request.failure)
        .any(|op| match &op.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestTxn(inner)) => grows(inner),
            _ => false,
        })
}

/// Whether every range of a reading transaction is content with local data.
fn serializable(request: &pb::TxnRequest) -> bool {
    use pb::request_op::Request;
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| match &op.request {
            Some(Request::RequestRange(range)) => range.serializable,
            _ => false,
        })
}

#[cfg(test)]
mod tests;
