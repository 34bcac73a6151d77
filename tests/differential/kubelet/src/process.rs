//! Acts on the processes of containers, behind the kubelet's back.

use anyhow::{Context, Result};
use keelson_proto::cri::v1 as cri;
use nix::sys::signal::{Signal, kill};

use crate::journal::{Instance, SANDBOX};
use crate::mocks::cri::{Backend, Proxy};

/// The first process of a running container or sandbox under containerd.
pub async fn pid(proxy: &Proxy, instance: &Instance) -> Result<i32> {
    // The status requests of both have the same fields.
    let request = cri::ContainerStatusRequest {
        container_id: instance.id.clone(),
        verbose: true,
    };
    let info = if instance.name == SANDBOX {
        proxy
            .ask::<cri::PodSandboxStatusResponse>("PodSandboxStatus", request)
            .await?
            .info
    } else {
        proxy
            .ask::<cri::ContainerStatusResponse>("ContainerStatus", request)
            .await?
            .info
    };
    let info: serde_json::Value = serde_json::from_str(info.get("info").context("no details")?)?;
    Ok(info["pid"]
        .as_i64()
        .filter(|pid| *pid > 1)
        .context("no process")? as i32)
}

/// Makes an instance exit with the code. Fails if it is not ready for that yet.
pub async fn exit(proxy: &Proxy, instance: &Instance, code: i32) -> Result<()> {
    if let Backend::Scripted(runtime) = &proxy.backend {
        return runtime
            .exit(&instance.id, code)
            .then_some(())
            .context("not running");
    }
    let pid = pid(proxy, instance).await?;
    // The traps of the command in features.yaml.
    let signal = match code {
        0 => Signal::SIGUSR1,
        1 => Signal::SIGUSR2,
        42 => Signal::SIGHUP,
        _ => Signal::SIGKILL,
    };
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    anyhow::ensure!(
        signal == Signal::SIGKILL || !children.is_empty(),
        "the traps are not set yet"
    );
    Ok(kill(nix::unistd::Pid::from_raw(pid), signal)?)
}
