//! The bound on the real work of all expressions and schema patterns of one request.
//!
//! Upstream's prices leave out compiling, patterns and most copying, so a cheap expression can still run for minutes. [`Work`]
//! counts all of it, in units of about a nanosecond of CPU time. It is counted and never timed.

use std::cell::RefCell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

/// The work of one request, beyond what upstream's prices pay for.
const REQUEST_WORK_MAX: u64 = 1_000_000_000;
/// The work that one of upstream's cost units pays for, so that many cheap policies do not add up to a refusal.
const WORK_PER_COST_UNIT: u64 = 200;
/// The memory that the values of one evaluation, and the variables that it uses, may hold at a time.
pub(crate) const MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The work of visiting one node of an expression, a value or a type.
pub(crate) const STEP: usize = 32;
/// The work that a [`Meter`] counts before it updates the shared total and looks for a cancellation.
const BATCH: u64 = 64 * 1024;

thread_local! {
    static CURRENT: RefCell<Option<Work>> = const { RefCell::new(None) };
}

/// Why the expressions of a request were stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WorkError {
    #[error("expressions and patterns exceed the limit of {0} units of work")]
    Exhausted(u64),
    #[error("an expression or pattern exceeds the limit of {} MiB of memory", MEMORY_BYTES_MAX >> 20)]
    Memory,
    #[error("expressions and patterns were cancelled")]
    Cancelled,
}

/// An allowance of work, shared by its clones. Once it has stopped, every expression that uses it fails.
#[derive(Clone, Debug)]
pub struct Work(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    limit: u64,
    per_cost_unit: u64,
    left: AtomicI64,
    stopped: OnceLock<WorkError>,
}

impl Work {
    /// The allowance of an API request, which grows with the cost that upstream would charge.
    pub fn for_request() -> Self {
        Self::with_credit(REQUEST_WORK_MAX, WORK_PER_COST_UNIT)
    }

    /// A fixed allowance.
    pub fn new(limit: u64) -> Self {
        Self::with_credit(limit, 0)
    }

    fn with_credit(limit: u64, per_cost_unit: u64) -> Self {
        Self(Arc::new(Shared {
            limit,
            per_cost_unit,
            left: AtomicI64::new(signed(limit)),
            stopped: OnceLock::new(),
        }))
    }

    /// The allowance of the innermost [`Self::run`] on this thread. Outside of one, a new allowance for a request.
    pub fn current() -> Self {
        CURRENT
            .with_borrow(Clone::clone)
            .unwrap_or_else(Self::for_request)
    }

    /// Calls `run`, and charges its evaluations and the new expressions that it compiles to this allowance.
    pub fn run<T>(&self, run: impl FnOnce() -> T) -> T {
        struct Restore(Option<Work>);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }
        let _outer = Restore(CURRENT.replace(Some(self.clone())));
        run()
    }

    /// Stops the expressions that run now or later, from any thread.
    pub fn cancel(&self) {
        self.stop(WorkError::Cancelled);
    }

    /// # Errors
    /// The allowance has stopped, so an expression may have failed for a reason that is not its own.
    pub fn check(&self) -> Result<(), WorkError> {
        self.0.stopped.get().map_or(Ok(()), |error| Err(*error))
    }

    /// The work that may still be done.
    pub fn left(&self) -> u64 {
        self.0.left.load(Ordering::Relaxed).max(0).cast_unsigned()
    }

    /// Charges work that is done for an expression, such as building its variables.
    ///
    /// # Errors
    /// The allowance has stopped.
    pub fn spend(&self, work: u64) -> Result<(), WorkError> {
        self.settle(work, 0)
    }

    fn settle(&self, work: u64, cost_units: u64) -> Result<(), WorkError> {
        self.check()?;
        let change = signed(cost_units.saturating_mul(self.0.per_cost_unit)) - signed(work);
        match self.0.left.fetch_add(change, Ordering::Relaxed) + change {
            0.. => Ok(()),
            _ => Err(self.stop(WorkError::Exhausted(self.0.limit))),
        }
    }

    fn stop(&self, error: WorkError) -> WorkError {
        *self.0.stopped.get_or_init(|| error)
    }
}

/// Caps an amount far beyond every limit, so that sums of amounts cannot overflow.
fn signed(amount: u64) -> i64 {
    amount.min(1 << 52).cast_signed()
}

/// Charges one thread's work to an allowance in batches.
#[derive(Clone, Debug)]
pub(crate) struct Meter {
    work: Work,
    pending: u64,
    cost_units: u64,
}

impl Meter {
    pub(crate) fn new(work: Work) -> Self {
        Self {
            work,
            pending: 0,
            cost_units: 0,
        }
    }

    pub(crate) fn spend(&mut self, work: usize) -> Result<(), WorkError> {
        self.pending = self.pending.saturating_add(work as u64);
        if self.pending < BATCH {
            Ok(())
        } else {
            self.settle()
        }
    }

    /// Notes cost units that were paid.
    pub(crate) fn credit(&mut self, cost_units: u64) {
        self.cost_units += cost_units;
    }

    /// After a failure the batch stays full, so that every later step fails too.
    pub(crate) fn settle(&mut self) -> Result<(), WorkError> {
        let outcome = self
            .work
            .settle(self.pending, std::mem::take(&mut self.cost_units));
        self.pending = if outcome.is_ok() { 0 } else { BATCH };
        outcome
    }

    /// Stops the allowance if `bytes` exceed the limit of memory.
    pub(crate) fn fit(&mut self, bytes: usize) -> Result<(), WorkError> {
        if bytes <= MEMORY_BYTES_MAX {
            return Ok(());
        }
        self.work.stop(WorkError::Memory);
        self.settle()
    }
}
