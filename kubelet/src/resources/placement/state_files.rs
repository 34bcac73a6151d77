//! Upstream's `cpu_manager_state` and `memory_manager_state`, through which the two kubelets take over each other's pods.
//!
//! The pods' directories are this kubelet's own record. These files are read only for pods that have none.
//! Upstream's checksum is a hash of Go's dump of the value, which the functions here reproduce.

use crate::rules::cpu_policy::Assignment;
use crate::rules::placement::memory::{Block, Ledger};
use crate::settings::numa::Memory;
use crate::system::numa::NodeSet;
use crate::system::topology::{self, CpuSet};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

pub(crate) const CPU_FILE: &str = "cpu_manager_state";
pub(super) const MEMORY_FILE: &str = "memory_manager_state";

/// By pod uid and container name.
pub(super) type Entries<T> = BTreeMap<String, BTreeMap<String, T>>;

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Entries<T>> {
    let mut file: Value = crate::system::checkpoint::read(path)?;
    // Newer formats wrap the content in a string.
    if let Some(inner) = file["data"].as_str() {
        file = serde_json::from_str(inner)?;
    }
    Ok(Option::deserialize(&file["entries"])?.unwrap_or_default())
}

pub(crate) fn read_cpus(root: &Path) -> io::Result<BTreeMap<String, Assignment>> {
    let mut pods = BTreeMap::<_, Assignment>::new();
    for (uid, containers) in read::<String>(&root.join(CPU_FILE))? {
        for (name, list) in containers {
            let cpus = topology::parse(&list).ok_or(io::ErrorKind::InvalidData)?;
            pods.entry(uid.clone()).or_default().insert(name, cpus);
        }
    }
    Ok(pods)
}

pub(super) fn read_memory(root: &Path) -> io::Result<Entries<Vec<Block>>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Stored {
        numa_affinity: Vec<u16>,
        r#type: String,
        size: u64,
    }
    let block = |stored: Stored| Block {
        nodes: NodeSet::of(stored.numa_affinity),
        resource: stored.r#type,
        bytes: stored.size,
    };
    let mut pods = Entries::new();
    for (uid, containers) in read::<Vec<Stored>>(&root.join(MEMORY_FILE))? {
        for (name, blocks) in containers {
            pods.entry(uid.clone())
                .or_default()
                .insert(name, blocks.into_iter().map(block).collect());
        }
    }
    Ok(pods)
}

/// A value as JSON and as Go dumps it.
struct Both(Value, String);

fn map<K: ToString>(items: impl IntoIterator<Item = (K, Both)>) -> Both {
    let (mut object, mut dump) = (Map::new(), Vec::new());
    for (key, Both(value, text)) in items {
        dump.push(format!("{}:{text}", key.to_string()));
        object.insert(key.to_string(), value);
    }
    Both(object.into(), format!("map[{}]", dump.join(" ")))
}

fn list(items: impl IntoIterator<Item = Both>) -> Both {
    let (values, texts): (Vec<_>, Vec<_>) = items.into_iter().map(|Both(value, text)| (value, text)).unzip();
    Both(values.into(), format!("[{}]", texts.join(" ")))
}

fn scalar(value: impl ToString + Into<Value>) -> Both {
    let text = value.to_string();
    Both(value.into(), text)
}

/// Takes each field's JSON name, Go name, Go type and value.
fn record<const N: usize>(fields: [(&str, &str, &str, Both); N]) -> Both {
    let (mut object, mut dump) = (Map::new(), Vec::new());
    for (key, name, type_, Both(value, text)) in fields {
        object.insert(key.into(), value);
        dump.push(format!("{name}:({type_}){text}"));
    }
    Both(object.into(), format!("{{{}}}", dump.join(" ")))
}

fn pointer(Both(value, text): Both) -> Both {
    Both(value, format!("<*>{text}"))
}

fn entries<T>(all: &Entries<T>, convert: impl Fn(&T) -> Both) -> Both {
    let pod =
        |containers: &BTreeMap<String, T>| map(containers.iter().map(|(name, one)| (name, convert(one))));
    map(all.iter().map(|(uid, containers)| (uid, pod(containers))))
}

fn with_checksum(type_: &str, Both(mut file, dump): Both) -> Value {
    let fnv1a = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    file["checksum"] = json!(format!("(*state.{type_}){dump}").bytes().fold(0x811c_9dc5, fnv1a));
    if file["entries"] == json!({})
        && let Some(fields) = file.as_object_mut()
    {
        fields.remove("entries");
    }
    file
}

fn cpu_list(cpus: &CpuSet) -> Both {
    let cpus = Vec::from_iter(cpus);
    let ranges = cpus.chunk_by(|a, b| **b - **a == 1).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    scalar(Vec::from_iter(ranges).join(","))
}

