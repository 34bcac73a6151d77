//! Starts a store, API server, controller manager and scheduler. Every implementation gets the same flags.

use std::fs::File;
use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, ensure};
use keelson_testkit::upstream;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::working_set::Cgroup;
use super::{instructions, until};
use crate::api::connection::JSON;
use crate::api::{Bench, objects};
use crate::processes::{cpu_us, memory_mib, succeed};

pub const NAMES: [&str; 4] = [
    "kube-store",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
const STORE: usize = 0;
const API_SERVER: usize = 1;

/// One figure for each of `NAMES`.
pub type PerProcess = Vec<f64>;

#[derive(Clone)]
pub struct Programs {
    kubeadm: PathBuf,
    servers: [PathBuf; 4],
    counts_instructions: bool,
}

impl Programs {
    pub fn keelson(dir: &Path) -> Self {
        Self {
            kubeadm: dir.join("kubeadm"),
            servers: NAMES.map(|name| dir.join(name)),
            counts_instructions: false,
        }
    }

    /// With `true`, the servers run under callgrind.
    pub fn counting_instructions(&self, counts_instructions: bool) -> Self {
        Self {
            counts_instructions,
            ..self.clone()
        }
    }

    pub fn with_api_server(&self, program: PathBuf) -> Self {
        let mut programs = self.clone();
        programs.servers[API_SERVER] = program;
        programs
    }

    /// Upstream's servers, with certificates from our kubeadm.
    pub fn upstream(&self, dir: Option<&Path>) -> anyhow::Result<Self> {
        let dir = dir
            .map(Path::canonicalize)
            .transpose()
            .context("find --upstream")?;
        let given = |name: &str| {
            dir.as_ref()
                .map(|dir| dir.join(name))
                .filter(|path| path.exists())
        };
        ensure!(
            dir.is_none() || given(NAMES[API_SERVER]).is_some(),
            "--upstream has no kube-apiserver"
        );
        let servers = NAMES.map(|name| {
            let name = name.replace("kube-store", "etcd");
            let program = given(&name).unwrap_or_else(|| upstream::program(&name));
            println!("upstream's {name} is {}", program.display());
            program
        });
        Ok(Self {
            servers,
            ..self.clone()
        })
    }
}

struct Process {
    command: Command,
    child: Child,
    /// The CPU time of the children before this one.
    earlier_cpu_us: u64,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A running control plane. Dropping it ends the processes and removes their files.
pub struct Plane {
    processes: Vec<Process>,
    dir: tempfile::TempDir,
    /// The address of each control node's API server.
    pub api_servers: Vec<String>,
}

/// An instrumented program writes its profile only when it ends in order. The store goes last.
impl Drop for Plane {
    fn drop(&mut self) {
        if std::env::var_os("LLVM_PROFILE_FILE").is_none() {
            return;
        }
        for Process { child, .. } in self.processes.iter_mut().rev() {
            if matches!(child.try_wait(), Ok(None)) {
                let _ = kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM);
                let _ = child.wait();
            }
        }
    }
}

/// Where the servers of one control node listen.
#[derive(Clone, Copy)]
struct Ports {
    api: u16,
    client: u16,
    peer: u16,
}

impl Ports {
    fn free(nodes: usize) -> anyhow::Result<Vec<Self>> {
        let listeners: Vec<_> = (0..3 * nodes)
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<Result<_, _>>()?;
        let ports = listeners.iter().map(|listener| Ok(listener.local_addr()?.port()));
        let ports = ports.collect::<anyhow::Result<Vec<_>>>()?;
        let each = ports.as_chunks().0.iter();
        Ok(each
            .map(|&[api, client, peer]| Self { api, client, peer })
            .collect())
    }
}

fn flags(own: Ports, all: &[Ports], controllers: &str) -> [String; 4] {
    let url = |port| format!("https://127.0.0.1:{port}");
    let (api, client, peer) = (own.api, url(own.client), url(own.peer));
    let members = all
        .iter()
        .map(|node| format!("bench-{}={}", node.api, url(node.peer)));
    let members = Vec::from_iter(members).join(",");
    let unlimited = "--secure-port=0 --kube-api-qps=100000 --kube-api-burst=100000";
    [
        format!(
            "--name=bench-{api} --data-dir=store --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster={members} \
             --cert-file=pki/etcd/server.crt --key-file=pki/etcd/server.key --trusted-ca-file=pki/etcd/ca.crt \
             --client-cert-auth --peer-cert-file=pki/etcd/peer.crt --peer-key-file=pki/etcd/peer.key \
             --peer-trusted-ca-file=pki/etcd/ca.crt --peer-client-cert-auth"
        ),
        format!(
            "--secure-port={api} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
             --endpoint-reconciler-type=none --authorization-mode=Node,RBAC --client-ca-file=pki/ca.crt \
             --etcd-servers={client} --etcd-cafile=pki/etcd/ca.crt --etcd-certfile=pki/apiserver-etcd-client.crt \
             --etcd-keyfile=pki/apiserver-etcd-client.key --service-account-issuer=https://kubernetes.default.svc \
             --service-account-key-file=pki/sa.pub --service-account-signing-key-file=pki/sa.key \
             --service-cluster-ip-range=10.96.0.0/12 --tls-cert-file=pki/apiserver.crt \
             --tls-private-key-file=pki/apiserver.key --enable-admission-plugins=NodeRestriction"
        ),
        format!(
            "--kubeconfig=controller-manager.conf --use-service-account-credentials {unlimited} {controllers}"
        ),
        format!("--kubeconfig=scheduler.conf {unlimited}"),
    ]
}

/// A new directory with certificates and kubeconfigs. A further node shares the certificates of the `first`.
fn write_credentials(
    programs: &Programs,
    api: u16,
    first: Option<&Plane>,
) -> anyhow::Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let run_phase = |phase| {
        let line = format!(
            "init phase {phase} --node-name=bench --service-manager=supervisor \
             --apiserver-advertise-address=127.0.0.1 --apiserver-bind-port={api} --state-dir"
        );
        succeed(
            Command::new(&programs.kubeadm)
                .args(line.split_whitespace())
                .arg(dir.path()),
        )
    };
    match first {
        Some(first) => std::os::unix::fs::symlink(first.pki(""), dir.path().join("pki"))?,
        None => run_phase("certs")?,
    }
    run_phase("kubeconfig")?;
    Ok(dir)
}

