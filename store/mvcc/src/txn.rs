//! Executing puts, deletions and transactions.
//!
//! A transaction gets one main revision, the one after the current; each change in it one sub revision. Reads inside it
//! see the changes before them. Everything that can fail is checked before the first change.

use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use keelson_proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RequestOp, ResponseOp,
    TxnRequest, TxnResponse, request_op, response_op,
};
use keelson_proto::etcd::mvccpb::KeyValue;
use keelson_store_disk::Engine;

use crate::backend::ReadError;
use crate::block::Record;
use crate::command::{Response, header};
use crate::error::Failure;
use crate::history::Place;
use crate::key_index::{Key, Version};
use crate::range::{End, Plan};
use crate::watch::Change;
use crate::{ApiError, Mvcc, Revision};

/// Changes made so far by one transaction.
pub(crate) struct Transaction {
    main: i64,
    changes: Vec<Change>,
}

impl Transaction {
    fn next(&self) -> Revision {
        Revision::new(self.main, self.changes.len() as u32)
    }

    /// The revision a read inside the transaction is made at.
    fn seen(&self) -> i64 {
        self.main - i64::from(self.changes.is_empty())
    }
}

/// A transaction that only reads, with its branches chosen and its records still to be read.
#[derive(Debug)]
pub struct TxnPlan {
    revision: i64,
    succeeded: bool,
    ops: Vec<PlannedOp>,
}

#[derive(Debug)]
enum PlannedOp {
    Range(Plan),
    Txn(TxnPlan),
    Nothing,
}

impl TxnPlan {
    /// Reads the records and makes the answer; see `Plan::finish`.
    pub fn finish(
        self,
        engine: &dyn Engine,
        relocate: &mut dyn FnMut(Revision) -> Option<Place>,
    ) -> Result<TxnResponse, Failure> {
        let mut responses = Vec::with_capacity(self.ops.len());
        for op in self.ops {
            let response = match op {
                PlannedOp::Range(plan) => {
                    let answer = plan.finish(engine, relocate)?;
                    Some(response_op::Response::ResponseRange(answer))
                }
                PlannedOp::Txn(plan) => {
                    let mut answer = plan.finish(engine, relocate)?;
                    // etcd leaves the header of an inner transaction empty.
                    answer.header = header(0);
                    Some(response_op::Response::ResponseTxn(answer))
                }
                PlannedOp::Nothing => None,
            };
            responses.push(ResponseOp { response });
        }
        Ok(TxnResponse {
            header: header(self.revision),
            succeeded: self.succeeded,
            responses,
        })
    }
}

impl Mvcc {
    pub(crate) fn begin(&self) -> Transaction {
        Transaction {
            main: self.revision + 1,
            changes: Vec::new(),
        }
    }

    /// Publishes the changes; gives the current revision.
    pub(crate) fn commit(&mut self, transaction: Transaction) -> Result<i64, Failure> {
        if transaction.changes.is_empty() {
            return Ok(self.revision);
        }
        self.last = Revision::new(transaction.main, transaction.changes.len() as u32 - 1);
        self.revision = transaction.main;
        let mut hub = std::mem::take(&mut self.hub);
        let published = hub.publish(transaction.main, &transaction.changes, |revision| {
            self.fetch(revision)
        });
        self.hub = hub;
        published?;
        Ok(self.revision)
    }

    pub(crate) fn apply_put(&mut self, request: PutRequest) -> Result<Response, Failure> {
        self.check_put(&request)?;
        let mut transaction = self.begin();
        let mut response = self.put(&mut transaction, request)?;
        let revision = self.commit(transaction)?;
        response.header = header(revision);
        Ok(Response::Put(response))
    }

    pub(crate) fn apply_delete_range(&mut self, request: DeleteRangeRequest) -> Result<Response, Failure> {
        let mut transaction = self.begin();
        let mut response = self.delete_range(&mut transaction, &request)?;
        let revision = self.commit(transaction)?;
        response.header = header(revision);
        Ok(Response::DeleteRange(response))
    }

    pub(crate) fn apply_txn(&mut self, request: TxnRequest) -> Result<Response, Failure> {
        let mut path = Vec::new();
        self.choose(&request, &mut path)?;
        self.check_txn(&request, &mut path.iter())?;
        let mut transaction = self.begin();
        let mut response = self.txn(&mut transaction, request, &mut path.iter())?;
        let revision = self.commit(transaction)?;
        response.header = header(revision);
        Ok(Response::Txn(response))
    }

