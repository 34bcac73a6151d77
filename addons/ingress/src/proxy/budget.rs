//! Memory that the requests of each namespace share.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

#[derive(Default)]
pub(super) struct Budgets<const BYTES: usize>(Mutex<HashMap<String, Weak<Semaphore>>>);

impl<const BYTES: usize> Budgets<BYTES> {
    /// It has a permit for each byte.
    pub(super) fn of(&self, namespace: &str) -> Arc<Semaphore> {
        let mut budgets = self.0.lock();
        budgets.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let budget = Arc::new(Semaphore::new(BYTES));
            budgets.retain(|_, other| other.strong_count() > 0);
            budgets.insert(namespace.to_owned(), Arc::downgrade(&budget));
            budget
        })
    }
}
