//! The store as kubeadm sees it: members, quorum and each member's copy of the data. `store/sim` simulates Raft itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Secret;

use super::service::Service;
use super::world::World;
use crate::host::store_client::{self, Probe, Store};
use crate::model::cluster::ControlNodes;
use crate::model::layout::Layout;
use crate::model::store;

/// It holds the ID of the member whose data the machine has.
pub(super) const DATA_FILE: &str = "/var/lib/etcd/member/db";

#[derive(Clone, Default)]
pub(super) struct Data {
    pub revision: u64,
    /// Namespaces, each of which stands for its claims and volumes too.
    pub objects: BTreeSet<String>,
    /// The documents of `kubeadm-config` and `kubelet-config`.
    pub documents: Rc<BTreeMap<String, String>>,
    /// The kubeconfig in `cluster-info`.
    pub cluster_info: String,
    pub control_nodes: ControlNodes,
    /// The records of applied manifests.
    pub secrets: BTreeMap<String, Secret>,
    pub admins: super::withdrawals::Admins,
}

#[derive(Clone)]
pub(super) struct Member {
    pub store: u32,
    pub name: String,
    pub address: IpAddr,
    pub is_learner: bool,
    pub is_removed: bool,
    /// `None` until it has started.
    pub data: Option<Rc<Data>>,
}

impl World {
    pub fn add_member(&mut self, store: u32, node: usize, is_learner: bool) -> u32 {
        let (id, machine) = (self.next_id(), &self.machines[node]);
        let member = Member {
            store,
            name: machine.name.clone(),
            address: machine.address,
            is_learner,
            is_removed: false,
            data: None,
        };
        self.members.insert(id, member);
        id
    }

    /// Creates a store cluster whose only member is on this node, and returns its ID.
    pub fn found_store(&mut self, node: usize, data: Rc<Data>) -> u32 {
        let store = self.next_id();
        self.stores.insert(store, data);
        let id = self.add_member(store, node, false);
        self.write_data(node, id);
        store
    }

    pub fn write_data(&mut self, node: usize, id: u32) {
        let (machine, member) = (&mut self.machines[node], self.members.get_mut(&id).unwrap());
        member.data = Some(self.stores[&member.store].clone());
        machine.write(Path::new(DATA_FILE), &id.to_string(), 0o600);
        machine.write(
            &store::id_file(&Layout::default()),
            &member.store.to_string(),
            0o644,
        );
    }

    pub fn member_on_disk(&self, node: usize) -> Option<u32> {
        self.machines[node].read(Path::new(DATA_FILE))?.parse().ok()
    }

    pub fn start_member(&mut self, node: usize, service: &Service) -> Option<u32> {
        let machine = &self.machines[node];
        if service.flag("--listen-peer-urls=")? != store::peer_url(machine.address) {
            return None;
        }
        if self.member_on_disk(node).is_none() && machine.read(&store::id_file(&Layout::default())).is_none()
        {
            if service.flag("--initial-cluster-state=") == Some("existing") {
                let is_new = |member: &Member| member.address == machine.address && member.data.is_none();
                let (id, _) = self
                    .members_of(self.store_id)
                    .find(|(_, member)| is_new(member))?;
                self.write_data(node, id);
            } else {
                self.violate(format!("{} founds a second, empty store", machine.name));
            }
        }
        self.member_on_disk(node)
            .filter(|id| !self.members[id].is_removed)
    }

    pub fn members_of(&self, store: u32) -> impl Iterator<Item = (u32, &Member)> {
        let all = self.members.iter().map(|(id, member)| (*id, member));
        all.filter(move |(_, member)| member.store == store && !member.is_removed)
    }

    /// Whether a member runs where its peers look for it.
    pub fn is_connected(&self, id: u32) -> bool {
        let member = &self.members[&id];
        self.machines.iter().any(|machine| {
            machine.member == Some(id)
                && (machine.address == member.address || self.members_of(member.store).count() == 1)
        })
    }

    /// The number of connected voters, and of all.
    pub fn voters(&self, store: u32) -> (usize, usize) {
        let voters = self.members_of(store).filter(|(_, member)| !member.is_learner);
        voters.fold((0, 0), |(up, all), (id, _)| {
            (up + usize::from(self.is_connected(id)), all + 1)
        })
    }

    /// The store cluster of a node's member, if that member has a leader.
    pub fn quorum_of(&self, node: usize) -> Option<u32> {
        let member = &self.members[&self.machines[node].member.filter(|id| self.is_connected(*id))?];
        let (up, all) = self.voters(member.store);
        (2 * up > all && !member.is_removed).then_some(member.store)
    }

    pub fn replicate(&mut self) {
        for node in 0..self.machines.len() {
            if let (Some(store), Some(id)) = (self.quorum_of(node), self.machines[node].member) {
                self.members.get_mut(&id).unwrap().data = Some(self.stores[&store].clone());
            }
        }
    }

    fn node_at(&self, caller: usize, endpoint: &str) -> Option<usize> {
        let is_there = |node: &usize| store::client_url(self.machines[*node].address) == endpoint;
        if endpoint.contains("127.0.0.1") {
            Some(caller)
        } else {
            self.nodes().into_iter().find(is_there)
        }
    }

    /// The store cluster that answers a request which needs quorum.
    pub fn reach(&self, caller: usize, store: &Store) -> Result<u32> {
        let answer = |endpoint: &String| self.quorum_of(self.node_at(caller, endpoint)?);
        store
            .endpoints
            .iter()
            .find_map(answer)
            .context("no member has a leader")
    }

    pub fn probe(&self, caller: usize, endpoint: &str) -> Probe {
        let mut probe = Probe {
            endpoint: endpoint.to_owned(),
            ..Probe::default()
        };
        if let Some(node) = self.node_at(caller, endpoint)
            && let Some(id) = self.machines[node].member
        {
            let member = &self.members[&id];
            probe.cluster_id = member.store.to_string();
            probe.leader = u8::from(self.quorum_of(node).is_some()).to_string();
            probe.is_learner = member.is_learner;
            probe.raft_index = member.data.as_ref().map_or(0, |data| data.revision);
        }
        probe
    }

    pub fn member_named(&self, store: u32, name: &str) -> Option<u32> {
        self.members_of(store)
            .find_map(|(id, member)| (member.name == name).then_some(id))
    }

    pub fn describe_member(&self, id: u32) -> store_client::Member {
        let member = &self.members[&id];
        store_client::Member {
            id: id.to_string(),
            name: member.name.clone(),
            peer_urls: vec![store::peer_url(member.address)],
            client_urls: vec![store::client_url(member.address)],
            is_learner: member.is_learner,
        }
    }
}
