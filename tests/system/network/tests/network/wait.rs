//! Waiting for a condition.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Waits until `observe` returns `expected`.
#[track_caller]
pub fn eventually<T: PartialEq<E> + Debug, E: Debug>(expected: E, mut observe: impl FnMut() -> T) {
    let began = Instant::now();
    loop {
        let found = observe();
        if found == expected {
            return;
        }
        assert!(
            began.elapsed() < Duration::from_secs(40),
            "expected {expected:?}, found {found:?}"
        );
        std::thread::sleep(Duration::from_millis(20).max(began.elapsed() / 8));
    }
}
