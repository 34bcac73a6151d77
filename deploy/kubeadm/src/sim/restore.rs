//! Runs the product's plan for a restore.

use anyhow::Result;

use super::host::SimHost;
use super::recovery::is_unfinished;
use super::setup::{Backup, write_credentials};
use super::store::DATA_FILE;
use super::world::World;
use crate::commands::restore::plan as restoring;
use crate::engine::{Host, Plan, Procedure, Resume, journal};
use crate::model::holds;
use crate::model::settings::Settings;

pub(super) struct Restore<'a> {
    pub settings: Settings,
    pub backup: &'a Backup,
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
