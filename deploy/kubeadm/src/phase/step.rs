//! Phases as steps of the engine, for `init` and `join`.
//!
//! Phases hand their results to later ones in memory, so a resumed run repeats them all.

use std::fmt;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::{Phase, Run, services};
use crate::engine::{Host, journal};
use crate::model::settings::Settings;
use crate::operations::machine::Machine;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Step {
    /// Names the command in the node's record, where scripts and earlier releases look for it.
    Begin(String),
    Phase(String),
    StartUnits,
    EnableCompression,
    CreateManifestDirectory,
    Finish,
}

impl Step {
    /// The steps that run these phases and start the units that they write.
    pub(crate) fn of(phases: &[&Phase]) -> Vec<Self> {
        let steps = phases.iter().map(|phase| Self::Phase(phase.name.to_owned()));
        steps.chain([Self::StartUnits]).collect()
    }

    pub(crate) async fn apply(&self, run: &mut Run, phases: &[&Phase]) -> anyhow::Result<()> {
        match self {
            Self::Begin(command) => run.record(Some(command)),
            Self::Phase(name) => {
                let phase = phases.iter().find(|phase| phase.name == name);
                run.execute_phase(phase.with_context(|| format!("invalid phase name: {name}"))?)
                    .await
            }
            Self::StartUnits => run.start_queued(),
            Self::EnableCompression => {
                crate::operations::compression::enable(&run.settings);
                Ok(())
            }
            Self::CreateManifestDirectory => services::create_manifest_directory(&run.settings),
            Self::Finish => finish(&Machine, &mut run.settings),
        }
    }
}

/// A finished command refuses to run again, so it could not remove its journal later.
pub(crate) fn finish(host: &impl Host, settings: &mut Settings) -> anyhow::Result<()> {
    if let Some(command) = settings.unfinished.take() {
        journal::remove(host, &settings.layout, &command)?;
    }
    host.save_settings(settings)
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin(_) => write!(f, "record the node's settings"),
            Self::Phase(name) => write!(f, "run phase {name}"),
            Self::StartUnits => write!(f, "start the remaining units"),
            Self::EnableCompression => write!(f, "enable the store's compression"),
            Self::CreateManifestDirectory => write!(f, "create the directory for static pods"),
            Self::Finish => write!(f, "record that the node is set up"),
        }
    }
}
