//! `kubeadm run-order`: carries out the order that this node's agent has accepted, and records the outcome.

mod maintenance;
mod rotation;
mod upgrade;

use anyhow::bail;

use crate::host::orders::{self, Job};
use crate::io::text::describe;
use crate::model::orders::Action;
use crate::model::settings::Settings;

/// How often a job starts before it counts as the cause of its interruptions.
const ATTEMPTS_MAX: u32 = 3;

pub(crate) async fn run(settings: &Settings) -> anyhow::Result<()> {
    let job = orders::update(&settings.layout, |state| {
        state.job.as_mut()?.attempts += 1;
        state.job.clone()
    })?;
    let Some(job) = job else { return Ok(()) };
    let outcome = execute(settings, &job).await;
    orders::update(&settings.layout, |state| {
        state.finish(outcome.as_ref().err().map(describe));
    })?;
    outcome
}

async fn execute(settings: &Settings, job: &Job) -> anyhow::Result<()> {
    let lock = settings.layout.lock()?;
    super::upgrade::roll_back(&settings.layout).await?;
    if job.attempts > ATTEMPTS_MAX {
        bail!("the order was interrupted {ATTEMPTS_MAX} times");
    }
    let settings = &Settings::load(&settings.layout)?.unwrap_or_else(|| settings.clone());
    match &job.action {
        Action::Adopt(step) => Box::pin(super::adopt::finish::follow(settings, step)).await,
        Action::Rotate(step) => rotation::run(settings, step).await,
        Action::Maintain(work) => maintenance::run(settings, work, job).await,
        Action::Upgrade(action) => upgrade::run(settings, action, job.package.as_ref(), lock).await,
    }
}
