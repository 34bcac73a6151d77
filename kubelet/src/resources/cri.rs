//! Calls to the container runtime, with timeouts and metrics. Stopping or removing something absent succeeds.

use crate::resources::activity::{self, ACTIVITY};
use crate::resources::cni_cache;
use crate::resources::metrics::Metrics;
use crate::rules::runtime::features::{self, Features};
use crate::settings::limits;
use keelson_proto::cri::v1::{
    self as pb, image_service_client::ImageServiceClient, runtime_service_client::RuntimeServiceClient,
};
use parking_lot::Mutex;

use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// Added to a call's own time limit, for the runtime's bookkeeping around it.
const GRACE: Duration = Duration::from_secs(10);
/// Stands for no deadline. Longer times overflow in gRPC's header and in the runtimes.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);
/// The release from which upstream refuses runtimes without `RuntimeConfig`.
const RUNTIME_CONFIG_REQUIRED: &str = "1.38.0";

/// A connection to the runtime; clones share it.
#[derive(Clone)]
pub struct Cri {
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
    channel: Channel,
    /// `runtimeRequestTimeout`.
    timeout: Duration,
    features: Arc<Mutex<Features>>,
    pub(super) metrics: Metrics,
}

/// One timed call: `call!(self, runtime.version, "version", request)`.
macro_rules! call {
    ($self:ident, $service:ident . $method:ident, $request:expr, $timeout:expr) => {{
        let mut client = $self.$service.clone();
        let mut request = Request::new($request);
        request.set_timeout($timeout);
        let started = Instant::now();
        let result = tokio::time::timeout($timeout + GRACE, client.$method(request)).await;
        let result =
            result.unwrap_or_else(|_| Err(Status::deadline_exceeded("container runtime request timed out")));
        let failed = result.as_ref().is_err_and(|e| e.code() != Code::NotFound);
        $self.metrics.cri(stringify!($method), started.elapsed(), failed);
        result.map(|r| r.into_inner())
    }};
}

impl Cri {
    /// Connects lazily, and reconnects after a failure.
    pub fn new(config: &crate::settings::RuntimeConfig, metrics: Metrics) -> Self {
        let channel = crate::system::socket::channel(config.socket.clone());
        let images = config
            .image_socket
            .clone()
            .map_or_else(|| channel.clone(), crate::system::socket::channel);
        let bound = limits::CRI_MESSAGE_BYTES_MAX;
        Cri {
            timeout: config.timeout,
            features: Arc::default(),
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(bound),
            images: ImageServiceClient::new(images).max_decoding_message_size(bound),
            channel,
            metrics,
        }
    }

    /// The transport, for the runtime's own event service.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// The features seen in the latest `version` and `status` calls.
    pub fn features(&self) -> Features {
        self.features.lock().clone()
    }

    pub async fn version(&self) -> Result<pb::VersionResponse, Status> {
        let request = pb::VersionRequest {
            version: "0.1.0".into(),
        };
        let version = call!(self, runtime.version, request, self.timeout)?;
        let mut known = self.features.lock();
        known.image_volumes = features::has_image_volumes(&version);
        known.image_volume_sub_paths = features::has_image_volume_sub_paths(&version);
        Ok(version)
    }

    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        let status = call!(
            self,
            runtime.status,
            pb::StatusRequest { verbose: false },
            self.timeout
        )?;
        let mut features = self.features.lock();
        features.handlers.clone_from(&status.runtime_handlers);
        let mut conditions = status.status.iter().flat_map(|status| &status.conditions);
        let unready = conditions.find(|condition| condition.r#type == "NetworkReady" && !condition.status);
        features.network_problem = unready.map(|condition| condition.message.clone());
        features.supplemental_groups_policy = status.features.is_some_and(|f| f.supplemental_groups_policy);
        Ok(status)
    }

    /// Why the pod network is not ready. The runtime is asked only if it last reported a problem.
    pub async fn network_problem(&self) -> Option<String> {
        self.features().network_problem?;
        self.status().await.ok()?;
        self.features().network_problem
    }

