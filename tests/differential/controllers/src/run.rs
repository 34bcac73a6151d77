//! Runs the cases of one seed in lockstep, and compares the two sides after every step.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::case::Case;
use crate::cluster::Cluster;
use crate::compare::{Difference, Observation};
use crate::control_plane::Programs;
use crate::trouble::judge;

pub type Deviation = keelson_deviations::Deviation<Conditions>;

/// The keys of `deviations.yaml` that only this suite has.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Conditions {
    /// The only test case in which the entry applies.
    pub only_in: Option<String>,
}

/// Longer than the one second for which upstream batches pod updates, backs off, and waits between resyncs.
const QUIET: Duration = Duration::from_millis(1500);
/// Before a difference is reported. It covers several retries after conflicts.
const QUIET_TO_REPORT: Duration = Duration::from_secs(10);
/// Before an observation is recorded, or compared a second time. It covers two retries.
const QUIET_TO_CONFIRM: Duration = Duration::from_millis(3500);

/// What one side did.
#[derive(Deserialize, Serialize)]
pub struct Recording {
    cases: Vec<Case>,
    /// By step, then by case.
    observations: Vec<Vec<Observation>>,
}

/// The differences of one case.
#[derive(Default)]
pub struct Outcome {
    /// Each with the step after which it first appeared.
    pub unexplained: Vec<(usize, Difference)>,
    /// Positions in the list of deviations.
    pub deviations: BTreeSet<usize>,
    /// The case matched only a second run of upstream.
    pub upstream_varies: bool,
}

impl Outcome {
    fn has_reported(&self, difference: &Difference) -> bool {
        self.unexplained
            .iter()
            .any(|(_, known)| (&known.object, &known.at) == (&difference.object, &difference.at))
    }
}

enum Side {
    Live(Box<Cluster>),
    Recorded(Recording),
}

impl Recording {
    /// Returns `None` if there is no such file.
    pub fn load(path: &Path, cases: &[Case]) -> Result<Option<Self>> {
        if !path.exists() {
            return Ok(None);
        }
        let this: Self =
            serde_json::from_slice(&fs::read(path)?).with_context(|| format!("read {}", path.display()))?;
        ensure!(
            this.cases == cases,
            "{} was recorded for other cases: delete it",
            path.display()
        );
        Ok(Some(this))
    }

    pub fn save(&self, path: &Path) -> Result<()> {
        let partial = path.with_extension("partial");
        fs::write(&partial, serde_json::to_vec(self)?)
            .with_context(|| format!("write {}", partial.display()))?;
        Ok(keelson_base::durable::rename_unsynced(partial, path)?)
    }
}

impl Side {
    async fn start(programs: &Programs, recording: Option<Recording>, cases: &[Case]) -> Result<Self> {
        Ok(match recording {
            Some(recording) => Self::Recorded(recording),
            None => Self::Live(Box::new(Cluster::start(programs, cases).await?)),
        })
    }

    async fn perform_step(&mut self, cases: &[Case], step: usize) -> Result<()> {
        match self {
            Self::Live(cluster) => cluster.perform_step(cases, step).await,
            Self::Recorded(_) => Ok(()),
        }
    }

    async fn observe(&mut self, cases: &[Case], step: usize, quiet: Duration) -> Result<Vec<Observation>> {
        match self {
            Self::Live(cluster) => cluster.settle(quiet).await.and_then(|()| cluster.observe(cases)),
            Self::Recorded(recording) => recording
                .observations
                .get(step)
                .cloned()
                .context("the recording is incomplete"),
        }
    }
}

fn step_count(cases: &[Case]) -> usize {
    cases
        .iter()
        .map(|case| case.steps.len())
        .max()
        .unwrap_or_default()
}

pub async fn record(programs: &Programs, cases: &[Case], logs: &Path) -> Result<Recording> {
    let mut cluster = Cluster::start(programs, cases).await?;
    let mut observations = Vec::new();
    for step in 0..step_count(cases) {
        cluster.perform_step(cases, step).await?;
        cluster.settle(QUIET_TO_CONFIRM).await?;
        observations.push(cluster.observe(cases)?);
        eprintln!("recorded step {step}");
    }
    cluster.control_plane.save_logs(logs)?;
    Ok(Recording {
        cases: cases.to_vec(),
        observations,
    })
}

