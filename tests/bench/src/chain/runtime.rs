//! The time that the container runtime alone needs to start pods, with the three calls that a kubelet makes for each.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::future::try_join_all;
use keelson_proto::cri::v1::runtime_service_client::RuntimeServiceClient;
use keelson_proto::cri::v1::{
    ContainerConfig, ContainerMetadata, CreateContainerRequest, ImageSpec, LinuxContainerConfig,
    LinuxContainerSecurityContext, LinuxPodSandboxConfig, LinuxSandboxSecurityContext, NamespaceMode,
    NamespaceOption, PodSandboxConfig, PodSandboxMetadata, RemovePodSandboxRequest, RunPodSandboxRequest,
    StartContainerRequest, StopPodSandboxRequest,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tonic::transport::Channel;

use crate::processes;

type Runtime = RuntimeServiceClient<Channel>;

/// Starts the pods side by side on a local cluster's containerd, and removes them. The kubelet is stopped meanwhile,
/// because it would remove pods that it does not know.
pub(super) async fn time_starts(run_dir: &Path, image: &str, pods: usize) -> anyhow::Result<Duration> {
    let socket = format!("unix://{}/containerd/containerd.sock", run_dir.display());
    let runtime = Runtime::connect(socket).await?;
    let kubelet = processes::list(run_dir)?
        .into_iter()
        .find(|process| process.name == "kubelet");
    let kubelet = Pid::from_raw(kubelet.context("no kubelet runs")?.pid.cast_signed());
    kill(kubelet, Signal::SIGSTOP)?;
    let timed = async {
        let (logs, began) = (tempfile::tempdir()?, Instant::now());
        let starts = (0..pods).map(|number| start(runtime.clone(), image, logs.path(), number));
        let sandboxes = try_join_all(starts).await?;
        let elapsed = began.elapsed();
        try_join_all(sandboxes.into_iter().map(|id| remove(runtime.clone(), id))).await?;
        Ok(elapsed)
    };
    let outcome = timed.await;
    kill(kubelet, Signal::SIGCONT)?;
    outcome
}

/// Returns the sandbox's ID.
async fn start(mut runtime: Runtime, image: &str, logs: &Path, number: usize) -> anyhow::Result<String> {
    let name = format!("alone-{number}");
    let namespace_options = Some(NamespaceOption {
        pid: NamespaceMode::Container.into(),
        ..Default::default()
    });
    let sandbox = Some(PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: name.clone(),
            uid: name.clone(),
            namespace: "alone".to_owned(),
            attempt: 0,
        }),
        hostname: name.clone(),
        log_directory: logs.display().to_string(),
        linux: Some(LinuxPodSandboxConfig {
            security_context: Some(LinuxSandboxSecurityContext {
                namespace_options: namespace_options.clone(),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    });
    let request = RunPodSandboxRequest {
        config: sandbox.clone(),
        ..Default::default()
    };
    let id = runtime
        .run_pod_sandbox(request)
        .await?
        .into_inner()
        .pod_sandbox_id;
    let request = CreateContainerRequest {
        pod_sandbox_id: id.clone(),
        config: Some(container(name, image, namespace_options)),
        sandbox_config: sandbox,
    };
    let container_id = runtime.create_container(request).await?.into_inner().container_id;
    runtime
        .start_container(StartContainerRequest { container_id })
        .await?;
    Ok(id)
}

fn container(name: String, image: &str, namespace_options: Option<NamespaceOption>) -> ContainerConfig {
    ContainerConfig {
        log_path: format!("{name}.log"),
        metadata: Some(ContainerMetadata { name, attempt: 0 }),
        image: Some(ImageSpec {
            image: image.to_owned(),
            ..Default::default()
        }),
        linux: Some(LinuxContainerConfig {
            security_context: Some(LinuxContainerSecurityContext {
                namespace_options,
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    }
}

async fn remove(mut runtime: Runtime, pod_sandbox_id: String) -> anyhow::Result<()> {
    let request = StopPodSandboxRequest {
        pod_sandbox_id: pod_sandbox_id.clone(),
    };
    runtime.stop_pod_sandbox(request).await?;
    runtime
        .remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id })
        .await?;
    Ok(())
}