    /// The runtime's own configuration from its verbose status; null if it has none.
    pub async fn verbose_config(&self) -> Result<serde_json::Value, Status> {
        self.verbose_info("config").await
    }

    /// The CNI networks that containerd has loaded; null for other runtimes.
    pub(crate) async fn loaded_networks(&self) -> Result<serde_json::Value, Status> {
        self.verbose_info("cniconfig").await
    }

    async fn verbose_info(&self, key: &str) -> Result<serde_json::Value, Status> {
        let answer = call!(
            self,
            runtime.status,
            pb::StatusRequest { verbose: true },
            self.timeout
        )?;
        Ok(answer
            .info
            .get(key)
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default())
    }

    /// The sandbox image, if the runtime names it (containerd 1.x, CRI-O).
    pub async fn sandbox_image(&self) -> Result<Option<String>, Status> {
        Ok(self.verbose_config().await?["sandboxImage"]
            .as_str()
            .map(str::to_owned))
    }

    /// The runtime's cgroup driver, if it implements `RuntimeConfig`.
    pub async fn cgroup_driver(&self) -> Result<Option<pb::CgroupDriver>, Status> {
        match call!(
            self,
            runtime.runtime_config,
            pb::RuntimeConfigRequest {},
            self.timeout
        ) {
            Err(status) if status.code() == Code::Unimplemented => {
                let labels = activity::labels(&[("version", RUNTIME_CONFIG_REQUIRED)]);
                ACTIVITY.outdated_runtime.get_or_create(&labels).set(1);
                Ok(None)
            }
            answer => Ok(answer?.linux.map(|linux| linux.cgroup_driver())),
        }
    }

    /// Tells the runtime the node's pod CIDR.
    pub async fn update_runtime_config(&self, pod_cidr: &str) -> Result<(), Status> {
        let network_config = Some(pb::NetworkConfig {
            pod_cidr: pod_cidr.into(),
        });
        let request = pb::UpdateRuntimeConfigRequest {
            runtime_config: Some(pb::RuntimeConfig { network_config }),
        };
        call!(self, runtime.update_runtime_config, request, self.timeout).map(drop)
    }

    /// The runtime's event stream; `Unimplemented` before containerd 1.7.
    pub async fn events(&self) -> Result<tonic::Streaming<pb::ContainerEventResponse>, Status> {
        let mut client = self.runtime.clone();
        Ok(client
            .get_container_events(pb::GetEventsRequest {})
            .await?
            .into_inner())
    }

    pub async fn run_pod_sandbox(
        &self,
        config: pb::PodSandboxConfig,
        handler: &str,
    ) -> Result<String, Status> {
        let request = pb::RunPodSandboxRequest {
            config: Some(config),
            runtime_handler: handler.into(),
        };
        // Upstream gives sandboxes twice the time: network plugins are slow.
        let (started, labels) = (Instant::now(), [("runtime_handler", handler)]);
        let answer = call!(self, runtime.run_pod_sandbox, request, self.timeout * 2);
        activity::time(&ACTIVITY.sandbox_seconds, &labels, started);
        answer
            .map(|r| r.pod_sandbox_id)
            .inspect_err(|_| activity::count(&ACTIVITY.sandbox_errors, &labels))
    }

    pub async fn stop_pod_sandbox(&self, id: &str) -> Result<(), Status> {
        let request = pb::StopPodSandboxRequest {
            pod_sandbox_id: id.into(),
        };
        gone_is_fine(call!(self, runtime.stop_pod_sandbox, request, self.timeout).map(drop))
            .inspect_err(|status| cni_cache::repair_after(status.message(), id))
    }

    pub async fn remove_pod_sandbox(&self, id: &str) -> Result<(), Status> {
        let request = pb::RemovePodSandboxRequest {
            pod_sandbox_id: id.into(),
        };
        gone_is_fine(call!(self, runtime.remove_pod_sandbox, request, self.timeout).map(drop))
            .inspect_err(|status| cni_cache::repair_after(status.message(), id))
    }

