//! Runs the product's restore on a simulated machine. Its effects read the backup that the operator has copied.

use std::path::Path;
use std::rc::Rc;

use anyhow::Result;
use futures::FutureExt;
use serde_json::json;

use super::host::{Fault, SimHost};
use super::membership::run_phase;
use super::recovery::is_unfinished;
use super::setup::{Backup, Kind, Starts};
use super::store::DATA_FILE;
use super::world::World;
use crate::commands::restore::{self, host::RestoreHost};
use crate::model::cluster::ControlNodes;
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::backup::node_files::NodeFiles;
use crate::operations::backup::{Manifest, SNAPSHOT};
use crate::operations::shared_keys::SharedKeys;
use crate::phase::{Options, Phase, Run};

impl World {
    pub fn run_restore(&mut self, node: usize, backup: &Rc<Backup>, fault: Fault) {
        self.backup = Some(backup.clone());
        let manifest: Manifest = serde_json::from_value(json!({
            "format": 1, "settings": backup.settings, "servers": backup.servers, "keys": {},
            "files": NodeFiles::default(),
        }))
        .unwrap();
        let mut settings = backup.settings.clone();
        settings.cluster = restore::cluster_of(&manifest);
        settings.node.initial_cluster = None;
        settings.bin_dir = settings.layout.releases().join("first");
        self.complete_command(node, "restore", fault, |host| {
            let options = Options {
                resuming: is_unfinished(host),
                ..Options::default()
            };
            let mut run = Run::new(settings.clone(), options);
            restore::run_on(host, &mut run, &manifest, Path::new(SNAPSHOT), "restore")
                .now_or_never()
                .unwrap()
        });
    }
}

impl SimHost<'_> {
    fn copied_backup(&self) -> Rc<Backup> {
        self.world.borrow().backup.clone().unwrap()
    }
}

impl RestoreHost for SimHost<'_> {
    type Client = ();

    async fn refuse_live_cluster(&self, _: &Manifest, _: &Run) -> Result<()> {
        // Histories lose the other control nodes first.
        Ok(())
    }

    async fn run_phases(&self, run: &mut Run, phases: &[&Phase]) -> Result<()> {
        phases
            .iter()
            .try_for_each(|phase| run_phase(self, &mut run.settings, phase.name))
    }

    fn write_keys(&self, settings: &Settings, _: &SharedKeys) -> Result<()> {
        let keys = self.copied_backup().keys.shared(true);
        self.change_machine(|machine| machine.keys = keys)?;
        self.write(&settings.layout.pki_file("ca.crt"), "", 0o644)
    }

    fn restore_store(&self, _: &Settings, _: &Path) -> Result<()> {
        let backup = self.copied_backup();
        self.change(|world| {
            if world.machines[self.node].member.is_some() {
                world.violate(format!("the restore replaces {DATA_FILE} under a running store"));
            }
            world.store_id = world.found_store(self.node, backup.data.clone());
            world.expected.objects = backup.data.objects.clone();
            Ok(())
        })
    }

    fn restore_files(&self, _: &NodeFiles, _: &Settings, new: &Settings) -> Result<()> {
        let backup = self.copied_backup();
        for name in &backup.holds {
            self.write(&holds::path(&new.layout, name), "", 0o644)?;
        }
        for (path, text) in &backup.manifests {
            self.write(path, text, 0o600)?;
        }
        Ok(())
    }

    async fn connect(&self, _: &Settings) -> Result<Self::Client> {
        Ok(())
    }

    async fn list_control_nodes(&self, _: &Self::Client) -> Result<ControlNodes> {
        let world = self.world.borrow();
        Ok(world.stores[&world.api(self.node)?].control_nodes.clone())
    }

    async fn forget_control_node(&self, _: &Self::Client, name: &str) -> Result<()> {
        self.write_to_api(|data| _ = data.control_nodes.remove(name))
    }

    async fn update_objects(&self, _: &Settings) -> Result<()> {
        Ok(())
    }

    async fn reinstate_registries(&self, _: &Settings, _: impl Fn(&str) -> bool) -> Result<()> {
        self.change(|_| Ok(()))
    }

    fn enable_compression(&self, _: &Settings) {}
}

/// Unlike a reset, this operator leaves the kubelet's directory, which has the checksum of the backup's record.
#[test]
fn restore_prunes_nothing_on_a_machine_that_was_emptied_by_hand() {
    let (layout, mut world) = (Layout::default(), Starts::default().get(Kind::Plain, 1));
    let text = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}";
    world.machines[0].write(&layout.cluster_manifests().join("shop.prune.yaml"), text, 0o600);
    world.run_agents();
    let backup = Rc::new(world.back_up(0, false).unwrap().1);
    assert!(backup.data.objects.contains("shop"));

    let machine = &mut world.machines[0];
    machine.enabled.clear();
    machine.boot();
    for dir in [layout.conf_dir(), layout.store(), layout.units()] {
        machine.remove_dir(&dir);
    }
    world.allow_new_endpoint();
    world.run_restore(0, &backup, Fault::None);
    world.run_agents();
    world.check_data();
    assert_eq!((world.problem(0), world.violation), (None, None));
}
