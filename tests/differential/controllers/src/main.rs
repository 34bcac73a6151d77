//! Runs the same generated workloads under Keelson's controller manager and scheduler and under upstream's, and
//! compares the objects and events that result.

mod api;
mod case;
mod cluster;
mod compare;
mod control_plane;
mod generators;
mod heartbeats;
mod kubelet;
mod metrics;
mod mirror;
mod normalize;
mod process;
mod proxy;
mod run;
mod server;
mod trouble;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};

use crate::case::Case;
use crate::control_plane::Programs;
use crate::run::{Deviation, Outcome, Recording};

/// Compare Keelson's controller manager and scheduler with upstream's on generated workloads.
#[derive(Parser)]
struct Options {
    /// Seeds for the generators. Each gets new control planes.
    #[arg(long, value_delimiter = ',', default_value = "1")]
    seed: Vec<u64>,
    /// Number of generated cases per seed. They run at the same time.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=400))]
    cases: u16,
    /// Run the cases that show what the generators avoid, instead of generated ones.
    #[arg(long, conflicts_with = "cases")]
    directed: bool,
    /// Run this many bad days per seed instead: generated cases with generated trouble.
    #[arg(long, conflicts_with_all = ["cases", "directed"], value_parser = clap::value_parser!(u16).range(1..=400))]
    bad_days: Option<u16>,
    /// Run only the cases whose name matches this regular expression.
    #[arg(long, default_value = "")]
    only: regex::Regex,
    /// Print the steps of the cases and exit.
    #[arg(long)]
    print: bool,
    /// Directory of recordings. A side that has a recording of the seed there is not run again.
    #[arg(long)]
    recordings: Option<PathBuf>,
    /// Run one side and save its recording and logs, instead of comparing.
    #[arg(long, requires = "recordings")]
    record: Option<Implementation>,
    /// What upstream is compared with. Against itself, every difference is a race in a case.
    #[arg(long, default_value = "keelson")]
    against: Implementation,
    /// How often a case that differs may run under upstream, whose result can depend on timing. Keelson runs once.
    #[arg(long, default_value_t = 2)]
    upstream_runs: u8,
    /// Directory with Keelson's kube-controller-manager and kube-scheduler [default: the build directory].
    #[arg(long, env = "KEELSON_BIN")]
    bin: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Implementation {
    Upstream,
    Keelson,
}

impl Options {
    fn programs(&self, implementation: Implementation) -> Result<Programs> {
        if let Implementation::Upstream = implementation {
            return Ok(Programs::Upstream);
        }
        let this_program = std::env::current_exe()?;
        let built = this_program
            .ancestors()
            .find(|directory| directory.join("kube-scheduler").is_file());
        let directory = self.bin.as_deref().or(built);
        let directory =
            directory.context("run cargo build -p kube-controller-manager -p kube-scheduler first")?;
        Ok(Programs::Keelson(directory.canonicalize()?))
    }

    /// The cases of a seed, in groups that each get new control planes. A group's label begins with the seed.
    fn groups(&self, seed: u64) -> Vec<(String, Vec<Case>)> {
        let mut groups = match self.bad_days {
            Some(count) => Vec::from(
                generators::bad_days(seed, count.into()).map(|(name, days)| (format!("{seed}-{name}"), days)),
            ),
            None if self.directed => vec![(seed.to_string(), generators::directed_cases())],
            None => vec![(seed.to_string(), generators::cases(seed, self.cases.into()))],
        };
        groups.retain_mut(|(_, cases)| {
            cases.retain(|case| self.only.is_match(&case.name));
            !cases.is_empty()
        });
        groups
    }

    fn recording_path(&self, label: &str, implementation: Implementation) -> Option<PathBuf> {
        let name = implementation.to_possible_value()?;
        Some(
            self.recordings
                .as_ref()?
                .join(format!("{}-{label}.json", name.get_name())),
        )
    }

