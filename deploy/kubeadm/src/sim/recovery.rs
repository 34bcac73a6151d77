//! Runs the product's plans for a reset and a restore through the engine, interrupts them, and runs them again.

use std::path::Path;

use anyhow::Result;
use futures::FutureExt;

use super::host::{Fault, SimHost};
use super::machine::key;
use super::setup::{Backup, write_credentials};
use super::store::DATA_FILE;
use super::world::World;
use crate::commands::reset::{self, plan as resetting};
use crate::commands::restore::plan as restoring;
use crate::engine::{Engine, Host, Plan, Procedure, Resume, UnitAction, journal};
use crate::host::precious;
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::render::units;

/// The node, and whether it has a store to leave.
struct Reset(Settings, bool);

pub(super) struct Restore<'a> {
    pub settings: Settings,
    pub backup: &'a Backup,
}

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

    /// Whatever the fault, a second run must finish the procedure.
    pub fn complete<P: for<'a> Procedure<SimHost<'a>>>(
        &mut self,
        node: usize,
        procedure: &mut P,
        fault: Fault,
    ) {
        let (layout, name) = (Layout::default(), <P as Procedure<SimHost<'static>>>::NAME);
        for (fault, outcome) in [(fault, "done"), (Fault::None, "resumed")] {
            let host = SimHost::new(self, node, fault);
            let result = Engine::without_lock(&host, &layout, false)
                .run(procedure)
                .now_or_never()
                .unwrap();
            // These commands refuse a machine whose record says that it is set up.
            let is_set_up = ["init", "join", "restore"].contains(&name)
                && host.exists(&layout.record())
                && !is_unfinished(&host);
            let has_journal = host.exists(&journal::path(&layout, name));
            let is_finished = (result.is_ok() || is_set_up) && !has_journal;
            if is_set_up && has_journal {
                self.violate(format!(
                    "the {name} is done, but its journal says to run it again"
                ));
            }
            self.log.push(format!(
                "machine {node}: {name}, fault {fault:?}: {:?}",
                result.map_err(|error| format!("{error:#}"))
            ));
            if is_finished {
                return self.outcomes.push(format!("{name}: {outcome}"));
            }
            if matches!(fault, Fault::PowerCut(_)) {
                self.machines[node].boot();
                self.settle();
            }
        }
        self.violate(format!("the {name} cannot be resumed"));
    }
}

pub(super) fn is_unfinished(host: &SimHost<'_>) -> bool {
    host.exists(&Layout::default().record()) && host.machine().settings().unfinished.is_some()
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

impl Procedure<SimHost<'_>> for Restore<'_> {
    const NAME: &'static str = "restore";
    const RESUME: Resume = Resume::Replan;

    type Facts = restoring::Facts;
    type Step = restoring::Step;

    fn command(&self) -> String {
        "kubeadm restore".to_owned()
    }

    async fn observe(&mut self, host: &SimHost<'_>) -> Result<Self::Facts> {
        Ok(restoring::Facts::observe(
            host,
            &self.settings,
            is_unfinished(host),
        ))
    }

    fn plan(&self, facts: &Self::Facts) -> Result<Plan<Self::Step>> {
        Ok(restoring::plan(facts)?)
    }

    async fn apply(&mut self, host: &SimHost<'_>, step: &Self::Step) -> Result<()> {
        use restoring::Step;
        let (settings, backup, node) = (&self.settings, self.backup, host.node);
        let change = |change: &dyn Fn(&mut World)| {
            host.change(|world| {
                change(world);
                Ok(())
            })
        };
        match step {
            Step::Check => Ok(()),
            Step::WriteKeys => {
                host.save_settings(&Settings {
                    unfinished: Some("restore".to_owned()),
                    ..settings.clone()
                })?;
                change(&|world| world.machines[node].keys = backup.keys.shared(true))?;
                host.write(&settings.layout.pki_file("ca.crt"), "", 0o644)
            }
            Step::RestoreStore => change(&|world| {
                if world.machines[node].member.is_some() {
                    world.violate(format!("the restore replaces {DATA_FILE} under a running store"));
                }
                world.store_id = world.found_store(node, backup.data.clone());
                world.lost_document = None;
                world.expected.objects = backup.data.objects.clone();
            }),
            Step::WriteFiles => {
                for name in &backup.holds {
                    host.write(&holds::path(&settings.layout, name), "", 0o644)?;
                }
                backup
                    .manifests
                    .iter()
                    .try_for_each(|(path, text)| host.write(path, text, 0o600))
            }
            Step::StartNode => change(&|world| {
                write_credentials(&mut world.machines[node], settings, 0o644);
                world.install(node, settings);
                world.commit(world.store_id, |data| data.upload(settings));
            }),
            Step::ForgetOtherControlNodes => {
                change(&|world| world.commit(world.store_id, |data| data.control_nodes.clear()))
            }
            Step::Finish => {
                host.remove(&journal::path(&settings.layout, "restore"))?;
                change(&|world| world.record(node, settings))
            }
        }
    }
}
