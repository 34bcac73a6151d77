//! Decides at admission which CPUs, memory nodes and devices a pod gets, or why it is refused. Pure.

pub(crate) mod devices;
pub(crate) mod hints;
pub(crate) mod memory;
#[cfg(test)]
mod placement_tests;

use crate::quantity;
use crate::rules::admission::Refusal;
use crate::rules::allocation::Pending;
use crate::rules::cpu_policy::{self, Assignment};
use crate::rules::pod;
use crate::settings::cpu_policy::Policy;
use crate::settings::numa::{Alignment, Numa};
use crate::system::topology::CpuSet;
use devices::{Devices, Reservation};
use hints::Affinity;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_machinery::quantity::Quantity;
use keelson_rules::resources::{ResourceList, peak};
use memory::{Block, Ledger};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The node's resources and policies.
pub(crate) struct Machine<'a> {
    pub numa: &'a Numa,
    pub cpus: Option<&'a Policy>,
    /// By resource name. The list of a plugin that is away is empty.
    pub devices: &'a BTreeMap<String, Devices>,
}

/// What the other pods hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct Used {
    pub cpus: CpuSet,
    pub memory: Vec<Block>,
    /// Resource names and device ids.
    pub devices: BTreeSet<(String, String)>,
}

/// A pod's memory and devices. Its CPUs have their own checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// By container name.
    pub memory: BTreeMap<String, Vec<Block>>,
    pub devices: Vec<Reservation>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placement {
    pub cpus: Assignment,
    pub record: Record,
}

/// Why a pod cannot be placed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("Resources cannot be allocated with Topology locality")]
    Affinity,
    #[error("no healthy devices present; cannot allocate unhealthy devices {0}")]
    NoDevices(String),
    #[error(transparent)]
    Cpus(#[from] cpu_policy::Shortage),
    #[error(transparent)]
    Memory(#[from] memory::Error),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        let reason = match error {
            Error::Affinity => "TopologyAffinityError",
            Error::Cpus(
                cpu_policy::Shortage::PartOfCore { .. } | cpu_policy::Shortage::WholeCores { .. },
            ) => "SMTAlignmentError",
            _ => return unexpected(&error),
        };
        Refusal {
            reason: reason.into(),
            message: error.to_string(),
        }
    }
}

pub(crate) fn unexpected(error: &dyn std::error::Error) -> Refusal {
    Refusal {
        reason: "UnexpectedAdmissionError".into(),
        message: format!("Allocate failed due to {error}, which is unexpected"),
    }
}

/// What a container or a pod asks of the resources that are placed.
#[derive(Clone, Default)]
struct Request {
    cpus: u64,
    memory: memory::Request,
    devices: BTreeMap<String, u64>,
}

/// The container's limits of the resources that are placed. `cpu` is the number of its exclusive CPUs.
fn placed_limits(pod: &Pod, container: &Container, machine: &Machine<'_>) -> ResourceList {
    let pins_memory = machine.numa.memory.is_some() && cpu_policy::can_be_pinned(pod);
    let is_placed = |name: &str| match is_memory(name) {
        true => pins_memory,
        false => machine.devices.contains_key(name) && !pod::is_backed_by_claim(pod, name),
    };
    let mut amounts = ResourceList::new();
    for (name, amount) in container.resources.iter().flat_map(|own| &own.limits).flatten() {
        let amount = quantity::value(amount);
        if is_placed(name) && amount > 0 {
            amounts.insert(name.clone(), Quantity::from_i64(amount));
        }
    }
    if machine.cpus.is_some() {
        let count = cpu_policy::exclusive_count(pod, container);
        amounts.insert("cpu".into(), Quantity::from_i64(count as i64));
    }
    amounts
}

fn is_memory(resource: &str) -> bool {
    resource == "memory" || resource.starts_with("hugepages-")
}

impl From<ResourceList> for Request {
    fn from(amounts: ResourceList) -> Self {
        let mut request = Self::default();
        for (name, amount) in amounts {
            let amount = amount.value().unsigned_abs();
            if name == "cpu" {
                request.cpus = amount;
            } else if is_memory(&name) {
                request.memory.insert(name, amount);
            } else {
                request.devices.insert(name, amount);
            }
        }
        request
    }
}

/// One container, in the order of their starts.
struct Step<'a> {
    name: &'a str,
    request: Request,
    /// It ends before the next one starts.
    completes: bool,
}

/// What is left for the pod's next container.
struct Pools<'a> {
    numa: &'a Numa,
    cpus: Option<cpu_policy::Pool<'a>>,
    memory: Option<Ledger<'a>>,
    devices: BTreeMap<&'a str, devices::Pool<'a>>,
    completing: BTreeSet<&'a str>,
    placement: Placement,
}

