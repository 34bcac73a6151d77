//! Upstream's API server and etcd on loopback, with the controller manager and the scheduler under test.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use keelson_testkit::upstream;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::Api;
use crate::case::{Case, Operation, text};
use crate::heartbeats::{self, Heartbeats};
use crate::metrics::MetricsServer;
use crate::process::Process;
use crate::proxy::Proxy;
use crate::trouble::Trouble;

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
    --kube-api-qps=5000 --kube-api-burst=5000 --node-startup-grace-period=24h \
    --horizontal-pod-autoscaler-sync-period=1s --horizontal-pod-autoscaler-downscale-stabilization=24h \
    --pvclaimbinder-sync-period=1s --node-monitor-period=1s";

/// Its deletion shows that the garbage collector runs, which starts last. Its owner does not exist.
const GARBAGE: &str = r#"{"metadata": {"name": "garbage", "ownerReferences":
    [{"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "00000000-0000-0000-0000-000000000000"}]}}"#;

/// The file from which libfaketime reads the offset of the wall clock.
const CLOCK_FILE: &str = "clock-offset";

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
    /// Only on bad days.
    pub proxy: Option<Proxy>,
    /// Only if a node falls silent.
    pub heartbeats: Option<Heartbeats>,
    programs: Programs,
    controller_flags: String,
    /// etcd and the API server, then the programs under test.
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
    pub async fn start(programs: &Programs, cases: &[Case]) -> Result<Self> {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let [port, clients, peers] = [(); 3].map(|()| keelson_testkit::free_port());
        let token = format!("{:x}", rand::random::<u128>());
        // Each thread needs its own connections.
        let client = || Api::new(port, identity.cert.der(), &token);
        let is_bad_day = cases.iter().any(|case| case.is_bad_day);
        let mut this = Self {
            api: client()?,
            metrics: MetricsServer::start(&identity)?,
            proxy: is_bad_day
                .then(|| Proxy::start(&identity, client()?))
                .transpose()?,
            heartbeats: None,
            programs: programs.clone(),
            controller_flags: controller_flags(cases),
            processes: Vec::new(),
            directory: tempfile::tempdir()?,
        };
        this.write("tls.crt", &identity.cert.pem())?;
        this.write("tls.key", &identity.signing_key.serialize_pem())?;
        this.write("tokens.csv", &format!("{token},admin,1,system:masters\n"))?;
        let programs_port = this.proxy.as_ref().map_or(port, |proxy| proxy.server.port);
        this.write("kubeconfig", &kubeconfig(programs_port, &token).to_string())?;
        this.set_clock(0)?;
        this.write("scheduler.yaml", include_str!("../scheduler.yaml"))?;
        let [clients, peers] = [clients, peers].map(|port| format!("http://127.0.0.1:{port}"));
        let etcd = format!(
            "--data-dir=data --unsafe-no-fsync --listen-client-urls={clients} --advertise-client-urls={clients} \
             --listen-peer-urls={peers} --initial-advertise-peer-urls={peers} --initial-cluster=default={peers}"
        );
        this.spawn(&upstream::program("etcd"), &etcd, &[])?;
        let flags =
            format!("{API_SERVER_FLAGS} {UPSTREAM_GATES} --etcd-servers={clients} --secure-port={port}");
        this.spawn(&upstream::program("kube-apiserver"), &flags, &[])?;
        this.wait_for("/readyz").await?;
        this.create_fixtures().await?;
        this.start_programs().await?;
        this.wait_for("/api/v1/namespaces/default/serviceaccounts/default")
            .await?;
        if has_silent_nodes(cases) {
            this.wait_for("/api/v1/namespaces/kube-node-lease").await?;
            this.heartbeats = Some(Heartbeats::start(client()?, node_names(cases))?);
        }
        Ok(this)
    }

    /// Starts the controller manager and the scheduler.
    pub async fn start_programs(&mut self) -> Result<()> {
        let config_maps = "/api/v1/namespaces/default/configmaps";
        self.api.require("POST", config_maps, &GARBAGE.parse()?).await?;
        let mut controller_flags = self.controller_flags.clone();
        if let Programs::Keelson(_) = self.programs {
            controller_flags.push_str(" --min-resync-period=2s");
        }
        for (name, flags) in [
            ("kube-controller-manager", controller_flags.as_str()),
            ("kube-scheduler", "--config=scheduler.yaml --secure-port=0"),
        ] {
            match self.programs.clone() {
                Programs::Upstream => self.spawn(
                    &upstream::program(name),
                    &format!("{flags} {UPSTREAM_GATES}"),
                    &[],
                )?,
                Programs::Keelson(directory) => {
                    self.spawn(&directory.join(name), flags, &self.environment()?)?
                }
            }
        }
        self.wait_until(&format!("{config_maps}/garbage"), 404).await
    }

    /// Kills the controller manager and the scheduler.
    pub fn stop_programs(&mut self) {
        self.processes.truncate(2);
    }

    pub fn set_clock(&self, offset_s: i64) -> Result<()> {
        self.write("next-offset", &format!("{offset_s:+}\n"))?;
        let path = |name| self.directory.path().join(name);
        Ok(keelson_base::durable::rename_unsynced(
            path("next-offset"),
            path(CLOCK_FILE),
        )?)
    }

    /// The environment of Keelson's programs.
    fn environment(&self) -> Result<Vec<(&'static str, String)>> {
        if self.proxy.is_none() {
            return Ok(Vec::new());
        }
        let library = format!(
            "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
            std::env::consts::ARCH
        );
        fs::metadata(&library).with_context(|| format!("bad days need {library}: install libfaketime"))?;
        let switches = [
            "FAKETIME_NO_CACHE",
            "FAKETIME_DONT_FAKE_MONOTONIC",
            "FAKETIME_DISABLE_SHM",
            "NO_FAKE_STAT",
        ];
        let mut environment = vec![
            ("LD_PRELOAD", library),
            ("FAKETIME_TIMESTAMP_FILE", CLOCK_FILE.to_owned()),
        ];
        environment.extend(switches.map(|name| (name, "1".to_owned())));
        Ok(environment)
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

    /// The writes that Keelson's programs have logged as the work of a slow pass.
    pub fn slow_pass_writes(&self) -> Result<Vec<String>> {
        let mut writes = Vec::new();
        for name in ["kube-controller-manager.log", "kube-scheduler.log"] {
            let log = fs::read(self.directory.path().join(name))?;
            let log = String::from_utf8_lossy(&log);
            let found = log
                .lines()
                .filter_map(|line| line.split_once("the slow pass found work"));
            writes.extend(found.map(|(_, write)| write.trim_start_matches([':', ' ']).to_owned()));
        }
        Ok(writes)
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
        let yaml =
            include_str!("../cluster.yaml").replace("METRICS_PORT", &self.metrics.server.port.to_string());
        let fixtures: Vec<Fixture> = keelson_machinery::yaml::from_slice(yaml.as_bytes())?;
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

    fn spawn(&mut self, program: &Path, flags: &str, environment: &[(&str, String)]) -> Result<()> {
        self.processes.push(Process::start(
            program,
            self.directory.path(),
            flags,
            environment,
        )?);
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

fn node_names(cases: &[Case]) -> Vec<String> {
    let operations = cases.iter().flat_map(|case| case.steps.iter().flatten());
    let names = operations.filter_map(|operation| match operation {
        Operation::Create { kind, object } if kind == "Node" => Some(text(&object["metadata"]["name"])),
        _ => None,
    });
    names.map(str::to_owned).collect()
}

fn has_silent_nodes(cases: &[Case]) -> bool {
    let mut operations = cases.iter().flat_map(|case| case.steps.iter().flatten());
    operations.any(|one| matches!(one, Operation::Trouble(Trouble::Silent(_))))
}

fn controller_flags(cases: &[Case]) -> String {
    let disabled = if node_names(cases).len() < TTL_NODES_MAX {
        ""
    } else {
        ",-ttl-controller"
    };
    let grace = match has_silent_nodes(cases) {
        true => format!("{:?} --node-eviction-rate=10", heartbeats::GRACE),
        false => "24h".to_owned(),
    };
    format!("{CONTROLLER_FLAGS} --controllers=*{disabled} --node-monitor-grace-period={grace}")
}

fn kubeconfig(port: u16, token: &str) -> Value {
    let server = format!("https://127.0.0.1:{port}");
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": server, "certificate-authority": "tls.crt"}}],
        "users": [{"name": "test", "user": {"token": token}}],
    })
}
