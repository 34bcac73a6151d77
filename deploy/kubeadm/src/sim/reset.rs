//! Runs the product's plan for a reset.

use std::path::Path;

use anyhow::Result;

use super::host::{Fault, SimHost};
use super::machine::key;
use super::world::World;
use crate::commands::reset::{self, plan as resetting};
use crate::engine::{Host, Plan, Procedure, Resume, UnitAction};
use crate::host::precious;
use crate::model::settings::Settings;
use crate::render::units;

/// The node, and whether it has a store to leave.
struct Reset(Settings, bool);

impl World {
    /// Resets a node that has a backup in the store's directory.
    pub fn reset(&mut self, node: usize, fault: Fault) {
        let backup = "/var/lib/etcd/backups/manual.tar";
        self.machines[node].write(backup.as_ref(), "", 0o600);
        self.expected.backups.push((node, backup.to_owned()));
        let leaves_store = self.machines[node].is_control && self.control_nodes().len() > 1;
        self.complete(
            node,
            &mut Reset(self.machines[node].settings(), leaves_store),
            fault,
        );
        self.note_command("reset", node, fault, true, "");
        self.forget_disabled_unit(node);
        self.expected.backups.pop();
        self.machines[node].files.remove(backup);
    }
}

impl Procedure<SimHost<'_>> for Reset {
    const NAME: &'static str = "reset";
    const RESUME: Resume = Resume::Replan;

    type Facts = resetting::Facts;
    type Step = resetting::Step;

    fn command(&self) -> String {
        "kubeadm reset".to_owned()
    }

    async fn observe(&mut self, host: &SimHost<'_>) -> Result<Self::Facts> {
        let inputs = reset::Reset {
            manager: self.0.manager,
            layout: &self.0.layout,
            cri_socket: "",
            bin_dir: &self.0.bin_dir,
            cgroup_root: Path::new(""),
            keep_data: false,
            store_dir: Some(self.0.store_dir()),
        };
        let mut precious = host.machine().below(Path::new(""));
        precious.retain(|path| precious::is_named_like_backup(path));
        Ok(resetting::Facts {
            leaves_store: self.1,
            cleans_up: true,
            has_started: true,
            directories: inputs.directories(),
            precious,
            ..Default::default()
        })
    }

    fn plan(&self, facts: &Self::Facts) -> Result<Plan<Self::Step>> {
        Ok(resetting::plan(facts))
    }

    async fn apply(&mut self, host: &SimHost<'_>, step: &Self::Step) -> Result<()> {
        use resetting::Step;
        let (settings, layout) = (&self.0, &self.0.layout);
        match step {
            Step::StopKubelet => host.control(settings, UnitAction::Stop, &[units::AGENT, "kubelet"]),
            Step::StopUnits | Step::RemoveUnits => {
                host.control(settings, UnitAction::Stop, units::ALL)?;
                host.change_machine(|machine| machine.remove_dir(&layout.units()))
            }
            Step::Delete { directory, except } => host.change_machine(|machine| {
                machine.files.retain(|path, _| {
                    !Path::new(path).starts_with(directory) || except.iter().any(|kept| key(kept) == path)
                });
            }),
            Step::RemoveConfiguration => host
                .entries(&layout.conf_dir())
                .iter()
                .try_for_each(|file| host.remove(file)),
            Step::LeaveStore => super::membership::leave(host, settings),
            // A simulated machine has no pods or kernel state.
            Step::RemovePods
            | Step::Unmount
            | Step::RemoveNetwork
            | Step::RemoveCgroups
            | Step::CloseFirewall => Ok(()),
        }
    }
}
