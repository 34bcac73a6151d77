//! The plan of a whole join, and its undo.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::commands::reset;
use crate::engine::{Host, Journal, Plan, Procedure, Resume};
use crate::model::settings::Settings;
use crate::operations::machine::Machine;
use crate::phase::step::Step as Setup;
use crate::phase::{Phase, Run};

pub(super) struct Join<'a> {
    pub(super) run: &'a mut Run,
    pub(super) phases: &'a [&'static Phase],
}

/// What the machine had before the join, and keeps if that fails.
pub(crate) struct Facts {
    has_keys: bool,
    has_data: bool,
    is_resuming: bool,
}

#[derive(Clone, Deserialize, PartialEq, Serialize)]
pub(crate) enum Step {
    Setup(Setup),
    /// Also deletes these directories.
    Leave(Vec<PathBuf>),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setup(step) => step.fmt(f),
            Self::Leave(_) => write!(f, "leave the cluster and remove the node's files"),
        }
    }
}

impl Facts {
    pub(crate) fn observe(host: &impl Host, settings: &Settings, is_resuming: bool) -> Self {
        Self {
            has_keys: host.exists(&settings.layout.pki_file("ca.crt")),
            has_data: !host.entries(&settings.store_dir()).is_empty(),
            is_resuming,
        }
    }
}

pub(crate) fn plan(settings: &Settings, phases: &[&Phase], facts: &Facts) -> Plan<Step> {
    let mut plan = Plan::new();
    let begin = plan.then(Step::Setup(Setup::Begin(Join::NAME.to_owned())));
    // The quorum may depend on the member of an interrupted join.
    if !facts.is_resuming {
        let mut dirs = Vec::from_iter((!facts.has_keys).then(|| settings.layout.pki()));
        dirs.extend((settings.has_store() && !facts.has_data).then(|| settings.store_dir()));
        begin.undo(Step::Leave(dirs));
    }
    for step in Setup::of(phases) {
        plan.then(Step::Setup(step));
    }
    plan.point_of_no_return();
    plan.then(Step::Setup(Setup::CreateManifestDirectory));
    plan.then(Step::Setup(Setup::Finish));
    plan
}

impl Procedure<Machine> for Join<'_> {
    const NAME: &'static str = "join";
    const RESUME: Resume = Resume::Replan;
    const BACK: Option<&'static str> = Some("kubeadm reset");

    type Facts = Facts;
    type Step = Step;

    fn command(&self) -> String {
        "kubeadm join".to_owned()
    }

    async fn observe(&mut self, host: &Machine) -> anyhow::Result<Facts> {
        Ok(Facts::observe(
            host,
            &self.run.settings,
            self.run.options.resuming,
        ))
    }

    fn plan(&self, facts: &Facts) -> anyhow::Result<Plan<Step>> {
        Ok(plan(&self.run.settings, self.phases, facts))
    }

    async fn apply(&mut self, host: &Machine, step: &Step) -> anyhow::Result<()> {
        match step {
            Step::Setup(step) => step.apply(self.run, self.phases).await,
            Step::Leave(dirs) => {
                host.say(Self::NAME, "Undoing the changes to this machine".to_owned());
                let settings = &self.run.settings;
                if super::found(self.run)?.registered {
                    reset::membership::leave(settings).await?;
                }
                reset::remove_node(settings.manager, &settings.layout, dirs)
            }
        }
    }

    fn present(&self, _: &Machine, _: &Plan<Step>, dry_run: bool) -> anyhow::Result<()> {
        if dry_run {
            self.run.preview(self.phases)
        } else {
            Ok(())
        }
    }

    fn migrate(&self, _: &Machine, journal: &mut Option<Journal<Step>>) -> anyhow::Result<()> {
        // An earlier release's reset leaves the journal behind.
        journal.take_if(|_| !self.run.options.resuming);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("join");
    }
}
