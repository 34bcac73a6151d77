//! The programs of one test host. They end with its PID namespace.
//!
//! Both kubelets use upstream's API server. There is no scheduler and no controller.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use keelson_testkit::{repository, upstream};
use serde_json::json;

use crate::api::{self, Api};

/// On the test host's private tmpfs.
pub const WORK: &str = "/run/differential";
pub const FILES: &str = "/run/differential/files";
pub const CRI_SOCKET: &str = "/run/differential/cri.sock";
pub const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";
pub const KUBELET_ROOT: &str = "/var/lib/kubelet";
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// Off in the reference binary, and implemented by Keelson.
const GATES: [&str; 6] = [
    "ContainerRestartRules",
    "ContainerStopSignals",
    "EnvFiles",
    "HostnameOverride",
    "ImageVolume",
    "KubeletCrashLoopBackOffMax",
];

const UPSTREAM_FLAGS: [&str; 2] = [
    // Statistics are not compared, and collecting them is costly.
    "--housekeeping-interval=60s",
    // Otherwise the periodic collection counts an instance that is being started as dead, and removes its predecessor.
    "--minimum-container-ttl-duration=10s",
];

pub struct Host {
    pub node: String,
    pub upstream_flags: &'static [&'static str],
    log_prefix: PathBuf,
    kubelet: PathBuf,
    upstream: bool,
    running: Option<Child>,
}

impl Host {
    pub fn new(kubelet: &Path, upstream: bool, log_prefix: &Path) -> Result<Self> {
        ensure!(
            std::os::unix::process::parent_id() == 1 && fs::read_dir(KUBELET_ROOT)?.next().is_none(),
            "record must run under tests/harness/isolated.sh"
        );
        fs::create_dir_all(FILES)?;
        let files = repository().join("tests/differential/kubelet/host");
        shell(&format!(
            "cp '{}'/* {WORK} && sh {WORK}/prepare.sh",
            files.display()
        ))?;
        Ok(Self {
            node: "node".into(),
            upstream_flags: &UPSTREAM_FLAGS,
            log_prefix: log_prefix.to_owned(),
            kubelet: kubelet.to_owned(),
            upstream,
            running: None,
        })
    }

    pub fn side(&self) -> &str {
        if self.upstream { "upstream" } else { "keelson" }
    }

    fn spawn(&self, name: &str, command: &mut Command) -> Result<Child> {
        let path = self.log_prefix.with_extension(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(path)?;
        command.current_dir(WORK).env("GOGC", "400");
        command.stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("start {name}"))
    }

    pub async fn start_api_server(&self, api: &Api) -> Result<()> {
        let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        fs::write(format!("{WORK}/tls.crt"), pair.cert.pem())?;
        fs::write(format!("{WORK}/tls.key"), pair.signing_key.serialize_pem())?;
        fs::write(
            format!("{WORK}/tokens.csv"),
            format!("{},admin,1,system:masters\n", api::TOKEN),
        )?;
        self.spawn(
            "etcd",
            Command::new(upstream::program("etcd")).arg("--unsafe-no-fsync"),
        )?;
        let mut server = Command::new(upstream::program("kube-apiserver"));
        server.args([
            "--etcd-servers=http://127.0.0.1:2379",
            "--tls-cert-file=tls.crt",
            "--tls-private-key-file=tls.key",
            "--token-auth-file=tokens.csv",
            "--service-account-key-file=tls.crt",
            "--service-account-signing-key-file=tls.key",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--allow-privileged=true",
            "--enable-priority-and-fairness=false",
            "--disable-admission-plugins=NamespaceLifecycle,ServiceAccount,ResourceQuota,LimitRanger,\
             StorageObjectInUseProtection,TaintNodesByCondition,PodSecurity",
            &format!("--feature-gates={}=true", GATES.join("=true,")),
        ]);
        self.spawn("apiserver", &mut server)?;
        for path in ["/readyz", "/api/v1/namespaces/default/services/kubernetes"] {
            let url = format!("{}{path}", api::SERVER);
            wait_for(path, async || matches!(api.get(&url).await, Ok((200, _)))).await?;
        }
        Ok(())
    }

    pub async fn start_containerd(&self) -> Result<()> {
        let build = repository().join("deploy/images/build.sh");
        self.spawn(
            "containerd",
            Command::new("containerd").arg("--config=containerd.toml"),
        )?;
        shell(&format!("'{}' {WORK}/images", build.display()))?;
        wait_for("containerd", async || Path::new(CONTAINERD_SOCKET).exists()).await?;
        shell(&format!(
            "for image in {WORK}/images/*.tar; do ctr -n k8s.io images import $image || exit; done"
        ))
    }

    pub fn stop_kubelet(&mut self) -> Result<()> {
        if let Some(mut old) = self.running.take() {
            old.kill()?;
            old.wait()?;
        }
        Ok(())
    }

    /// Starts the kubelet, after killing a running one.
    pub fn start_kubelet(&mut self) -> Result<()> {
        self.stop_kubelet()?;
        let mut settings: serde_json::Value =
            serde_yaml::from_slice(&fs::read(format!("{WORK}/kubelet.yaml"))?)?;
        if self.upstream {
            settings["featureGates"] = GATES.iter().map(|gate| (*gate, json!(true))).collect();
        }
        fs::write(format!("{WORK}/kubelet.json"), settings.to_string())?;
        let mut command = Command::new(&self.kubelet);
        command.args([
            &format!("--config={WORK}/kubelet.json"),
            &format!("--kubeconfig={WORK}/kubeconfig.yaml"),
            &format!("--hostname-override={}", self.node),
            "--node-ip=198.51.100.2",
        ]);
        command.args(self.upstream_flags.iter().filter(|_| self.upstream));
        self.running = Some(self.spawn("kubelet", &mut command)?);
        Ok(())
    }

    /// Fails with the end of the kubelet's log if it has exited.
    pub fn check_kubelet(&mut self) -> Result<()> {
        if let Some(status) = self.running.as_mut().map(Child::try_wait).transpose()?.flatten() {
            let log = fs::read_to_string(self.log_prefix.with_extension("kubelet.log"))?;
            let tail = &log[log.floor_char_boundary(log.len().saturating_sub(2000))..];
            anyhow::bail!("the kubelet ended with {status}:\n{tail}");
        }
        Ok(())
    }
}

/// A command that runs this program on a new test host.
pub fn isolated() -> Result<Command> {
    let mut command = Command::new(repository().join("tests/harness/isolated.sh"));
    command.arg(std::env::current_exe()?);
    Ok(command)
}

pub fn shell(script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).output()?;
    ensure!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

pub async fn wait_for(what: &str, mut condition: impl AsyncFnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !condition().await {
        ensure!(start.elapsed() < START_TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
