//! The effects that only a reset needs, and their implementation on the real machine.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use super::{Reset, kept, mounts, neighbours};
use crate::engine::Host;
use crate::host::store_client::Store;
use crate::host::{plugin_link, precious, registries, scratch, services};
use crate::model::cluster::ControlNodes;
use crate::model::firewall::peers;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::machine::Machine;
use crate::operations::rollout::turn::{self, Turn};
use crate::operations::{api, cluster, firewall};

/// How long the API server may take to list the control nodes.
const LIST_LIMIT: Duration = Duration::from_secs(5);

pub(crate) trait ResetHost: Host {
    /// Prints a line without a prefix.
    fn print(&self, line: &str);
    fn print_error(&self, line: &str);

    // Observations.
    /// Whether another node runs in this network namespace.
    fn has_neighbour(&self, layout: &Layout) -> bool;
    fn has_opened_firewall(&self, layout: &Layout) -> bool;
    /// The kubelet's directories outside its standard root directory.
    fn moved_kubelet_directories(&self, layout: &Layout, settings: Option<&Settings>) -> Vec<PathBuf>;
    /// What must survive the deletion of a directory.
    fn precious_below(&self, dir: &Path, layout: &Layout, settings: Option<&Settings>) -> Vec<PathBuf>;

    // The cluster.
    /// `None` if the API server does not answer at once.
    async fn current_control_nodes(&self, settings: &Settings) -> Option<ControlNodes>;
    async fn take_turn(&self, settings: &Settings) -> Result<Option<Turn>>;
    /// Does nothing if this node's member is gone, or is the last voter.
    fn remove_own_member(&self, store: &Store, settings: &Settings) -> Result<()>;
    /// Takes this node off the list of control nodes, through another one.
    async fn unregister_self(&self, settings: &Settings) -> Result<()>;

    // Units and pods.
    fn stop_units(&self, reset: &Reset<'_>, names: &[&str]) -> Result<()>;
    /// Stops units and removes their files.
    fn uninstall_units(&self, reset: &Reset<'_>, names: &[&str]) -> Result<()>;
    /// Returns their UIDs.
    async fn remove_pods(&self, reset: &Reset<'_>) -> Result<Vec<String>>;
    fn remove_plugin_link(&self, layout: &Layout) -> Result<()>;
    fn remove_registries(&self, reset: &Reset<'_>) -> Result<()>;

    // The kernel's state.
    fn unmount_below(&self, dir: &Path) -> Result<()>;
    /// Removes the rules and routes of a unit.
    fn remove_rules_of(&self, reset: &Reset<'_>, unit: &str) -> Result<()>;
    fn stop_pod_slice(&self);
    fn remove_cgroups(&self, reset: &Reset<'_>, pods: &[String]) -> Result<()>;
    fn close_firewall(&self, layout: &Layout) -> Result<()>;

    // Files.
    /// Never descends into a mounted file system.
    fn remove_dir_except(&self, dir: &Path, except: &[PathBuf]) -> Result<()>;
    fn remove_if_empty(&self, dir: &Path);
    /// Removes the links to the pods' logs, and abandoned scratch directories.
    fn remove_leftovers(&self, layout: &Layout) -> Result<()>;
    /// Keeps a control node's record for the next `init`.
    fn keep_settings(&self, layout: &Layout) -> Result<()>;
    fn forget_firewall_peers(&self, layout: &Layout) -> Result<()>;
}

impl ResetHost for Machine {
    fn print(&self, line: &str) {
        println!("{line}");
    }

    fn print_error(&self, line: &str) {
        eprintln!("{line}");
    }

    fn has_neighbour(&self, layout: &Layout) -> bool {
        neighbours::share_network(layout)
    }

    fn has_opened_firewall(&self, layout: &Layout) -> bool {
        firewall::is_managed(layout)
    }

    fn moved_kubelet_directories(&self, layout: &Layout, settings: Option<&Settings>) -> Vec<PathBuf> {
        super::moved_kubelet_directories(layout, settings)
    }

    fn precious_below(&self, dir: &Path, layout: &Layout, settings: Option<&Settings>) -> Vec<PathBuf> {
        precious::below(dir, layout, settings)
    }

    async fn current_control_nodes(&self, settings: &Settings) -> Option<ControlNodes> {
        let listed = async { cluster::all_control_nodes(&api::admin(settings).await?, settings).await };
        tokio::time::timeout(LIST_LIMIT, listed).await.ok()?.ok()
    }

    async fn take_turn(&self, settings: &Settings) -> Result<Option<Turn>> {
        turn::take(settings).await
    }

    fn remove_own_member(&self, store: &Store, settings: &Settings) -> Result<()> {
        store.remove(settings.node.address)
    }

    async fn unregister_self(&self, settings: &Settings) -> Result<()> {
        cluster::unregister(&api::admin_of_other_node(settings).await?, &settings.node.name).await
    }

    fn stop_units(&self, reset: &Reset<'_>, names: &[&str]) -> Result<()> {
        services::stop(reset.manager, reset.layout, names)
    }

    fn uninstall_units(&self, reset: &Reset<'_>, names: &[&str]) -> Result<()> {
        services::remove(reset.manager, reset.layout, names)
    }

    async fn remove_pods(&self, reset: &Reset<'_>) -> Result<Vec<String>> {
        super::remove_pods(reset).await
    }

    fn remove_plugin_link(&self, layout: &Layout) -> Result<()> {
        Ok(plugin_link::remove(layout)?)
    }

    fn remove_registries(&self, reset: &Reset<'_>) -> Result<()> {
        registries::remove(reset.manager, reset.layout, reset.cri_socket)
    }

    fn unmount_below(&self, dir: &Path) -> Result<()> {
        mounts::unmount_below(dir)
    }

    fn remove_rules_of(&self, reset: &Reset<'_>, unit: &str) -> Result<()> {
        super::clean_up_after(unit, reset.bin_dir, reset.layout)
    }

    fn stop_pod_slice(&self) {
        // Fails if the kubelet did not use the systemd cgroup driver.
        _ = services::systemctl(&["stop", "kubepods.slice"]);
    }

    fn remove_cgroups(&self, reset: &Reset<'_>, pods: &[String]) -> Result<()> {
        super::remove_cgroups(reset.cgroup_root, pods)
    }

    fn close_firewall(&self, layout: &Layout) -> Result<()> {
        firewall::close(layout, false)
    }

    fn remove_dir_except(&self, dir: &Path, except: &[PathBuf]) -> Result<()> {
        mounts::remove_dir_except(dir, except)
    }

    fn remove_if_empty(&self, dir: &Path) {
        super::remove_if_empty(dir);
    }

    fn remove_leftovers(&self, layout: &Layout) -> Result<()> {
        super::remove_container_logs(&layout.pod_logs())?;
        scratch::remove_abandoned(&layout.store())
    }

    fn keep_settings(&self, layout: &Layout) -> Result<()> {
        kept::save(layout)
    }

    fn forget_firewall_peers(&self, layout: &Layout) -> Result<()> {
        peers::forget(layout)
    }
}
