//! Runs one measurement on two control planes in alternation, and prints the medians and their ratios.

use std::ops::Range;
use std::path::PathBuf;

use clap::Args;

use super::chart::Row;
use super::median;
use super::plane::{NAMES, PerProcess, Programs};

/// Each row has one figure, or one for each process.
pub type Figures = Vec<(&'static str, PerProcess)>;

#[derive(Args, Debug)]
pub struct Sides {
    /// Compare with the Keelson programs in this directory instead of upstream
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Directory of upstream's programs. Those that it lacks, except kube-apiserver, are the pinned ones
    #[arg(long, conflicts_with = "baseline")]
    upstream: Option<PathBuf>,
    /// Measure only Keelson, for sizes that the other side cannot hold on this machine
    #[arg(long, conflicts_with_all = ["baseline", "upstream"])]
    alone: bool,
    /// Runs of each side; the figures are their medians
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

impl Sides {
    pub fn baseline_name(&self) -> &'static str {
        if self.baseline.is_some() {
            "Baseline"
        } else {
            "Upstream"
        }
    }

    /// Returns each row's totals.
    pub async fn compare(
        &self,
        ours: &Programs,
        measure: impl AsyncFn(&Programs) -> anyhow::Result<Figures>,
    ) -> anyhow::Result<Vec<Row>> {
        let other = match &self.baseline {
            Some(dir) => Some(Programs::keelson(&dir.canonicalize()?)),
            None if self.alone => None,
            None => Some(ours.upstream(self.upstream.as_deref())?),
        };
        let mut runs = [Vec::new(), Vec::new()];
        for _ in 0..self.rounds {
            if let Some(other) = &other {
                runs[0].push(measure(other).await?);
            }
            runs[1].push(measure(ours).await?);
        }
        Ok(print_table(&runs))
    }
}

fn print_table(runs: &[Vec<Figures>; 2]) -> Vec<Row> {
    let mut totals = Vec::new();
    println!("\n{:44}{:>12}{:>12}{:>8}", "", "baseline", "Keelson", "ratio");
    for (row, (work, values)) in runs[1][0].iter().enumerate() {
        let print = |name: &str, processes: Range<usize>| {
            let sum = |run: &Figures| run[row].1[processes.clone()].iter().sum::<f64>();
            let [other, ours] = runs.each_ref().map(|side| match side.is_empty() {
                true => f64::NAN,
                false => median(side.iter().map(sum).collect()),
            });
            let [first, ratio] = [other, ours / other].map(|figure| match figure.is_finite() {
                true => format!("{figure:.3}"),
                false => "-".to_owned(),
            });
            println!("{name:44}{first:>12}{ours:>12.3}{ratio:>8}");
            [other, ours]
        };
        totals.push(Row {
            name: work,
            figures: print(work, 0..values.len()),
        });
        for index in (0..values.len()).filter(|_| values.len() > 1) {
            print(&format!("  {}", NAMES[index]), index..index + 1);
        }
    }
    totals
}
