//! Compaction: the replicated decision, and the work that follows in steps.

use keelson_proto::etcd::etcdserverpb::{CompactionRequest, CompactionResponse};

use crate::command::{Response, header};
use crate::error::Failure;
use crate::limits::COMPACT_STEP_RECORDS;
use crate::{ApiError, Mvcc, Revision};

/// The last compaction as etcd tells it: -1 for none.
pub fn told(compacted: i64) -> i64 {
    if compacted == 0 { -1 } else { compacted }
}

impl Mvcc {
    pub(crate) fn apply_compact(&mut self, request: &CompactionRequest) -> Result<Response, Failure> {
        // etcd takes a compaction at 0 while there was none.
        let is_first = self.compacted == 0 && request.revision == 0;
        if request.revision <= self.compacted && !is_first {
            return Err(ApiError::Compacted.into());
        }
        if request.revision > self.revision {
            return Err(ApiError::FutureRev.into());
        }
        self.compacted = request.revision;
        self.compacting = true;
        Ok(Response::Compact(CompactionResponse {
            header: header(self.revision),
        }))
    }

    /// Raises the revision and takes everything up to there for compacted, in a state that was set back: clients that know
    /// of revisions given since are told to read anew, where they would wait for ever or take other changes for those
    /// they know.
    pub fn bump_revision(&mut self, amount: i64) {
        self.revision += amount;
        self.last = Revision::new(self.revision, u32::MAX);
        self.compacted = self.revision;
        self.compacting = true;
        self.hub.set_revision(self.revision);
    }

    /// Drops some records nobody can ask for any more; true while there is more to do.
    pub fn compact_step(&mut self) -> bool {
        if !self.compacting {
            return false;
        }
        let history = &mut self.history;
        let done = self
            .index
            .compact(self.compacted, COMPACT_STEP_RECORDS, &mut |revision| {
                history.drop_record(revision)
            });
        self.compacting = !done;
        self.compacting
    }

    /// Whether a compaction's records are all dropped from the index.
    pub fn is_compacting(&self) -> bool {
        self.compacting
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keelson_proto::etcd::etcdserverpb::{DeleteRangeRequest, PutRequest};
    use keelson_store_disk::Engine;
    use keelson_store_disk::memory_engine::MemoryEngine;

    use super::*;
    use crate::backend::Backend;
    use crate::command::{Command, Op};

    fn put(key: &'static str) -> Op {
        Op::Put(PutRequest {
            key: key.into(),
            ..Default::default()
        })
    }

    fn delete(key: &'static str) -> Op {
        Op::DeleteRange(DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        })
    }

    /// The engine may be opened, or copied into a snapshot, after any step.
    #[test]
    fn deleted_keys_stay_deleted_between_the_steps_of_a_compaction() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
        let mut state = Mvcc::open(engine.clone()).unwrap();
        let mut backend = Backend::new(engine.clone()).unwrap();
        let mut index = 0;
        // Each is a block. Of the second one nothing is left: it has a deletion, and a record that is deleted later.
        for ops in [
            vec![put("first"), put("x"), put("y"), put("z")],
            vec![put("second"), put("a"), put("a"), delete("first")],
            vec![delete("second"), put("a"), put("b"), put("c")],
        ] {
            for op in ops {
                index += 1;
                let command = Command {
                    op: Some(op),
                    ..Default::default()
                };
                state.apply(index, 1, command).unwrap().unwrap();
            }
            state.flush_all(&mut backend).unwrap();
        }
        let request = CompactionRequest {
            revision: state.revision(),
            ..Default::default()
        };
        assert!(state.apply_compact(&request).is_ok());
        while state.compact_step() {}
        state.flush_all(&mut backend).unwrap();
        let mut steps = 0;
        while let Some(job) = state.reclaim_job() {
            let holds = &mut |key: &[u8], revision| state.holds(key, revision);
            let rewritten = backend.rewrite(&job, holds).unwrap();
            let blocks = backend.replace(rewritten).unwrap();
            state.reclaimed(&job, &blocks);
            let mut opened = Mvcc::open(engine.clone()).unwrap();
            while opened.compact_step() {}
            for key in ["first", "second"] {
                let found = opened.index.get(key.as_bytes(), opened.revision());
                assert_eq!(found, None, "{key} after step {steps}");
            }
            steps += 1;
        }
        assert!(steps > 0);
    }

    #[test]
    fn revoked_lease_stays_gone_after_reopening() {
        use keelson_proto::etcd::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::default());
        let mut state = Mvcc::open(engine.clone()).unwrap();
        let mut backend = Backend::new(engine.clone()).unwrap();
        let ops = [
            Op::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 }),
            Op::Put(PutRequest {
                key: "k".into(),
                lease: 7,
                ..Default::default()
            }),
            Op::LeaseRevoke(LeaseRevokeRequest { id: 7 }),
        ];
        for (index, op) in (1..).zip(ops) {
            let command = Command {
                op: Some(op),
                ..Default::default()
            };
            state.apply(index, 1, command).unwrap().unwrap();
        }
        state.flush_all(&mut backend).unwrap();
        assert!(Mvcc::open(engine).unwrap().leases().is_empty());
    }
}
