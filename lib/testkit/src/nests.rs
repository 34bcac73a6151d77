//! Valid inputs of any depth or length, for recursive and framed parsers.
//!
//! Mutations rarely keep brackets balanced or lengths correct, so they do not reach the deep levels of a parser. A
//! generator builds its input from [`Choices`] instead. Those are bytes, so a seeded test and a fuzz target can share it.

use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};

/// Half the stack of a tokio worker, which also holds the frames of the parser's callers.
const STACK_BYTES: usize = 1 << 20;
const CHOICE_BYTES: usize = 4_096;
const SEEDS: [u64; 3] = [1, 2, 3];
/// Enough levels to overflow the stack of a parser that has no limit.
const DEEPEST: usize = 20_000;

/// A generator's decisions. They repeat when the bytes are used up.
pub struct Choices<'a>(std::iter::Cycle<std::slice::Iter<'a, u8>>);

impl<'a> Choices<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes.iter().cycle())
    }

    pub fn byte(&mut self) -> u8 {
        self.0.next().copied().unwrap_or(0)
    }

    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        (0..length).map(|_| self.byte()).collect()
    }

    pub fn flag(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// A number less than `end`, which must be from 1 to 65,536.
    pub fn below(&mut self, end: usize) -> usize {
        usize::from(u16::from_be_bytes([self.byte(), self.byte()])) % end
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// A number of levels: any up to twice the parser's limit, one next to the limit, or one far beyond it.
    pub fn depth(&mut self, limit: usize) -> usize {
        match self.below(8) {
            0 => DEEPEST,
            1 | 2 => (limit + self.below(9)).saturating_sub(6),
            3 | 4 => self.below(2 * limit),
            _ => self.below(limit / 2 + 1),
        }
    }

    /// `depth` levels, outermost first. They are of up to three kinds, so that a nest of a single kind is common.
    pub fn levels<T: Copy>(&mut self, kinds: &[T], depth: usize) -> Vec<T> {
        let chosen: Vec<T> = (0..=self.below(3)).map(|_| self.pick(kinds)).collect();
        (0..depth).map(|_| self.pick(&chosen)).collect()
    }

    /// `leaf` within `depth` of the `brackets`, each of which is a text before and a text after.
    pub fn text(&mut self, brackets: &[(&str, &str)], depth: usize, leaf: &str) -> String {
        let levels = self.levels(brackets, depth);
        let opening = levels.iter().map(|level| level.0);
        let closing = levels.iter().rev().map(|level| level.1);
        opening.chain([leaf]).chain(closing).collect()
    }
}

/// Calls `check` `rounds` times for each seed, on a thread with a small stack.
///
/// The thread is named after the seed, so that a stack overflow reports it too. `KEELSON_SEED` chooses another seed.
///
/// # Panics
/// `check` panics.
pub fn generate(rounds: usize, check: impl Fn(&mut Choices<'_>) + Sync) {
    generate_on_stack(STACK_BYTES, rounds, check);
}

/// As [`generate`], for a parser that needs a larger stack.
pub fn generate_on_stack(stack_bytes: usize, rounds: usize, check: impl Fn(&mut Choices<'_>) + Sync) {
    let chosen = std::env::var("KEELSON_SEED").map(|seed| seed.parse().expect("KEELSON_SEED is a number"));
    for seed in chosen.map_or(SEEDS.into(), |seed| vec![seed]) {
        let run = || {
            let (mut rng, mut bytes) = (StdRng::seed_from_u64(seed), [0; CHOICE_BYTES]);
            for _ in 0..rounds {
                rng.fill_bytes(&mut bytes);
                check(&mut Choices::new(&bytes));
            }
        };
        let thread = std::thread::Builder::new().name(format!("KEELSON_SEED={seed}"));
        std::thread::scope(|scope| {
            let started = thread.stack_size(stack_bytes).spawn_scoped(scope, run);
            started.expect("start a thread");
        });
    }
}