pub(super) fn render_cpus(shared: &CpuSet, pods: &Entries<CpuSet>) -> Value {
    cpu_file("static", shared, pods)
}

/// The file under the default policy, from which node agents learn that policy.
pub(super) fn render_no_cpus() -> Value {
    cpu_file("none", &CpuSet::new(), &Entries::new())
}

fn cpu_file(policy: &str, shared: &CpuSet, pods: &Entries<CpuSet>) -> Value {
    let file = record([
        ("policyName", "PolicyName", "string", scalar(policy)),
        ("defaultCpuSet", "DefaultCPUSet", "string", cpu_list(shared)),
        (
            "entries",
            "Entries",
            "map[string]map[string]string",
            entries(pods, cpu_list),
        ),
        ("checksum", "Checksum", "checksum.Checksum", scalar(0)),
    ]);
    with_checksum("CPUManagerCheckpoint", file)
}

pub(super) fn render_memory(capacity: &Memory, pods: &Entries<Vec<Block>>) -> Value {
    let ledger = Ledger::new(capacity, pods.values().flat_map(BTreeMap::values).flatten());
    let ids = |nodes: NodeSet| list(nodes.ids().map(scalar));
    let nodes = ledger.nodes.iter().map(|(id, node)| {
        let tables = capacity[id].iter().map(|(name, one)| {
            let table = record([
                ("total", "TotalMemSize", "uint64", scalar(one.total)),
                ("systemReserved", "SystemReserved", "uint64", scalar(one.reserved)),
                ("allocatable", "Allocatable", "uint64", scalar(one.allocatable)),
                (
                    "reserved",
                    "Reserved",
                    "uint64",
                    scalar(one.allocatable - node.free[name]),
                ),
                ("free", "Free", "uint64", scalar(node.free[name])),
            ]);
            (name, pointer(table))
        });
        let state = record([
            (
                "numberOfAssignments",
                "NumberOfAssignments",
                "int",
                scalar(node.blocks),
            ),
            (
                "memoryMap",
                "MemoryMap",
                "map[v1.ResourceName]*state.MemoryTable",
                map(tables),
            ),
            ("cells", "Cells", "[]int", ids(node.group)),
        ]);
        (id, pointer(state))
    });
    let block = |block: &Block| {
        record([
            ("numaAffinity", "NUMAAffinity", "[]int", ids(block.nodes)),
            ("type", "Type", "v1.ResourceName", scalar(block.resource.as_str())),
            ("size", "Size", "uint64", scalar(block.bytes)),
        ])
    };
    let assignments = entries(pods, |blocks| list(blocks.iter().map(block)));
    memory_file("Static", map(nodes), assignments)
}

/// The file under the default policy.
pub(super) fn render_no_memory() -> Value {
    let empty = || map(Vec::<(String, Both)>::new());
    memory_file("None", empty(), empty())
}

fn memory_file(policy: &str, nodes: Both, assignments: Both) -> Value {
    let file = record([
        ("policyName", "PolicyName", "string", scalar(policy)),
        ("machineState", "MachineState", "state.NUMANodeMap", nodes),
        (
            "entries",
            "Entries",
            "state.ContainerMemoryAssignments",
            assignments,
        ),
        ("checksum", "Checksum", "checksum.Checksum", scalar(0)),
    ]);
    with_checksum("MemoryManagerCheckpoint", file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::numa::Capacity;

    #[test]
    fn default_policies_have_upstreams_files() {
        let cpus = json!({"policyName": "none", "defaultCpuSet": "", "checksum": 1_353_318_690});
        let memory = json!({"policyName": "None", "machineState": {}, "checksum": 4_236_770_233_u32});
        assert_eq!([render_no_cpus(), render_no_memory()], [cpus, memory]);
    }

    /// Upstream's kubelet 1.34.3 started from files with these contents and checksums.
    #[test]
    fn checksums_are_upstreams() {
        fn only<T>(value: T) -> Entries<T> {
            [(
                "108d6919-04cd-431f-b268-c12f31718b33".into(),
                [("c".into(), value)].into(),
            )]
            .into()
        }
        assert_eq!(
            render_cpus(&[0].into(), &only([1].into()))["checksum"],
            644_069_387
        );
        let capacity = |total, reserved| Capacity {
            total,
            reserved,
            allocatable: total - reserved,
        };
        let types = [
            ("hugepages-1Gi".into(), capacity(0, 0)),
            ("hugepages-2Mi".into(), capacity(0, 0)),
            ("memory".into(), capacity(25_276_125_184, 100 << 20)),
        ];
        let block = Block {
            nodes: NodeSet::of([0]),
            resource: "memory".into(),
            bytes: 64 << 20,
        };
        assert_eq!(
            render_memory(&[(0, types.into())].into(), &only(vec![block]))["checksum"],
            1_728_561_123
        );
    }
}
