//! A device plugin and DRA driver for scenarios.
//!
//! The plugin offers the devices `a` and `b`, which are `/dev/zero`, and an unhealthy `c`. DRA calls are printed.
//! A prepared claim has the CDI device `NAME/test=a`.

use std::path::{Path, PathBuf};

use clap::Parser;
use futures::stream::{self, BoxStream, StreamExt};
use keelson_proto::deviceplugin::{self as plugin, Empty};
use keelson_proto::pluginregistration::v1 as registration;
use keelson_proto::{dra, podresources};
use tonic::transport::{Server, server::Router};
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

/// Serves test devices.
#[derive(Clone, Parser)]
struct Driver {
    /// The DRA driver's name; the device plugin's resource is NAME/zero
    #[arg(long)]
    name: String,
    /// The kubelet's root directory
    #[arg(long)]
    kubelet: PathBuf,
    /// Print the devices that the pod resources API reports, and exit
    #[arg(long)]
    list: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let driver = Driver::parse();
    let address = |directory| format!("unix://{}/{directory}/kubelet.sock", driver.kubelet.display());
    if driver.list {
        return list(address("pod-resources"), &driver.name).await;
    }
    let endpoint = format!("{}.sock", std::process::id());
    let sockets = ["device-plugins", "plugins_registry"]
        .map(|directory| driver.kubelet.join(directory).join(&endpoint));
    serve(
        &sockets[0],
        Server::builder().add_service(plugin::device_plugin_server::DevicePluginServer::new(
            driver.clone(),
        )),
    )?;
    let router = Server::builder().add_service(dra::dra_plugin_server::DraPluginServer::new(driver.clone()));
    serve(
        &sockets[1],
        router.add_service(registration::registration_server::RegistrationServer::new(
            driver.clone(),
        )),
    )?;
    let mut kubelet =
        plugin::registration_client::RegistrationClient::connect(address("device-plugins")).await?;
    kubelet
        .register(plugin::RegisterRequest {
            version: "v1beta1".into(),
            endpoint,
            resource_name: format!("{}/zero", driver.name),
        })
        .await?;
    tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?
        .recv()
        .await;
    Ok(sockets.iter().rev().try_for_each(std::fs::remove_file)?)
}

fn serve(socket: &Path, router: Router) -> std::io::Result<()> {
    tokio::spawn(
        router.serve_with_incoming(keelson_proto::unix::incoming(tokio::net::UnixListener::bind(
            socket,
        )?)),
    );
    Ok(())
}

async fn list(address: String, name: &str) -> anyhow::Result<()> {
    let mut kubelet =
        podresources::pod_resources_lister_client::PodResourcesListerClient::connect(address).await?;
    let pods = kubelet
        .list(podresources::ListPodResourcesRequest {})
        .await?
        .into_inner()
        .pod_resources;
    for container in pods.into_iter().flat_map(|pod| pod.containers) {
        for held in container
            .devices
            .iter()
            .filter(|held| held.resource_name.starts_with(name))
        {
            println!("{} {}", container.name, held.device_ids.join(","));
        }
    }
    Ok(())
}

#[tonic::async_trait]
impl plugin::device_plugin_server::DevicePlugin for Driver {
    type ListAndWatchStream = BoxStream<'static, Result<plugin::ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Answer<plugin::DevicePluginOptions> {
        Ok(Response::new(plugin::DevicePluginOptions {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Answer<Self::ListAndWatchStream> {
        let devices = [("a", "Healthy"), ("b", "Healthy"), ("c", "Unhealthy")]
            .map(|(id, health)| plugin::Device {
                id: id.into(),
                health: health.into(),
            })
            .into();
        Ok(Response::new(
            stream::iter([Ok(plugin::ListAndWatchResponse { devices })])
                .chain(stream::pending())
                .boxed(),
        ))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<plugin::PreferredAllocationRequest>,
    ) -> Answer<plugin::PreferredAllocationResponse> {
        let container_responses = vec![plugin::ContainerPreferredAllocationResponse {
            device_ids: vec!["b".into()],
        }];
        Ok(Response::new(plugin::PreferredAllocationResponse {
            container_responses,
        }))
    }

    async fn allocate(&self, request: Request<plugin::AllocateRequest>) -> Answer<plugin::AllocateResponse> {
        let device = |id| plugin::DeviceSpec {
            container_path: format!("/dev/test-{id}"),
            host_path: "/dev/zero".into(),
            permissions: "r".into(),
        };
        let responses = request.into_inner().container_requests.into_iter().map(|wanted| {
            plugin::ContainerAllocateResponse {
                envs: [("DEVICES".into(), wanted.devices_ids.join(","))].into(),
                devices: wanted.devices_ids.into_iter().map(device).collect(),
                ..Default::default()
            }
        });
        Ok(Response::new(plugin::AllocateResponse {
            container_responses: responses.collect(),
        }))
    }

    async fn pre_start_container(&self, _: Request<plugin::PreStartContainerRequest>) -> Answer<Empty> {
        Ok(Response::new(Empty {}))
    }
}

#[tonic::async_trait]
impl registration::registration_server::Registration for Driver {
    async fn get_info(&self, _: Request<registration::InfoRequest>) -> Answer<registration::PluginInfo> {
        Ok(Response::new(registration::PluginInfo {
            r#type: "DRAPlugin".into(),
            name: self.name.clone(),
            endpoint: String::new(),
            supported_versions: vec!["v1.DRAPlugin".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<registration::RegistrationStatus>,
    ) -> Answer<registration::RegistrationStatusResponse> {
        println!("registered {}", request.into_inner().plugin_registered);
        Ok(Response::new(registration::RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl dra::dra_plugin_server::DraPlugin for Driver {
    async fn node_prepare_resources(
        &self,
        request: Request<dra::NodePrepareResourcesRequest>,
    ) -> Answer<dra::NodePrepareResourcesResponse> {
        let mut response = dra::NodePrepareResourcesResponse {
            claims: succeed("prepare", request.into_inner().claims),
        };
        for claim in response.claims.values_mut() {
            claim.devices.push(dra::Device {
                pool_name: "pool".into(),
                device_name: "a".into(),
                cdi_device_ids: vec![format!("{}/test=a", self.name)],
                request_names: Vec::new(),
            });
        }
        Ok(Response::new(response))
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<dra::NodeUnprepareResourcesRequest>,
    ) -> Answer<dra::NodeUnprepareResourcesResponse> {
        Ok(Response::new(dra::NodeUnprepareResourcesResponse {
            claims: succeed("unprepare", request.into_inner().claims),
        }))
    }
}

fn succeed<T: Default>(call: &str, claims: Vec<dra::Claim>) -> std::collections::HashMap<String, T> {
    claims
        .into_iter()
        .inspect(|claim| println!("{call} {}", claim.name))
        .map(|claim| (claim.uid, T::default()))
        .collect()
}
