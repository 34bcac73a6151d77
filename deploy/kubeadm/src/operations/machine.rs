//! The real machine behind the engine's [`Host`].

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use crate::certificates::kubeconfig;
use crate::engine::{Host, UnitAction};
use crate::host::store_client::{Added, Member, Probe, Store};
use crate::host::{hardening, services};
use crate::io::{files, output};
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Node, Settings};
use crate::operations::api;
use crate::render::units::Unit;

pub(crate) struct Machine;

impl Host for Machine {
    type Lock = std::fs::File;

    fn lock(&self, layout: &Layout) -> Result<Self::Lock> {
        layout.lock()
    }

    fn say(&self, prefix: &str, line: String) {
        output::say(prefix, line);
    }

    fn warn(&self, line: String) {
        output::warn(line);
    }

    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::now()
    }

    fn has_address(&self, address: IpAddr) -> bool {
        crate::model::settings::is_assigned(address)
    }

    async fn retry<T>(&self, limit: Duration, attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        api::retry(limit, attempt).await
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn entries(&self, dir: &Path) -> Vec<PathBuf> {
        files::entries(dir)
    }

    fn read(&self, path: &Path) -> Result<String> {
        files::read(path)
    }

    fn write_secret(&self, path: &Path, text: &str) -> Result<()> {
        files::write_secret(path, text)
    }

    fn write_config(&self, settings: &Settings, path: &Path, text: &str) -> Result<()> {
        hardening::write_config(settings, path, text)
    }

    fn create_dirs(&self, dir: &Path) -> Result<()> {
        files::create_dirs(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        files::rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        files::remove_file(path)
    }

    fn save_settings(&self, settings: &Settings) -> Result<()> {
        settings.save()
    }

    fn other_control_nodes(&self, settings: &Settings) -> Vec<SocketAddr> {
        Servers::other_control_nodes(settings)
    }

    fn save_servers(&self, layout: &Layout, servers: &Servers) -> Result<()> {
        servers.write(layout)
    }

    fn set_server(&self, kubeconfig: &Path, url: &str) -> Result<()> {
        kubeconfig::update(kubeconfig, "cluster", &serde_json::json!({"server": url}))
    }

    fn running(&self, settings: &Settings) -> Result<BTreeMap<String, u32>> {
        services::running(settings.manager, &settings.layout)
    }

    fn installed<'a>(&self, layout: &Layout, names: &[&'a str]) -> Vec<&'a str> {
        services::present(layout, names)
    }

    fn is_lost(&self, layout: &Layout, name: &str) -> bool {
        services::is_lost(layout, name)
    }

    fn prepare_units(&self, settings: &Settings, units: &[Unit]) -> Result<()> {
        services::prepare(settings.manager, units)
    }

    fn control(&self, settings: &Settings, action: UnitAction, names: &[&str]) -> Result<()> {
        let (manager, layout) = (settings.manager, &settings.layout);
        match action {
            UnitAction::Enable if manager != ServiceManager::Systemd || names.is_empty() => Ok(()),
            UnitAction::Enable => services::enable(layout, names),
            UnitAction::Start => services::start(manager, layout, names),
            UnitAction::Restart => services::restart(manager, layout, names),
            UnitAction::Stop => services::stop(manager, layout, names),
        }
    }

    async fn wait_for_api(&self, settings: &Settings) -> Result<()> {
        api::wait_ready(settings).await
    }

    fn probe(&self, store: &Store) -> Result<Vec<Probe>> {
        store.probe()
    }

    fn members(&self, store: &Store) -> Result<Vec<Member>> {
        store.members()
    }

    fn add_learner(&self, store: &Store, node: &Node) -> Result<Added> {
        store.add_learner(&node.name, node.address)
    }

    fn promote(&self, store: &Store, id: &str) -> Result<()> {
        store.promote(id)
    }

    fn move_member(&self, store: &Store, node: &Node) -> Result<()> {
        store.move_member(&node.name, node.address)
    }

    fn remove_member(&self, store: &Store, node: &Node) -> Result<()> {
        store.remove_node(&node.name, node.address)
    }
}
