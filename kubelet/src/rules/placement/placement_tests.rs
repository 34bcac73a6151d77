//! Examples of placements, and their invariants on generated machines and pods.

use super::devices::Device;
use super::hints::Hint;
use super::*;
use crate::settings::numa::tests::numa;
use crate::system::numa::tests::machine;
use crate::system::numa::{Layout, NodeSet};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use serde_json::{Value, from_value, json};

const GPU: &str = "example.com/gpu";

/// A machine with static policies, two devices on each NUMA node, and the pods that it has admitted.
struct Host {
    numa: Numa,
    cpus: Policy,
    devices: BTreeMap<String, Devices>,
    pods: Vec<(Pod, Placement)>,
}

impl Host {
    /// Reserves CPU 0, and 1 GiB on node 0.
    fn new(layout: Layout, policy: &str, scope: &str, cpu_options: &Value) -> Self {
        let document = json!({
            "topologyManagerPolicy": policy, "topologyManagerScope": scope, "memoryManagerPolicy": "Static",
            "reservedMemory": [{"numaNode": 0, "limits": {"memory": "1Gi"}}],
        });
        let device = |index: usize| {
            let (is_healthy, nodes) = (true, NodeSet::of([index / 2]));
            (format!("gpu{index}"), Device { is_healthy, nodes })
        };
        let file = from_value(json!({"cpuManagerPolicyOptions": cpu_options})).unwrap();
        Self {
            devices: [(GPU.into(), (0..2 * layout.nodes.len()).map(device).collect())].into(),
            cpus: Policy::on(&file, 1000, layout.clone()).unwrap(),
            numa: numa(&document, layout).unwrap(),
            pods: Vec::new(),
        }
    }

    /// Two nodes of four cores: CPUs 0-3 and 6 GiB, CPUs 4-7 and 7 GiB.
    fn small(policy: &str, scope: &str) -> Self {
        Self::new(machine(2, 2, 4, 1), policy, scope, &json!({}))
    }

    fn used(&self) -> Used {
        let mut used = Used::default();
        for (_, placement) in &self.pods {
            used.cpus.extend(placement.cpus.values().flatten());
            used.memory
                .extend(placement.record.memory.values().flatten().cloned());
            let ids = placement.record.devices.iter().flat_map(|reserved| &reserved.ids);
            used.devices.extend(ids.map(|id| (GPU.into(), id.clone())));
        }
        used
    }

    fn admit(&mut self, pod: Pod) -> Result<Placement, Error> {
        let machine = Machine {
            numa: &self.numa,
            cpus: Some(&self.cpus),
            devices: &self.devices,
        };
        let placement = place(&pod, &machine, &self.used())?;
        self.pods.push((pod, placement.clone()));
        Ok(placement)
    }

    /// The NUMA nodes of each resource that a container has.
    fn nodes(&self, placement: &Placement, name: &str) -> Vec<NodeSet> {
        let cpus = placement
            .cpus
            .get(name)
            .map(|cpus| self.numa.layout.nodes_of(cpus));
        let memory = placement
            .record
            .memory
            .get(name)
            .into_iter()
            .flatten()
            .map(|block| block.nodes);
        let reserved = placement
            .record
            .devices
            .iter()
            .filter(|one| one.container == name);
        let devices = reserved
            .flat_map(|one| &one.ids)
            .map(|id| self.devices[GPU][id].nodes);
        cpus.into_iter().chain(memory).chain(devices).collect()
    }
}

fn container(name: &str, cpu: &str, gib: u64, gpus: u64) -> Value {
    let amounts = json!({"cpu": cpu, "memory": format!("{gib}Gi"), GPU: gpus.to_string()});
    json!({"name": name, "resources": {"requests": amounts, "limits": amounts}})
}

fn pod(init: &[Value], containers: &[Value]) -> Pod {
    from_value(json!({"spec": {"initContainers": init, "containers": containers}})).unwrap()
}

fn simple(cpu: &str, gib: u64, gpus: u64) -> Pod {
    pod(&[], &[container("c", cpu, gib, gpus)])
}

fn outcome(host: &mut Host, pod: Pod) -> String {
    match host.admit(pod) {
        Ok(placement) => json!(placement.cpus).to_string(),
        Err(error) => Refusal::from(error).reason,
    }
}

