//! Linearizable reads: each waits until this member has applied all entries that were committed when the read arrived.

use keelson_store_mvcc::ApiError;

use super::{LeaseAnswer, Member, ReadAnswer};

/// Ticks after which an unanswered request for the read index is sent again.
const RETRY_TICKS: u64 = 5;

/// What waits for that.
pub(super) enum Read {
    State(ReadAnswer),
    /// The leader of that moment has applied every revocation its log holds, and nobody leads beside it: a lease that
    /// is renewed then cannot be ended by what was decided before.
    Renewal(i64, LeaseAnswer),
    Remaining(i64, LeaseAnswer),
}

impl Read {
    pub(super) fn refuse(self, error: ApiError) {
        // Whoever asked may have gone.
        let _ = match self {
            Self::State(answer) => answer.send(Err(error)).is_ok(),
            Self::Renewal(_, answer) | Self::Remaining(_, answer) => answer.send(Err(error)).is_ok(),
        };
    }
}

pub(super) struct ReadBatch {
    /// The context of the first request that was sent after its reads arrived.
    context: u64,
    pub reads: Vec<Read>,
    /// The index to wait for, once known.
    index: Option<u64>,
    pub deadline_ms: u64,
}

impl Member {
    /// Takes a read. A member whose disk is full cannot learn what is committed, so whoever asks is sent elsewhere at
    /// once; only one that has nobody to ask knows it by itself.
    pub(super) fn read(&mut self, read: Read) {
        if self.stalled.is_none() {
            self.new_reads.push(read);
        } else if self.leads_alone() {
            self.answer(read);
        } else {
            read.refuse(ApiError::NoLeader);
        }
    }

    pub(super) fn start_reads(&mut self) {
        if self.new_reads.is_empty() {
            return;
        }
        let context = self.request_read_index();
        self.reads.push_back(ReadBatch {
            context,
            reads: std::mem::take(&mut self.new_reads),
            index: None,
            deadline_ms: self.now_ms + self.request_timeout_ms(),
        });
    }

    /// A context is never used twice. The leader would take a delayed acknowledgement of the first request for one of
    /// the second, and answer the reads between them without a quorum.
    fn request_read_index(&mut self) -> u64 {
        let context = self.next_read;
        self.next_read = context.wrapping_add(1);
        self.read_requested_ms = self.now_ms;
        self.node.read_index(context);
        context
    }

    /// A request may be lost or come too early for a new leader. One retry serves all waiting batches.
    pub(super) fn retry_reads(&mut self) {
        let is_waiting = self.reads.back().is_some_and(|batch| batch.index.is_none());
        let is_due = self.now_ms >= self.read_requested_ms + RETRY_TICKS * self.settings.tick_ms;
        if is_waiting && is_due && self.stalled.is_none() {
            self.request_read_index();
        }
    }

    /// The index holds for every batch that arrived before its request was sent.
    pub(super) fn set_read_index(&mut self, context: u64, index: u64) {
        let newest = self.next_read.wrapping_sub(1);
        // A context from before a restart is older than any batch.
        let age = |context: u64| newest.wrapping_sub(context);
        let end = self
            .reads
            .partition_point(|batch| age(batch.context) >= age(context));
        let earlier = self.reads.range_mut(..end).rev();
        for batch in earlier.take_while(|batch| batch.index.is_none()) {
            batch.index = Some(index);
        }
    }

    pub(super) fn answer_reads(&mut self) {
        let applied = self.applied;
        let answerable = |batch: &ReadBatch| batch.index.is_some_and(|index| index <= applied);
        if !self.reads.iter().any(answerable) {
            return;
        }
        for batch in std::mem::take(&mut self.reads) {
            if answerable(&batch) {
                for read in batch.reads {
                    self.answer(read);
                }
            } else {
                self.reads.push_back(batch);
            }
        }
    }

    fn answer(&mut self, read: Read) {
        // Whoever asked may have gone.
        let _ = match read {
            Read::State(answer) => answer.send(Ok(())).is_ok(),
            Read::Renewal(id, answer) => answer.send(self.renew(id)).is_ok(),
            Read::Remaining(id, answer) => answer.send(self.remaining(id)).is_ok(),
        };
    }

    fn remaining(&self, id: i64) -> Result<Option<i64>, ApiError> {
        if self.lessor.is_leading() {
            Ok(self.lessor.remaining_s(id, self.now_ms))
        } else {
            Err(ApiError::NotLeader)
        }
    }

    fn renew(&mut self, id: i64) -> Result<Option<i64>, ApiError> {
        if !self.lessor.is_leading() {
            return Err(ApiError::NotLeader);
        }
        // An expired lease is being revoked; keeping it alive would race with that. It has not ended either: its keys are
        // still there, and if this member stops leading before they are gone, the next leader lets it live.
        if self.lessor.has_expired(id, self.now_ms) {
            return Err(ApiError::NotLeader);
        }
        let ttl = self.shared.state.read().leases().get(id).map(|lease| lease.ttl_s);
        if let Some(ttl) = ttl {
            self.lessor.renew(id, ttl, self.now_ms);
        }
        Ok(ttl)
    }
}
