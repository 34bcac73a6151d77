//! Records which CPUs, memory nodes and devices each pod was given at admission.
//!
//! A pod's record is in its directory before its worker starts, and goes with that directory.

pub(crate) mod state_files;

use crate::resources::activity::ACTIVITY;
use crate::resources::cpus::Cpus;
use crate::resources::devices::plugins::DevicePlugins;
use crate::resources::volumes::{create_pod_directories, pod_dir};
use crate::rules::admission::Refusal;
use crate::rules::placement::memory::Block;
use crate::rules::placement::{self, Machine, Placement, Record, Used};
use crate::rules::{cpu_policy, pod};
use crate::settings::numa::{Alignment, Numa};
use crate::system::checkpoint;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

pub(crate) const FILE: &str = "placement.json";

/// The blocks of one container; none unless its memory is pinned.
pub(crate) fn memory_of(root: &Path, pod_uid: &str, container: &str) -> io::Result<Vec<Block>> {
    let mut record: Record = checkpoint::read(&pod_dir(root, pod_uid).join(FILE))?;
    Ok(record.memory.remove(container).unwrap_or_default())
}

/// The topology manager and the memory manager. Its methods block, and are called under the pod table's lock.
///
/// They take `is_live`, which tells by uid whether a pod still counts. The scheduler reuses the others' resources.
pub(crate) struct Placements {
    pub root: PathBuf,
    pub numa: Numa,
    cpus: Option<Arc<Cpus>>,
    devices: Arc<DevicePlugins>,
    /// By pod uid.
    records: Mutex<BTreeMap<String, Record>>,
    /// The last content of each state file.
    published: Mutex<BTreeMap<&'static str, Value>>,
}

impl Placements {
    pub(crate) fn new(
        root: PathBuf,
        numa: Numa,
        cpus: Option<Arc<Cpus>>,
        devices: Arc<DevicePlugins>,
    ) -> Self {
        Self {
            root,
            numa,
            cpus,
            devices,
            records: Mutex::default(),
            published: Mutex::default(),
        }
    }

    /// Reads the records, and drops the parts that the settings or the machine no longer support.
    pub(crate) fn restore(&self) -> io::Result<()> {
        let mut inherited = BTreeMap::new();
        if self.numa.memory.is_some() {
            inherited = state_files::read_memory(&self.root).unwrap_or_else(|error| {
                tracing::warn!(%error, "ignoring {}", state_files::MEMORY_FILE);
                BTreeMap::new()
            });
        }
        let nodes = self.numa.memory.as_ref().map(|_| self.numa.layout.all_nodes());
        for (uid, stored) in checkpoint::read_all_pods::<Record>(&self.root, FILE)? {
            let mut record = stored.clone();
            if record.memory.is_empty() {
                record.memory = inherited.remove(&uid).unwrap_or_default();
            }
            let mut blocks = record.memory.values().flatten();
            if blocks.any(|block| nodes.is_none_or(|nodes| !block.nodes.is_subset(nodes))) {
                tracing::warn!(
                    uid,
                    "a pod's memory is no longer pinned once its containers restart"
                );
                record.memory.clear();
            }
            record.devices.retain(|_| self.numa.alignment != Alignment::None);
            if record != stored {
                checkpoint::write(&pod_dir(&self.root, &uid).join(FILE), &record)?;
            }
            if record != Record::default() {
                self.records.lock().insert(uid, record);
            }
        }
        Ok(())
    }

    fn is_enabled(&self) -> bool {
        self.cpus.is_some() || self.numa.memory.is_some() || self.numa.alignment != Alignment::None
    }

    /// Decides without recording anything. A pod that was placed before a restart needs nothing new.
    pub(crate) fn plan(&self, pod: &Pod, is_live: &dyn Fn(&str) -> bool) -> Result<Placement, Refusal> {
        let (uid, started) = (pod::uid(pod), Instant::now());
        let cpus = self.cpus.iter().flat_map(|cpus| cpus.assignments());
        let cpus: BTreeMap<_, _> = cpus.collect();
        if !self.is_enabled() || cpus.contains_key(uid) || self.records.lock().contains_key(uid) {
            return Ok(Placement::default());
        }
        let mut used = Used::default();
        let live_cpus = cpus.iter().filter(|(uid, _)| is_live(uid));
        used.cpus
            .extend(live_cpus.flat_map(|(_, assignment)| assignment.values().flatten()));
        for (_, record) in self.records.lock().iter().filter(|(uid, _)| is_live(uid)) {
            used.memory.extend(record.memory.values().flatten().cloned());
        }
        let devices = self.devices.inventory();
        if !devices.is_empty() && self.numa.alignment != Alignment::None {
            used.devices = self
                .devices
                .taken(is_live)
                .map_err(|error| placement::unexpected(&error))?;
        }
        let machine = Machine {
            numa: &self.numa,
            cpus: self.cpus.as_ref().map(|cpus| &cpus.policy),
            devices: &devices,
        };
        let placed = placement::place(pod, &machine, &used);
        self.count(pod, placed.as_ref().err(), started);
        Ok(placed?)
    }

    fn count(&self, pod: &Pod, error: Option<&placement::Error>, started: Instant) {
        use placement::Error;
        ACTIVITY.alignments.inc();
        ACTIVITY.alignment_errors.inc_by(error.is_some().into());
        ACTIVITY
            .alignment_ms
            .observe(started.elapsed().as_secs_f64() * 1e3);
        ACTIVITY
            .pinning_requests
            .inc_by((self.cpus.is_some() && cpu_policy::has_exclusive(pod)).into());
        ACTIVITY
            .pinning_errors
            .inc_by(matches!(error, Some(Error::Cpus(_))).into());
        let pins_memory = self.numa.memory.is_some() && cpu_policy::can_be_pinned(pod);
        ACTIVITY.memory_pinning_requests.inc_by(pins_memory.into());
        ACTIVITY
            .memory_pinning_errors
            .inc_by(matches!(error, Some(Error::Memory(_))).into());
    }