    /// Chooses the branches of a transaction that only reads and needs no place in the log, and finds their keys.
    /// Comparisons of values read those here: what they choose must be of the same revision.
    pub fn plan_txn(&self, request: &TxnRequest) -> Result<TxnPlan, Failure> {
        let mut path = Vec::new();
        self.choose(request, &mut path)?;
        self.plan_branch(request, &mut path.iter())
    }

    fn plan_branch(
        &self,
        request: &TxnRequest,
        path: &mut std::slice::Iter<'_, bool>,
    ) -> Result<TxnPlan, Failure> {
        let succeeded = next_branch(path);
        let mut ops = Vec::new();
        for op in branch(request, succeeded) {
            ops.push(match &op.request {
                Some(request_op::Request::RequestRange(range)) => {
                    PlannedOp::Range(self.plan_range(range.clone())?)
                }
                Some(request_op::Request::RequestTxn(inner)) => {
                    PlannedOp::Txn(self.plan_branch(inner, path)?)
                }
                _ => PlannedOp::Nothing,
            });
        }
        Ok(TxnPlan {
            revision: self.revision,
            succeeded,
            ops,
        })
    }

    /// Decides every comparison before anything changes, outermost first: etcd's order of evaluation.
    fn choose(&self, request: &TxnRequest, path: &mut Vec<bool>) -> Result<(), Failure> {
        let mut succeeded = true;
        for compare in &request.compare {
            if !self.compare(compare)? {
                succeeded = false;
                break;
            }
        }
        path.push(succeeded);
        for op in branch(request, succeeded) {
            if let Some(request_op::Request::RequestTxn(inner)) = &op.request {
                self.choose(inner, path)?;
            }
        }
        Ok(())
    }