    pub async fn pod_sandbox_status(&self, id: &str) -> Result<pb::PodSandboxStatus, Status> {
        let request = pb::PodSandboxStatusRequest {
            pod_sandbox_id: id.into(),
            verbose: false,
        };
        call!(self, runtime.pod_sandbox_status, request, self.timeout)?
            .status
            .ok_or_else(|| Status::internal("the container runtime returned no sandbox status"))
    }

    pub async fn list_pod_sandbox(
        &self,
        filter: pb::PodSandboxFilter,
    ) -> Result<Vec<pb::PodSandbox>, Status> {
        let request = pb::ListPodSandboxRequest { filter: Some(filter) };
        call!(self, runtime.list_pod_sandbox, request, self.timeout).map(|r| r.items)
    }

    pub async fn create_container(
        &self,
        sandbox: &str,
        config: pb::ContainerConfig,
        sandbox_config: pb::PodSandboxConfig,
    ) -> Result<String, Status> {
        let request = pb::CreateContainerRequest {
            pod_sandbox_id: sandbox.into(),
            config: Some(config),
            sandbox_config: Some(sandbox_config),
        };
        call!(self, runtime.create_container, request, self.timeout).map(|r| r.container_id)
    }

    pub async fn update_container_resources(
        &self,
        id: &str,
        resources: pb::LinuxContainerResources,
    ) -> Result<(), Status> {
        let request = pb::UpdateContainerResourcesRequest {
            container_id: id.into(),
            linux: Some(resources),
            ..pb::UpdateContainerResourcesRequest::default()
        };
        call!(self, runtime.update_container_resources, request, self.timeout).map(drop)
    }

    pub(crate) async fn update_pod_sandbox_resources(
        &self,
        request: pb::UpdatePodSandboxResourcesRequest,
    ) -> Result<(), Status> {
        call!(self, runtime.update_pod_sandbox_resources, request, self.timeout).map(drop)
    }

    pub async fn start_container(&self, id: &str) -> Result<(), Status> {
        let request = pb::StartContainerRequest {
            container_id: id.into(),
        };
        call!(self, runtime.start_container, request, self.timeout).map(drop)
    }

    /// TERM, and KILL after `timeout_s`.
    pub async fn stop_container(&self, id: &str, timeout_s: i64) -> Result<(), Status> {
        let grace = Duration::from_secs(timeout_s.max(0).unsigned_abs()).min(FOREVER);
        let request = pb::StopContainerRequest {
            container_id: id.into(),
            timeout: grace.as_secs().cast_signed(),
        };
        let limit = self.timeout + grace;
        gone_is_fine(call!(self, runtime.stop_container, request, limit).map(drop))
    }

    pub async fn remove_container(&self, id: &str) -> Result<(), Status> {
        let request = pb::RemoveContainerRequest {
            container_id: id.into(),
        };
        gone_is_fine(call!(self, runtime.remove_container, request, self.timeout).map(drop))
    }

    pub async fn list_containers(&self, filter: pb::ContainerFilter) -> Result<Vec<pb::Container>, Status> {
        let request = pb::ListContainersRequest { filter: Some(filter) };
        call!(self, runtime.list_containers, request, self.timeout).map(|r| r.containers)
    }

    pub async fn container_status(&self, id: &str) -> Result<pb::ContainerStatus, Status> {
        let request = pb::ContainerStatusRequest {
            container_id: id.into(),
            verbose: false,
        };
        call!(self, runtime.container_status, request, self.timeout)?
            .status
            .ok_or_else(|| Status::internal("the container runtime returned no container status"))
    }

    pub async fn reopen_container_log(&self, id: &str) -> Result<(), Status> {
        let request = pb::ReopenContainerLogRequest {
            container_id: id.into(),
        };
        call!(self, runtime.reopen_container_log, request, self.timeout).map(drop)
    }

