//! The machines of one run, driven through `machines.sh`, and the state that all tasks share.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use parking_lot::Mutex;

use crate::history::{History, SECOND, Time};
use crate::node::Node;

pub const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/machines.sh");
/// No command of the product or the script may take longer.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(400);

pub struct Cluster {
    pub name: String,
    /// Holds each machine's root directory.
    pub work: PathBuf,
    pub history: Mutex<History>,
    /// The run's output, with that of every command.
    pub transcript: Mutex<String>,
    /// The host's ID of each running machine's first process.
    pub leaders: Mutex<BTreeMap<Node, u32>>,
    hosts: Mutex<[u8; 5]>,
    started: Instant,
}

pub struct Output {
    pub succeeded: bool,
    pub stdout: String,
    pub stderr: String,
}

impl Cluster {
    pub async fn new(name: String) -> anyhow::Result<Self> {
        let mut cluster = Self {
            name,
            work: PathBuf::new(),
            history: Mutex::default(),
            transcript: Mutex::default(),
            leaders: Mutex::default(),
            hosts: Mutex::new([1, 2, 3, 4, 5]),
            started: Instant::now(),
        };
        cluster.work = cluster.call(&["work_directory"]).await?.trim().into();
        Ok(cluster)
    }

    pub fn now(&self) -> Time {
        Time::try_from(self.started.elapsed().as_micros()).unwrap_or(Time::MAX)
    }

    pub fn say(&self, text: impl std::fmt::Display) {
        println!("[{:3}s] {text}", self.now() / SECOND);
        self.note(text);
    }

    pub fn note(&self, text: impl std::fmt::Display) {
        self.transcript
            .lock()
            .push_str(&format!("[{} µs] {text}\n", self.now()));
    }

    pub fn address(&self, node: Node) -> Ipv4Addr {
        Ipv4Addr::new(10, 98, 7, self.hosts.lock()[node as usize])
    }

    /// Calls a function of `machines.sh`, which may fail.
    pub async fn attempt(&self, words: &[&str]) -> anyhow::Result<Output> {
        let mut command = tokio::process::Command::new(SCRIPT);
        command
            .arg(&self.name)
            .args(words)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let line = words.join(" ");
        let output = tokio::time::timeout(COMMAND_TIMEOUT, command.output()).await;
        let output = output
            .with_context(|| format!("'{line}' did not end"))?
            .with_context(|| format!("run {SCRIPT}"))?;
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        self.note(format_args!("{line}: {}\n{stdout}{stderr}", output.status));
        Ok(Output {
            succeeded: output.status.success(),
            stdout,
            stderr,
        })
    }

    /// Calls a function of `machines.sh`, which must succeed, and returns its output.
    pub async fn call(&self, words: &[&str]) -> anyhow::Result<String> {
        let output = self.attempt(words).await?;
        ensure!(
            output.succeeded,
            "'{}' failed: {}",
            words.join(" "),
            output.stderr.trim()
        );
        Ok(output.stdout)
    }

    /// Installs the cluster from a package or a directory of programs. The calling thread moves into the machines' network namespace.
    pub async fn install(&self, programs: &Path) -> anyhow::Result<()> {
        self.call(&["prepare_image", &programs.to_string_lossy()]).await?;
        let namespace = std::fs::File::open(self.call(&["network_namespace"]).await?.trim())?;
        nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET)
            .context("enter the machines' network")?;
        self.say("the package is installed");
        let add = async |node: Node| {
            self.call(&["add_machine", node.name(), &(node as usize + 1).to_string()])
                .await?;
            self.find_leader(node).await
        };
        let found = async {
            add(Node::C1).await?;
            self.call(&["init_cluster", Node::C1.name()]).await
        };
        tokio::try_join!(found, try_join_all(Node::C1.others().into_iter().map(add)))?;
        self.say("the first control node runs");
        try_join_all(Node::WORKERS.map(async |node| self.call(&join_command(node)).await)).await?;
        // The store takes one learner at a time.
        for node in [Node::C2, Node::C3] {
            self.call(&join_command(node)).await?;
        }
        self.call(&["deploy_workload"]).await?;
        self.say("all nodes have joined");
        Ok(())
    }

    pub async fn find_leader(&self, node: Node) -> anyhow::Result<()> {
        let leader = self
            .call(&["machine_leader", node.name()])
            .await?
            .trim()
            .parse()?;
        self.leaders.lock().insert(node, leader);
        Ok(())
    }

    /// Gives a running machine its next address. Machine N has N, N + 10, and so on.
    pub async fn change_address(&self, node: Node) -> anyhow::Result<()> {
        let old = self.address(node);
        self.hosts.lock()[node as usize] = (old.octets()[3] + 10) % 100;
        let (old, new) = (old.to_string(), self.address(node).to_string());
        self.call(&["change_address", node.name(), &old, &new])
            .await
            .map(drop)
    }
}

pub fn join_command(node: Node) -> Vec<&'static str> {
    let function = if node.is_control() {
        "add_control_node"
    } else {
        "add_worker"
    };
    vec![function, node.name(), node.other_control().name()]
}
