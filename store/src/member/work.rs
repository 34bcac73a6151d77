//! Processes a member's inputs: propose, append, send, apply, respond.

use std::fmt::Display;
use std::time::Instant;

use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::snapshot;
use keelson_store_disk::wal::WalBatch;
use keelson_store_mvcc::command::{Command, Op, Response};
use keelson_store_mvcc::{ApiError, Mvcc};
use keelson_store_raft::{Entry, EntryType, Message, MessageType, ProposeError, Ready, SnapshotBase};

use super::{Fatal, Keeper, Member, Proposal, Rest, Settings, Shared, Stalled, Transport, WalLog, batch};
use crate::limits::{
    APPLY_BATCH_ENTRIES, CATCH_UP_BYTES, DISK_RETRY_MS, FORWARDED_MESSAGES_MAX, LEASE_RETRY_MS,
    LEASES_REVOKED_PER_TICK, SNAPSHOT_FEW_ENTRIES_LOG_BYTES, SNAPSHOT_LOG_BYTES, SNAPSHOT_LOG_SIZES,
    SNAPSHOT_RETRY_MS,
};

impl Member {
    /// Puts the parts together; `open` has read them.
    pub(super) fn assemble(
        settings: Settings,
        node: keelson_store_raft::Node<WalLog>,
        shared: std::sync::Arc<Shared>,
        transport: Box<dyn Transport>,
        keeper: Box<dyn Keeper>,
        disk: std::sync::Arc<dyn keelson_store_disk::Disk>,
        snapshot_dir: std::path::PathBuf,
        now_ms: u64,
    ) -> Self {
        let applied = shared.state.read().applied().0;
        let next_read = settings.seed;
        let mut member = Self {
            settings,
            node,
            shared,
            transport,
            keeper,
            disk,
            snapshot_dir,
            pending: Default::default(),
            unproposed: Default::default(),
            forwarded: Vec::new(),
            forwarded_until_ms: 0,
            batch: Vec::new(),
            records: WalBatch::default(),
            changes: Vec::new(),
            reads: Default::default(),
            new_reads: Vec::new(),
            next_read,
            read_requested_ms: 0,
            lessor: Default::default(),
            led_by: (0, 0),
            led_term: None,
            applied,
            now_ms,
            snapshotting: false,
            snapshot_after_ms: 0,
            snapshot_bytes: 0,
            transfers: Vec::new(),
            fatal: None,
            slow_append: false,
            engine_behind: false,
            stalled: None,
        };
        if member.node.snapshot().has_file {
            member.snapshot_bytes = member.snapshot_size(member.node.snapshot());
        }
        let conf = member.node.conf_state();
        if conf.voters == [member.node.id()] && conf.voters_outgoing.is_empty() {
            // The only voter needs nobody's consent and no timeout.
            member.node.campaign();
        }
        member
    }

    pub(super) fn propose(&mut self, id: u64, proposal: Proposal) {
        // Raft must not be given anything while a `Ready` is not on disk.
        if self.stalled.is_some() || !self.node.takes_proposals() {
            self.unproposed.push_back((id, proposal));
            return;
        }
        match proposal {
            Proposal::Command(data) => self.batch.push((id, data)),
            Proposal::Change(change) => {
                let outcome = self.propose_change(&change);
                self.judge(id, outcome);
            }
        }
    }

    /// Keeps commands that another member has sent to a leader that is just handing over: Raft would drop them, and their
    /// clients wait until they give up.
    pub(super) fn keep_forwarded(&mut self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgPropose || self.node.takes_proposals() {
            return false;
        }
        let is_command = |entry: &Entry| entry.get_entry_type() == EntryType::EntryNormal;
        if !message.entries.iter().all(is_command) {
            // Changes of members are proposed to each new leader anyway.
            return false;
        }
        if self.forwarded.len() >= FORWARDED_MESSAGES_MAX {
            self.shared.metrics.refuse("forwarded_messages");
            return true;
        }
        if self.forwarded.is_empty() {
            self.forwarded_until_ms = self.now_ms + 2 * self.election_ms();
        }
        self.forwarded.push(message.clone());
        true
    }