    fn recording(
        &self,
        label: &str,
        implementation: Implementation,
        cases: &[Case],
    ) -> Result<Option<Recording>> {
        self.recording_path(label, implementation)
            .map_or(Ok(None), |path| Recording::load(&path, cases))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    run_seeds(&Options::parse()).await
}

fn load_deviations() -> Result<Vec<Deviation>> {
    keelson_deviations::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("deviations.yaml"))
}

async fn run_seeds(options: &Options) -> Result<()> {
    let deviations = load_deviations()?;
    let mut failed = 0;
    for &seed in &options.seed {
        let groups = options.groups(seed);
        ensure!(!groups.is_empty(), "no case matches --only");
        let runs = groups
            .iter()
            .map(|(label, cases)| run_group(options, label, cases, &deviations));
        failed += futures::future::try_join_all(runs).await?.iter().sum::<usize>();
    }
    ensure!(failed == 0, "{failed} cases differ");
    Ok(())
}

/// Returns the number of cases with unexplained differences.
async fn run_group(
    options: &Options,
    label: &str,
    cases: &[Case],
    deviations: &[Deviation],
) -> Result<usize> {
    if options.print {
        return cases.iter().try_for_each(print_case).map(|()| 0);
    }
    if let Some(side) = options.record {
        let path = options
            .recording_path(label, side)
            .context("--record needs --recordings")?;
        let recording = run::record(&options.programs(side)?, cases, &path.with_extension("logs")).await?;
        return recording.save(&path).map(|()| 0);
    }
    let upstream = options.recording(label, Implementation::Upstream, cases)?;
    let other = match options.against {
        Implementation::Keelson => options.recording(label, Implementation::Keelson, cases)?,
        Implementation::Upstream => None,
    };
    let programs = options.programs(options.against)?;
    let outcomes = run::compare(
        &programs,
        [upstream, other],
        cases,
        deviations,
        options.upstream_runs,
    )
    .await?;
    let failed = report(label, cases, &outcomes, deviations);
    if let Implementation::Keelson = options.against {
        keelson_deviations::check_shown(deviations, |entry, name| {
            let ran = cases.iter().position(|case| case.name == name);
            ran.is_none_or(|index| outcomes[index].deviations.contains(&entry))
        })?;
    }
    Ok(failed)
}

fn print_case(case: &Case) -> Result<()> {
    for (step, operations) in case.steps.iter().enumerate() {
        for operation in operations {
            println!("{} step {step}: {}", case.name, serde_json::to_string(operation)?);
        }
    }
    Ok(())
}

/// Prints the results and returns the number of cases with unexplained differences.
fn report(label: &str, cases: &[Case], outcomes: &[Outcome], deviations: &[Deviation]) -> usize {
    for (case, outcome) in cases.iter().zip(outcomes) {
        if outcome.upstream_varies {
            println!(
                "{}: upstream's own runs differ, and one of them matches",
                case.name
            );
        }
        for (step, difference) in &outcome.unexplained {
            println!(
                "{} step {step}: {} {}",
                case.name, difference.object, difference.at
            );
            println!(
                "    upstream: {}\n    keelson:  {}",
                difference.upstream, difference.keelson
            );
        }
    }
    // Neighbouring entries can describe one cause.
    for entries in deviations.chunk_by(|one, other| one.why == other.why) {
        let deviation = &entries[0];
        let is_cause = |index: &usize| deviations[*index].why == deviation.why;
        let count = outcomes
            .iter()
            .filter(|outcome| outcome.deviations.iter().any(is_cause))
            .count();
        if count > 0 {
            println!(
                "deviation in {count} cases ({:?}): {}",
                deviation.reason,
                deviation.why.trim()
            );
        }
    }
    let failed = outcomes
        .iter()
        .filter(|outcome| !outcome.unexplained.is_empty())
        .count();
    let deviating = outcomes
        .iter()
        .filter(|outcome| !outcome.deviations.is_empty())
        .count();
    println!(
        "seed {label}: {} cases, {deviating} with deviations, {failed} with unexplained differences",
        cases.len()
    );
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run checks only the bugs whose cases it has, so a misspelled name would never be checked.
    #[test]
    fn deviations_name_existing_cases() {
        let cases = [generators::cases(1, 0), generators::directed_cases()].concat();
        for entry in load_deviations().unwrap() {
            for name in [entry.shown_by, entry.conditions.only_in].into_iter().flatten() {
                assert!(cases.iter().any(|case| case.name == name), "{name}");
            }
        }
    }
}
