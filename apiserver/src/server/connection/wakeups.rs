//! Holds back the wake-ups that a task receives during its turn, so that it can discard those that it has served.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;

const IN_TURN: u8 = 1;
const WOKEN: u8 = 2;

/// A waker for the futures of one task. Between turns it wakes the task at once.
#[derive(Default)]
pub(super) struct Wakeups {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wakeups {
    /// Begins a turn, or discards its wake-ups so far. The caller must then poll every future that has this waker.
    pub(super) fn clear(&self) {
        // A swap acquires what was written before the discarded wake-ups.
        self.state.swap(IN_TURN, Ordering::AcqRel);
    }

    /// Schedules another turn if a wake-up came after the last [`Self::clear`].
    pub(super) fn end_turn(&self, task: &Waker) {
        self.task.register(task);
        if self.state.swap(0, Ordering::AcqRel) & WOKEN != 0 {
            task.wake_by_ref();
        }
    }
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) & IN_TURN == 0 {
            self.task.wake();
        }
    }
}
