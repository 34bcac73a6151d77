//! Serves the pod resources API on `<root-dir>/pod-resources/kubelet.sock`.

use crate::pods::ListPods;
use crate::resources::cpus::Cpus;
use crate::resources::devices::claims::{Claims, Prepared};
use crate::resources::devices::plugins::DevicePlugins;
use crate::rules::pod;
use crate::system::socket;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_proto::podresources as pb;
use pb::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};
use std::io;
use std::path::Path;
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
    pods: Arc<dyn ListPods>,
}

/// Starts the server.
pub(crate) fn serve(root_dir: &Path, inputs: Inputs, pods: Arc<dyn ListPods>) -> io::Result<()> {
    let directory = root_dir.join("pod-resources");
    socket::serve(
        &directory,
        Server::builder().add_service(PodResourcesListerServer::new(Lister { inputs, pods })),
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
                    .map(|held| pb::ContainerDevices {
                        resource_name: held.resource.clone(),
                        device_ids: held.ids.clone(),
                    })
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
        let resources = self.inputs.devices.subscribe().borrow().clone();
        let devices = resources
            .into_iter()
            .map(|(resource_name, resource)| pb::ContainerDevices {
                resource_name,
                device_ids: resource.healthy(),
            })
            .collect();
        let cpu_ids = self
            .inputs
            .cpus
            .iter()
            .flat_map(|cpus| cpus.policy.allocatable())
            .map(i64::from)
            .collect();
        Ok(Response::new(pb::AllocatableResourcesResponse {
            devices,
            cpu_ids,
        }))
    }
}
