//! The five machines.

use std::fmt;

use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Node {
    C1,
    C2,
    C3,
    W1,
    W2,
}

impl Node {
    pub const ALL: [Self; 5] = [Self::C1, Self::C2, Self::C3, Self::W1, Self::W2];
    pub const CONTROL: [Self; 3] = [Self::C1, Self::C2, Self::C3];
    pub const WORKERS: [Self; 2] = [Self::W1, Self::W2];

    pub fn name(self) -> &'static str {
        ["c1", "c2", "c3", "w1", "w2"][self as usize]
    }

    pub fn is_control(self) -> bool {
        Self::CONTROL.contains(&self)
    }

    /// The control nodes in turn.
    pub fn control(turn: usize) -> Self {
        Self::CONTROL[turn % Self::CONTROL.len()]
    }

    /// The first control node other than this one.
    pub fn other_control(self) -> Self {
        if self == Self::C1 { Self::C2 } else { Self::C1 }
    }

    pub fn others(self) -> Vec<Self> {
        Self::ALL.into_iter().filter(|node| *node != self).collect()
    }
}

impl fmt::Display for Node {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}
