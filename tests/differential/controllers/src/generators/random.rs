//! The random choices of one case.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;

pub struct Random(StdRng);

impl Random {
    /// A case depends only on the seed and its number.
    pub fn new(seed: u64, case_number: usize) -> Self {
        Self(StdRng::seed_from_u64(seed.rotate_left(16) ^ case_number as u64))
    }

    /// Both ends are included.
    pub fn between(&mut self, low: i64, high: i64) -> i64 {
        self.0.random_range(low..=high)
    }

    pub fn below(&mut self, limit: usize) -> usize {
        self.0.random_range(0..limit)
    }

    pub fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// An element of a JSON array.
    pub fn one_of(&mut self, choices: Value) -> Value {
        self.pick(crate::case::items(&choices))
    }

    /// The value, or `null`.
    pub fn maybe(&mut self, percent: usize, value: Value) -> Value {
        if self.chance(percent) { value } else { Value::Null }
    }
}
