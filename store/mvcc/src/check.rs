//! Verifies records incrementally: a bounded amount at startup, the rest while serving.
//!
//! Unverified records are safe to serve, because every read checks the record's checksum.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use keelson_store_disk::Engine;

use crate::backend::ReadError;
use crate::block::Block;
use crate::heads::{self, BlockHeads};
use crate::rows;

/// How far a check has come. Nobody may write while it makes a step, but between steps.
#[derive(Debug, Clone)]
pub struct Check {
    /// Where the next row of heads is looked for.
    next: Vec<u8>,
    /// Blocks of the last row that are not checked, the next one last.
    rest: Vec<BlockHeads>,
}

impl Default for Check {
    fn default() -> Self {
        Self {
            next: vec![rows::HEADS],
            rest: Vec::new(),
        }
    }
}

impl Check {
    /// Reads records until they are some bytes; true when all have been read. After an error that may pass it goes on with
    /// the record that had it.
    pub fn step(&mut self, engine: &dyn Engine, bytes: usize) -> Result<bool, ReadError> {
        // sled asserts that its pages are in order.
        let step = AssertUnwindSafe(|| self.read(engine, bytes));
        catch_unwind(step)
            .unwrap_or_else(|_| Err(ReadError::damaged("the engine panicked while it was read")))
    }

    fn read(&mut self, engine: &dyn Engine, bytes: usize) -> Result<bool, ReadError> {
        let mut read = 0;
        while read < bytes {
            if let Some(block) = self.rest.last() {
                check(engine, block).or_else(|error| unless_gone(engine, block, error))?;
                read += block.bytes as usize;
                self.rest.pop();
                continue;
            }
            let Some((key, row)) = first_from(engine, &self.next)? else {
                return Ok(true);
            };
            self.rest = heads::decode(row).map_err(ReadError::damaged)?;
            self.rest.reverse();
            self.next = key;
            self.next.push(0);
        }
        Ok(false)
    }
}

/// A block may have been rewritten since its heads were read: then it is no damage that it is not there.
fn unless_gone(engine: &dyn Engine, block: &BlockHeads, error: ReadError) -> Result<(), ReadError> {
    let row = engine.get(&heads::row_key(block.first()))?;
    let blocks = row.map_or(Ok(Vec::new()), heads::decode);
    if blocks.map_err(ReadError::damaged)?.contains(block) {
        return Err(error);
    }
    Ok(())
}

fn first_from(engine: &dyn Engine, from: &[u8]) -> Result<Option<(Vec<u8>, Bytes)>, ReadError> {
    let mut found = None;
    engine.scan(from, &[rows::HEADS + 1], &mut |key, row| {
        found = Some((key.to_vec(), row));
        false
    })?;
    Ok(found)
}

