//! A runtime whose containers stop slowly, a device plugin and a DRA driver. They note what two pods have at once.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::StreamExt;
use keelson_proto::cri::v1 as cri;
use keelson_proto::deviceplugin::{ContainerAllocateResponse, DeviceSpec, v1beta1 as plugin};
use keelson_proto::dra;
use keelson_proto::pluginregistration::v1::PluginInfo;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

use crate::host::{CRI_SOCKET, KUBELET_ROOT, WORK};
use crate::journal::Journal;
use crate::mocks::grpc::{self, Answer, Call, encode};
use crate::mocks::scripted::Scripted;

pub const DRIVER: &str = "dra.test";
pub const RESOURCE: &str = "plugin.test/device";
/// How long a container takes to stop.
pub const STOP_MS: u64 = 1500;

pub struct Node {
    runtime: Scripted,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By id, until they are stopped.
    containers: BTreeMap<String, Container>,
    /// The uids of the claims that have the DRA driver's only device.
    prepared: BTreeSet<String>,
    faults: Vec<String>,
}

#[derive(Clone)]
struct Container {
    sandbox: String,
    life: String,
    round: String,
    has: BTreeSet<String>,
    is_running: bool,
}

impl Node {
    pub fn start() -> Result<Arc<Self>> {
        let node = Arc::new(Self {
            runtime: Scripted::new(Journal::new(&[])),
            state: Mutex::default(),
        });
        let served = node.clone();
        let handle = move |call| served.clone().handle(call);
        grpc::listen(CRI_SOCKET, handle.clone())?;
        std::fs::create_dir_all(format!("{KUBELET_ROOT}/plugins_registry"))?;
        for (kind, name, version) in [
            ("DevicePlugin", RESOURCE, "v1beta1"),
            ("DRAPlugin", DRIVER, "v1.DRAPlugin"),
        ] {
            let info = PluginInfo {
                r#type: kind.into(),
                name: name.into(),
                endpoint: format!("{WORK}/{kind}.sock"),
                supported_versions: vec![version.into()],
            };
            grpc::listen(&info.endpoint, handle.clone())?;
            let register = move |call: Call| {
                let answer = if call.method() == "GetInfo" {
                    encode(info.clone())
                } else {
                    encode(())
                };
                std::future::ready(grpc::respond(answer))
            };
            grpc::listen(&format!("{KUBELET_ROOT}/plugins_registry/{kind}.sock"), register)?;
        }
        Ok(node)
    }

    pub fn runs(&self, life: &str, round: u16) -> bool {
        let (state, round) = (self.state.lock(), round.to_string());
        let mut all = state.containers.values();
        all.any(|one| one.is_running && one.life == life && one.round == round)
    }

    pub fn faults(&self) -> Vec<String> {
        self.state.lock().faults.clone()
    }

    async fn handle(self: Arc<Self>, call: Call) -> grpc::Response {
        match call.method() {
            "GetContainerEvents" => grpc::stream(self.runtime.events()),
            "ListAndWatch" => {
                let devices = vec![plugin::Device {
                    id: "a".into(),
                    health: "Healthy".into(),
                    topology: None,
                }];
                let list = bytes::Bytes::from(plugin::ListAndWatchResponse { devices }.encode_to_vec());
                grpc::stream(futures::stream::iter([list]).chain(futures::stream::pending()))
            }
            "GetDevicePluginOptions" => grpc::respond(encode(())),
            "Allocate" => grpc::respond(allocation()),
            "NodePrepareResources" => grpc::respond(self.prepare(&call)),
            "NodeUnprepareResources" => grpc::respond(self.unprepare(&call)),
            _ => grpc::respond(self.call_runtime(&call).await),
        }
    }

    async fn call_runtime(&self, call: &Call) -> Answer {
        if call.method() == "StopContainer" {
            tokio::time::sleep(Duration::from_millis(STOP_MS)).await;
            // Before the runtime reports the exit.
            let request: cri::StopContainerRequest = call.decode()?;
            self.state.lock().containers.remove(&request.container_id);
        }
        let answer = self.runtime.answer(call).await?;
        let mut state = self.state.lock();
        match call.method() {
            "CreateContainer" => {
                let id = String::decode(answer.clone()).unwrap_or_default();
                state.containers.insert(id, Container::of(call.decode()?));
            }
            "StartContainer" => state.start(&call.decode::<String>()?),
            "StopPodSandbox" | "RemovePodSandbox" => {
                let id: String = call.decode()?;
                state.containers.retain(|_, one| one.sandbox != id);
            }
            _ => {}
        }
        Ok(answer)
    }

