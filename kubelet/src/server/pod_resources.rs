//! Serves the pod resources API on `<root-dir>/pod-resources/kubelet.sock`.

use crate::pods::ListPods;
use crate::resources::cpus::Cpus;
use crate::resources::devices::claims::{Claims, Prepared};
use crate::resources::devices::plugins::DevicePlugins;
use crate::resources::placement::{self, Placements};
use crate::rules::placement::devices::Devices;
use crate::rules::placement::memory::Block;
use crate::rules::pod;
use crate::system::numa::NodeSet;
use crate::system::socket;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_proto::podresources::v1 as pb;
use pb::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tonic::{Request, Response, Status, transport::Server};

/// The owners of the resources that pods hold.
pub(crate) struct Inputs {
    pub devices: Arc<DevicePlugins>,
    pub claims: Claims,
    pub cpus: Option<Arc<Cpus>>,
}

struct Lister {
    inputs: Inputs,
    placements: Arc<Placements>,
    pods: Arc<dyn ListPods>,
}

/// Starts the server.
pub(crate) fn serve(inputs: Inputs, placements: Arc<Placements>, pods: Arc<dyn ListPods>) -> io::Result<()> {
    let directory = placements.root.join("pod-resources");
    socket::serve(
        &directory,
        Server::builder().add_service(PodResourcesListerServer::new(Lister {
            inputs,
            placements,
            pods,
        })),
    )
}

impl Lister {
    fn active(&self) -> impl Iterator<Item = Arc<Pod>> {
        self.pods
            .list()
            .into_iter()
            .filter(|pod| !pod::is_terminal_phase(pod::phase(pod)))
    }

    fn describe(&self, pod: &Pod) -> io::Result<pb::PodResources> {
        let assignments = self.inputs.devices.assignments(pod)?;
        let inventory = self.inputs.devices.inventory();
        let describe = |container: &Container| {
            let held = assignments.iter().filter(|held| held.container == container.name);
            let cpus = self
                .inputs
                .cpus
                .as_ref()
                .and_then(|cpus| cpus.exclusive(pod::uid(pod), &container.name));
            Ok(pb::ContainerResources {
                cpu_ids: cpus.into_iter().flatten().map(i64::from).collect(),
                name: container.name.clone(),
                devices: held
                    .flat_map(|held| devices(&held.resource, &held.ids, inventory.get(&held.resource)))
                    .collect(),
                memory: placement::memory_of(&self.placements.root, pod::uid(pod), &container.name)?
                    .into_iter()
                    .map(memory)
                    .collect(),
                dynamic_resources: self
                    .inputs
                    .claims
                    .of_container(pod, container)?
                    .into_iter()
                    .map(dynamic_resource)
                    .collect(),
            })
        };
        let sidecars = pod::init_containers(pod).iter().filter(|c| pod::is_sidecar(c));
        Ok(pb::PodResources {
            name: pod::name(pod).into(),
            namespace: pod::namespace(pod).into(),
            containers: sidecars
                .chain(pod::containers(pod))
                .map(describe)
                .collect::<io::Result<_>>()?,
        })
    }
}

fn topology(nodes: NodeSet) -> Option<pb::TopologyInfo> {
    let nodes: Vec<_> = nodes.ids().map(|id| pb::NumaNode { id: id.into() }).collect();
    (!nodes.is_empty()).then_some(pb::TopologyInfo { nodes })
}

/// One entry for the devices of each set of NUMA nodes.
fn devices(resource: &str, ids: &[String], known: Option<&Devices>) -> Vec<pb::ContainerDevices> {
    let mut by_nodes = BTreeMap::<NodeSet, Vec<String>>::new();
    for id in ids {
        let nodes = known.and_then(|known| known.get(id)).map(|device| device.nodes);
        by_nodes
            .entry(nodes.unwrap_or_default())
            .or_default()
            .push(id.clone());
    }
    let entry = |(nodes, device_ids)| pb::ContainerDevices {
        resource_name: resource.into(),
        device_ids,
        topology: topology(nodes),
    };
    by_nodes.into_iter().map(entry).collect()
}

fn memory(block: Block) -> pb::ContainerMemory {
    pb::ContainerMemory {
        memory_type: block.resource,
        size: block.bytes,
        topology: topology(block.nodes),
    }
}

fn dynamic_resource(claim: Prepared) -> pb::DynamicResource {
    let resources = claim.devices.into_iter().map(|device| pb::ClaimResource {
        cdi_devices: device
            .cdi_ids
            .into_iter()
            .map(|name| pb::CdiDevice { name })
            .collect(),
        driver_name: claim.driver.clone(),
        pool_name: device.pool,
        device_name: device.name,
    });
    pb::DynamicResource {
        claim_resources: resources.collect(),
        claim_name: claim.name,
        claim_namespace: claim.namespace,
    }
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<pb::ListPodResourcesRequest>,
    ) -> Result<Response<pb::ListPodResourcesResponse>, Status> {
        let pod_resources = self
            .active()
            .map(|pod| self.describe(&pod))
            .collect::<io::Result<_>>()?;
        Ok(Response::new(pb::ListPodResourcesResponse { pod_resources }))
    }

    async fn get(
        &self,
        request: Request<pb::GetPodResourcesRequest>,
    ) -> Result<Response<pb::GetPodResourcesResponse>, Status> {
        let pb::GetPodResourcesRequest {
            pod_name,
            pod_namespace,
        } = request.into_inner();
        let found = self
            .active()
            .find(|pod| pod::name(pod) == pod_name && pod::namespace(pod) == pod_namespace);
        let found = found.ok_or_else(|| {
            Status::not_found(format!("pod {pod_name} in namespace {pod_namespace} not found"))
        })?;
        Ok(Response::new(pb::GetPodResourcesResponse {
            pod_resources: Some(self.describe(&found)?),
        }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<pb::AllocatableResourcesRequest>,
    ) -> Result<Response<pb::AllocatableResourcesResponse>, Status> {
        let (mut allocatable, mut blocks) = (Vec::new(), Vec::new());
        for (resource, all) in self.inputs.devices.inventory() {
            let healthy = all.iter().filter(|(_, device)| device.is_healthy);
            let ids: Vec<_> = healthy.map(|(id, _)| id.clone()).collect();
            allocatable.extend(devices(&resource, &ids, Some(&all)));
        }
        for (id, types) in self.placements.numa.memory.iter().flatten() {
            blocks.extend(types.iter().map(|(resource, capacity)| Block {
                nodes: NodeSet::of([*id]),
                resource: resource.clone(),
                bytes: capacity.allocatable,
            }));
        }
        let cpu_ids = self
            .inputs
            .cpus
            .iter()
            .flat_map(|cpus| cpus.policy.allocatable())
            .map(i64::from)
            .collect();
        Ok(Response::new(pb::AllocatableResourcesResponse {
            devices: allocatable,
            cpu_ids,
            memory: blocks
                .into_iter()
                .filter(|block| block.bytes > 0)
                .map(memory)
                .collect(),
        }))
    }
}
