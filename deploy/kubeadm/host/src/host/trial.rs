//! Tries a unit as its user and in its sandbox, beside whatever runs now, before a step that cannot be undone.
//!
//! The unit gets the access that its start would give it. Afterwards, that access and any new user are removed.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use keelson_base::fatal::{Cause, FILE_VARIABLE};

use super::access::{self, Grants};
use super::services;
use crate::io::output::warn;
use crate::io::{files, process, text};
use crate::model::configuration::Arg;
use crate::model::layout;
use crate::model::settings::Settings;
use crate::render::units::access::{COMMAND, Need, Use, grants, needs, user};
use crate::render::units::{self, Unit};

const OUTPUT_BYTES_MAX: u64 = 1 << 20;

pub struct Outcome {
    /// Why the unit would not start.
    pub failure: Option<String>,
    /// Standard error.
    pub log: String,
}

#[derive(Debug, thiserror::Error)]
#[error("{unit} would not start: {cause}")]
struct Failed {
    unit: &'static str,
    cause: String,
}

/// Fails if one of the named units is installed and could not use its files after a restart.
pub fn require_access(settings: &Settings, names: &[&str]) -> anyhow::Result<()> {
    for unit in access::installed_units(settings)? {
        if unit.sandbox.is_none() || !names.contains(&unit.name) {
            continue;
        }
        if let Some(cause) = run(&unit, None)?.failure {
            return Err(Failed {
                unit: unit.name,
                cause,
            }
            .into());
        }
    }
    Ok(())
}

/// Opens the unit's files. `checker` is a variant of the unit that exits by itself, and runs afterwards.
pub fn run(unit: &Unit, checker: Option<&Unit>) -> anyhow::Result<Outcome> {
    let is_new_user = access::account(user(unit)).is_err();
    if is_new_user {
        services::create_users([user(unit)])?;
    }
    let mut lent = Grants::default();
    let outcome = lend_and_run(unit, checker, &mut lent);
    lent.undo()?;
    if is_new_user && let Err(error) = process::output(Command::new("userdel").arg(user(unit))) {
        warn(format!("the user {} stays: {error:#}", user(unit)));
    }
    outcome.with_context(|| format!("try {}", unit.name))
}

fn lend_and_run(unit: &Unit, checker: Option<&Unit>, lent: &mut Grants) -> anyhow::Result<Outcome> {
    let kubeadm = layout::bin_dir()?.join("kubeadm");
    let mut open = vec![kubeadm.display().to_string(), COMMAND.to_owned()];
    open.extend(needs(unit).iter().map(Need::flag));
    let mut commands = vec![open];
    commands.extend(checker.map(|checker| checker.command.clone()));

    let mut wanted: Vec<Need> = checker.into_iter().chain([unit]).flat_map(grants).collect();
    wanted.push(Need {
        path: kubeadm,
        usage: Use::Run,
        is_owned: false,
    });
    // As at a real start, what counts is whether the files can then be opened.
    if let Err(error) = lent.add(user(unit), &wanted) {
        warn(text::describe(&error.into()));
    }
    let mut confined = checker.unwrap_or(unit).clone();
    if let Some(sandbox) = &mut confined.sandbox {
        // The installation creates these.
        sandbox.writes.retain(|dir| Path::new(dir).exists());
    }
    run_once(&confined, &commands)
}

fn run_once(unit: &Unit, commands: &[Vec<String>]) -> anyhow::Result<Outcome> {
    let mut names = tempfile::Builder::new();
    let log = names.prefix("keelson-trial-").tempfile_in("/run")?;
    let dir = names.tempdir_in("/run")?;
    let file = names.suffix(".service").tempfile_in("/run/systemd/system")?;
    let (mut unit, cause) = (unit.clone(), dir.path().join("cause.json"));
    unit.environment
        .push(Arg::new(FILE_VARIABLE, cause.display().to_string()));
    std::fs::write(&file, units::render_trial(&unit, commands, log.path()))?;
    let started = services::systemctl(&["start", files::name(file.path())]);
    Ok(Outcome {
        failure: started.err().map(|error| match Cause::read(&cause) {
            Some(cause) => cause.message,
            None => text::describe(&error).replace('\n', " "),
        }),
        log: String::from_utf8_lossy(&files::read_at_most(log.path(), OUTPUT_BYTES_MAX)?).into_owned(),
    })
}