/// Compares upstream with `programs`. A side that has a recording is not run.
///
/// Upstream's result can depend on timing, so it runs again for the cases that differ. The other side runs once.
pub async fn compare(
    programs: &Programs,
    [upstream, keelson]: [Option<Recording>; 2],
    cases: &[Case],
    deviations: &[Deviation],
    upstream_runs: u8,
) -> Result<Vec<Outcome>> {
    let sides = tokio::try_join!(
        Side::start(&Programs::Upstream, upstream, cases),
        Side::start(programs, keelson, cases)
    )?;
    let (mut outcomes, observations) = compare_sides(sides, cases, deviations).await?;
    for _ in 1..upstream_runs {
        let differing =
            Vec::from_iter((0..cases.len()).filter(|index| !outcomes[*index].unexplained.is_empty()));
        if differing.is_empty() {
            break;
        }
        let again = Vec::from_iter(differing.iter().map(|index| cases[*index].clone()));
        let select = |step: &Vec<Observation>| differing.iter().map(|index| step[*index].clone()).collect();
        let recorded = Side::Recorded(Recording {
            cases: again.clone(),
            observations: observations.iter().map(select).collect(),
        });
        let upstream = Side::start(&Programs::Upstream, None, &again).await?;
        let (second, _) = compare_sides((upstream, recorded), &again, deviations).await?;
        for (index, outcome) in differing.into_iter().zip(second) {
            if outcome.unexplained.is_empty() {
                outcomes[index] = Outcome {
                    upstream_varies: true,
                    ..outcome
                };
            }
        }
    }
    Ok(outcomes)
}

/// The position of the first entry that explains the difference.
fn explanation(deviations: &[Deviation], case: &Case, found: &Difference) -> Option<usize> {
    deviations.iter().position(|one| {
        let only_in = one.conditions.only_in.as_ref();
        only_in.is_none_or(|name| *name == case.name)
            && one.explains(&found.object, &found.at, [&found.upstream, &found.keelson])
    })
}

/// Also returns the second side's observations, by step and case.
async fn compare_sides(
    (mut upstream, mut keelson): (Side, Side),
    cases: &[Case],
    deviations: &[Deviation],
) -> Result<(Vec<Outcome>, Vec<Vec<Observation>>)> {
    let mut observations = vec![Vec::new(); step_count(cases)];
    let mut outcomes: Vec<Outcome> = cases.iter().map(|_| Outcome::default()).collect();
    for (step, observed) in observations.iter_mut().enumerate() {
        tokio::try_join!(
            upstream.perform_step(cases, step),
            keelson.perform_step(cases, step)
        )?;
        let mut found: Vec<Vec<Difference>> = Vec::new();
        for quiet in [QUIET, QUIET_TO_CONFIRM, QUIET_TO_REPORT] {
            let (left, right) = tokio::try_join!(
                upstream.observe(cases, step, quiet),
                keelson.observe(cases, step, quiet)
            )?;
            found = cases
                .iter()
                .zip(left.iter().zip(&right))
                .map(|(case, (left, right))| judge(case, step, left, right))
                .collect();
            // Once the sides of a bad day have diverged, its later steps act on different pods.
            for ((case, outcome), found) in cases.iter().zip(&outcomes).zip(&mut found) {
                if case.is_bad_day && !outcome.unexplained.is_empty() {
                    found.clear();
                }
            }
            *observed = right;
            let is_decided = |((case, outcome), found): ((&Case, &Outcome), &Vec<Difference>)| {
                found
                    .iter()
                    .all(|one| explanation(deviations, case, one).is_some() || outcome.has_reported(one))
            };
            if cases.iter().zip(&outcomes).zip(&found).all(is_decided) {
                break;
            }
        }
        eprintln!("compared step {step}");
        for ((case, outcome), found) in cases.iter().zip(&mut outcomes).zip(found) {
            for difference in found {
                match explanation(deviations, case, &difference) {
                    Some(index) => drop(outcome.deviations.insert(index)),
                    None if outcome.has_reported(&difference) => {}
                    None => outcome.unexplained.push((step, difference)),
                }
            }
        }
    }
    Ok((outcomes, observations))
}
