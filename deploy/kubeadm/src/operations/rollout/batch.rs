//! The steps of a rollout that visits each node once.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::members::{self, Member};
use crate::engine::Plan;

/// Nodes that change at the same time.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub(crate) struct Batch {
    instruction: String,
    /// In the rollout's list of members.
    pub positions: Range<usize>,
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.instruction)
    }
}

/// Each control node goes alone, and workers in groups of `size`.
pub(crate) fn plan(verb: &str, members: &[Member], size: usize) -> Plan<Batch> {
    let (mut plan, mut positions) = (Plan::new(), 0..0);
    for batch in members::batches(members, size) {
        positions = positions.end..positions.end + batch.len();
        plan.then(Batch {
            instruction: format!("{verb} {}", members::names(batch)),
            positions: positions.clone(),
        });
    }
    plan
}
