//! Upstream's API server and etcd on loopback, with the controller manager and the scheduler under test.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use keelson_testkit::upstream;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::Api;
use crate::metrics::MetricsServer;
use crate::process::Process;

const START_TIMEOUT: Duration = Duration::from_secs(300);
const START_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Features that are on by default in 1.37 and off in the reference version.
const UPSTREAM_GATES: &str = "--feature-gates=HPAConfigurableTolerance=true,\
    DeploymentReplicaSetTerminatingReplicas=true,ClearingNominatedNodeNameAfterBinding=true,\
    NominatedNodeNameForExpectation=true,HPAScaleToZero=true,StorageCapacityScoring=true";

const API_SERVER_FLAGS: &str = "--bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
    --endpoint-reconciler-type=none --tls-cert-file=tls.crt --tls-private-key-file=tls.key \
    --token-auth-file=tokens.csv --service-account-key-file=tls.crt --service-account-signing-key-file=tls.key \
    --service-account-issuer=https://kubernetes.default.svc --service-cluster-ip-range=10.96.0.0/16,fd00:96::/112 \
    --disable-admission-plugins=ServiceAccount --enable-priority-and-fairness=false \
    --max-requests-inflight=0 --max-mutating-requests-inflight=0";

/// Timers are either short enough to fire within a step, or too long to fire during a run.
const CONTROLLER_FLAGS: &str = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false \
    --kube-api-qps=5000 --kube-api-burst=5000 --node-monitor-grace-period=24h --node-startup-grace-period=24h \
    --horizontal-pod-autoscaler-sync-period=1s --horizontal-pod-autoscaler-downscale-stabilization=24h \
    --pvclaimbinder-sync-period=1s --node-monitor-period=1s";

/// With more nodes, a node's TTL annotation depends on how many others were created before it.
const TTL_NODES_MAX: usize = 100;

/// Whose controller manager and scheduler run.
#[derive(Clone)]
pub enum Programs {
    Upstream,
    Keelson(PathBuf),
}

pub struct ControlPlane {
    pub api: Api,
    pub metrics: MetricsServer,
    processes: Vec<Process>,
    directory: tempfile::TempDir,
}

/// An object of `cluster.yaml`.
#[derive(Deserialize)]
struct Fixture {
    path: String,
    object: Value,
}

impl ControlPlane {
    /// `nodes` is the number that the cases will create.
    pub async fn start(programs: &Programs, nodes: usize) -> Result<Self> {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
        let [port, clients, peers] =
            listeners.map(|listener| Ok::<_, anyhow::Error>(listener?.local_addr()?.port()));
        let (port, clients, peers) = (port?, clients?, peers?);
        let mut this = Self {
            api: Api::new(port, identity.cert.der())?,
            metrics: MetricsServer::start(&identity)?,
            processes: Vec::new(),
            directory: tempfile::tempdir()?,
        };
        this.write("tls.crt", &identity.cert.pem())?;
        this.write("tls.key", &identity.signing_key.serialize_pem())?;
        this.write(
            "tokens.csv",
            &format!("{},admin,1,system:masters\n", this.api.token),
        )?;
        this.write("kubeconfig", &kubeconfig(&this.api).to_string())?;
        this.write("scheduler.yaml", include_str!("../scheduler.yaml"))?;
        let [clients, peers] = [clients, peers].map(|port| format!("http://127.0.0.1:{port}"));
        let etcd = format!(
            "--data-dir=data --unsafe-no-fsync --listen-client-urls={clients} --advertise-client-urls={clients} \
             --listen-peer-urls={peers} --initial-advertise-peer-urls={peers} --initial-cluster=default={peers}"
        );
        this.spawn(&upstream::program("etcd"), &etcd)?;
        let flags =
            format!("{API_SERVER_FLAGS} {UPSTREAM_GATES} --etcd-servers={clients} --secure-port={port}");
        this.spawn(&upstream::program("kube-apiserver"), &flags)?;
        this.wait_for("/readyz").await?;
        this.create_fixtures().await?;
        let disabled = if nodes < TTL_NODES_MAX {
            ""
        } else {
            ",-ttl-controller"
        };
        let controller_flags = format!("{CONTROLLER_FLAGS} --controllers=*{disabled}");
        for (name, flags) in [
            ("kube-controller-manager", controller_flags.as_str()),
            ("kube-scheduler", "--config=scheduler.yaml --secure-port=0"),
        ] {
            match programs {
                Programs::Upstream => {
                    this.spawn(&upstream::program(name), &format!("{flags} {UPSTREAM_GATES}"))?
                }
                Programs::Keelson(directory) => this.spawn(&directory.join(name), flags)?,
            }
        }
        this.wait_for("/api/v1/namespaces/default/serviceaccounts/default")
            .await?;
        // The garbage collector starts last. This object's owner does not exist.
        this.wait_until("/api/v1/namespaces/default/configmaps/garbage", 404)
            .await?;
        Ok(this)
    }

    /// Whether any of the programs has work to do. Fails if one has ended.
    pub fn is_busy(&mut self) -> Result<bool> {
        for process in &mut self.processes {
            if process.is_busy()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn cpu_time(&self) -> Result<Duration> {
        self.processes.iter().map(Process::cpu_time).sum()
    }

    /// Copies the logs of the programs to a directory.
    pub fn save_logs(&self, target: &Path) -> Result<()> {
        fs::create_dir_all(target)?;
        for entry in fs::read_dir(self.directory.path())? {
            let entry = entry?;
            if entry
                .path()
                .extension()
                .is_some_and(|extension| extension == "log")
            {
                fs::copy(entry.path(), target.join(entry.file_name()))?;
            }
        }
        Ok(())
    }

    async fn create_fixtures(&mut self) -> Result<()> {
        self.wait_for("/api/v1/namespaces/default").await?;
        let text = include_str!("../cluster.yaml").replace("METRICS_PORT", &self.metrics.port.to_string());
        let fixtures: Vec<Fixture> = keelson_machinery::yaml::from_slice(text.as_bytes())?;
        for fixture in fixtures {
            self.api.require("POST", &fixture.path, &fixture.object).await?;
        }
        for group in ["example.com/v1"].iter().chain(crate::metrics::GROUP_VERSIONS) {
            self.wait_for(&format!("/apis/{group}")).await?;
        }
        Ok(())
    }

    fn write(&self, name: &str, content: &str) -> Result<()> {
        Ok(fs::write(self.directory.path().join(name), content)?)
    }

    fn spawn(&mut self, program: &Path, flags: &str) -> Result<()> {
        let arguments: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        self.processes
            .push(Process::start(program, self.directory.path(), &arguments)?);
        Ok(())
    }

    async fn wait_for(&mut self, path: &str) -> Result<()> {
        self.wait_until(path, 200).await
    }

    async fn wait_until(&mut self, path: &str, code: u16) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let last = match self.api.send("GET", path, &Value::Null).await {
                Ok(response) if response.code == code => return Ok(()),
                Ok(response) => response.body.to_string(),
                Err(error) => format!("{error:#}"),
            };
            self.is_busy()?;
            ensure!(
                Instant::now() < deadline,
                "GET {path} did not return {code}: {last}"
            );
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }
}

fn kubeconfig(api: &Api) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": api.url, "certificate-authority": "tls.crt"}}],
        "users": [{"name": "test", "user": {"token": api.token}}],
    })
}
