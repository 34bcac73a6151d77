//! Runs the product's reset on a simulated machine, which has no pods or kernel state.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use futures::FutureExt;

use super::host::{Fault, SimHost};
use super::machine::key;
use super::world::World;
use crate::commands::reset::host::ResetHost;
use crate::commands::reset::procedure::Resetting;
use crate::commands::reset::{self, Reset};
use crate::engine::{Engine, Host};
use crate::host::precious;
use crate::host::services::unit_file;
use crate::host::store_client::Store;
use crate::model::cluster::ControlNodes;
use crate::model::firewall::Permission;
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::firewall::admitted_file;
use crate::operations::rollout::turn::Turn;

impl World {
    /// Resets a node that has a backup in the store's directory.
    pub fn reset(&mut self, node: usize, fault: Fault) {
        let backup = "/var/lib/etcd/backups/manual.tar";
        self.machines[node].write(backup.as_ref(), "", 0o600);
        self.expected.backups.push((node, backup.to_owned()));
        // The last survivor has no quorum to leave with, so the operator skips that phase.
        let leaves_store = self.control_nodes().len() > 1;
        self.complete_command(node, "reset", fault, |host| run(host, leaves_store));
        self.note_command("reset", node, fault, true, "");
        self.forget_disabled_unit(node);
        self.expected.backups.pop();
        self.machines[node].files.remove(backup);
    }
}

/// The calls that the command line makes. An earlier run may have removed the record.
fn run(host: &SimHost<'_>, leaves_store: bool) -> Result<()> {
    let layout = Layout::default();
    let recorded = host.exists(&layout.record()).then(|| host.machine().settings());
    let inputs = Reset {
        manager: ServiceManager::Systemd,
        layout: &layout,
        cri_socket: "",
        bin_dir: Path::new(""),
        cgroup_root: Path::new(""),
        keep_data: false,
        store_dir: reset::store_dir(host, &layout, recorded.as_ref()),
    };
    let mut procedure = Resetting::new(&inputs, recorded.as_ref());
    procedure.leaves_store = leaves_store;
    let engine = Engine::lock(host, &layout, false)?;
    engine.run(&mut procedure).now_or_never().unwrap()
}

impl ResetHost for SimHost<'_> {
    fn print(&self, _: &str) {}

    fn print_error(&self, line: &str) {
        self.warn(line.to_owned());
    }

    fn has_neighbour(&self, _: &Layout) -> bool {
        false
    }

    fn has_opened_firewall(&self, _: &Layout) -> bool {
        self.world.borrow().firewalls.contains_key(&self.node)
    }

    fn moved_kubelet_directories(&self, _: &Layout, _: Option<&Settings>) -> Vec<PathBuf> {
        Vec::new()
    }

    fn precious_below(&self, dir: &Path, _: &Layout, _: Option<&Settings>) -> Vec<PathBuf> {
        let mut paths = self.machine().below(dir);
        paths.retain(|path| precious::is_named_like_backup(path));
        paths
    }

    async fn current_control_nodes(&self, _: &Settings) -> Option<ControlNodes> {
        let world = self.world.borrow();
        Some(world.stores[&world.api(self.node).ok()?].control_nodes.clone())
    }

    async fn take_turn(&self, _: &Settings) -> Result<Option<Turn>> {
        // Commands run one at a time.
        Ok(None)
    }

    fn remove_own_member(&self, store: &Store, settings: &Settings) -> Result<()> {
        self.remove_member(store, &settings.node)
    }

    async fn unregister_self(&self, settings: &Settings) -> Result<()> {
        self.set_listed(&settings.node.name, None)
    }

    fn stop_units(&self, _: &Reset<'_>, names: &[&str]) -> Result<()> {
        self.change_machine(|machine| {
            for name in names {
                machine.stop(name);
                machine.enabled.remove(*name);
            }
        })
    }

    fn uninstall_units(&self, reset: &Reset<'_>, names: &[&str]) -> Result<()> {
        self.stop_units(reset, names)?;
        self.change_machine(|machine| {
            for name in names {
                machine.files.remove(key(&unit_file(reset.layout, name)));
            }
        })
    }

    async fn remove_pods(&self, _: &Reset<'_>) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn remove_plugin_link(&self, _: &Layout) -> Result<()> {
        Ok(())
    }

    fn remove_registries(&self, _: &Reset<'_>) -> Result<()> {
        Ok(())
    }

    fn unmount_below(&self, _: &Path) -> Result<()> {
        Ok(())
    }

    fn remove_rules_of(&self, _: &Reset<'_>, _: &str) -> Result<()> {
        Ok(())
    }

    fn stop_pod_slice(&self) {}

    fn remove_cgroups(&self, _: &Reset<'_>, _: &[String]) -> Result<()> {
        Ok(())
    }

    fn close_firewall(&self, layout: &Layout) -> Result<()> {
        self.change(|world| {
            world.firewalls.remove(&self.node);
            for record in [Permission::path(layout), admitted_file(layout)] {
                world.machines[self.node].files.remove(key(&record));
            }
            Ok(())
        })
    }

    fn remove_dir_except(&self, dir: &Path, except: &[PathBuf]) -> Result<()> {
        self.change_machine(|machine| {
            machine.files.retain(|path, _| {
                !Path::new(path).starts_with(dir) || except.iter().any(|kept| key(kept) == path)
            });
        })
    }

    /// Only the manifests directory has an identity to lose.
    fn remove_if_empty(&self, dir: &Path) {
        if dir == Layout::default().cluster_manifests() && !self.exists(dir) {
            _ = self.change(|world| {
                let id = world.next_id();
                world.machines[self.node].manifests_id = id;
                Ok(())
            });
        }
    }

    fn remove_leftovers(&self, _: &Layout) -> Result<()> {
        Ok(())
    }

    fn keep_settings(&self, _: &Layout) -> Result<()> {
        bail!("--keep-data is not simulated")
    }

    fn forget_firewall_peers(&self, _: &Layout) -> Result<()> {
        Ok(())
    }
}
