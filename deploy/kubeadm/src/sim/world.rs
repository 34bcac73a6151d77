//! The state of a simulation, and what happens in it without a command: units start and members replicate.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, Result};

use super::invariants::Expected;
use super::machine::Machine;
use super::script::Script;
use super::setup::Backup;
use super::store::{Data, Member};

#[derive(Clone, Default)]
pub(super) struct World {
    pub machines: Vec<Machine>,
    /// The members of every store cluster that has existed, by ID.
    pub members: BTreeMap<u32, Member>,
    /// The committed data of each store cluster.
    pub stores: BTreeMap<u32, Rc<Data>>,
    /// The store cluster that the operator relies on.
    pub store_id: u32,
    pub has_external_etcd: bool,
    pub backup: Option<Rc<Backup>>,
    /// The name of the installed package. In `broken-UNIT`, that unit does not start.
    pub release: String,
    pub expected: Expected,
    pub holds: Vec<super::holds::Hold>,
    /// By machine.
    pub firewalls: BTreeMap<usize, super::firewall::Firewall>,
    pub violation: Option<String>,
    pub log: Vec<String>,
    /// How each command ended, to show what a run has covered.
    pub outcomes: Vec<String>,
    pub script: Script,
    pub last_id: u32,
}

impl World {
    pub fn next_id(&mut self) -> u32 {
        self.last_id += 1;
        self.last_id
    }

    pub fn violate(&mut self, what: String) {
        self.log.push(format!("VIOLATION: {what}"));
        self.violation.get_or_insert(what);
    }

    /// The machines that are not lost.
    pub fn nodes(&self) -> Vec<usize> {
        (0..self.machines.len())
            .filter(|node| !self.machines[*node].is_lost)
            .collect()
    }

    pub fn control_nodes(&self) -> Vec<usize> {
        self.nodes()
            .into_iter()
            .filter(|node| self.machines[*node].is_control)
            .collect()
    }

    pub fn settle(&mut self) {
        for node in 0..self.machines.len() {
            for unit in std::mem::take(&mut self.machines[node].starting) {
                if self.start(node, &unit).is_none() {
                    self.machines[node].starting.insert(unit);
                }
            }
        }
        self.replicate();
    }

    fn start(&mut self, node: usize, unit: &str) -> Option<()> {
        let service = self.machines[node].service(unit)?;
        self.check_access(node, unit, &service);
        let machine = &mut self.machines[node];
        for path in &service.chowned {
            if let Some(file) = machine.files.get_mut(path) {
                file.owner = service.user.as_str().into();
            }
        }
        let (release, _) = service.command.split(' ').next()?.rsplit_once('/')?;
        if !machine.files.contains_key(&format!("{release}/kubeadm")) || release.ends_with(unit) {
            return None;
        }
        if unit == "kube-store" {
            self.machines[node].member = Some(self.start_member(node, &service)?);
        }
        let pid = self.next_id();
        self.machines[node].running.insert(unit.to_owned(), pid);
        Some(())
    }

    /// The store cluster behind a node's API server, if that is ready.
    pub fn api(&self, node: usize) -> Result<u32> {
        let store = if self.has_external_etcd {
            Some(self.store_id)
        } else {
            self.quorum_of(node)
        };
        store
            .filter(|_| self.machines[node].running.contains_key("kube-apiserver"))
            .context("the API server is not ready")
    }

    pub fn any_api(&self) -> Result<u32> {
        (0..self.machines.len())
            .find_map(|node| self.api(node).ok())
            .context("no API server is ready")
    }

    pub fn commit(&mut self, store: u32, change: impl FnOnce(&mut Data)) {
        let data = Rc::make_mut(self.stores.entry(store).or_default());
        change(data);
        data.revision += 1;
        self.replicate();
    }
}
