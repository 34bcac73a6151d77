//! Calls to the container runtime: reading its configuration and images, and stopping and removing pods.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures::StreamExt;
use hyper_util::rt::TokioIo;
use keelson_proto::cri::v1 as pb;
use keelson_proto::cri::v1::image_service_client::ImageServiceClient;
use keelson_proto::cri::v1::runtime_service_client::RuntimeServiceClient;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

/// Removing pods is given up when none has gone for this long.
const STALL_LIMIT: Duration = Duration::from_secs(30);
/// High, because the runtime stops the containers even if the network plugin then hangs.
const PARALLEL_REMOVALS_MAX: usize = 256;
/// How long a runtime may take to start.
const START_LIMIT: Duration = Duration::from_secs(30);
/// How long a container may take to exit before it is killed.
const GRACE_PERIOD_S: i64 = 10;
const STATUS_LIMIT: Duration = Duration::from_secs(5);
/// Attempts to remove one pod.
const ATTEMPTS: u32 = 5;
/// The maximum response size.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// All containers have stopped, but their pods remain, usually because a network plugin fails.
#[derive(Debug, thiserror::Error)]
#[error("{0} pods are stopped but not removed; a reboot removes their network interfaces: {1:#}")]
pub struct SandboxesLeft(usize, anyhow::Error);

/// Removes all pods and returns their UIDs. A missing socket means no pods.
pub async fn remove_pods(socket: &str) -> anyhow::Result<Vec<String>> {
    let path = PathBuf::from(socket.trim_start_matches("unix://"));
    if !path.exists() {
        return Ok(Vec::new());
    }
    let mut runtime = connect(path).await?;
    let listed = runtime
        .list_pod_sandbox(pb::ListPodSandboxRequest::default())
        .await
        .context("list the runtime's pods")?
        .into_inner()
        .items;
    // A network plugin's own pods must outlive the others.
    let is_system = |pod: &&pb::PodSandbox| {
        pod.metadata
            .as_ref()
            .is_some_and(|pod| pod.namespace.ends_with("-system"))
    };
    let (last, first): (Vec<_>, Vec<_>) = listed.iter().partition(is_system);
    let (mut left, mut cause) = (listed.len(), anyhow::anyhow!("the runtime does not finish"));
    for group in [first, last] {
        let removals = Vec::from_iter(group.iter().map(|pod| remove_pod(runtime.clone(), &pod.id)));
        let mut outcomes = futures::stream::iter(removals).buffer_unordered(PARALLEL_REMOVALS_MAX);
        while let Ok(Some(outcome)) = tokio::time::timeout(STALL_LIMIT, outcomes.next()).await {
            match outcome {
                Ok(()) => left -= 1,
                Err(error) => cause = error,
            }
        }
    }
    if left > 0 {
        let containers = runtime.list_containers(pb::ListContainersRequest::default());
        let containers = tokio::time::timeout(STALL_LIMIT, containers)
            .await??
            .into_inner()
            .containers;
        ensure!(
            containers
                .iter()
                .all(|one| one.state() != pb::ContainerState::ContainerRunning),
            "failed to remove {left} of {} pods: {cause:#}",
            listed.len()
        );
        return Err(SandboxesLeft(left, cause).into());
    }
    let uids = listed
        .into_iter()
        .filter_map(|sandbox| sandbox.metadata.map(|pod| pod.uid));
    Ok(uids.collect())
}

pub async fn ready_sandboxes(socket: &str) -> anyhow::Result<Vec<pb::PodSandbox>> {
    let mut runtime = connect(socket.trim_start_matches("unix://").into()).await?;
    let listed = tokio::time::timeout(
        START_LIMIT,
        runtime.list_pod_sandbox(pb::ListPodSandboxRequest::default()),
    )
    .await;
    let mut sandboxes = listed?.context("list the runtime's pods")?.into_inner().items;
    sandboxes.retain(|sandbox| sandbox.state() == pb::PodSandboxState::SandboxReady);
    Ok(sandboxes)
}

