//! Ordered maintenance: a hook, which runs at most once, and a reboot.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use crate::host::orders::{self, Job};
use crate::host::probe::Owner;
use crate::host::scratch::Scratch;
use crate::host::services;
use crate::io::{files, process};
use crate::model::checks::State;
use crate::model::orders::Maintenance;
use crate::model::settings::Settings;
use crate::operations::fitness::Baseline;
use crate::operations::rollout::turn;
use crate::operations::status::checks::Checker;
use crate::operations::status::{Health, local};
use crate::operations::{api, drain};

/// How long a shutdown, or the start of the components after it, may take.
const REBOOT_LIMIT: Duration = Duration::from_secs(600);
/// How long pods may take to work again once the components do.
const PODS_LIMIT: Duration = Duration::from_secs(300);

pub(super) async fn run(settings: &Settings, work: &Maintenance, job: &Job) -> anyhow::Result<()> {
    // A reboot leaves the turn held, until this node is back or the Lease expires.
    let turn = turn::take(settings).await?;
    if work.uncordon && job.attempts == 1 && job.reboot_from.is_none() {
        Box::pin(save_baseline(settings)).await?;
    }
    if let Some(hook) = work.hook.as_ref().filter(|_| job.reboot_from.is_none()) {
        ensure!(job.attempts == 1, "the hook was interrupted and is not run again");
        run_hook(settings, hook, work.hook_timeout.0)?;
    }
    let boot = files::read("/proc/sys/kernel/random/boot_id".as_ref())?;
    if work.reboot && job.reboot_from.as_ref().is_none_or(|earlier| *earlier == boot) {
        crate::host::trial::require_access(settings, &crate::render::units::CONTROL_PLANE)
            .context("the machine was not rebooted")?;
        orders::update(&settings.layout, |state| {
            state.job = Some(Job {
                reboot_from: Some(boot),
                ..job.clone()
            })
        })?;
        let requested = services::systemctl(&["--no-block", "reboot"]);
        // The shutdown may end systemctl before it ends this process.
        tokio::time::sleep(if requested.is_ok() {
            REBOOT_LIMIT
        } else {
            Duration::from_secs(5)
        })
        .await;
        requested?;
        bail!("the machine did not reboot");
    }
    drop(turn);
    if work.uncordon {
        Box::pin(uncordon_if_fit(settings))
            .await
            .context("the node stays cordoned")?;
    }
    Ok(())
}

fn baseline_file(settings: &Settings) -> std::path::PathBuf {
    settings.layout.kubelet().join("keelson-baseline.json")
}

/// The command that judges the other nodes ends with this node's reboot.
async fn save_baseline(settings: &Settings) -> anyhow::Result<()> {
    let client = api::admin(settings).await?;
    let baseline = Baseline::measure(&client, settings, &settings.node.name, true).await;
    files::write_secret(&baseline_file(settings), &serde_json::to_string(&baseline)?)
}

async fn uncordon_if_fit(settings: &Settings) -> anyhow::Result<()> {
    api::retry(REBOOT_LIMIT, async || require_healthy(settings).await).await?;
    let (client, file) = (api::admin(settings).await?, baseline_file(settings));
    let saved: Option<Option<Baseline>> = files::read_json(&file)?;
    if let Some(baseline) = saved.flatten() {
        baseline.confirm(&client, PODS_LIMIT, true).await?;
        baseline.confirm_status(&client, settings, PODS_LIMIT).await?;
    }
    files::remove_file(&file)?;
    api::retry(PODS_LIMIT, async || {
        drain::set_cordon(&client, &settings.node.name, false).await
    })
    .await
}

/// The output goes only to the unit's journal, since everyone who can read Nodes sees the outcome.
fn run_hook(settings: &Settings, script: &str, limit: Duration) -> anyhow::Result<()> {
    let scratch = Scratch::beside(&settings.layout.releases())?;
    let path = scratch.path().join("hook");
    files::replace(&path, 0o700, |file| Ok(file.write_all(script.as_bytes())?))?;
    // systemd sets no HOME for a unit without a user.
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten();
    let status = process::limited(&path, limit)
        .env("HOME", user.map_or_else(|| "/root".into(), |user| user.dir))
        .env("NODE_NAME", &settings.node.name)
        .status()
        .context("run the hook")?;
    ensure!(
        status.code() != Some(124),
        "the hook did not finish within {limit:?}"
    );
    ensure!(status.success(), "the hook failed ({status})");
    Ok(())
}

async fn require_healthy(settings: &Settings) -> anyhow::Result<()> {
    for (unit, health) in local::measure(settings).await?.report.components {
        ensure!(health == Health::Healthy, "{unit} is not healthy");
    }
    let mut checker = Checker::new(settings.clone().into(), Owner::Gate);
    for (name, check) in Box::pin(checker.round()).await {
        // The pods of a replaced add-on may be waiting for this very node.
        ensure!(
            check.external || check.state != State::Failed,
            "the {name} check fails: {}",
            check.detail
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::Period;
    use crate::model::orders::Action;

    #[tokio::test]
    async fn reports_failed_slow_and_interrupted_hooks() {
        let (_dir, settings) = crate::testing::control_node();
        for (line, limit_s, attempts, expected) in [
            ("test $NODE_NAME = one && exit 3", 60, 1, "exit status: 3"),
            ("sleep 600", 1, 1, "did not finish"),
            ("true", 60, 2, "not run again"),
        ] {
            let work = Maintenance {
                hook: Some(format!("#!/bin/sh\n{line}")),
                hook_timeout: Period(Duration::from_secs(limit_s)),
                reboot: false,
                uncordon: false,
            };
            let job = Job {
                action: Action::Maintain(work.clone()),
                package: None,
                attempts,
                reboot_from: None,
            };
            let error = run(&settings, &work, &job).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