    fn prepare(&self, call: &Call) -> Answer {
        let request: dra::NodePrepareResourcesRequest = call.decode()?;
        let claim = request
            .claims
            .first()
            .ok_or_else(|| Status::invalid_argument("no claim"))?;
        let mut state = self.state.lock();
        state.prepared.insert(claim.uid.clone());
        if state.prepared.len() > 1 {
            state.faults.push(format!(
                "{} got the DRA device before it was unprepared",
                claim.name
            ));
        }
        let mut response = dra::NodePrepareResourcesResponse::default();
        response
            .claims
            .entry(claim.uid.clone())
            .or_default()
            .devices
            .push(dra::Device {
                pool_name: "pool".into(),
                device_name: "a".into(),
                cdi_device_ids: vec![format!("{DRIVER}/device=a")],
                request_names: Vec::new(),
            });
        encode(response)
    }

    fn unprepare(&self, call: &Call) -> Answer {
        let request: dra::NodeUnprepareResourcesRequest = call.decode()?;
        let mut response = dra::NodeUnprepareResourcesResponse::default();
        for claim in request.claims {
            self.state.lock().prepared.remove(&claim.uid);
            response.claims.entry(claim.uid).or_default();
        }
        encode(response)
    }
}

impl State {
    /// Checks the invariant.
    fn start(&mut self, id: &str) {
        let Some(new) = self.containers.get_mut(id) else {
            return;
        };
        new.is_running = true;
        let new = new.clone();
        let pod = format!("{} {}", new.life, new.round);
        if new.has.is_empty() {
            self.faults.push(format!("{pod} did not get what it asked for"));
        }
        let others = self
            .containers
            .values()
            .filter(|old| old.is_running && old.sandbox != new.sandbox);
        for old in others {
            for thing in new.has.intersection(&old.has) {
                self.faults.push(format!(
                    "{pod} got {thing} while {} {} still had it",
                    old.life, old.round
                ));
            }
        }
    }
}

impl Container {
    fn of(request: cri::CreateContainerRequest) -> Self {
        let (config, sandbox) = (
            request.config.unwrap_or_default(),
            request.sandbox_config.unwrap_or_default(),
        );
        let [life, round] = ["life", "round"].map(|key| sandbox.labels.get(key).cloned().unwrap_or_default());
        let mut has = BTreeSet::new();
        let volumes = config
            .mounts
            .iter()
            .filter(|mount| mount.container_path == "/data");
        let directories = volumes.filter_map(|mount| std::fs::metadata(&mount.host_path).ok());
        has.extend(directories.map(|root| format!("the volume {}:{}", root.dev(), root.ino())));
        has.extend(
            sandbox
                .port_mappings
                .iter()
                .map(|port| format!("the host port {}", port.host_port)),
        );
        has.extend(
            config
                .devices
                .iter()
                .map(|device| format!("the device {}", device.host_path)),
        );
        has.extend(
            config
                .cdi_devices
                .iter()
                .map(|device| format!("the device {}", device.name)),
        );
        // The other pods have the shared pool.
        let pinned = config
            .linux
            .and_then(|linux| linux.resources)
            .filter(|_| life == "cpu");
        has.extend(pinned.map(|resources| format!("the CPU {}", resources.cpuset_cpus)));
        has.extend((life == "name").then(|| "its name".to_owned()));
        Self {
            sandbox: request.pod_sandbox_id,
            life,
            round,
            has,
            is_running: false,
        }
    }
}

fn allocation() -> Answer {
    let device = DeviceSpec {
        container_path: "/dev/test".into(),
        host_path: "/dev/zero".into(),
        permissions: "r".into(),
    };
    let response = ContainerAllocateResponse {
        devices: vec![device],
        ..Default::default()
    };
    encode(plugin::AllocateResponse {
        container_responses: vec![response],
    })
}
