//! Resource usage of the node, its pods and their volumes, collected when a client asks for it.

pub(crate) mod contention;
pub(crate) mod details;
pub mod exposition;
pub(crate) mod gauges;
pub(crate) mod inactive;
pub mod procfs;
pub mod summary;
pub mod volumes;

use crate::pods::ListPods;
use crate::resources::cgroups::Cgroups;
use crate::resources::cgroups::usage::Usage;
use crate::resources::cri::Cri;
use crate::rules::pod;
use crate::rules::runtime::labels;
use crate::rules::runtime::state::nanos;
use crate::rules::units::stand_in::StandIn;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use keelson_proto::cri::v1::{self as cri, UInt64Value};
use std::sync::Arc;

/// A pod with running containers.
#[derive(Default)]
pub struct PodStats {
    pub pod: Arc<Pod>,
    pub cgroup: String,
    pub usage: Option<Usage>,
    pub containers: Vec<ContainerStats>,
    /// Empty on the host network.
    pub interfaces: Vec<procfs::Interface>,
}

/// A running container.
#[derive(Default)]
pub struct ContainerStats {
    pub id: String,
    pub name: String,
    pub image: String,
    pub cgroup: String,
    pub started: Timestamp,
    pub usage: Usage,
    /// The writable layer.
    pub rootfs_bytes: u64,
    pub rootfs_inodes: u64,
}

/// Samples all running containers.
pub(crate) async fn collect(
    runtime: &Cri,
    cgroups: &Cgroups,
    pods: &dyn ListPods,
) -> Result<Vec<PodStats>, tonic::Status> {
    let mut running = runtime.list_containers(cri::ContainerFilter::default()).await?;
    running.retain(|container| container.state() == cri::ContainerState::ContainerRunning);
    let samples = runtime.list_container_stats().await?;
    let (cgroups, mut pods) = (cgroups.clone(), pods.list());
    // Series are identified by name, so a force-deleted pod gives way to its replacement.
    pods.sort_by_cached_key(|pod| {
        (
            pod.metadata.namespace.clone(),
            pod.metadata.name.clone(),
            std::cmp::Reverse(pod.metadata.creation_timestamp.clone()),
        )
    });
    pods.dedup_by(|a, b| pod::namespace(a) == pod::namespace(b) && pod::name(a) == pod::name(b));
    let read = move || {
        pods.into_iter()
            .map(|pod| of_pod(&cgroups, pod, &running, &samples))
            .filter(|pod| !pod.containers.is_empty())
            .collect()
    };
    tokio::task::spawn_blocking(read)
        .await
        .map_err(|error| tonic::Status::internal(error.to_string()))
}

/// Samples the cgroup of a running unit. Blocks.
pub(super) fn of_unit(cgroups: &Cgroups, one: &StandIn) -> Option<PodStats> {
    let unit = Some(&one.unit).filter(|unit| unit.is_running() && !unit.cgroup.is_empty())?;
    let usage = cgroups.usage(&unit.cgroup)?;
    let container = ContainerStats {
        name: pod::containers(&one.pod).first()?.name.clone(),
        started: unit.run.as_ref()?.started?,
        usage,
        ..ContainerStats::default()
    };
    Some(PodStats {
        pod: Arc::new(one.pod.clone()),
        usage: Some(usage),
        containers: vec![container],
        ..PodStats::default()
    })
}

fn of_pod(
    cgroups: &Cgroups,
    pod: Arc<Pod>,
    running: &[cri::Container],
    samples: &[cri::ContainerStats],
) -> PodStats {
    let cgroup = cgroups.pod_parent(&pod);
    let own = running
        .iter()
        .filter(|c| c.labels.get(labels::POD_UID) == pod.metadata.uid.as_ref());
    let containers: Vec<_> = own
        .filter_map(|container| {
            let sample = samples
                .iter()
                .find(|s| s.attributes.as_ref().is_some_and(|a| a.id == container.id))?;
            let name = container.labels.get(labels::CONTAINER_NAME)?;
            let cgroup = cgroups
                .container(&cgroup, &container.id)
                .unwrap_or_else(|| container.id.clone());
            let layer = sample.writable_layer.clone().unwrap_or_default();
            Some(ContainerStats {
                id: container.id.clone(),
                name: name.clone(),
                image: pod::find(&pod, name)?.container.image.clone()?,
                started: nanos(container.created_at)?,
                usage: with_sample(cgroups.usage(&cgroup).unwrap_or_default(), sample)?,
                rootfs_bytes: number(layer.used_bytes),
                rootfs_inodes: number(layer.inodes_used),
                cgroup,
            })
        })
        .collect();
    let pid = containers
        .iter()
        .find_map(|c| cgroups.any_process(&c.cgroup))
        .filter(|_| !pod::host_network(&pod));
    PodStats {
        usage: cgroups.usage(&cgroup).or_else(|| total(&containers)),
        interfaces: pid.map(procfs::interfaces).unwrap_or_default(),
        pod,
        cgroup,
        containers,
    }
}

/// The usage of a pod that has no cgroup of its own.
fn total(containers: &[ContainerStats]) -> Option<Usage> {
    containers.iter().map(|c| c.usage).reduce(|a, b| Usage {
        cpu_ns: a.cpu_ns + b.cpu_ns,
        memory: a.memory + b.memory,
        working_set: a.working_set + b.working_set,
        rss: a.rss + b.rss,
        ..a
    })
}

/// The runtime's numbers win, because it also sees into virtual machines. The cgroup adds what CRI lacks.
fn with_sample(cgroup: Usage, sample: &cri::ContainerStats) -> Option<Usage> {
    let (cpu, memory) = (sample.cpu.as_ref()?, sample.memory.as_ref()?);
    Some(Usage {
        time: nanos(cpu.timestamp)?,
        cpu_ns: number(cpu.usage_core_nano_seconds),
        memory: number(memory.usage_bytes),
        working_set: number(memory.working_set_bytes),
        rss: number(memory.rss_bytes),
        ..cgroup
    })
}

fn number(value: Option<UInt64Value>) -> u64 {
    value.unwrap_or_default().value
}