impl Plane {
    pub async fn start(programs: &Programs) -> anyhow::Result<Self> {
        Self::with_controller_flags(programs, "").await
    }

    pub async fn with_controller_flags(programs: &Programs, flags: &str) -> anyhow::Result<Self> {
        Self::start_first(programs, NAMES.len(), flags, None).await
    }

    pub async fn start_in(programs: &Programs, cgroup: &Cgroup) -> anyhow::Result<Self> {
        Cgroup::evict(&programs.servers)?;
        Self::start_first(programs, NAMES.len(), "", Some(cgroup)).await
    }

    pub async fn without_controllers(programs: &Programs) -> anyhow::Result<Self> {
        Self::start_first(programs, API_SERVER + 1, "", None).await
    }

    /// Control nodes whose stores form one cluster.
    pub async fn start_several(programs: &Programs, nodes: usize) -> anyhow::Result<Vec<Self>> {
        Self::start_nodes(programs, nodes, NAMES.len(), "", None).await
    }

    async fn start_first(
        programs: &Programs,
        count: usize,
        controllers: &str,
        cgroup: Option<&Cgroup>,
    ) -> anyhow::Result<Self> {
        Ok(Self::start_nodes(programs, 1, count, controllers, cgroup)
            .await?
            .remove(0))
    }

