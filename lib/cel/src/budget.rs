//! What an evaluation is charged: upstream's cost units, and the real work and memory that [`Work`] bounds.

use crate::work::{Meter, STEP, Work, WorkError};
use crate::{DEPTH_MAX, HEIGHT_MAX};

/// Units one evaluation may cost (upstream's `PerCallLimit`).
pub const PER_CALL_UNITS: u64 = 1_000_000;

/// The memory of a string beyond its bytes.
const STRING_OVERHEAD_BYTES: usize = 32;

/// Why an evaluation ended without a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluateError {
    /// The expression failed, for example on a missing key or an overflow, or its [`Work`] has stopped.
    #[error("{0}")]
    Failed(String),
    /// One evaluation cost more than [`PER_CALL_UNITS`].
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The evaluations together cost more than their budget.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    OutOfBudget,
}

impl EvaluateError {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self::Failed(text.into())
    }

    /// Whether `||` and `&&` may forget the error.
    pub(crate) fn can_be_absorbed(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

/// The error is of the kind that `||` and `&&` absorb, but every later step fails with it too.
fn stopped(error: WorkError) -> EvaluateError {
    EvaluateError::Failed(error.to_string())
}

/// A cost budget shared by several evaluations.
#[derive(Clone, Debug)]
pub struct Budget {
    /// Cost units left for all evaluations.
    left: u64,
    /// Cost units left for the evaluation that runs.
    call: u64,
    /// The sum of the heights of the evaluations that run, one within the other.
    height: usize,
    /// An upper bound on the bytes of the values that the running evaluations have built and still use.
    held: usize,
    /// The same for the values of variables, which stay in use after the step that computed them.
    retained: usize,
    meter: Meter,
}

/// The state of the enclosing evaluation, which [`Budget::end_call`] restores.
pub(crate) struct Outer {
    call: u64,
    height: usize,
    held: usize,
}

impl Budget {
    /// Its evaluations are also charged to the [`Work`] that is current now.
    pub fn new(units: u64) -> Self {
        Self {
            left: units,
            call: PER_CALL_UNITS,
            height: 0,
            held: 0,
            retained: 0,
            meter: Meter::new(Work::current()),
        }
    }

    /// Cost units left.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Starts the evaluation of an expression of this height. A variable that is an expression runs on the stack of the
    /// expression that uses it, so their heights add up.
    pub(crate) fn start_call(&mut self, height: usize) -> Result<Outer, EvaluateError> {
        self.settle()?;
        let outer_height = self.height;
        if !self.deepen(height) {
            let message = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(EvaluateError::Failed(message));
        }
        Ok(Outer {
            call: std::mem::replace(&mut self.call, PER_CALL_UNITS),
            height: outer_height,
            held: self.held,
        })
    }

    /// Reserves the stack for an expression of this height, if there is room.
    pub(crate) fn deepen(&mut self, height: usize) -> bool {
        let fits = self.height + height <= HEIGHT_MAX;
        self.height += if fits { height } else { 0 };
        fits
    }

    /// Undoes [`Self::deepen`].
    pub(crate) fn flatten(&mut self, height: usize) {
        self.height -= height;
    }

    pub(crate) fn end_call(&mut self, outer: Outer) -> Result<(), EvaluateError> {
        if outer.height > 0 {
            self.retain_above(outer.held);
        }
        (self.call, self.height, self.held) = (outer.call, outer.height, outer.held);
        self.settle()
    }

    /// Pays a price in upstream's cost units.
    pub(crate) fn pay(&mut self, units: u64) -> Result<(), EvaluateError> {
        let call = self.call.checked_sub(units).ok_or(EvaluateError::CostLimit)?;
        self.left = self.left.checked_sub(units).ok_or(EvaluateError::OutOfBudget)?;
        self.call = call;
        self.meter.credit(units);
        Ok(())
    }

    /// Charges the work that is still counted locally, and fails if the allowance has stopped.
    pub(crate) fn settle(&mut self) -> Result<(), EvaluateError> {
        self.meter.settle().map_err(stopped)
    }

    pub(crate) fn work(&mut self, work: usize) -> Result<(), EvaluateError> {
        self.meter.spend(work).map_err(stopped)
    }

    pub(crate) fn steps(&mut self, count: usize) -> Result<(), EvaluateError> {
        self.work(count.saturating_mul(STEP))
    }

    /// Charges for looking at one part of a value.
    pub(crate) fn visit(&mut self) -> Result<(), EvaluateError> {
        self.work(STEP / 4)
    }

    /// Charges for reading bytes one by one.
    pub(crate) fn traverse(&mut self, bytes: usize) -> Result<(), EvaluateError> {
        self.work(bytes.saturating_mul(2))
    }

    /// Charges for comparing or counting bytes, which the CPU does many at a time.
    pub(crate) fn skim(&mut self, bytes: usize) -> Result<(), EvaluateError> {
        self.work(bytes / 8)
    }

    /// Fails unless so many more bytes fit in memory. A function calls it before it builds a result larger than its arguments.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), EvaluateError> {
        self.meter
            .fit((self.held + self.retained).saturating_add(bytes))
            .map_err(stopped)
    }

    /// Charges for memory that a value keeps.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), EvaluateError> {
        self.reserve(bytes)?;
        self.held += bytes;
        self.work(bytes / 2)
    }

    /// Charges for new strings with so many bytes in all.
    pub(crate) fn hold_strings(&mut self, count: usize, bytes: usize) -> Result<(), EvaluateError> {
        self.steps(count)?;
        self.hold(count * STRING_OVERHEAD_BYTES + bytes)
    }

    pub(crate) fn held(&self) -> usize {
        self.held
    }

    /// Keeps the memory beyond `held` bytes in use for a variable, and returns its amount.
    pub(crate) fn retain_above(&mut self, held: usize) -> usize {
        let bytes = self.held - held;
        (self.held, self.retained) = (held, self.retained + bytes);
        bytes
    }

    /// The variable has left its scope, but the result may still contain its value.
    pub(crate) fn stop_retaining(&mut self, bytes: usize) {
        (self.held, self.retained) = (self.held + bytes, self.retained - bytes);
    }

    /// Notes that at most so many bytes are still in use.
    pub(crate) fn release_to(&mut self, bytes: usize) {
        self.held = self.held.min(bytes);
    }
}
