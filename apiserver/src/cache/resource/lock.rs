//! The lock of a cache. A long scan or load may hold it, so a thread that has waited for a slice waits on aside.

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::limits::WORK_SLICE;
use crate::long_work::aside;

#[derive(Debug, Default)]
pub(super) struct Lock<T>(RwLock<T>);

impl<T> Lock<T> {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, T> {
        let guard = self.0.try_read_for(WORK_SLICE);
        guard.unwrap_or_else(|| aside(|| self.0.read()))
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, T> {
        let guard = self.0.try_write_for(WORK_SLICE);
        guard.unwrap_or_else(|| aside(|| self.0.write()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use super::*;

    #[test]
    fn waiting_writer_leaves_the_worker_to_others() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let lock = Arc::new(Lock::<u8>::default());
        let (reading, shared) = (lock.read(), lock.clone());
        let (sender, receiver) = mpsc::channel();
        let writing = runtime.spawn(async move {
            tokio::spawn(async move { sender.send(()) });
            *shared.write() = 1;
        });
        let other_task = receiver.recv_timeout(Duration::from_secs(60));
        drop(reading);
        runtime.block_on(writing).unwrap();
        assert_eq!((other_task, *lock.read()), (Ok(()), 1));
    }
}