    /// Starts the first `count` programs on each node.
    async fn start_nodes(
        programs: &Programs,
        nodes: usize,
        count: usize,
        controllers: &str,
        cgroup: Option<&Cgroup>,
    ) -> anyhow::Result<Vec<Self>> {
        let (ports, mut planes) = (Ports::free(nodes)?, Vec::<Self>::new());
        for own in &ports {
            planes.push(Self {
                processes: Vec::new(),
                dir: write_credentials(programs, own.api, planes.first())?,
                api_servers: Vec::from_iter(ports.iter().map(|node| format!("127.0.0.1:{}", node.api))),
            });
        }
        for index in 0..count {
            for (plane, own) in planes.iter_mut().zip(&ports) {
                let pid = plane.spawn(programs, &flags(*own, &ports, controllers)[index])?;
                cgroup.map(|cgroup| cgroup.add(pid)).transpose()?;
                if index != STORE {
                    plane.wait_ready().await?;
                }
            }
        }
        planes[0].compress(programs, ports[0].client)?;
        Ok(planes)
    }

    /// Starts the next program of `NAMES`, and returns its process ID.
    fn spawn(&mut self, programs: &Programs, flags: &str) -> anyhow::Result<u32> {
        let index = self.processes.len();
        let mut command = match programs.counts_instructions {
            true => instructions::command(&programs.servers[index]),
            false => Command::new(&programs.servers[index]),
        };
        command
            .args(flags.split_whitespace())
            .current_dir(self.dir.path())
            .stderr(File::create(self.log(index))?);
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {}", command.get_program().display()))?;
        let pid = child.id();
        self.processes.push(Process {
            command,
            child,
            earlier_cpu_us: 0,
        });
        Ok(pid)
    }

    /// Turns the store's compression on, as `kubeadm init` does. etcd and older releases have no such command.
    fn compress(&self, programs: &Programs, port: u16) -> anyhow::Result<()> {
        let store = &programs.servers[STORE];
        let help = Command::new(store).arg("--help").output()?;
        if !String::from_utf8_lossy(&help.stdout).contains("\n  compression ") {
            return Ok(());
        }
        let line = format!(
            "compression on --endpoints=https://127.0.0.1:{port} --cacert=pki/etcd/ca.crt \
             --cert=pki/apiserver-etcd-client.crt --key=pki/apiserver-etcd-client.key"
        );
        succeed(
            Command::new(store)
                .args(line.split_whitespace())
                .current_dir(self.dir.path()),
        )
    }

    fn log(&self, index: usize) -> PathBuf {
        self.dir.path().join(NAMES[index]).with_extension("log")
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.path().join("super-admin.conf")
    }

    /// A file among the certificates and keys. The API server's certificate is valid for 127.0.0.1.
    pub fn pki(&self, file: &str) -> PathBuf {
        self.dir.path().join("pki").join(file)
    }

    pub async fn connect(&self) -> anyhow::Result<Bench> {
        Bench::connect(&self.kubeconfig()).await
    }

    /// The usual client is in `system:masters`, which skips authorization and fairness.
    pub async fn connect_under_rbac(&self) -> anyhow::Result<Bench> {
        let binding = serde_json::json!({
            "metadata": {"name": "admins"},
            "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
            "subjects": [{"kind": "Group", "name": "kubeadm:cluster-admins"}],
        });
        let path = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
        self.connect().await?.connections[0]
            .ensure(path, objects::bytes(&binding))
            .await?;
        let bench = Bench::connect(&self.dir.path().join("admin.conf")).await?;
        until("the binding applies", async || {
            Ok(bench.connections[0].get(path).await.is_ok())
        })
        .await?;
        Ok(bench)
    }

    /// Fails with the log of a process that has ended.
    pub fn check(&mut self) -> anyhow::Result<()> {
        for (index, name) in NAMES.iter().enumerate().take(self.processes.len()) {
            let status = self.processes[index].child.try_wait()?;
            ensure!(
                status.is_none(),
                "{name} ended:\n{}",
                std::fs::read_to_string(self.log(index))?
            );
        }
        Ok(())
    }

    async fn wait_ready(&mut self) -> anyhow::Result<()> {
        until("the API server is ready", async || {
            self.check()?;
            Ok(self.is_ready().await)
        })
        .await
    }

    async fn is_ready(&self) -> bool {
        async { self.connect().await?.connections[0].open("/readyz", JSON).await }
            .await
            .is_ok()
    }