fn check(engine: &dyn Engine, heads: &BlockHeads) -> Result<(), ReadError> {
    let first = heads.first();
    let missing = || ReadError::damaged(format!("the block of revision {} is missing", first.main));
    let stored = engine.get(&rows::block_key(first))?.ok_or_else(missing)?;
    let block = Block::new(stored).map_err(ReadError::damaged)?;
    for head in &heads.heads {
        let stored = block.stored(head.revision()).map_err(ReadError::damaged)?;
        stored
            .ok_or_else(|| ReadError::damaged(format!("the record of revision {} is missing", head.main)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keelson_proto::etcd::etcdserverpb as pb;
    use keelson_store_disk::Batch;
    use keelson_store_disk::memory_engine::MemoryEngine;

    use super::*;
    use crate::Mvcc;
    use crate::backend::Backend;
    use crate::command::{Command, Op};

    /// Puts of some keys, deletions, a compaction, and blocks that were rewritten.
    fn engine() -> Arc<MemoryEngine> {
        let engine = Arc::new(MemoryEngine::default());
        let mut state = Mvcc::open(engine.clone()).unwrap();
        let mut backend = Backend::new(engine.clone()).unwrap();
        let mut ops: Vec<Op> = (0..60_u8)
            .map(|number| {
                Op::Put(pb::PutRequest {
                    key: vec![b'a' + number % 7].into(),
                    value: vec![number; 900].into(),
                    ..Default::default()
                })
            })
            .collect();
        ops.push(Op::DeleteRange(pb::DeleteRangeRequest {
            key: "c".into(),
            ..Default::default()
        }));
        ops.push(Op::Compact(pb::CompactionRequest {
            revision: 40,
            physical: false,
        }));
        for (op, index) in ops.into_iter().zip(1..) {
            let command = Command {
                op: Some(op),
                ..Default::default()
            };
            state.apply(index, 1, command).unwrap().unwrap();
            if index % 10 == 0 {
                state.flush_all(&mut backend).unwrap();
            }
        }
        while state.compact_step() {}
        state.flush_all(&mut backend).unwrap();
        while let Some(job) = state.reclaim_job() {
            let holds = &mut |key: &[u8], revision| state.holds(key, revision);
            let rewritten = backend.rewrite(&job, holds).unwrap();
            let blocks = backend.replace(rewritten).unwrap();
            state.reclaimed(&job, &blocks);
        }
        engine
    }

    fn pairs(engine: &dyn Engine) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut pairs = Vec::new();
        let visit = &mut |key: &[u8], value: Bytes| {
            pairs.push((key.to_vec(), value.to_vec()));
            true
        };
        engine.scan(&[], &[0xff], visit).unwrap();
        pairs
    }

    fn checked(engine: Arc<dyn Engine>) -> Result<(), ReadError> {
        Mvcc::open(engine.clone())?;
        let mut check = Check::default();
        while !check.step(engine.as_ref(), 1)? {}
        Ok(())
    }

    /// Every record that can be read, or why not.
    fn read_all(state: &Mvcc) -> Vec<Result<pb::RangeResponse, String>> {
        let read = |at| {
            let plan = state.plan_range(pb::RangeRequest {
                key: "a".into(),
                range_end: "z".into(),
                revision: at,
                ..Default::default()
            });
            let found = plan
                .unwrap()
                .finish(state.engine().as_ref(), &mut |revision| state.relocate(revision));
            found.map_err(|failure| failure.to_string())
        };
        (state.compacted()..=state.revision()).map(read).collect()
    }

    #[test]
    fn detects_corruption_and_never_serves_it() {
        let good = engine();
        checked(good.clone()).unwrap();
        let expected = read_all(&Mvcc::open(good.clone()).unwrap());
        let pairs = pairs(good.as_ref());
        assert!(pairs.iter().filter(|(key, _)| key[0] == rows::BLOCK).count() > 5);
        for (key, value) in &pairs {
            let damages = (0..value.len()).step_by(1 + value.len() / 50).map(|place| {
                let mut damaged = value.clone();
                damaged[place] ^= 4;
                Some(damaged)
            });
            for damaged in damages.chain([None]) {
                let engine = Arc::new(MemoryEngine::default());
                let mut batch = Batch::default();
                for (key, value) in &pairs {
                    batch.put(key.clone(), value.clone());
                }
                match damaged.clone() {
                    Some(damaged) => batch.put(key.clone(), damaged),
                    None => batch.delete(key.clone()),
                }
                engine.apply(batch).unwrap();
                // Nothing is left without what it stands for: that is a new state, which the log refuses.
                if damaged.is_none() && key[0] == rows::META {
                    continue;
                }
                let found = checked(engine.clone());
                assert!(found.is_err_and(|error| error.is_damage()), "{key:?}");
                let Ok(state) = Mvcc::read(engine) else {
                    continue;
                };
                for (read, expected) in read_all(&state).iter().zip(&expected) {
                    assert!(read.is_err() || read == expected, "{key:?}");
                }
            }
        }
    }
}