    /// Hands collected commands to Raft.
    fn propose_batch(&mut self) {
        for message in batch::messages(std::mem::take(&mut self.batch)) {
            if self.node.takes_proposals() {
                let (ids, commands): (Vec<u64>, Vec<Vec<u8>>) = message.into_iter().unzip();
                let outcome = self.node.propose(commands);
                for id in ids {
                    self.judge(id, outcome);
                }
            } else {
                // The leader was lost after they came.
                let commands = message
                    .into_iter()
                    .map(|(id, data)| (id, Proposal::Command(data)));
                self.unproposed.extend(commands);
            }
        }
    }

    fn judge(&mut self, id: u64, outcome: Result<(), ProposeError>) {
        if outcome.is_err()
            && let Some(pending) = self.pending.remove(&id)
        {
            let _ = pending.answer.send(Err(ApiError::RequestTooManyRequests));
        }
    }

    /// Does everything there is to do. An error is fatal.
    pub fn process(&mut self) -> Result<(), Fatal> {
        if let Some(fatal) = self.fatal.take() {
            return Err(fatal);
        }
        if let Some(stalled) = self.stalled.take() {
            self.resume(stalled)?;
        }
        if self.stalled.is_none() {
            self.start_reads();
            self.work()?;
        }
        self.publish();
        Ok(())
    }

    fn work(&mut self) -> Result<(), Fatal> {
        loop {
            self.propose_batch();
            while let Some(ready) = self.node.ready()? {
                self.handle(Rest::All(Box::new(ready)))?;
                if self.stalled.is_some() {
                    return Ok(());
                }
            }
            self.note_role();
            let waits = !self.unproposed.is_empty() || !self.forwarded.is_empty();
            if waits && self.node.takes_proposals() {
                for message in std::mem::take(&mut self.forwarded) {
                    self.step(message);
                }
                for (id, proposal) in std::mem::take(&mut self.unproposed) {
                    self.propose(id, proposal);
                }
                continue;
            }
            break;
        }
        self.maybe_snapshot();
        Ok(())
    }

    /// Tries again what found the disk full.
    fn resume(&mut self, stalled: Stalled) -> Result<(), Fatal> {
        if self.now_ms < stalled.retry_at_ms {
            self.stalled = Some(stalled);
            return Ok(());
        }
        let renewed = self.leads_alone();
        self.handle(stalled.rest)?;
        match &mut self.stalled {
            Some(again) => again.sent = stalled.sent,
            None => {
                for (id, delivered) in stalled.sent {
                    self.node.report_snapshot(id, delivered);
                }
                if !renewed {
                    // Nobody could keep a lease alive meanwhile.
                    let extend_ms = self.election_ms();
                    self.lessor
                        .extend(self.shared.state.read().leases(), self.now_ms, extend_ms);
                }
            }
        }
        Ok(())
    }

