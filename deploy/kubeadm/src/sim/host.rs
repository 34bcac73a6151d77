//! The engine's host on a simulated machine. Every change can be hit by a fault, and is followed by the checks.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::machine::{Machine, key};
use super::world::World;
use crate::engine::{Host, UnitAction, journal};
use crate::host::services::unit_file;
use crate::host::store_client::{Added, Member, Probe, Store};
use crate::model::hardening;
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::settings::{Node, Settings};
use crate::render::units::Unit;

/// What happens to a command after this number of changes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    None,
    /// Nothing that the command does from then on has an effect.
    Kill(u32),
    PowerCut(u32),
    /// One change fails.
    Error(u32),
    DiskFull(u32),
}

impl Fault {
    pub const KINDS: [fn(u32) -> Self; 4] = [Self::Kill, Self::PowerCut, Self::Error, Self::DiskFull];

    pub fn has_killed(self, changes: u32) -> bool {
        matches!(self, Self::Kill(at) | Self::PowerCut(at) if changes > at)
    }
}

pub(super) struct SimHost<'a> {
    pub world: RefCell<&'a mut World>,
    pub node: usize,
    pub changes: Cell<u32>,
    fault: Fault,
}

impl<'a> SimHost<'a> {
    pub fn new(world: &'a mut World, node: usize, fault: Fault) -> Self {
        Self {
            world: RefCell::new(world),
            node,
            changes: Cell::new(0),
            fault,
        }
    }

    pub fn machine(&self) -> Ref<'_, Machine> {
        Ref::map(self.world.borrow(), |world| &world.machines[self.node])
    }

    fn count_change(&self) -> Result<()> {
        let done = self.changes.replace(self.changes.get() + 1);
        if Fault::KINDS.iter().any(|kind| kind(done) == self.fault) {
            let journals = journal::paths(self, &Layout::default());
            let position = journals.iter().find_map(|path| journal::position(self, path));
            self.world.borrow_mut().script.struck_at = Some(position.unwrap_or_default());
        }
        ensure!(!self.fault.has_killed(done + 1), "killed");
        ensure!(self.fault != Fault::Error(done), "input/output error");
        Ok(())
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut World) -> Result<T>) -> Result<T> {
        self.count_change()?;
        let mut world = self.world.borrow_mut();
        let voters = world.voters(world.store_id);
        let result = change(&mut world);
        world.settle();
        world.check_quorum(voters);
        world.check_data();
        result
    }

    pub fn change_machine(&self, change: impl FnOnce(&mut Machine)) -> Result<()> {
        self.change(|world| {
            change(&mut world.machines[self.node]);
            Ok(())
        })
    }

    pub fn write(&self, path: &Path, text: &str, mode: u32) -> Result<()> {
        self.count_change()?;
        ensure!(
            !matches!(self.fault, Fault::DiskFull(at) if self.changes.get() > at),
            "no space left on device"
        );
        self.world.borrow_mut().machines[self.node].write(path, text, mode);
        Ok(())
    }
}

