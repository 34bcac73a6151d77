//! Decides from samples whether a quantity has levelled off. Pure.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, ensure};

use crate::scale::median;

/// From the median of the third quarter to that of the fourth.
const GROWTH_MAX: f64 = 1.05;
/// A small count varies by more than that share, as from 19 descriptors to 20. A leak of one an hour adds 180.
const NOISE_MAX: f64 = 3.0;

/// The samples of each quantity. A verdict needs at least four.
#[derive(Default)]
pub struct Levels(BTreeMap<String, Vec<f64>>);

impl Levels {
    /// Every sample must have the same quantities, so that a probe that fails hides nothing.
    pub fn add(&mut self, sample: &str) -> anyhow::Result<()> {
        let expected = self.0.values().next().map_or(0, Vec::len) + 1;
        for line in sample.lines() {
            let parsed = line
                .rsplit_once(' ')
                .and_then(|(name, value)| Some((name, value.parse().ok()?)));
            let (name, value) = parsed.with_context(|| format!("{line:?} has no value"))?;
            self.0.entry(name.to_owned()).or_default().push(value);
        }
        ensure!(!self.0.is_empty(), "the sample is empty");
        for (name, values) in &self.0 {
            ensure!(values.len() == expected, "{name} is not in every sample once");
        }
        Ok(())
    }

    fn quarters(&self) -> impl Iterator<Item = (&str, [f64; 4])> {
        self.0.iter().map(|(name, values)| {
            let start = |quarter: usize| values.len() * quarter / 4;
            let level = |quarter| median(values[start(quarter)..start(quarter + 1)].to_vec());
            (name.as_str(), std::array::from_fn(level))
        })
    }

    pub fn growing(&self) -> Vec<&str> {
        let growing = self
            .quarters()
            .filter(|(_, [.., third, fourth])| *fourth > third * GROWTH_MAX && *fourth > third + NOISE_MAX);
        growing.map(|(name, _)| name).collect()
    }
}

impl fmt::Display for Levels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:48}{:>10}{:>10}{:>10}{:>10}",
            "median of quarter", 1, 2, 3, 4
        )?;
        for (name, levels) in self.quarters() {
            writeln!(
                f,
                "{name:48}{}",
                levels.map(|level| format!("{level:>10.0}")).concat()
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_leak_but_not_a_full_cache_or_a_spike() {
        let mut levels = Levels::default();
        for step in 0..40 {
            let (leak, cache, spike) = (100 + step, step.min(20), if step == 35 { 900 } else { 10 });
            levels
                .add(&format!("slow leak {leak}\ncache {cache}\nspike {spike}\nnone 0"))
                .unwrap();
        }
        assert_eq!(levels.growing(), ["slow leak"]);
    }

    #[test]
    fn tolerates_noise_in_small_counts() {
        let mut levels = Levels::default();
        for (noisy, rare, leak) in [(20, 0, 19), (20, 0, 19), (19, 0, 19), (20, 1, 23)] {
            levels
                .add(&format!("noisy {noisy}\nrare {rare}\nleak {leak}"))
                .unwrap();
        }
        assert_eq!(levels.growing(), ["leak"]);
    }

    #[test]
    fn refuses_incomplete_samples() {
        assert!(Levels::default().add("").is_err());
        for second in ["a 1", "a 1\nb ", "a 1\nb 1\nc 1", ""] {
            let mut levels = Levels::default();
            levels.add("a 1\nb 1").unwrap();
            assert!(levels.add(second).is_err(), "{second:?}");
        }
    }
}