/// The OCI specifications of a running pod's sandbox and of its first container. Null if the runtime shows none.
pub async fn specifications(
    socket: &str,
    namespace: &str,
    uid: &str,
) -> anyhow::Result<[serde_json::Value; 2]> {
    let ask = async {
        let is_wanted = |pod: &pb::PodSandboxMetadata| pod.uid == uid && pod.namespace == namespace;
        let mut sandboxes = ready_sandboxes(socket).await?.into_iter();
        let sandbox = sandboxes.find(|sandbox| sandbox.metadata.as_ref().is_some_and(is_wanted));
        let pod_sandbox_id = sandbox.context("the runtime does not have the pod")?.id;
        let mut runtime = connect(socket.trim_start_matches("unix://").into()).await?;
        let filter = Some(pb::ContainerFilter {
            pod_sandbox_id: pod_sandbox_id.clone(),
            ..Default::default()
        });
        let listed = runtime
            .list_containers(pb::ListContainersRequest { filter })
            .await?;
        let container = listed.into_inner().containers.into_iter().next();
        let (container_id, verbose) = (container.context("the pod has no container")?.id, true);
        let sandbox = runtime
            .pod_sandbox_status(pb::PodSandboxStatusRequest {
                pod_sandbox_id,
                verbose,
            })
            .await?;
        let container = runtime
            .container_status(pb::ContainerStatusRequest {
                container_id,
                verbose,
            })
            .await?;
        anyhow::Ok(
            [sandbox.into_inner().info, container.into_inner().info].map(|info| {
                let parsed = info
                    .get("info")
                    .and_then(|text| serde_json::from_str::<serde_json::Value>(text).ok());
                parsed.unwrap_or_default()["runtimeSpec"].clone()
            }),
        )
    };
    tokio::time::timeout(STATUS_LIMIT, ask)
        .await
        .context("the container runtime does not respond")?
}

/// The runtime's own details in its verbose status.
pub async fn status_info(socket: &str) -> anyhow::Result<std::collections::BTreeMap<String, String>> {
    let ask = async {
        let mut runtime = connect(socket.trim_start_matches("unix://").into()).await?;
        let status = runtime.status(pb::StatusRequest { verbose: true }).await?;
        Ok(status.into_inner().info.into_iter().collect())
    };
    tokio::time::timeout(STATUS_LIMIT, ask)
        .await
        .context("the container runtime does not respond")?
}

/// Stops a pod's containers gracefully, and then its sandbox.
pub async fn stop_pod(socket: &str, namespace: &str, name: &str) -> anyhow::Result<()> {
    let mut runtime = connect(socket.trim_start_matches("unix://").into()).await?;
    for sandbox in ready_sandboxes(socket).await? {
        if sandbox
            .metadata
            .is_none_or(|pod| pod.name != name || pod.namespace != namespace)
        {
            continue;
        }
        let filter = Some(pb::ContainerFilter {
            pod_sandbox_id: sandbox.id.clone(),
            ..Default::default()
        });
        for container in runtime
            .list_containers(pb::ListContainersRequest { filter })
            .await?
            .into_inner()
            .containers
        {
            let request = pb::StopContainerRequest {
                container_id: container.id,
                timeout: GRACE_PERIOD_S,
            };
            runtime
                .stop_container(request)
                .await
                .with_context(|| format!("stop {name}"))?;
        }
        let request = pb::StopPodSandboxRequest {
            pod_sandbox_id: sandbox.id,
        };
        runtime
            .stop_pod_sandbox(request)
            .await
            .with_context(|| format!("stop {name}"))?;
    }
    Ok(())
}

/// The configuration in the runtime's verbose status; null if it reports none.
pub async fn configuration(socket: &str) -> anyhow::Result<serde_json::Value> {
    let call = async {
        let mut runtime = connect(socket.trim_start_matches("unix://").into()).await?;
        let info = runtime
            .status(pb::StatusRequest { verbose: true })
            .await?
            .into_inner()
            .info;
        Ok(info
            .get("config")
            .and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default())
    };
    tokio::time::timeout(START_LIMIT, call)
        .await
        .context("no response")?
}

