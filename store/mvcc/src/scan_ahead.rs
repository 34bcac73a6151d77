//! Read-ahead for engine scans on a separate thread, so that I/O and verification overlap. Results equal a plain
//! scan's.

use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use keelson_store_disk::Engine;

use crate::backend::ReadError;

/// Pairs handed over at once.
const BATCH_PAIRS: usize = 64;
/// Batches the scan may be ahead: with the longest pairs that is what one flush writes.
const BATCHES_AHEAD: usize = 4;

/// Calls `visit` for each key in `[from, to)` in order until it fails: what it then says is damage.
pub fn scan_ahead(
    engine: &dyn Engine,
    from: &[u8],
    to: &[u8],
    visit: &mut impl FnMut(&[u8], Bytes) -> Result<(), String>,
) -> Result<(), ReadError> {
    std::thread::scope(|scope| {
        let (batches, received) = sync_channel(BATCHES_AHEAD);
        let reading = scope.spawn(move || {
            let mut batch = Vec::with_capacity(BATCH_PAIRS);
            engine.scan(from, to, &mut |key, value| {
                batch.push((key.to_vec(), value));
                // Nobody receives once a visit has failed.
                batch.len() < BATCH_PAIRS || batches.send(std::mem::take(&mut batch)).is_ok()
            })?;
            let _ = batches.send(batch);
            Ok(())
        });
        let visited = received
            .iter()
            .flatten()
            .try_for_each(|(key, value)| visit(&key, value));
        drop(received);
        let read = reading.join();
        read.unwrap_or_else(|_| Err(ReadError::damaged("the engine panicked while it was read")))?;
        visited.map_err(ReadError::damaged)
    })
}

#[cfg(test)]
mod tests {
    use keelson_store_disk::Batch;
    use keelson_store_disk::memory_engine::MemoryEngine;

    use super::*;

    #[test]
    fn scan_is_ordered_and_can_stop_anywhere() {
        let engine = MemoryEngine::default();
        let mut batch = Batch::default();
        let count = BATCH_PAIRS as u32 * 10 + 7;
        for number in 0..count {
            batch.put(number.to_be_bytes().to_vec(), number.to_string());
        }
        engine.apply(batch).unwrap();
        for most in [1_u32, BATCH_PAIRS as u32, BATCH_PAIRS as u32 + 1, count, u32::MAX] {
            let mut next = 0_u32;
            let upper = u32::MAX.to_be_bytes();
            let scanned = scan_ahead(&engine, &[], &upper, &mut |key, value| {
                assert_eq!(
                    (key, &value[..]),
                    (&next.to_be_bytes()[..], next.to_string().as_bytes())
                );
                next += 1;
                (next < most).then_some(()).ok_or_else(|| "enough".to_owned())
            });
            assert_eq!(next, most.min(count));
            assert_eq!(scanned.is_err(), most <= count);
        }
    }
}
