//! The Raft thread: feeds inputs and ticks to the member.
//!
//! Inputs that arrive while one batch is being synced form the next batch (group commit).

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::member::{Fatal, Input, Member};

/// Inputs taken before the member works on them.
const BATCH_INPUTS_MAX: usize = 4_096;
/// A batch waits for more inputs only where batches have lately had at least so many.
const GATHERED_LEAST: usize = 8;
/// How long it waits at a time, and how often: together less than an fsync takes.
const GATHER_PAUSE: Duration = Duration::from_micros(100);
const GATHER_PAUSES_MAX: u32 = 3;

/// Decides whether a batch waits for more: many clients that are answered together ask again together, but not at one
/// moment, and each batch costs every member an fsync and a round of messages however small it is. A lone client's
/// requests never wait.
#[derive(Default)]
struct Gather {
    /// What batches have lately had; falls slowly.
    usual: usize,
}

impl Gather {
    fn waits(&self, taken: usize, pauses: u32) -> bool {
        self.usual >= GATHERED_LEAST && taken < self.usual && pauses < GATHER_PAUSES_MAX
    }

    fn note(&mut self, taken: usize) {
        self.usual = taken.max(self.usual - self.usual.div_ceil(8));
    }
}

/// Runs until `Input::Stop` or a fatal error.
pub fn run(mut member: Member, inputs: &Receiver<Input>, tick: Duration) -> Result<(), Fatal> {
    let started = Instant::now();
    let now_ms = || u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut next_tick = started + tick;
    let mut gather = Gather::default();
    member.process()?;
    loop {
        let wait = next_tick.saturating_duration_since(Instant::now());
        let mut stop = false;
        match inputs.recv_timeout(wait) {
            Ok(first) => {
                member.set_now(now_ms());
                stop = matches!(first, Input::Stop(_));
                member.take(first);
                let (mut taken, mut pauses) = (1, 0);
                loop {
                    for input in inputs.try_iter().take(BATCH_INPUTS_MAX) {
                        stop |= matches!(input, Input::Stop(_));
                        member.take(input);
                        taken += 1;
                    }
                    if stop || !gather.waits(taken, pauses) {
                        break;
                    }
                    std::thread::sleep(GATHER_PAUSE);
                    pauses += 1;
                }
                gather.note(taken);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        if stop {
            return Ok(());
        }
        if Instant::now() >= next_tick {
            // After a pause the missed ticks are not caught up: the member has heard nobody meanwhile, and would blame
            // the others for it.
            member.tick(now_ms(), 1);
            next_tick = Instant::now() + tick;
        }
        member.process()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_waits_only_under_concurrent_input() {
        let mut gather = Gather::default();
        for _ in 0..100 {
            assert!(!gather.waits(1, 0), "one client after the other");
            gather.note(1);
        }
        gather.note(64);
        assert!(gather.waits(63, 0) && !gather.waits(64, 0));
        assert!(gather.waits(1, GATHER_PAUSES_MAX - 1) && !gather.waits(1, GATHER_PAUSES_MAX));
        let mut batches = 0;
        while gather.waits(1, 0) {
            gather.note(1);
            batches += 1;
        }
        assert!((8..32).contains(&batches), "forgotten after {batches}");
    }
}
