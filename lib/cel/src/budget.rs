//! The runtime cost budget, in upstream's units: about one per step and a tenth per byte of text.

use crate::DEPTH_MAX;

/// Units one evaluation may cost (upstream's `PerCallLimit`).
pub const PER_CALL_UNITS: u64 = 1_000_000;

/// Parts a unit is counted in.
const PARTS: u64 = 10;

/// Why an evaluation ended without a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluateError {
    /// The expression met what it is not made for: a missing key, an overflow.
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

/// A cost budget shared by several evaluations.
#[derive(Clone, Debug)]
pub struct Budget {
    /// Parts left for all.
    left: u64,
    /// Parts left for the evaluation that runs.
    call: u64,
    /// Nodes on the way down through all evaluations that run, one within the other.
    height: usize,
}

impl Budget {
    pub fn new(units: u64) -> Self {
        Self {
            left: units * PARTS,
            call: PER_CALL_UNITS * PARTS,
            height: 0,
        }
    }

    /// Whole units left.
    pub fn left(&self) -> u64 {
        self.left / PARTS
    }

    /// An evaluation of an expression of this height starts; answers what the one around it had left, for `end_call`.
    /// A variable that is an expression runs within what asks for it, and may ask for others: together they go no deeper
    /// than one expression may, as there is but one stack.
    pub(crate) fn start_call(&mut self, height: usize) -> Result<u64, EvaluateError> {
        if self.height + height > DEPTH_MAX {
            let message = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(EvaluateError::Failed(message));
        }
        self.height += height;
        Ok(std::mem::replace(&mut self.call, PER_CALL_UNITS * PARTS))
    }

    pub(crate) fn end_call(&mut self, outer: u64, height: usize) {
        self.call = outer;
        self.height -= height;
    }

    /// Steps.
    pub(crate) fn spend(&mut self, units: usize) -> Result<(), EvaluateError> {
        self.spend_parts((units as u64).saturating_mul(PARTS))
    }

    /// Charges for bytes or small items processed.
    pub(crate) fn traverse(&mut self, size: usize) -> Result<(), EvaluateError> {
        self.spend_parts(size as u64)
    }

    fn spend_parts(&mut self, parts: u64) -> Result<(), EvaluateError> {
        let call = self.call.checked_sub(parts).ok_or(EvaluateError::CostLimit)?;
        self.left = self.left.checked_sub(parts).ok_or(EvaluateError::OutOfBudget)?;
        self.call = call;
        Ok(())
    }
}