    /// From its next start on, the API server is that of `programs`.
    pub fn upgrade_api_server(&mut self, programs: &Programs) -> anyhow::Result<()> {
        let mut command = Command::new(&programs.servers[API_SERVER]);
        command
            .args(self.processes[API_SERVER].command.get_args())
            .current_dir(self.dir.path())
            .stderr(File::options().append(true).open(self.log(API_SERVER))?);
        self.processes[API_SERVER].command = command;
        Ok(())
    }

    /// Stops all programs without closing their connections, as a power cut does.
    pub fn freeze(&self) -> anyhow::Result<()> {
        let stop = |pid: u32| kill(Pid::from_raw(pid.cast_signed()), Signal::SIGSTOP);
        Ok(self.pids().try_for_each(stop)?)
    }

    pub async fn restart_api_server(&mut self) -> anyhow::Result<()> {
        self.restart(API_SERVER..API_SERVER + 1).await
    }

    pub async fn restart_all(&mut self) -> anyhow::Result<()> {
        self.restart(0..self.processes.len()).await
    }

    /// Kills these programs. As under systemd, every one that ends before the API server is ready again is restarted.
    async fn restart(&mut self, programs: Range<usize>) -> anyhow::Result<()> {
        for server in &mut self.processes[programs] {
            server.earlier_cpu_us += cpu_us(server.child.id())?;
            server.child.kill()?;
            server.child.wait()?;
            server.child = server.command.spawn()?;
        }
        until("the API server is ready", async || {
            self.restart_ended()?;
            Ok(self.is_ready().await)
        })
        .await
    }

    pub fn restart_ended(&mut self) -> anyhow::Result<()> {
        for (process, name) in self.processes.iter_mut().zip(NAMES) {
            // Once it is reaped, its time cannot be read.
            let used_us = cpu_us(process.child.id()).unwrap_or(0);
            if process.child.try_wait()?.is_some() {
                println!("restarting {name}");
                process.earlier_cpu_us += used_us;
                process.child = process.command.spawn()?;
            }
        }
        Ok(())
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.processes.iter().map(|process| process.child.id())
    }

    pub fn count_instructions(&self) -> anyhow::Result<instructions::Count> {
        instructions::Count::start(self.pids().collect(), self.dir.path())
    }

    pub fn cpu_ms(&self) -> anyhow::Result<PerProcess> {
        self.processes
            .iter()
            .map(|process| Ok((process.earlier_cpu_us + cpu_us(process.child.id())?) as f64 / 1000.0))
            .collect()
    }

    /// The CPU time per operation since an earlier [`Self::cpu_ms`].
    pub fn cpu_ms_each(&self, before: &[f64], operations: usize) -> anyhow::Result<PerProcess> {
        let spent = self.cpu_ms()?.into_iter().zip(before);
        Ok(spent
            .map(|(after, before)| (after - before) / operations as f64)
            .collect())
    }

    pub fn anonymous_mib(&self) -> anyhow::Result<PerProcess> {
        self.processes
            .iter()
            .map(|process| Ok(memory_mib(process.child.id())?.0))
            .collect()
    }

    pub fn memory_mib(&self) -> anyhow::Result<PerProcess> {
        let resident =
            |process: &Process| memory_mib(process.child.id()).map(|(anonymous, file)| anonymous + file);
        self.processes.iter().map(resident).collect()
    }

    /// One line with the memory of each process and the store's disk usage.
    pub fn usage(&self) -> anyhow::Result<String> {
        let disk = Command::new("du")
            .args(["-sm", "store"])
            .current_dir(self.dir.path())
            .output()?;
        let disk = String::from_utf8(disk.stdout)?;
        let disk = disk.split_whitespace().next().context("du printed no size")?;
        let memory = self.memory_mib()?;
        let each: Vec<String> = NAMES
            .iter()
            .zip(&memory)
            .map(|(name, mib)| format!("{name} {mib:.0}"))
            .collect();
        Ok(format!(
            "memory {:.0} MiB ({}), {:.0} MiB of it anonymous, disk {disk} MiB",
            memory.iter().sum::<f64>(),
            each.join(", "),
            self.anonymous_mib()?.iter().sum::<f64>()
        ))
    }
}
