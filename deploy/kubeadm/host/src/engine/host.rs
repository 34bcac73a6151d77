//! What procedures do to a machine, so that they run unchanged on a simulated one.
//!
//! Effects that only one procedure needs are in a trait of its own, which extends this one.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use crate::certificates::kubeconfig;
use crate::host::store_client::{Added, Member, Probe, Store};
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::settings::{Node, Settings};
use crate::render::units::Unit;

#[derive(Clone, Copy, PartialEq)]
pub enum UnitAction {
    Enable,
    /// Also enables.
    Start,
    Restart,
    /// Also disables.
    Stop,
}

/// Every change is durable when its method returns.
pub trait Host {
    type Lock;

    fn lock(&self, layout: &Layout) -> Result<Self::Lock>;
    fn say(&self, prefix: &str, line: String);
    fn warn(&self, line: String);
    fn now(&self) -> jiff::Timestamp;
    fn has_address(&self, address: IpAddr) -> bool;
    async fn retry<T>(&self, limit: Duration, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T>;

    // Files.
    fn exists(&self, path: &Path) -> bool;
    fn entries(&self, dir: &Path) -> Vec<PathBuf>;
    fn read(&self, path: &Path) -> Result<String>;
    fn write_secret(&self, path: &Path, text: &str) -> Result<()>;
    /// Writes a unit file or a component's configuration.
    fn write_config(&self, settings: &Settings, path: &Path, text: &str) -> Result<()>;
    fn create_dirs(&self, dir: &Path) -> Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    /// Removes a file if it exists.
    fn remove(&self, path: &Path) -> Result<()>;

    // The node's records.
    fn save_settings(&self, settings: &Settings) -> Result<()>;
    fn other_control_nodes(&self, settings: &Settings) -> Vec<SocketAddr>;
    fn save_servers(&self, layout: &Layout, servers: &Servers) -> Result<()>;
    fn set_server(&self, kubeconfig: &Path, url: &str) -> Result<()>;

    // Units.
    /// The process ID of each running unit.
    fn running(&self, settings: &Settings) -> Result<BTreeMap<String, u32>>;
    /// Those of the named units that kubeadm has installed.
    fn installed<'a>(&self, layout: &Layout, names: &[&'a str]) -> Vec<&'a str>;
    /// Whether a unit's file is missing or damaged.
    fn is_lost(&self, layout: &Layout, name: &str) -> bool;
    /// Creates the units' users and directories.
    fn prepare_units(&self, settings: &Settings, units: &[Unit]) -> Result<()>;
    fn control(&self, settings: &Settings, action: UnitAction, names: &[&str]) -> Result<()>;
    /// Waits until this node's API server is ready.
    async fn wait_for_api(&self, settings: &Settings) -> Result<()>;

    // The store.
    fn probe(&self, store: &Store) -> Result<Vec<Probe>>;
    fn members(&self, store: &Store) -> Result<Vec<Member>>;
    /// Returns the existing member if the node has one.
    fn add_learner(&self, store: &Store, node: &Node) -> Result<Added>;
    fn promote(&self, store: &Store, id: &str) -> Result<()>;
    fn move_member(&self, store: &Store, node: &Node) -> Result<()>;
    fn remove_member(&self, store: &Store, node: &Node) -> Result<()>;

    /// Points the existing kubeconfigs at the servers that the settings call for.
    fn retarget_kubeconfigs(&self, settings: &Settings) -> Result<()> {
        for identity in kubeconfig::identities(settings) {
            let path = settings.layout.conf(identity.file);
            if self.exists(&path) {
                self.set_server(&path, &kubeconfig::server_for(settings, identity.file))?;
            }
        }
        Ok(())
    }
}