impl Host for SimHost<'_> {
    /// Commands run one at a time.
    type Lock = ();

    fn lock(&self, _: &Layout) -> Result<Self::Lock> {
        Ok(())
    }

    fn say(&self, prefix: &str, line: String) {
        if !self.fault.has_killed(self.changes.get()) && !line.starts_with("  - ") {
            self.world.borrow_mut().log.push(format!("    [{prefix}] {line}"));
        }
    }

    fn warn(&self, line: String) {
        self.say("warning", line);
    }

    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::from_second(self.world.borrow_mut().next_id().into()).unwrap()
    }

    fn has_address(&self, address: IpAddr) -> bool {
        self.machine().address == address
    }

    async fn retry<T>(&self, _: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        // The world is settled after every change, so waiting would change nothing.
        attempt().await
    }

    fn exists(&self, path: &Path) -> bool {
        self.machine().read(path).is_some() || !self.machine().below(path).is_empty()
    }

    fn entries(&self, dir: &Path) -> Vec<PathBuf> {
        let mut paths = self.machine().below(dir);
        paths.retain(|path| path.parent() == Some(dir));
        paths
    }

    fn read(&self, path: &Path) -> Result<String> {
        Ok(self.machine().read(path).context("no such file")?.to_owned())
    }

    fn write_secret(&self, path: &Path, text: &str) -> Result<()> {
        self.write(path, text, 0o600)
    }

    fn write_config(&self, settings: &Settings, path: &Path, text: &str) -> Result<()> {
        self.write(
            path,
            text,
            if hardening::is_enabled(settings) {
                0o600
            } else {
                0o644
            },
        )
    }

    fn create_dirs(&self, _: &Path) -> Result<()> {
        self.count_change()
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.change_machine(|machine| {
            for path in machine.below(from).into_iter().chain([from.to_owned()]) {
                if let Some(file) = machine.files.remove(key(&path)) {
                    machine
                        .files
                        .insert(key(&path).replacen(key(from), key(to), 1), file);
                }
            }
        })
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.change_machine(|machine| _ = machine.files.remove(key(path)))
    }

    fn save_settings(&self, settings: &Settings) -> Result<()> {
        self.write_secret(&settings.layout.record(), &serde_json::to_string(settings)?)?;
        self.world.borrow_mut().check_settings(&settings.cluster);
        Ok(())
    }

    fn other_control_nodes(&self, settings: &Settings) -> Vec<SocketAddr> {
        let Ok(text) = self.read(&settings.layout.api_servers()) else {
            return Vec::new();
        };
        let servers: Servers = serde_json::from_str(&text).unwrap();
        servers
            .control_nodes
            .into_iter()
            .filter(|other| other.ip() != settings.node.address)
            .collect()
    }

    fn save_servers(&self, layout: &Layout, servers: &Servers) -> Result<()> {
        self.write(&layout.api_servers(), &serde_json::to_string(servers)?, 0o644)
    }

    fn set_server(&self, kubeconfig: &Path, url: &str) -> Result<()> {
        if self.read(kubeconfig)? == url {
            Ok(())
        } else {
            self.write_secret(kubeconfig, url)
        }
    }

    fn running(&self, _: &Settings) -> Result<BTreeMap<String, u32>> {
        Ok(self.machine().running.clone())
    }

    fn installed<'a>(&self, layout: &Layout, names: &[&'a str]) -> Vec<&'a str> {
        names
            .iter()
            .copied()
            .filter(|name| !self.is_lost(layout, name))
            .collect()
    }

    fn is_lost(&self, layout: &Layout, name: &str) -> bool {
        self.machine().read(&unit_file(layout, name)).is_none()
    }

    fn prepare_units(&self, _: &Settings, _: &[Unit]) -> Result<()> {
        self.count_change()
    }

    fn control(&self, _: &Settings, action: UnitAction, names: &[&str]) -> Result<()> {
        self.change_machine(|machine| {
            for name in names {
                if action != UnitAction::Stop && machine.is_held(name) {
                    continue;
                }
                if action != UnitAction::Enable {
                    machine.stop(name);
                }
                if action == UnitAction::Stop {
                    machine.enabled.remove(*name);
                } else {
                    machine.enabled.insert((*name).to_owned());
                }
                if matches!(action, UnitAction::Start | UnitAction::Restart) {
                    machine.starting.insert((*name).to_owned());
                }
            }
        })
    }

    async fn wait_for_api(&self, settings: &Settings) -> Result<()> {
        ensure!(self.has_address(settings.node.address), "no route to host");
        self.world.borrow().api(self.node).map(drop)
    }

    fn probe(&self, store: &Store) -> Result<Vec<Probe>> {
        let world = self.world.borrow();
        Ok(store
            .endpoints
            .iter()
            .map(|endpoint| world.probe(self.node, endpoint))
            .collect())
    }

    fn members(&self, store: &Store) -> Result<Vec<Member>> {
        let world = self.world.borrow();
        Ok(world
            .members_of(world.reach(self.node, store)?)
            .map(|(id, _)| world.describe_member(id))
            .collect())
    }

    fn add_learner(&self, store: &Store, node: &Node) -> Result<Added> {
        self.change(|world| {
            let store = world.reach(self.node, store)?;
            let id = world
                .member_named(store, &node.name)
                .unwrap_or_else(|| world.add_member(store, self.node, true));
            Ok(Added {
                member: world.describe_member(id),
                initial_cluster: "peers".to_owned(),
            })
        })
    }

    fn promote(&self, store: &Store, id: &str) -> Result<()> {
        self.change(|world| {
            world.reach(self.node, store)?;
            let id = id.parse()?;
            ensure!(world.is_connected(id), "the learner is not in sync");
            world.members.get_mut(&id).unwrap().is_learner = false;
            Ok(())
        })
    }

    fn move_member(&self, store: &Store, node: &Node) -> Result<()> {
        self.change(|world| {
            let id = world
                .member_named(world.reach(self.node, store)?, &node.name)
                .context("the node has no member")?;
            world.members.get_mut(&id).unwrap().address = node.address;
            Ok(())
        })
    }

    fn remove_member(&self, store: &Store, node: &Node) -> Result<()> {
        self.change(|world| {
            if let Some(id) = world.member_named(world.reach(self.node, store)?, &node.name) {
                world.members.get_mut(&id).unwrap().is_removed = true;
            }
            Ok(())
        })
    }
}