#[test]
fn policies_differ_in_what_they_refuse() {
    const REFUSED: &str = "TopologyAffinityError";
    let wide = r#"{"c":[1,4,5,6,7]}"#;
    for (policy, cpus_and_memory_wide, only_cpus_wide) in [
        ("none", wide, wide),
        ("best-effort", wide, wide),
        ("restricted", wide, REFUSED),
        ("single-numa-node", REFUSED, REFUSED),
    ] {
        let first = |pod| outcome(&mut Host::small(policy, "container"), pod);
        assert_eq!(first(simple("5", 8, 0)), cpus_and_memory_wide, "{policy}");
        assert_eq!(first(simple("5", 1, 0)), only_cpus_wide, "{policy}");
    }
}

#[test]
fn cpus_and_memory_follow_the_free_devices() {
    let mut host = Host::small("single-numa-node", "container");
    assert_eq!(outcome(&mut host, simple("1", 1, 2)), r#"{"c":[1]}"#);
    let second = host.admit(simple("1", 1, 1)).unwrap();
    assert_eq!(host.nodes(&second, "c"), [NodeSet::of([1]); 3]);
    assert_eq!(host.admit(simple("1", 1, 2)), Err(Error::Affinity));
    host.devices.insert(GPU.into(), Devices::new());
    assert_eq!(host.admit(simple("1", 1, 1)), Err(Error::NoDevices(GPU.into())));
}

#[test]
fn pod_scope_keeps_the_containers_together() {
    let two = || pod(&[], &[container("a", "2", 1, 0), container("b", "2", 1, 0)]);
    let with = |scope| outcome(&mut Host::small("single-numa-node", scope), two());
    assert_eq!(with("container"), r#"{"a":[1,2],"b":[4,5]}"#);
    assert_eq!(with("pod"), r#"{"a":[4,5],"b":[6,7]}"#);
}

#[test]
fn containers_reuse_the_memory_of_init_containers() {
    let mut host = Host::small("single-numa-node", "container");
    let both = pod(
        &[container("init", "500m", 5, 0)],
        &[container("main", "500m", 4, 0)],
    );
    let memory = host.admit(both).unwrap().record.memory;
    let sizes = ["init", "main"].map(|name| (memory[name][0].nodes, memory[name][0].bytes >> 30));
    assert_eq!(sizes, [(NodeSet::of([0]), 1), (NodeSet::of([0]), 4)]);
}

#[test]
fn node_with_its_own_containers_joins_no_wider_set() {
    let mut host = Host::small("none", "container");
    host.admit(simple("500m", 1, 0)).unwrap();
    assert_eq!(
        host.admit(simple("500m", 8, 0)),
        Err(memory::Error::NoNodes.into())
    );
}

#[test]
fn closest_nodes_win_on_request() {
    let hint = |ids: [u16; 2]| Hint {
        nodes: NodeSet::of(ids),
        is_preferred: true,
    };
    for (closest, expected) in [("false", [0, 2]), ("true", [2, 3])] {
        let options = json!({"prefer-closest-numa-nodes": closest});
        let document =
            json!({"topologyManagerPolicy": "restricted", "topologyManagerPolicyOptions": options});
        let numa = numa(&document, machine(2, 4, 1, 1)).unwrap();
        let merged = hints::merge(&[vec![hint([0, 2]), hint([2, 3])]], &numa).unwrap();
        assert_eq!(merged.nodes, Some(NodeSet::of(expected)));
    }
}

fn random_host(random: &mut StdRng) -> Host {
    let (sockets, nodes) = *[(1, 1), (2, 1), (2, 2), (1, 2), (2, 4)].choose(random).unwrap();
    let layout = machine(sockets, nodes, 4, random.random_range(1..=2));
    let policy = ["none", "best-effort", "restricted", "single-numa-node"]
        .choose(random)
        .unwrap();
    let options = json!({
        "full-pcpus-only": random.random_bool(0.3).to_string(),
        "prefer-align-cpus-by-uncorecache": random.random_bool(0.3).to_string(),
    });
    Host::new(
        layout,
        policy,
        ["container", "pod"].choose(random).unwrap(),
        &options,
    )
}

fn random_pod(random: &mut StdRng) -> Pod {
    let (inits, all) = (random.random_range(0..=2), random.random_range(3..=4));
    let mut containers = Vec::new();
    for index in 0..all {
        let cpu = ["500m", "500m", "1", "2", "2", "6"].choose(random).unwrap();
        let (gib, gpus) = (
            *[1, 1, 1, 1, 2, 8].choose(random).unwrap(),
            random.random_bool(0.2).into(),
        );
        let mut one = container(&format!("c{index}"), cpu, gib, gpus);
        if index < inits && random.random_bool(0.3) {
            one["restartPolicy"] = "Always".into();
        }
        containers.push(one);
    }
    pod(
        &containers[..inits],
        &containers[inits..random.random_range(inits + 1..=all)],
    )
}

/// No CPU, byte or device is given to two containers that can run at the same time.
fn check_exclusive(host: &Host) {
    let (mut cpus, mut devices) = (CpuSet::new(), BTreeSet::new());
    let mut bytes = BTreeMap::<NodeSet, u64>::new();
    for (pod, placement) in &host.pods {
        let (mut own_cpus, mut own_devices) = (CpuSet::new(), BTreeSet::new());
        for one in pod::workload_containers(pod) {
            let got = placement.cpus.get(&one.name).cloned().unwrap_or_default();
            let reserved = placement
                .record
                .devices
                .iter()
                .filter(|it| it.container == one.name);
            let ids: BTreeSet<_> = reserved.flat_map(|it| &it.ids).collect();
            assert_eq!(got.len(), cpu_policy::exclusive_count(pod, one));
            assert!(
                got.is_subset(&host.cpus.allocatable())
                    && got.is_disjoint(&cpus)
                    && ids.is_disjoint(&devices)
            );
            assert!(!host.cpus.whole_cores_only || host.numa.layout.whole_cores(&got) == got);
            if pod::completes_before_others(pod, one) {
                own_cpus.extend(got);
                own_devices.extend(ids);
            } else {
                cpus.extend(got);
                devices.extend(ids);
            }
        }
        cpus.extend(own_cpus);
        devices.extend(own_devices);
        for block in placement.record.memory.values().flatten() {
            *bytes.entry(block.nodes).or_default() += block.bytes;
        }
    }
    let capacity = host.numa.memory.as_ref().unwrap();
    for (nodes, used) in &bytes {
        assert!(*used <= nodes.ids().map(|id| capacity[&id]["memory"].allocatable).sum());
        assert!(
            bytes
                .keys()
                .all(|other| other == nodes || !other.intersects(*nodes))
        );
    }
}

fn check_aligned(host: &Host, pod: &Pod, placement: &Placement) {
    let of = |one: &Container| host.nodes(placement, &one.name);
    let mut groups: Vec<_> = pod::workload_containers(pod).map(of).collect();
    if host.numa.is_pod_scope {
        groups = vec![groups.concat()];
    }
    for sets in groups {
        let all = NodeSet::of(sets.iter().flat_map(|nodes| nodes.ids()));
        match host.numa.alignment {
            Alignment::SingleNode => assert_eq!(all.len(), 1),
            // Every container has memory, whose nodes are the affinity.
            Alignment::Restricted => assert!(sets.contains(&all)),
            Alignment::None | Alignment::BestEffort => {}
        }
    }
}

#[test]
fn generated_pods_get_exclusive_and_aligned_resources() {
    let (mut admitted, mut refused) = (0, 0);
    for seed in 0..150 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut host = random_host(random);
        for _ in 0..10 {
            let pod = random_pod(random);
            println!("seed {seed}: {}", json!(pod));
            match host.admit(pod.clone()) {
                Ok(placement) => {
                    admitted += 1;
                    check_exclusive(&host);
                    check_aligned(&host, &pod, &placement);
                }
                Err(error) => {
                    refused += 1;
                    assert!(error != Error::Affinity || host.numa.alignment.is_required());
                    host.pods.retain(|_| random.random_bool(0.6));
                }
            }
        }
    }
    assert!(
        admitted > 300 && refused > 300,
        "{admitted} admitted, {refused} refused"
    );
}
