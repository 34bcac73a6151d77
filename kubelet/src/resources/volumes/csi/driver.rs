//! The capabilities and Node service of one CSI driver. Requests contain secrets and are never logged.

use super::Error;
use super::usage::{StatsRequest, StatsResponse};
use crate::resources::activity::{self, ACTIVITY};
use crate::system::socket;
use keelson_proto::csi::v1::{
    NodeExpandVolumeRequest, NodeGetCapabilitiesRequest, NodeGetCapabilitiesResponse, NodeGetInfoRequest,
    NodeGetInfoResponse, NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest,
    NodeUnstageVolumeRequest, node_client::NodeClient, node_service_capability::Type,
    node_service_capability::rpc,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// How long a driver may take for one call; upstream's `csiTimeout`.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A driver's node capabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// Volumes are staged once per node, then published to pods.
    pub stages: bool,
    /// Supports the single-writer and multi-writer access modes.
    pub single_node_multi_writer: bool,
    /// Gives the volume to the pod's group itself.
    pub mount_group: bool,
    /// Makes file systems as large as their volumes have become.
    pub expands: bool,
}

fn has_capability(answer: &NodeGetCapabilitiesResponse, wanted: rpc::Type) -> bool {
    let mut capabilities = answer.capabilities.iter();
    capabilities.any(|c| matches!(&c.r#type, Some(Type::Rpc(rpc)) if rpc.r#type() == wanted))
}

impl Capabilities {
    fn new(answer: &NodeGetCapabilitiesResponse) -> Self {
        let has = |wanted| has_capability(answer, wanted);
        Capabilities {
            stages: has(rpc::Type::StageUnstageVolume),
            single_node_multi_writer: has(rpc::Type::SingleNodeMultiWriter),
            mount_group: has(rpc::Type::VolumeMountGroup),
            expands: has(rpc::Type::ExpandVolume),
        }
    }
}

/// A driver at its socket; clones share the connection.
#[derive(Clone)]
pub struct Driver {
    node: NodeClient<Channel>,
    channel: Channel,
    /// For metrics.
    name: String,
    /// Whether it implements `NodeGetVolumeStats`.
    pub(super) reports_usage: bool,
    pub capabilities: Capabilities,
    /// The lock of the volume that this clone works on.
    lock: Option<Arc<OwnedMutexGuard<()>>>,
}

impl Driver {
    fn at(name: &str, endpoint: &Path) -> Self {
        let channel = socket::channel(PathBuf::from(endpoint));
        Driver {
            node: NodeClient::new(channel.clone()),
            channel,
            name: name.into(),
            reports_usage: false,
            capabilities: Capabilities::default(),
            lock: None,
        }
    }

    /// Keeps a volume's lock until this value is dropped and its calls have ended.
    pub(super) fn holding(mut self, lock: OwnedMutexGuard<()>) -> Self {
        self.lock = Some(Arc::new(lock));
        self
    }

    /// Reads the node info and capabilities of the driver at `endpoint`.
    pub(crate) async fn open(name: &str, endpoint: &Path) -> Result<(Self, NodeGetInfoResponse), Error> {
        let mut driver = Self::at(name, endpoint);
        let mut node = driver.node.clone();
        let info = driver.node_get_info().await?;
        let can = node.node_get_capabilities(limited(NodeGetCapabilitiesRequest {}));
        let answer = unwrap_response(driver.timed("NodeGetCapabilities", can).await)?;
        driver.capabilities = Capabilities::new(&answer);
        driver.reports_usage = has_capability(&answer, rpc::Type::GetVolumeStats);
        Ok((driver, info))
    }

    pub(crate) async fn node_get_info(&self) -> Result<NodeGetInfoResponse, Error> {
        let mut node = self.node.clone();
        let call = node.node_get_info(limited(NodeGetInfoRequest {}));
        unwrap_response(self.timed("NodeGetInfo", call).await)
    }

    pub(super) async fn node_get_volume_stats(&self, request: StatsRequest) -> Result<StatsResponse, Error> {
        let call = async {
            let mut client = tonic::client::Grpc::new(self.channel.clone());
            let ready = client.ready().await;
            ready.map_err(|error| Status::unavailable(error.to_string()))?;
            let path = http::uri::PathAndQuery::from_static("/csi.v1.Node/NodeGetVolumeStats");
            let codec = tonic_prost::ProstCodec::default();
            client.unary(limited(request), path, codec).await
        };
        unwrap_response(self.timed("NodeGetVolumeStats", call).await)
    }

    async fn timed<T>(
        &self,
        method: &str,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let (started, answer) = (std::time::Instant::now(), call.await);
        let code = answer
            .as_ref()
            .err()
            .map_or("OK".into(), |status| format!("{:?}", status.code()));
        let method = format!("/csi.v1.Node/{method}");
        let labels = [
            ("driver_name", &*self.name),
            ("grpc_status_code", &code),
            ("method_name", &method),
            ("migrated", "false"),
        ];
        activity::time(&ACTIVITY.csi_calls, &labels, started);
        answer
    }

    /// Completes a call even if the pod is deleted meanwhile. Otherwise a late mount could follow the call that undoes it.
    async fn uninterrupted<T: Send + 'static>(
        &self,
        method: &'static str,
        call: impl Future<Output = Result<tonic::Response<T>, Status>> + Send + 'static,
    ) -> Result<(), Error> {
        let driver = self.clone();
        let answer = tokio::spawn(async move { driver.timed(method, call).await }).await;
        unwrap_response(answer.map_err(|error| Status::internal(error.to_string()))?).map(drop)
    }

    pub(crate) async fn node_stage(&self, request: NodeStageVolumeRequest) -> Result<(), Error> {
        let mut node = self.node.clone();
        let call = async move { node.node_stage_volume(limited(request)).await };
        self.uninterrupted("NodeStageVolume", call).await
    }

    pub(crate) async fn node_publish(&self, request: NodePublishVolumeRequest) -> Result<(), Error> {
        let mut node = self.node.clone();
        let call = async move { node.node_publish_volume(limited(request)).await };
        self.uninterrupted("NodePublishVolume", call).await
    }

    pub(crate) async fn node_expand(&self, request: NodeExpandVolumeRequest) -> Result<(), Error> {
        unwrap_response(
            self.timed(
                "NodeExpandVolume",
                self.node.clone().node_expand_volume(limited(request)),
            )
            .await,
        )
        .map(drop)
    }

    pub(crate) async fn node_unpublish(&self, request: NodeUnpublishVolumeRequest) -> Result<(), Error> {
        ignore_not_found(
            self.timed(
                "NodeUnpublishVolume",
                self.node.clone().node_unpublish_volume(limited(request)),
            )
            .await,
        )
    }

    pub(crate) async fn node_unstage(&self, request: NodeUnstageVolumeRequest) -> Result<(), Error> {
        ignore_not_found(
            self.timed(
                "NodeUnstageVolume",
                self.node.clone().node_unstage_volume(limited(request)),
            )
            .await,
        )
    }
}

fn limited<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(TIMEOUT);
    request
}