    /// Runs a command for at most `timeout_s`; 0 sets no limit. The time that a slow runtime needs to start it is extra.
    pub async fn exec_sync(
        &self,
        id: &str,
        cmd: Vec<String>,
        timeout_s: i64,
    ) -> Result<pb::ExecSyncResponse, Status> {
        let request = pb::ExecSyncRequest {
            container_id: id.into(),
            cmd,
            timeout: timeout_s,
        };
        let limit = match timeout_s {
            0 => FOREVER,
            s => self.timeout + Duration::from_secs(s.unsigned_abs()).min(FOREVER),
        };
        call!(self, runtime.exec_sync, request, limit)
    }

    /// URL of a stream that runs a command.
    pub async fn exec(&self, request: pb::ExecRequest) -> Result<String, Status> {
        call!(self, runtime.exec, request, self.timeout).map(|r| r.url)
    }

    /// URL of a stream attached to the first process.
    pub async fn attach(&self, request: pb::AttachRequest) -> Result<String, Status> {
        call!(self, runtime.attach, request, self.timeout).map(|r| r.url)
    }

    /// URL of a stream to ports of the sandbox.
    pub async fn port_forward(&self, request: pb::PortForwardRequest) -> Result<String, Status> {
        call!(self, runtime.port_forward, request, self.timeout).map(|r| r.url)
    }

    pub async fn container_stats(&self, id: &str) -> Result<pb::ContainerStats, Status> {
        let request = pb::ContainerStatsRequest {
            container_id: id.into(),
        };
        call!(self, runtime.container_stats, request, self.timeout).map(|r| r.stats.unwrap_or_default())
    }

    pub async fn list_container_stats(&self) -> Result<Vec<pb::ContainerStats>, Status> {
        let request = pb::ListContainerStatsRequest { filter: None };
        call!(self, runtime.list_container_stats, request, self.timeout).map(|r| r.stats)
    }

    pub async fn list_images(&self) -> Result<Vec<pb::Image>, Status> {
        call!(
            self,
            images.list_images,
            pb::ListImagesRequest { filter: None },
            self.timeout
        )
        .map(|r| r.images)
    }

    /// The image, if the node has it.
    pub async fn image_status(&self, image: &str) -> Result<Option<pb::Image>, Status> {
        let spec = pb::ImageSpec {
            image: image.into(),
            ..pb::ImageSpec::default()
        };
        let request = pb::ImageStatusRequest {
            image: Some(spec),
            verbose: false,
        };
        call!(self, images.image_status, request, self.timeout).map(|r| r.image)
    }

    /// Pulls without a deadline of its own: the runtime gives up when nothing arrives any more.
    pub async fn pull_image(
        &self,
        image: &str,
        auth: Option<pb::AuthConfig>,
        sandbox_config: Option<pb::PodSandboxConfig>,
    ) -> Result<String, Status> {
        let spec = pb::ImageSpec {
            image: image.into(),
            // Runtimes choose a snapshotter or a handler by the pod's annotations.
            annotations: (sandbox_config.as_ref().map(|config| config.annotations.clone()))
                .unwrap_or_default(),
            ..pb::ImageSpec::default()
        };
        let request = pb::PullImageRequest {
            image: Some(spec),
            auth,
            sandbox_config,
        };
        let limit = Duration::from_secs(24 * 3600);
        call!(self, images.pull_image, request, limit).map(|r| r.image_ref)
    }

    pub async fn remove_image(&self, id: &str) -> Result<(), Status> {
        let spec = pb::ImageSpec {
            image: id.into(),
            ..pb::ImageSpec::default()
        };
        let request = pb::RemoveImageRequest { image: Some(spec) };
        call!(self, images.remove_image, request, self.timeout).map(drop)
    }

    pub async fn image_fs_info(&self) -> Result<pb::ImageFsInfoResponse, Status> {
        call!(
            self,
            images.image_fs_info,
            pb::ImageFsInfoRequest {},
            self.timeout
        )
    }
}

fn gone_is_fine(result: Result<(), Status>) -> Result<(), Status> {
    match result {
        Err(status) if status.code() == Code::NotFound => Ok(()),
        other => other,
    }
}

/// A gRPC error in the words upstream's messages use.
pub fn describe(status: &Status) -> String {
    format!(
        "rpc error: code = {:?} desc = {}",
        status.code(),
        status.message()
    )
}