/// Waits until the runtime can list pods; it accepts connections earlier.
pub async fn wait_for(socket: &str) -> anyhow::Result<()> {
    let path = PathBuf::from(socket.trim_start_matches("unix://"));
    let began = Instant::now();
    while let Err(error) = answers(path.clone()).await {
        if began.elapsed() > START_LIMIT {
            return Err(error)
                .with_context(|| format!("the container runtime at {} is not responding", path.display()));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

async fn answers(path: PathBuf) -> anyhow::Result<()> {
    let list = pb::ListPodSandboxRequest::default();
    connect(path)
        .await?
        .list_pod_sandbox(list)
        .await
        .context("list the runtime's pods")?;
    Ok(())
}

/// The runtime's images.
pub async fn images(socket: &str) -> anyhow::Result<Vec<pb::Image>> {
    let listed = image_service(socket)
        .await?
        .list_images(pb::ListImagesRequest::default())
        .await;
    Ok(listed.context("list the runtime's images")?.into_inner().images)
}

#[doc(hidden)]
pub async fn has_image(socket: &str, name: &str) -> anyhow::Result<bool> {
    let request = pb::ImageStatusRequest {
        image: Some(pb::ImageSpec {
            image: name.to_owned(),
            ..Default::default()
        }),
        verbose: false,
    };
    let status = image_service(socket).await?.image_status(request).await;
    Ok(status
        .with_context(|| format!("look up {name}"))?
        .into_inner()
        .image
        .is_some())
}

/// A directory on the file system that holds the runtime's images.
pub(crate) async fn image_root(socket: &str) -> anyhow::Result<PathBuf> {
    let info = image_service(socket)
        .await?
        .image_fs_info(pb::ImageFsInfoRequest {})
        .await;
    let all = info
        .context("locate the runtime's images")?
        .into_inner()
        .image_filesystems;
    let reported = all.into_iter().find_map(|usage| usage.fs_id);
    Ok(reported.map_or("/".into(), |id| id.mountpoint.into()))
}

async fn image_service(socket: &str) -> anyhow::Result<ImageServiceClient<Channel>> {
    let endpoint = Endpoint::from_static("http://localhost").timeout(START_LIMIT);
    let channel = channel(endpoint, socket.trim_start_matches("unix://").into()).await?;
    Ok(ImageServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

async fn connect(path: PathBuf) -> anyhow::Result<RuntimeServiceClient<Channel>> {
    let channel = channel(Endpoint::from_static("http://localhost"), path).await?;
    Ok(RuntimeServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
}

async fn channel(endpoint: Endpoint, path: PathBuf) -> anyhow::Result<Channel> {
    // The URI is never resolved: the connector goes to the socket.
    endpoint
        .connect_with_connector(tower::service_fn(move |_| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        }))
        .await
        .context("connect to the container runtime")
}

async fn remove_pod(mut runtime: RuntimeServiceClient<Channel>, id: &str) -> anyhow::Result<()> {
    let mut attempt = 1;
    loop {
        match remove_once(&mut runtime, id).await {
            Err(_) if attempt < ATTEMPTS => attempt += 1,
            outcome => return outcome,
        }
    }
}

async fn remove_once(runtime: &mut RuntimeServiceClient<Channel>, id: &str) -> anyhow::Result<()> {
    let stop = pb::StopPodSandboxRequest {
        pod_sandbox_id: id.to_owned(),
    };
    runtime.stop_pod_sandbox(stop).await.context("stop the sandbox")?;
    let remove = pb::RemovePodSandboxRequest {
        pod_sandbox_id: id.to_owned(),
    };
    runtime
        .remove_pod_sandbox(remove)
        .await
        .context("remove the sandbox")?;
    Ok(())
}
