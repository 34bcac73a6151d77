//! Serves the pod resources API on `<root-dir>/pod-resources/kubelet.sock`.

use crate::pods::ListPods;
use crate::resources::activity::{self, Labels};
use crate::resources::cpus::Cpus;
use crate::resources::devices::claims::{Claims, Prepared};
use crate::resources::devices::plugins::DevicePlugins;
use crate::resources::metrics::{BareCounter, Metrics};
use crate::resources::placement::{self, Placements};
use crate::rules::placement::devices::Devices;
use crate::rules::placement::memory::Block;
use crate::rules::pod;
use crate::settings::limits;
use crate::system::numa::NodeSet;
use crate::system::socket;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use keelson_proto::podresources::v1 as pb;
use keelson_proto::podresources::v1alpha1::pod_resources_lister_server as alpha;
use parking_lot::Mutex;
use pb::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};
use prometheus_client::metrics::counter::Counter;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status, transport::Server};

const METRICS: &str = "kubelet_pod_resources_endpoint";

/// The owners of the resources that pods hold.
pub(crate) struct Inputs {
    pub devices: Arc<DevicePlugins>,
    pub claims: Claims,
    pub cpus: Option<Arc<Cpus>>,
    pub metrics: Metrics,
}

struct Lister {
    inputs: Inputs,
    placements: Arc<Placements>,
    pods: Arc<dyn ListPods>,
    requests: Family<Labels, Counter>,
    list: Method,
    get: Method,
    get_allocatable: Method,
}

/// The counters of one method.
struct Method {
    requests: Family<Labels, BareCounter>,
    errors: Family<Labels, BareCounter>,
}

impl Method {
    fn register(registry: &Registry, name: &str) -> Self {
        let [requests, errors] = ["requests", "errors"].map(|what| {
            let family = Family::default();
            let help = format!("Pod resources API: {what} of {name}");
            registry.register(&format!("{METRICS}_{what}_{name}"), &help, family.clone());
            family
        });
        Self { requests, errors }
    }
}

/// Limits the requests of all clients together. Each reads the files of every pod.
struct RateLimit {
    /// When the whole burst is available again.
    refilled: Instant,
}

impl RateLimit {
    fn take(&mut self, now: Instant) -> Result<(), Status> {
        let refilled = self.refilled.max(now) + limits::POD_RESOURCES_INTERVAL;
        if refilled > now + limits::POD_RESOURCES_INTERVAL * limits::POD_RESOURCES_BURST {
            return Err(Status::resource_exhausted("rejected by rate limit"));
        }
        self.refilled = refilled;
        Ok(())
    }
}

/// Starts the server.
pub(crate) fn serve(inputs: Inputs, placements: Arc<Placements>, pods: Arc<dyn ListPods>) -> io::Result<()> {
    let (directory, registry) = (placements.root.join("pod-resources"), inputs.metrics.registry());
    let lister = Lister {
        inputs,
        placements,
        pods,
        requests: Family::default(),
        list: Method::register(&registry, "list"),
        get: Method::register(&registry, "get"),
        get_allocatable: Method::register(&registry, "get_allocatable"),
    };
    let help = "Pod resources API: all requests";
    registry.register(&format!("{METRICS}_requests"), help, lister.requests.clone());
    let limit = Arc::new(Mutex::new(RateLimit {
        refilled: Instant::now(),
    }));
    let admit = move |request| limit.lock().take(Instant::now()).map(|()| request);
    let lister = Arc::new(lister);
    let v1 = InterceptedService::new(PodResourcesListerServer::from_arc(lister.clone()), admit.clone());
    let v1alpha1 = InterceptedService::new(alpha::PodResourcesListerServer::from_arc(lister), admit);
    socket::serve(
        &directory,
        Server::builder().add_service(v1).add_service(v1alpha1),
    )
}

impl Lister {
    /// Counts a request, and its failure.
    fn respond<T>(
        &self,
        version: &str,
        method: &Method,
        result: Result<T, Status>,
    ) -> Result<Response<T>, Status> {
        let labels = activity::labels(&[("server_api_version", version)]);
        self.requests.get_or_create(&labels).inc();
        method.requests.get_or_create(&labels).0.inc();
        if result.is_err() {
            method.errors.get_or_create(&labels).0.inc();
        }
        result.map(Response::new)
    }

    async fn list_as(&self, version: &str) -> Result<Response<pb::ListPodResourcesResponse>, Status> {
        self.pods.wait_for_sources().await;
        let all: io::Result<_> = self.active().map(|pod| self.describe(&pod)).collect();
        let response = all.map(|pod_resources| pb::ListPodResourcesResponse { pod_resources });
        self.respond(version, &self.list, response.map_err(Status::from))
    }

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
impl alpha::PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<pb::ListPodResourcesRequest>,
    ) -> Result<Response<pb::ListPodResourcesResponse>, Status> {
        self.list_as("v1alpha1").await
    }
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<pb::ListPodResourcesRequest>,
    ) -> Result<Response<pb::ListPodResourcesResponse>, Status> {
        self.list_as("v1").await
    }

    async fn get(
        &self,
        request: Request<pb::GetPodResourcesRequest>,
    ) -> Result<Response<pb::GetPodResourcesResponse>, Status> {
        let pb::GetPodResourcesRequest {
            pod_name,
            pod_namespace,
        } = request.into_inner();
        self.pods.wait_for_sources().await;
        let found = self
            .active()
            .find(|pod| pod::name(pod) == pod_name && pod::namespace(pod) == pod_namespace);
        let found = found.ok_or_else(|| {
            Status::not_found(format!("pod {pod_name} in namespace {pod_namespace} not found"))
        });
        let response = found.and_then(|pod| {
            let pod_resources = Some(self.describe(&pod)?);
            Ok(pb::GetPodResourcesResponse { pod_resources })
        });
        self.respond("v1", &self.get, response)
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
        let response = pb::AllocatableResourcesResponse {
            devices: allocatable,
            cpu_ids,
            memory: blocks
                .into_iter()
                .filter(|block| block.bytes > 0)
                .map(memory)
                .collect(),
        };
        self.respond("v1", &self.get_allocatable, Ok(response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_a_burst_and_then_a_steady_rate() {
        let start = Instant::now();
        let mut limit = RateLimit { refilled: start };
        let mut admitted = |after_ms| {
            let now = start + std::time::Duration::from_millis(after_ms);
            (0..100).filter(|_| limit.take(now).is_ok()).count()
        };
        assert_eq!([0, 9, 30, 60_000].map(&mut admitted), [10, 0, 3, 10]);
    }
}
