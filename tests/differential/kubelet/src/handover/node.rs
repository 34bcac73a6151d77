//! A runtime whose containers stop slowly, CSI drivers, a device plugin and a DRA driver.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::StreamExt;
use keelson_proto::deviceplugin::v1beta1::{self as plugin, ContainerAllocateResponse, DeviceSpec};
use keelson_proto::dra;
use keelson_proto::pluginregistration::v1::PluginInfo;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

use crate::host::{CRI_SOCKET, KUBELET_ROOT, WORK};
use crate::journal::Journal;
use crate::mocks::csi;
use crate::mocks::grpc::{self, Answer, Call, encode};
use crate::mocks::scripted::Scripted;

pub const DRIVER: &str = "dra.test";
pub const RESOURCE: &str = "plugin.test/device";
/// How long a container takes to stop.
const STOP_MS: u64 = 1500;
/// The calls that a restart is timed by.
const CHANGES: [&str; 8] = [
    "StopContainer",
    "StopPodSandbox",
    "NodeUnprepareResources",
    "NodePrepareResources",
    "Allocate",
    "RunPodSandbox",
    "CreateContainer",
    "StartContainer",
];

pub struct Node {
    pub runtime: Scripted,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// How many of `CHANGES` have arrived.
    calls: usize,
    /// The uids of the claims that have the DRA driver's only device.
    prepared: BTreeSet<String>,
    faults: Vec<String>,
}

impl Node {
    pub fn start() -> Result<Arc<Self>> {
        let journal = Journal::new(&[]);
        csi::start(&journal)?;
        let node = Arc::new(Self {
            runtime: Scripted::new(journal),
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

    pub fn calls(&self) -> usize {
        self.state.lock().calls
    }

    /// Beside the invariant, the DRA device must be unprepared before another claim gets it.
    pub fn check(&self) -> Result<()> {
        let faults = self.state.lock().faults.join("\n");
        ensure!(faults.is_empty(), "{faults}");
        self.runtime.check_exclusive()
    }

    async fn handle(self: Arc<Self>, call: Call) -> grpc::Response {
        if CHANGES.contains(&call.method()) {
            self.state.lock().calls += 1;
        }
        if call.method() == "StopContainer" {
            tokio::time::sleep(Duration::from_millis(STOP_MS)).await;
        }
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
            _ => grpc::respond(self.runtime.answer(&call).await),
        }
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