    fn check_txn(&self, request: &TxnRequest, path: &mut std::slice::Iter<'_, bool>) -> Result<(), ApiError> {
        let succeeded = next_branch(path);
        for op in branch(request, succeeded) {
            match &op.request {
                Some(request_op::Request::RequestPut(put)) => self.check_put(put)?,
                Some(request_op::Request::RequestRange(range)) => {
                    if range.revision > self.revision {
                        return Err(ApiError::FutureRev);
                    }
                    if range.revision > 0 && range.revision < self.compacted {
                        return Err(ApiError::Compacted);
                    }
                }
                Some(request_op::Request::RequestTxn(inner)) => self.check_txn(inner, path)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn check_put(&self, request: &PutRequest) -> Result<(), ApiError> {
        let needs_old = request.ignore_value || request.ignore_lease;
        if needs_old && self.index.get(&request.key, self.revision).is_none() {
            return Err(ApiError::KeyNotFound);
        }
        if request.lease != 0 && !self.leases.exists(request.lease) {
            return Err(ApiError::LeaseNotFound);
        }
        Ok(())
    }

    fn txn(
        &mut self,
        transaction: &mut Transaction,
        request: TxnRequest,
        path: &mut std::slice::Iter<'_, bool>,
    ) -> Result<TxnResponse, Failure> {
        let succeeded = next_branch(path);
        let ops = if succeeded {
            request.success
        } else {
            request.failure
        };
        let mut responses = Vec::with_capacity(ops.len());
        for RequestOp { request } in ops {
            let response = match request {
                Some(request_op::Request::RequestRange(range)) => {
                    let plan = self.plan_range_at(range, transaction.seen())?;
                    let engine = self.engine.clone();
                    let answer = plan.finish(engine.as_ref(), &mut |revision| self.relocate(revision));
                    // Nothing is compacted meanwhile. An answer here, and none elsewhere, would set members apart.
                    let answer = answer.map_err(|failure| match failure {
                        Failure::Api(_) => ReadError::damaged("a record is missing").into(),
                        failure => failure,
                    })?;
                    Some(response_op::Response::ResponseRange(answer))
                }
                Some(request_op::Request::RequestPut(put)) => {
                    let mut answer = self.put(transaction, put)?;
                    answer.header = header(transaction.main);
                    Some(response_op::Response::ResponsePut(answer))
                }
                Some(request_op::Request::RequestDeleteRange(range)) => {
                    let mut answer = self.delete_range(transaction, &range)?;
                    answer.header = header(transaction.seen());
                    Some(response_op::Response::ResponseDeleteRange(answer))
                }
                Some(request_op::Request::RequestTxn(inner)) => {
                    let mut answer = self.txn(transaction, inner, path)?;
                    // etcd leaves the header of an inner transaction empty.
                    answer.header = header(0);
                    Some(response_op::Response::ResponseTxn(answer))
                }
                None => None,
            };
            responses.push(ResponseOp { response });
        }
        Ok(TxnResponse {
            header: None,
            succeeded,
            responses,
        })
    }

    fn put(&mut self, transaction: &mut Transaction, request: PutRequest) -> Result<PutResponse, Failure> {
        let needs_old = request.ignore_value || request.ignore_lease || request.prev_kv;
        let old = match self.index.get(&request.key, transaction.seen()) {
            Some(version) if needs_old => Some(self.fetch(version.modified)?),
            _ => None,
        };
        let modified = transaction.next();
        let (key, version, previous) = self.index.put(&request.key, modified);
        let mut kv = KeyValue {
            key: request.key,
            create_revision: version.created,
            mod_revision: modified.main,
            version: version.version,
            value: request.value,
            lease: request.lease,
        };
        if let Some(old) = &old {
            if request.ignore_value {
                kv.value = old.value.clone();
            }
            if request.ignore_lease {
                kv.lease = old.lease;
            }
        }
        self.leases.attach(&key, kv.lease);
        self.record(transaction, kv, previous, false);
        Ok(PutResponse {
            header: None,
            prev_kv: old.filter(|_| request.prev_kv),
        })
    }

    fn delete_range(
        &mut self,
        transaction: &mut Transaction,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Failure> {
        let seen = transaction.seen();
        let keys: Vec<(Key, Version)> = match End::parse(&request.range_end) {
            End::Single => {
                let version = self.index.get(&request.key, seen);
                version
                    .map(|version| (Key::from(&request.key[..]), version))
                    .into_iter()
                    .collect()
            }
            End::Open => own(self.index.range(&request.key, None, seen)),
            End::Before(end) => own(self.index.range(&request.key, Some(end), seen)),
        };
        let mut response = DeleteRangeResponse::default();
        for (key, version) in keys {
            if request.prev_kv {
                response.prev_kvs.push(self.fetch(version.modified)?);
            }
            response.deleted += i64::from(self.delete(transaction, &key));
        }
        Ok(response)
    }

    /// Deletes one key; false when it is not there.
    pub(crate) fn delete(&mut self, transaction: &mut Transaction, key: &[u8]) -> bool {
        let Some((key, previous)) = self.index.delete(key, transaction.next()) else {
            return false;
        };
        self.leases.attach(&key, 0);
        let kv = KeyValue {
            key: Bytes::copy_from_slice(&key),
            mod_revision: transaction.main,
            ..Default::default()
        };
        self.record(transaction, kv, Some(previous), true);
        true
    }

    fn record(
        &mut self,
        transaction: &mut Transaction,
        kv: KeyValue,
        previous: Option<Version>,
        tombstone: bool,
    ) {
        let previous = match previous {
            // Watchers are told what was there before the transaction.
            Some(version) if version.modified.main == transaction.main => {
                self.index.get(&kv.key, transaction.main - 1)
            }
            previous => previous,
        };
        let record = Record { kv, tombstone };
        transaction.changes.push(Change {
            kv: record.kv.clone(),
            previous: previous.map(|version| version.modified),
            tombstone,
        });
        let revision = Revision::new(transaction.main, transaction.changes.len() as u32 - 1);
        self.history.push(revision, record);
    }

    fn compare(&self, compare: &Compare) -> Result<bool, Failure> {
        let end = End::parse(&compare.range_end);
        if end == End::Single {
            let version = self.index.get(&compare.key, self.revision);
            return match version {
                Some(version) => self.matches(compare, &compare.key, version),
                None => Ok(Self::matches_missing(compare)),
            };
        }
        let to = match end {
            End::Before(to) => Some(to),
            _ => None,
        };
        let mut any = false;
        for (key, version) in self.index.range(&compare.key, to, self.revision) {
            any = true;
            if !self.matches(compare, key, *version)? {
                return Ok(false);
            }
        }
        Ok(any || Self::matches_missing(compare))
    }

    /// A key that does not exist compares as version, revisions and lease 0; its value never matches.
    fn matches_missing(compare: &Compare) -> bool {
        match CompareTarget::try_from(compare.target) {
            Ok(CompareTarget::Value) => false,
            _ => holds(compare, 0.cmp(&number(compare))),
        }
    }

    fn matches(&self, compare: &Compare, key: &[u8], version: Version) -> Result<bool, Failure> {
        let actual = match CompareTarget::try_from(compare.target) {
            Ok(CompareTarget::Version) => version.version,
            Ok(CompareTarget::Create) => version.created,
            Ok(CompareTarget::Mod) => version.modified.main,
            Ok(CompareTarget::Lease) => self.leases.of(key),
            Ok(CompareTarget::Value) => {
                let expected = match &compare.target_union {
                    Some(TargetUnion::Value(value)) => value.clone(),
                    _ => Bytes::new(),
                };
                let value = self.fetch(version.modified)?.value;
                return Ok(holds(compare, value.cmp(&expected)));
            }
            // What nobody knows is equal, as in etcd.
            Err(_) => 0,
        };
        Ok(holds(compare, actual.cmp(&number(compare))))
    }
}

fn own<'a>(found: impl Iterator<Item = (&'a Key, &'a Version)>) -> Vec<(Key, Version)> {
    found.map(|(key, version)| (key.clone(), *version)).collect()
}

/// The number to compare with: etcd reads the one that belongs to the target, and 0 where another was given.
fn number(compare: &Compare) -> i64 {
    match (CompareTarget::try_from(compare.target), &compare.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(number)))
        | (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(number)))
        | (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(number)))
        | (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    }
}