/// Places all containers of a pod, or none.
pub(crate) fn place(pod: &Pod, machine: &Machine<'_>, used: &Used) -> Result<Placement, Error> {
    let steps = pod::workload_containers(pod).map(|container| Step {
        name: &container.name,
        request: placed_limits(pod, container, machine).into(),
        completes: pod::completes_before_others(pod, container),
    });
    let steps: Vec<_> = steps.collect();
    let amounts = pod::workload_containers(pod).map(|container| placed_limits(pod, container, machine));
    let total = Request::from(peak(amounts.zip(steps.iter().map(|step| !step.completes))));
    let numa = machine.numa;
    let mut pools = Pools {
        numa,
        cpus: machine
            .cpus
            .map(|policy| cpu_policy::Pool::new(policy, &used.cpus)),
        memory: numa
            .memory
            .as_ref()
            .map(|capacity| Ledger::new(capacity, &used.memory)),
        devices: BTreeMap::new(),
        completing: steps
            .iter()
            .filter(|step| step.completes)
            .map(|step| step.name)
            .collect(),
        placement: Placement::default(),
    };
    for name in total.devices.keys().filter(|_| numa.alignment != Alignment::None) {
        let all = &machine.devices[name];
        if all.is_empty() && numa.alignment.is_required() {
            // Nothing says where the devices will be.
            return Err(Error::NoDevices(name.clone()));
        }
        let pool = devices::Pool::new(all, |id| used.devices.contains(&(name.clone(), id.into())));
        pools.devices.extend(pool.map(|pool| (name.as_str(), pool)));
    }
    let of_pod = numa.is_pod_scope.then(|| pools.align(&total)).transpose()?;
    for step in &steps {
        let affinity = of_pod.map_or_else(|| pools.align(&step.request), Ok)?;
        pools.take(step, affinity)?;
    }
    Ok(pools.placement)
}

impl Pools<'_> {
    fn align(&mut self, request: &Request) -> Result<Affinity, Error> {
        if self.numa.alignment == Alignment::None {
            return Ok(Affinity::default());
        }
        let mut resources = Vec::new();
        for (name, count) in &request.devices {
            let pool = self.devices.get(name.as_str());
            resources.extend(pool.map(|pool| pool.hints(*count as usize, self.numa.layout.all_nodes())));
        }
        let cpus = self.cpus.as_ref().filter(|_| request.cpus > 0);
        resources.extend(cpus.map(|pool| pool.hints(request.cpus as usize)));
        if let Some(ledger) = self.memory.as_ref().filter(|_| !request.memory.is_empty()) {
            let hints = ledger.hints(
                &request.memory,
                &reusable(&mut self.placement.record, &self.completing),
            );
            // As upstream: memory that fits nowhere has no say, and fails when it is taken.
            let lists = if hints.is_empty() { 0 } else { request.memory.len() };
            resources.extend(std::iter::repeat_n(hints, lists));
        }
        hints::merge(&resources, self.numa).ok_or(Error::Affinity)
    }

    fn take(&mut self, step: &Step<'_>, affinity: Affinity) -> Result<(), Error> {
        let (request, Placement { cpus, record }) = (&step.request, &mut self.placement);
        for (name, count) in &request.devices {
            if let Some(pool) = self.devices.get_mut(name.as_str()) {
                record.devices.push(Reservation {
                    container: step.name.into(),
                    resource: name.clone(),
                    ids: pool.take(*count as usize, affinity.nodes, step.completes),
                    nodes: affinity.nodes,
                    is_required: self.numa.alignment.is_required(),
                });
            }
        }
        if let Some(pool) = self.cpus.as_mut().filter(|_| request.cpus > 0) {
            cpus.insert(
                step.name.into(),
                pool.take(request.cpus as usize, affinity.nodes, step.completes)?,
            );
        }
        if let Some(ledger) = self.memory.as_mut().filter(|_| !request.memory.is_empty()) {
            let blocks = ledger.take(&request.memory, affinity, &mut reusable(record, &self.completing))?;
            record.memory.insert(step.name.into(), blocks);
        }
        Ok(())
    }
}

fn reusable<'a>(record: &'a mut Record, completing: &BTreeSet<&str>) -> Vec<&'a mut Block> {
    let own = record
        .memory
        .iter_mut()
        .filter(|(name, _)| completing.contains(name.as_str()));
    own.flat_map(|(_, blocks)| blocks).collect()
}

/// Refuses a resize of a Guaranteed pod's memory under the static memory policy.
pub(crate) fn check_resize(old: &Pod, new: &Pod) -> Result<(), Pending> {
    cpu_policy::refuse_resize(old, new, "memory", "Memory Manager policy \"Static\"")
}