fn unwrap_response<T>(answer: Result<Response<T>, Status>) -> Result<T, Error> {
    Ok(answer?.into_inner())
}

/// A volume the driver does not know any more is as good as taken away.
fn ignore_not_found<T>(answer: Result<Response<T>, Status>) -> Result<(), Error> {
    match answer {
        Err(status) if status.code() == Code::NotFound => Ok(()),
        other => unwrap_response(other).map(drop),
    }
}

/// Whether one of the versions a driver speaks is a 1.x.
pub(crate) fn check_versions(versions: &[String]) -> Result<(), Error> {
    let major = |version: &String| {
        let digits = version.trim_start_matches('v').split('.').next()?;
        digits.parse::<u32>().ok()
    };
    match versions
        .iter()
        .filter_map(major)
        .filter(|major| *major <= 1)
        .max()
    {
        Some(1) => Ok(()),
        Some(_) => Err(Error::OldVersion(versions.to_vec())),
        None => Err(Error::NoVersion(versions.to_vec())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_proto::csi::v1::{NodeServiceCapability, node_service_capability::Rpc};

    #[test]
    fn drivers_of_version_one_are_taken() {
        for (versions, taken) in [
            (&["1.0.0"][..], true),
            (&["v1"], true),
            (&["0.3.0", "1.2.0"], true),
            (&["0.3.0"], false),
            (&["2.0.0"], false),
            (&["one"], false),
            (&[], false),
        ] {
            let versions: Vec<String> = versions.iter().map(|v| (*v).to_owned()).collect();
            assert_eq!(check_versions(&versions).is_ok(), taken, "{versions:?}");
        }
    }

    #[test]
    fn capabilities_are_read_from_the_answer() {
        let capabilities = [rpc::Type::StageUnstageVolume, rpc::Type::GetVolumeStats].map(|r#type| {
            let rpc = Rpc {
                r#type: r#type.into(),
            };
            NodeServiceCapability {
                r#type: Some(Type::Rpc(rpc)),
            }
        });
        let answer = NodeGetCapabilitiesResponse {
            capabilities: capabilities.into(),
        };
        let expected = Capabilities {
            stages: true,
            ..Capabilities::default()
        };
        assert_eq!(Capabilities::new(&answer), expected);
    }

    #[tokio::test]
    async fn cancelled_publish_keeps_the_volume_locked_until_the_driver_answers() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("csi.sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let lock = Arc::new(tokio::sync::Mutex::new(()));
        let driver = Driver::at("silent", &socket).holding(lock.clone().lock_owned().await);
        let connection = tokio::select! {
            accepted = listener.accept() => accepted.unwrap(),
            answer = driver.node_publish(Default::default()) => panic!("{answer:?}"),
        };
        drop(driver);
        assert!(lock.try_lock().is_err());
        drop((connection, listener));
        drop(lock.lock().await);
    }
}