fn holds(compare: &Compare, order: std::cmp::Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        // etcd lets a comparison pass that it does not know.
        Err(_) => true,
    }
}

fn branch(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded {
        &request.success
    } else {
        &request.failure
    }
}

fn next_branch(path: &mut std::slice::Iter<'_, bool>) -> bool {
    *path.next().expect("the path has one decision per transaction")
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use keelson_proto::etcd::etcdserverpb::{CompactionRequest, RangeRequest};
    use keelson_store_disk::memory_engine::MemoryEngine;

    use super::*;
    use crate::backend::Backend;
    use crate::command::{Command, Op};
    use crate::watch::{Events, Interest, Outlet};

    fn apply(state: &mut Mvcc, op: Op) -> Response {
        let command = Command {
            op: Some(op),
            ..Default::default()
        };
        state.apply(state.applied().0 + 1, 1, command).unwrap().unwrap()
    }

    fn put(key: &'static str, value: &'static str) -> PutRequest {
        PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        }
    }

    fn op(request: request_op::Request) -> RequestOp {
        RequestOp {
            request: Some(request),
        }
    }

    fn txn(success: Vec<RequestOp>) -> TxnRequest {
        TxnRequest {
            success,
            ..Default::default()
        }
    }

    /// As etcd answers, for a key that is there and one that is not.
    #[test]
    fn comparison_reads_its_target_field() {
        let mut state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
        apply(&mut state, Op::Put(put("other", "")));
        apply(&mut state, Op::Put(put("there", "v")));
        let (equal, greater, unequal, unknown) = (0, 1, 3, 7);
        let [version, create, modified, value, lease] = [0, 1, 2, 3, 4];
        let text = |text: &'static str| Some(TargetUnion::Value(text.into()));
        for (target, union, result, there, missing) in [
            (modified, Some(TargetUnion::ModRevision(3)), equal, true, false),
            (version, Some(TargetUnion::ModRevision(3)), equal, false, true),
            (version, Some(TargetUnion::ModRevision(3)), greater, true, false),
            (version, text("0"), equal, false, true),
            (modified, Some(TargetUnion::Version(3)), greater, true, false),
            (create, Some(TargetUnion::Lease(3)), equal, false, true),
            (lease, Some(TargetUnion::Version(1)), equal, true, true),
            (value, text("v"), equal, true, false),
            (value, Some(TargetUnion::Version(1)), greater, true, false),
            (value, None, unequal, true, false),
            (unknown, Some(TargetUnion::Version(9)), equal, true, true),
            (version, Some(TargetUnion::Version(9)), unknown, true, true),
        ] {
            for (key, expected) in [("there", there), ("missing", missing)] {
                let compare = Compare {
                    result,
                    target,
                    key: key.into(),
                    target_union: union.clone(),
                    ..Default::default()
                };
                assert_eq!(state.compare(&compare).unwrap(), expected, "{compare:?}");
            }
        }
    }

    #[derive(Default)]
    struct Seen(Mutex<Vec<Arc<Events>>>);

    impl Outlet for Seen {
        fn push(&self, _: i64, events: &Arc<Events>) -> bool {
            self.0.lock().unwrap().push(events.clone());
            true
        }

        fn lag(&self, _: i64, _: i64) {}
    }

    /// Revision, value (none: deleted) and value before the transaction of each event.
    fn changes(batches: &[Arc<Events>]) -> Vec<(i64, Option<String>, Option<String>)> {
        let text = |kv: &KeyValue| String::from_utf8(kv.value.to_vec()).unwrap();
        let events = batches.iter().flat_map(|events| &events.list);
        let changes = events.map(|event| {
            let kv = event.kv.as_ref().unwrap();
            let value = (event.r#type == 0).then(|| text(kv));
            (kv.mod_revision, value, event.prev_kv.as_ref().map(text))
        });
        changes.collect()
    }

    /// A key is deleted and put, put and deleted, and both, in one revision each.
    fn change_twice(state: &mut Mvcc) {
        let delete = || {
            op(request_op::Request::RequestDeleteRange(DeleteRangeRequest {
                key: "k".into(),
                range_end: "\0".into(),
                ..Default::default()
            }))
        };
        let put_op = |value| op(request_op::Request::RequestPut(put("k", value)));
        apply(state, Op::Put(put("k", "2")));
        apply(state, Op::Txn(txn(vec![delete(), put_op("3")])));
        apply(state, Op::Txn(txn(vec![put_op("4"), delete()])));
        apply(state, Op::Txn(txn(vec![put_op("5"), delete()])));
        apply(state, Op::Put(put("k", "6")));
        apply(state, Op::Txn(txn(vec![delete(), put_op("7"), delete()])));
        apply(state, Op::Put(put("k", "8")));
    }

    fn read(state: &Mvcc, revision: i64) -> Vec<KeyValue> {
        let request = RangeRequest {
            key: "k".into(),
            revision,
            ..Default::default()
        };
        let plan = state.plan_range(request).unwrap();
        let found = plan.finish(state.engine.as_ref(), &mut |revision| state.relocate(revision));
        found.unwrap().kvs
    }

    #[test]
    fn key_changed_twice_in_one_revision_reads_consistently() {
        let interest = Interest {
            key: "k".into(),
            range_end: "".into(),
            no_put: false,
            no_delete: false,
            prev_kv: true,
        };
        let mut state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
        let seen = Arc::new(Seen::default());
        state.hub.join(&interest, 1, seen.clone());
        change_twice(&mut state);
        let live = changes(&seen.0.lock().unwrap());
        let expected = [
            (2, Some("2"), None),
            (3, None, Some("2")),
            (3, Some("3"), None),
            (4, Some("4"), Some("3")),
            (4, None, Some("3")),
            (5, Some("5"), None),
            (5, None, None),
            (6, Some("6"), None),
            (7, None, Some("6")),
            (7, Some("7"), None),
            (7, None, Some("6")),
            (8, Some("8"), None),
        ];
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let expected = expected.map(|(revision, value, before)| (revision, owned(value), owned(before)));
        assert_eq!(live, expected);
        assert_eq!(changes(&state.missed(&interest, 2).unwrap().batches), expected);
        let values: Vec<usize> = (1..=8).map(|at| read(&state, at).len()).collect();
        assert_eq!(values, [0, 1, 1, 0, 0, 1, 0, 1]);

        for compacted in 2..=8 {
            let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
            let mut less = Mvcc::open(engine.clone()).unwrap();
            let mut backend = Backend::new(engine.clone()).unwrap();
            change_twice(&mut less);
            less.flush_all(&mut backend).unwrap();
            let request = CompactionRequest {
                revision: compacted,
                physical: false,
            };
            apply(&mut less, Op::Compact(request));
            let hash = less.hash_kv(0).unwrap();
            while less.compact_step() {}
            less.flush_all(&mut backend).unwrap();
            while let Some(job) = less.reclaim_job() {
                let holds = &mut |key: &[u8], revision| less.holds(key, revision);
                let rewritten = backend.rewrite(&job, holds).unwrap();
                let blocks = backend.replace(rewritten).unwrap();
                less.reclaimed(&job, &blocks);
            }
            let opened = Mvcc::open(engine).unwrap();
            for member in [&less, &opened] {
                assert_eq!(member.hash_kv(0).unwrap(), hash, "compacted at {compacted}");
                for at in compacted..=8 {
                    assert_eq!(
                        read(member, at),
                        read(&state, at),
                        "{at}, compacted at {compacted}"
                    );
                }
                let missed = changes(&member.missed(&interest, compacted + 1).unwrap().batches);
                let later = expected.iter().filter(|(revision, _, _)| *revision > compacted);
                assert_eq!(missed, later.cloned().collect::<Vec<_>>());
            }
        }
    }
}