    /// Records the placement of a pod that is admitted.
    pub(crate) fn commit(&self, pod_uid: &str, placement: Placement) -> Result<(), Refusal> {
        if placement == Placement::default() {
            return Ok(());
        }
        let Placement { cpus, record } = placement;
        let write = || {
            create_pod_directories(&self.root, pod_uid)?;
            if record != Record::default() {
                checkpoint::write(&pod_dir(&self.root, pod_uid).join(FILE), &record)?;
                self.records.lock().insert(pod_uid.into(), record);
            }
            match &self.cpus {
                Some(manager) if !cpus.is_empty() => manager.record(pod_uid, cpus),
                _ => Ok(()),
            }
        };
        write().map_err(|error| placement::unexpected(&error))
    }

    /// The uids of the pods whose pinned memory leaves too little for this pod. Admission reuses that of leaving pods.
    ///
    /// It reads the pods' directories, because the table has only the pods that count, and needs no lock.
    pub(crate) fn memory_rivals(&self, pod_uid: &str) -> io::Result<BTreeSet<String>> {
        let Some(capacity) = &self.numa.memory else {
            return Ok(BTreeSet::new());
        };
        let mut pods = BTreeMap::<String, Vec<Block>>::new();
        for (uid, record) in checkpoint::read_all_pods::<Record>(&self.root, FILE)? {
            pods.insert(uid, record.memory.into_values().flatten().collect());
        }
        Ok(placement::memory::rivals(capacity, &pods, pod_uid))
    }

    /// A static pod can return with the same uid.
    pub(crate) fn forget(&self, pod_uid: &str) {
        self.records.lock().remove(pod_uid);
    }

    /// Forgets the pods that no longer count, and brings upstream's state files up to date.
    pub(crate) fn publish(&self, is_live: &dyn Fn(&str) -> bool) {
        let mut records = self.records.lock();
        records.retain(|uid, _| is_live(uid));
        if let Some(capacity) = &self.numa.memory {
            let pinned = records.iter().filter(|(_, record)| !record.memory.is_empty());
            let pods = pinned
                .map(|(uid, record)| (uid.clone(), record.memory.clone()))
                .collect();
            self.write(
                state_files::MEMORY_FILE,
                state_files::render_memory(capacity, &pods),
            );
        } else {
            self.write(state_files::MEMORY_FILE, state_files::render_no_memory());
        }
        if let Some(cpus) = &self.cpus {
            let mut pods = cpus.assignments();
            pods.retain(|uid, _| is_live(uid));
            let assigned = pods
                .values()
                .flat_map(BTreeMap::values)
                .flatten()
                .copied()
                .collect();
            self.write(
                state_files::CPU_FILE,
                state_files::render_cpus(&cpus.policy.shared(&assigned), &pods),
            );
        } else {
            self.write(state_files::CPU_FILE, state_files::render_no_cpus());
        }
    }

    fn write(&self, name: &'static str, content: Value) {
        let mut published = self.published.lock();
        if published.get(name) != Some(&content) {
            match checkpoint::write(&self.root.join(name), &content) {
                Ok(()) => drop(published.insert(name, content)),
                Err(error) => tracing::warn!(%error, "cannot write {name}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::cpu_policy::tests::{guaranteed, policy};
    use crate::settings::numa::tests::numa;
    use crate::system::numa::{NodeSet, tests::machine};
    use serde_json::json;

    fn start(root: &Path) -> Placements {
        std::fs::create_dir_all(root.join("pods")).unwrap();
        let document = json!({
            "topologyManagerPolicy": "single-numa-node", "memoryManagerPolicy": "Static",
            "reservedMemory": [{"numaNode": 0, "limits": {"memory": "1Gi"}}],
        });
        let cpus = Cpus::load(policy(json!({})).unwrap(), root.into()).unwrap();
        let numa = numa(&document, machine(2, 2, 3, 2)).unwrap();
        let placements = Placements::new(root.into(), numa, Some(cpus), DevicePlugins::load(root.into()));
        placements.restore().unwrap();
        placements
    }

    #[test]
    fn placement_survives_a_restart_and_a_takeover_through_upstreams_files() {
        let root = tempfile::tempdir().unwrap();
        let (root, first, second) = (root.path(), guaranteed("first", "6"), guaranteed("second", "6"));
        let placements = start(root);
        placements
            .commit("first", placements.plan(&first, &|_| true).unwrap())
            .unwrap();
        placements.publish(&|_| true);
        for has_own_files in [true, false] {
            for name in [FILE, "cpus.json"].iter().filter(|_| !has_own_files) {
                std::fs::remove_file(pod_dir(root, "first").join(name)).unwrap();
            }
            let restarted = start(root);
            assert_eq!(memory_of(root, "first", "c").unwrap()[0].nodes, NodeSet::of([1]));
            assert_eq!(restarted.plan(&first, &|_| true), Ok(Placement::default()));
            assert_eq!(
                restarted.plan(&second, &|_| true).unwrap_err().reason,
                "TopologyAffinityError"
            );
            assert!(restarted.plan(&second, &|_| false).is_ok());
        }
    }
}
