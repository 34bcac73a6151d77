//! Runs the plans of the agent's duties on each simulated node. Each pass is that of a newly started agent.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

use kube::runtime::watcher::Event;
use serde_json::json;

use super::world::World;
use crate::daemons::agent::control_nodes;
use crate::daemons::agent::duty::Cause;
use crate::daemons::agent::owned::{Inventory, Step, copies_file};
use crate::model::layout::Layout;
use crate::operations::owned::{Collection, collections};
use crate::render::{objects, units};

const CONFIG_MAPS: &str = "ConfigMap.kube-system";
static OWNED: LazyLock<BTreeMap<String, Collection>> =
    LazyLock::new(|| collections(&crate::testing::sample()).unwrap());

impl World {
    /// The nodes whose agent runs.
    pub fn agents(&self) -> Vec<usize> {
        let mut nodes = self.nodes();
        nodes.retain(|node| {
            let machine = &self.machines[*node];
            machine.running.contains_key(units::AGENT) && machine.read(&Layout::default().record()).is_some()
        });
        nodes
    }

    /// Each agent follows the list of control nodes, and that of the first control node its manifests.
    pub fn run_agents(&mut self) {
        let Ok(store) = self.any_api() else { return };
        let path = Layout::default().api_servers();
        for node in self.agents() {
            self.finish_upload_undo(node);
            let (machine, listed) = (&mut self.machines[node], &self.stores[&store].control_nodes);
            let recorded = machine.read(&path).unwrap_or_default();
            if let Some(text) = control_nodes::plan(&machine.settings(), listed, recorded, Cause::NewVersion)
            {
                machine.write(&path, &text, 0o644);
            }
        }
        self.apply_manifests(self.control_nodes()[0]);
    }

    /// Each control node copies the stored settings, and restores a lost document from its copy. Histories call this
    /// seldom, so that commands meet the gap.
    pub fn keep_documents(&mut self) {
        for node in self.agents() {
            if let Ok(store) = self.api(node) {
                self.keep_documents_on(node, store);
            }
        }
    }

    fn keep_documents_on(&mut self, node: usize, store: u32) {
        let path = copies_file(&Layout::default(), CONFIG_MAPS);
        let copies = serde_json::from_str(self.machines[node].read(&path).unwrap_or("{}")).unwrap();
        let mut inventory = Inventory::new(&OWNED[CONFIG_MAPS], copies);
        let documents = self.stores[&store].documents.iter();
        let (kubelet, kubeadm): (BTreeMap<_, _>, _) = documents.partition(|(name, _)| *name == "kubelet");
        let listed = [("kubeadm-config", kubeadm), ("kubelet-config", kubelet)].map(|(name, data)| {
            Event::InitApply(serde_json::from_value(objects::config_map(name, &json!(data))).unwrap())
        });
        for event in [Event::Init].into_iter().chain(listed).chain([Event::InitDone]) {
            for step in inventory.plan(event) {
                match step {
                    Step::RestoreDocuments { patch, .. } => {
                        self.commit(store, |data| data.apply_config_map(&patch));
                        self.outcomes.push("document: restored".to_owned());
                    }
                    Step::Settle { .. } => {
                        self.machines[node].write(&path, &json!(inventory.copies).to_string(), 0o600);
                    }
                }
            }
        }
    }

    /// The operator deletes a document of the stored settings by mistake.
    pub fn delete_document(&mut self, name: &str) {
        self.keep_documents();
        if let Ok(store) = self.any_api() {
            self.commit(store, |data| _ = Rc::make_mut(&mut data.documents).remove(name));
            self.script.push(format_args!("delete_document {name}"));
        }
    }
}