    /// What a `Ready` wants durable, and then what follows from that.
    fn handle(&mut self, rest: Rest) -> Result<(), Fatal> {
        let (messages, committed) = match rest {
            Rest::All(mut ready) => match self.make_durable(&mut ready) {
                Ok(()) => self.durable(*ready),
                Err(error) if error.is_full() => {
                    self.stall(Rest::All(ready), &error);
                    return Ok(());
                }
                Err(error) => return Err(error),
            },
            Rest::Committed { messages, committed } => (messages, committed),
        };
        match self.keep_commit(&committed) {
            Ok(()) => {}
            Err(error) if error.is_full() => {
                let rest = Rest::Committed { messages, committed };
                self.stall(rest, &error);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        if self.engine_behind && !committed.is_empty() {
            // What is applied and not written is in memory, and there is enough of it.
            self.engine_behind = !self.keeper.wait();
            if self.engine_behind {
                let rest = Rest::Committed { messages, committed };
                self.stall(rest, &"the storage engine is lagging and cannot be written");
                return Ok(());
            }
        }
        if self.shared.set_disk_full(false) {
            tracing::info!("disk space is available again; accepting writes");
        }
        self.transport.send(messages);
        self.apply(committed)?;
        self.answer_reads();
        Ok(())
    }

    fn stall(&mut self, rest: Rest, error: &dyn Display) {
        if !self.shared.set_disk_full(true) {
            tracing::error!(%error, "the disk is full; rejecting writes until space is freed");
        }
        self.stalled = Some(Stalled {
            rest,
            retry_at_ms: self.now_ms + DISK_RETRY_MS,
            sent: Vec::new(),
        });
        let waiting = std::mem::take(&mut self.reads).into_iter();
        for read in waiting.flat_map(|batch| batch.reads) {
            self.read(read);
        }
    }

    /// Sends what may go before, and writes what must be written; again after a full disk, from the beginning.
    fn make_durable(&mut self, ready: &mut Ready) -> Result<(), Fatal> {
        self.keep_commit(&ready.committed)?;
        self.transport.send(std::mem::take(&mut ready.before));
        self.store(ready)
    }

    /// Tells Raft, and gives what may be sent and applied then.
    fn durable(&mut self, mut ready: Ready) -> (Vec<Message>, Vec<Entry>) {
        let mut messages = std::mem::take(&mut ready.after);
        let mut committed = std::mem::take(&mut ready.committed);
        for (context, index) in std::mem::take(&mut ready.reads) {
            self.set_read_index(context, index);
        }
        let installed = ready.snapshot.is_some();
        let light = self.node.persisted(ready);
        if installed {
            self.node.applied(self.applied);
        }
        messages.extend(light.messages);
        committed.extend(light.committed);
        (messages, committed)
    }

    /// Elsewhere the commit index may be forgotten in a crash. Not that of a change of membership: a member it removes
    /// goes as soon as it is told, and those left could not commit it again without that one. So nobody is told before.
    fn keep_commit(&mut self, committed: &[Entry]) -> Result<(), Fatal> {
        let changes = committed
            .iter()
            .any(|entry| entry.get_entry_type() == EntryType::EntryConfChangeV2);
        let Some(last) = committed.last().filter(|_| changes) else {
            return Ok(());
        };
        // Raft may know of more that is committed, whose entries are not written yet.
        let mut state = self.node.hard_state();
        state.commit = state.commit.min(last.index);
        let mut batch = WalBatch::default();
        batch.state(keelson_store_raft::encode(&state).into());
        Ok(self.node.log_mut().wal.append(&batch)?)
    }

    fn store(&mut self, ready: &Ready) -> Result<(), Fatal> {
        if let Some(base) = &ready.snapshot {
            self.install(base, ready)?;
        }
        self.append(ready)
    }

    /// One write and one fsync for everything in the `Ready`, unless that is more than a frame of the log may hold. After
    /// a crash between two writes the log ends with entries of a term this member may not have noted: it has not voted
    /// in that term, which has its leader already.
    fn append(&mut self, ready: &Ready) -> Result<(), Fatal> {
        if ready.entries().is_empty() && !(ready.must_sync && ready.hard_state.is_some()) {
            return Ok(());
        }
        self.node.log_mut().wal.set_compression(self.shared.compresses());
        let mut batch = std::mem::take(&mut self.records);
        batch.clear();
        for entry in ready.entries() {
            if batch.bytes() >= self.settings.append_bytes {
                self.node.log_mut().wal.append(&batch)?;
                batch.clear();
            }
            let length = keelson_store_raft::encoded_len(entry);
            batch.entry(entry.index, length, |buffer| {
                keelson_store_raft::encode_to(entry, buffer)
            });
        }
        if let Some(state) = &ready.hard_state {
            batch.state(keelson_store_raft::encode(state).into());
        }
        let started = Instant::now();
        let appended = self.node.log_mut().wal.append(&batch);
        self.records = batch;
        appended?;
        let took = started.elapsed();
        self.shared.metrics.wal_fsync.observe(took.as_secs_f64());
        self.slow_append = took.as_millis() * 2 > u128::from(self.election_ms());
        Ok(())
    }

    /// Replaces log and state by a received snapshot.
    fn install(&mut self, base: &SnapshotBase, ready: &Ready) -> Result<(), Fatal> {
        tracing::info!(
            index = base.index,
            term = base.term,
            "installing a snapshot from the leader"
        );
        let state = ready.hard_state.as_ref().map(keelson_store_raft::encode);
        let state = state.map_or_else(|| self.node.log().wal.state().clone(), Bytes::from);
        self.node.log_mut().wal.reset(state, base.index)?;
        self.keeper.restore(base)?;
        self.applied = base.index;
        self.snapshot_bytes = self.snapshot_size(base);
        snapshot::purge(self.disk.as_ref(), &self.snapshot_dir)?;
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Result<(), Fatal> {
        if entries.is_empty() {
            return Ok(());
        }
        let mut entries = entries.into_iter().peekable();
        let mut answers = Vec::new();
        while entries.peek().is_some() {
            let shared = self.shared.clone();
            let mut state = shared.state.write();
            for entry in entries.by_ref().take(APPLY_BATCH_ENTRIES) {
                let index = entry.index;
                let (id, outcome) = self.apply_one(&mut state, entry)?;
                self.applied = index;
                if let Some(pending) = self.pending.remove(&id) {
                    answers.push((pending.answer, outcome));
                }
            }
            let urgent = state.flush_is_urgent();
            let wake = state.flush_is_due() || state.is_compacting();
            shared.note(&state);
            drop(state);
            for (answer, outcome) in answers.drain(..) {
                let _ = answer.send(outcome);
            }
            if urgent {
                shared.metrics.held_at("unflushed_bytes").inc();
                self.engine_behind = !self.keeper.wait();
            } else if wake {
                self.keeper.wake();
            }
        }
        self.node.applied(self.applied);
        self.shared.applied.send_replace(self.applied);
        Ok(())
    }

    fn apply_one(
        &mut self,
        state: &mut Mvcc,
        entry: Entry,
    ) -> Result<(u64, Result<Response, ApiError>), Fatal> {
        let (index, term) = (entry.index, entry.term);
        if index <= state.applied().0 {
            return Ok((0, Err(ApiError::Stopped)));
        }
        let wrong = |what: String| Fatal::Command { index, what };
        match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => {
                state.advance(index, term);
                Ok((0, Ok(Response::Done(state.revision()))))
            }
            EntryType::EntryNormal => {
                let command =
                    Command::from_entry(entry.data.into()).map_err(|error| wrong(error.to_string()))?;
                let id = command.id;
                let revoked = match &command.op {
                    Some(Op::LeaseRevoke(request)) => Some(request.id),
                    _ => None,
                };
                let members = matches!(command.op, Some(Op::MemberAttributes(_) | Op::MemberUpdate(_)));
                let outcome = state.apply(index, term, command)?;
                if members {
                    self.shared.members.send_replace(state.members().list());
                }
                self.note_lease(&outcome, revoked.filter(|_| outcome.is_ok()));
                Ok((id, outcome))
            }
            EntryType::EntryConfChange => Err(wrong("unsupported version 1 configuration change".to_owned())),
            EntryType::EntryConfChangeV2 => self.apply_change(state, &entry),
        }
    }

    fn note_lease(&mut self, outcome: &Result<Response, ApiError>, revoked: Option<i64>) {
        match (outcome, revoked) {
            (Ok(Response::LeaseGrant(granted)), _) => self.lessor.renew(granted.id, granted.ttl, self.now_ms),
            (_, Some(id)) => self.lessor.forget(id),
            _ => {}
        }
    }

    pub(super) fn expire_leases(&mut self) {
        // A leader of an earlier term, or none any more, must not decide: its proposal would go to the new leader.
        if !self.leads() || self.stalled.is_some() || self.node.transferring().is_some() {
            return;
        }
        for id in self
            .lessor
            .expired(self.now_ms, LEASES_REVOKED_PER_TICK, LEASE_RETRY_MS)
        {
            if !self.shared.state.read().leases().exists(id) {
                self.lessor.forget(id);
                continue;
            }
            let command = Command {
                op: Some(Op::LeaseRevoke(pb::LeaseRevokeRequest { id })),
                ..Default::default()
            };
            // Nobody waits; a lost proposal is repeated after `LEASE_RETRY_MS`.
            let _ = self.node.propose(vec![prost::Message::encode_to_vec(&command)]);
        }
    }

    fn note_role(&mut self) {
        let leading = self.is_leader();
        let led_term = leading.then(|| self.node.term());
        if leading && led_term != self.led_term {
            let extend_ms = self.election_ms();
            let shared = self.shared.clone();
            self.lessor
                .promote(shared.state.read().leases(), self.now_ms, extend_ms);
            tracing::info!(term = self.node.term(), "became leader");
        }
        if !leading && self.led_term.is_some() {
            self.lessor.demote();
            tracing::info!(
                term = self.node.term(),
                leader = self.node.leader(),
                "lost leadership"
            );
        }
        self.led_term = led_term;
        if leading && self.slow_append && self.node.transferring().is_none() {
            self.slow_append = false;
            if let to @ 1.. = self.start_transfer(0) {
                tracing::warn!(
                    to = format!("{to:x}"),
                    "the disk is slow; transferring leadership"
                );
            }
        }
    }

    fn maybe_snapshot(&mut self) {
        if self.snapshotting || self.now_ms < self.snapshot_after_ms {
            return;
        }
        let (base, has_file) = (self.node.snapshot().index, self.node.snapshot().has_file);
        let wanted = self.node.take_snapshot_wanted();
        let is_long = |(stored, plain): (u64, u64), least: u64| {
            let worth = least.max(SNAPSHOT_LOG_SIZES * self.snapshot_bytes);
            // However well the log compresses, a start must not have more to read than the state holds.
            stored >= worth || plain >= worth.max(self.shared.bytes_in_use())
        };
        let wal = &self.node.log().wal;
        let has_many = self.applied >= base + self.settings.snapshot_count;
        let grown = (has_many && is_long((wal.bytes(), wal.plain_bytes()), SNAPSHOT_LOG_BYTES))
            || is_long(
                wal.bytes_between(base, self.applied),
                SNAPSHOT_FEW_ENTRIES_LOG_BYTES,
            );
        if (wanted || grown) && (self.applied > base || !has_file) {
            self.snapshotting = true;
            self.keeper.snapshot();
        }
    }

    /// The size of a snapshot's file; 0 if there is none.
    fn snapshot_size(&self, base: &SnapshotBase) -> u64 {
        let path = snapshot::path(&self.snapshot_dir, base.term, base.index);
        self.disk
            .open(&path, false)
            .and_then(|file| file.len())
            .unwrap_or(0)
    }

    pub(super) fn snapshot_done(&mut self, outcome: Result<SnapshotBase, String>) {
        self.snapshotting = false;
        let base = match outcome {
            Ok(base) => base,
            Err(error) => {
                tracing::warn!(error, "a snapshot could not be written; the log is kept");
                self.snapshot_after_ms = self.now_ms + SNAPSHOT_RETRY_MS;
                return;
            }
        };
        let known = self.node.snapshot();
        if base.index < known.index || (base.index == known.index && known.has_file) {
            return;
        }
        self.snapshot_bytes = self.snapshot_size(&base);
        let by_bytes = self.node.log().wal.compaction_keeping(base.index, CATCH_UP_BYTES);
        let compact = base
            .index
            .saturating_sub(self.settings.catch_up_entries)
            .max(by_bytes);
        let done = self
            .node
            .set_snapshot(base, compact)
            .map_err(Fatal::from)
            .and_then(|()| Ok(self.node.log_mut().wal.compact(compact)?))
            .and_then(|()| Ok(snapshot::purge(self.disk.as_ref(), &self.snapshot_dir)?));
        if let Err(error) = done {
            tracing::warn!(%error, "old log or snapshot files could not be removed");
        }
    }

    /// Tells everyone outside what this member is now.
    fn publish(&mut self) {
        // Nobody hears a member whose disk is full, and it hears nobody: clients do better elsewhere.
        let is_away = self.stalled.is_some() && !self.leads_alone();
        let status = super::shared::Status {
            term: self.node.term(),
            leader: if is_away { 0 } else { self.node.leader() },
            // Not before it has applied what earlier leaders committed: a sole voter's state is read without asking.
            leading: self.leads() && !is_away,
            committed: self.node.committed(),
            applied: self.applied,
            last_index: keelson_store_raft::Log::last_index(self.node.log()),
        };
        self.shared.publish(status);
    }
}
