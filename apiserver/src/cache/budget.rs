//! Bounds the memory of encodings that are kept beside an object's JSON.
//!
//! An encoding stays until its object version is dropped. One that finds no room is made again for each reader. Nothing is
//! evicted: a list that is larger than the budget would otherwise displace its own beginning each time.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::{COMPRESSED_BYTES_MAX, MESSAGE_BYTES_MAX, POD_MESSAGE_BYTES_MAX, ROW_BYTES_MAX};

/// Pods have a budget of their own, so that one list of them leaves room for other resources.
pub(super) static POD_MESSAGES: Budget = Budget::new(POD_MESSAGE_BYTES_MAX);
pub(super) static MESSAGES: Budget = Budget::new(MESSAGE_BYTES_MAX);
pub(super) static ROWS: Budget = Budget::new(ROW_BYTES_MAX);
pub(super) static COMPRESSED: Budget = Budget::new(COMPRESSED_BYTES_MAX);

#[derive(Debug)]
pub(super) struct Budget {
    used: AtomicUsize,
    limit: usize,
}

/// A value that counts against a budget until it is dropped.
#[derive(Debug)]
pub(super) struct Charged<T> {
    pub(super) value: T,
    budget: &'static Budget,
    bytes: usize,
}

impl Budget {
    pub(super) const fn new(limit: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            limit,
        }
    }

    /// `heap` is the number of bytes that the value owns. Returns the value if there is no room for it.
    pub(super) fn admit<T>(&'static self, value: T, heap: usize) -> Result<Box<Charged<T>>, T> {
        let bytes = heap + size_of::<Charged<T>>();
        if self.used.fetch_add(bytes, Ordering::Relaxed) + bytes > self.limit {
            self.used.fetch_sub(bytes, Ordering::Relaxed);
            return Err(value);
        }
        Ok(self.hold(value, bytes))
    }

    /// As [`Self::admit`], also beyond the limit.
    pub(super) fn force<T>(&'static self, value: T, heap: usize) -> Box<Charged<T>> {
        let bytes = heap + size_of::<Charged<T>>();
        self.used.fetch_add(bytes, Ordering::Relaxed);
        self.hold(value, bytes)
    }

    fn hold<T>(&'static self, value: T, bytes: usize) -> Box<Charged<T>> {
        let budget = self;
        Box::new(Charged { value, budget, bytes })
    }
}

impl<T> Drop for Charged<T> {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_up_to_its_limit_and_again_after_a_drop() {
        static BUDGET: Budget = Budget::new(2_500);
        let (first, second) = (BUDGET.admit(1, 1_000).unwrap(), BUDGET.admit(2, 1_000).unwrap());
        assert_eq!(BUDGET.admit(3, 1_000).unwrap_err(), 3);
        drop(first);
        let third = BUDGET.admit(3, 1_000).unwrap();
        drop((second, third, BUDGET.force(4, 1_000)));
        assert_eq!(BUDGET.used.load(Ordering::Relaxed), 0);
    }
}
