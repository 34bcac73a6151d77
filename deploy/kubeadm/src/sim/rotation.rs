//! `certs rotate-ca`: the product's plan and bundles, with CAs that are only names. All nodes must always trust each other.

use std::time::Duration;

use anyhow::{Context, Result};

use super::host::{Fault, SimHost};
use super::world::World;
use crate::engine::{Plan, Procedure, Resume};
use crate::model::rotation::{Phase, Progress, Rotation};
use crate::operations::rollout::rotation::{self, Request, Step};

#[derive(Clone)]
pub(super) struct Keys {
    /// The trusted CAs, one to a line.
    bundle: String,
    /// The CA of the node's certificates.
    issuer: String,
    pub unfinished: Option<Rotation>,
    /// What the node's receipt says.
    pub completed: Option<Progress>,
}

impl Default for Keys {
    fn default() -> Self {
        Self {
            bundle: "first".to_owned(),
            issuer: "first".to_owned(),
            unfinished: None,
            completed: None,
        }
    }
}

impl Keys {
    /// What a new node gets from this control node, or from its backup.
    pub fn shared(&self, is_control: bool) -> Self {
        Self {
            unfinished: self.unfinished.clone().filter(|_| is_control),
            completed: None,
            ..self.clone()
        }
    }

    pub fn works_with(&self, other: &Self) -> bool {
        let trusts = |own: &Self, other: &Self| own.bundle.lines().any(|ca| ca == other.issuer);
        trusts(self, other) && trusts(other, self)
    }
}

struct Rotate(Request);

impl World {
    pub fn rotate(&mut self, node: usize, stop_after: Phase, fault: Fault) {
        let reached = self.machines[node]
            .keys
            .unfinished
            .as_ref()
            .map(|own| own.progress.phase);
        let stop_after = stop_after.max(reached.unwrap_or(Phase::Trust));
        self.complete(
            node,
            &mut Rotate(Request {
                stop_after,
                grace: Duration::ZERO,
            }),
            fault,
        );
        self.note_command("rotate", node, fault, true, &stop_after.to_string());
    }

    fn install_keys(&mut self, node: usize, rotation: &Rotation, is_coordinator: bool) {
        let (machine, phase) = (&mut self.machines[node], rotation.progress.phase);
        let keys = &mut machine.keys;
        keys.bundle = rotation.content("ca.crt").unwrap();
        if machine.is_control || phase >= Phase::Renew {
            keys.issuer = rotation.content("ca.key").unwrap();
        }
        keys.unfinished =
            (machine.is_control && (is_coordinator || phase != Phase::Distrust)).then(|| rotation.clone());
        keys.completed = Some(rotation.progress);
        for other in self.nodes() {
            if !self.machines[node].keys.works_with(&self.machines[other].keys) {
                self.violate(format!(
                    "machines {node} and {other} do not trust each other in the phase {phase}"
                ));
            }
        }
    }
}

impl Procedure<SimHost<'_>> for Rotate {
    const NAME: &'static str = rotation::NAME;
    const RESUME: Resume = Resume::Replan;

    type Facts = Option<Phase>;
    type Step = Step;

    fn command(&self) -> String {
        "kubeadm certs rotate-ca".to_owned()
    }

    async fn observe(&mut self, host: &SimHost<'_>) -> Result<Option<Phase>> {
        let members = host.world.borrow().members_seen_by(host.node)?;
        Ok(host
            .machine()
            .keys
            .unfinished
            .as_ref()
            .map(|own| rotation::phase_reached(own.progress, &members)))
    }

    fn plan(&self, reached: &Option<Phase>) -> Result<Plan<Step>> {
        rotation::plan(&self.0, *reached, true)
    }

    async fn apply(&mut self, host: &SimHost<'_>, step: &Step) -> Result<()> {
        match *step {
            Step::Backup => host.change(|world| world.back_up(host.node, true).map(drop)),
            Step::GenerateKeys => {
                let id = host.world.borrow_mut().next_id().into();
                let progress = Progress {
                    id,
                    phase: Phase::Trust,
                };
                host.change_machine(|machine| {
                    let versions =
                        |name: &str| (name.to_owned(), [machine.keys.issuer.clone(), id.to_string()]);
                    let files = ["ca.crt", "ca.key"].map(versions).into();
                    machine.keys.unfinished = Some(Rotation { progress, files });
                })
            }
            Step::Wait(_) => Ok(()),
            Step::Complete(phase) => {
                let mut keys = host
                    .machine()
                    .keys
                    .unfinished
                    .clone()
                    .context("the keys are missing")?;
                keys.progress.phase = phase;
                let members = host.world.borrow().members_seen_by(host.node)?;
                for member in members
                    .iter()
                    .filter(|member| rotation::is_due(member, keys.progress))
                {
                    host.change(|world| {
                        let node = world.node_of(member);
                        world.install_keys(node, &keys, node == host.node);
                        Ok(())
                    })?;
                }
                Ok(())
            }
            Step::DeleteOldKeys => host.change_machine(|machine| machine.keys.unfinished = None),
        }
    }
}
