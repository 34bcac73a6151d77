//! Runs an operation in the background. After a failure it resumes with the command that failed, as an operator would.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::try_join_all;
use tokio::task::JoinSet;

use crate::advice;
use crate::cluster::{Cluster, join_command};
use crate::node::Node;
use crate::schedule::Operation;

type Commands = VecDeque<Vec<&'static str>>;

fn kubeadm(node: Node, arguments: &'static str) -> Vec<&'static str> {
    ["on", node.name(), "kubeadm"]
        .into_iter()
        .chain(arguments.split(' '))
        .collect()
}

fn leave(node: Node) -> [Vec<&'static str>; 2] {
    [
        kubeadm(node, "reset --force"),
        vec!["delete_node", node.name(), node.other_control().name()],
    ]
}

/// The part that happens before the round's faults.
pub async fn prepare(cluster: &Cluster, node: Node, operation: Operation) -> anyhow::Result<()> {
    match operation {
        // kubeadm takes newly installed files for a new release, and restarts every unit.
        Operation::Upgrade => {
            try_join_all(Node::ALL.map(async |node| cluster.call(&["install_package", node.name()]).await))
                .await?;
        }
        Operation::Join => {
            for command in leave(node) {
                cluster.call(&command).await?;
            }
        }
        Operation::RotateKey | Operation::Backup | Operation::Reset => {}
    }
    Ok(())
}

fn commands(node: Node, operation: Operation) -> Commands {
    match operation {
        Operation::Upgrade => {
            let others = node
                .others()
                .into_iter()
                .map(|other| kubeadm(other, "upgrade node"));
            [kubeadm(node, "upgrade apply --yes")]
                .into_iter()
                .chain(others)
                .collect()
        }
        Operation::RotateKey => [kubeadm(node, "encryption rotate")].into(),
        Operation::Backup => [vec!["back_up", node.name()]].into(),
        Operation::Join => [join_command(node)].into(),
        Operation::Reset => leave(node).into_iter().chain([join_command(node)]).collect(),
    }
}

/// Runs what an error says to run on another control node. The status covers the advice for other places.
async fn follow_advice(cluster: &Cluster, node: Node, error: &str) {
    let other = node.other_control().name();
    let lines = error
        .lines()
        .filter(|line| line.contains("on another control node"));
    let printed: Vec<String> = lines.flat_map(advice::commands).collect();
    let mut commands: Vec<Vec<&str>> = printed
        .iter()
        .map(|command| ["on", other].into_iter().chain(command.split(' ')).collect())
        .collect();
    // The machines have no kubectl.
    if error.contains(&format!("kubectl delete node {node}")) {
        commands.push(vec!["delete_node", node.name(), other]);
    }
    for command in commands {
        match cluster.call(&command).await {
            Ok(_) => cluster.say(format_args!("repair: {}", command.join(" "))),
            Err(error) => cluster.say(format_args!("repair: {error:#}")),
        }
    }
}

pub struct Running {
    cluster: Arc<Cluster>,
    node: Node,
    /// The node that is joining or leaving.
    pub moving: Option<Node>,
    /// At most one task, which returns the commands that are left.
    task: JoinSet<Commands>,
    left: Commands,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Progress {
    Running,
    Failed,
    Done,
}

impl Running {
    pub fn start(cluster: Arc<Cluster>, node: Node, operation: Operation) -> Self {
        let moving = operation.changes_membership().then_some(node);
        let mut running = Self {
            cluster,
            node,
            moving,
            task: JoinSet::new(),
            left: commands(node, operation),
        };
        running.resume();
        running
    }

    pub fn resume(&mut self) {
        let (cluster, node, mut left) = (self.cluster.clone(), self.node, std::mem::take(&mut self.left));
        self.task.spawn(async move {
            while let Some(command) = left.front() {
                if let Err(error) = cluster.call(command).await {
                    cluster.say(format_args!("{error:#}"));
                    follow_advice(&cluster, node, &error.to_string()).await;
                    break;
                }
                cluster.say(format_args!("'{}' succeeded", command.join(" ")));
                left.pop_front();
            }
            left
        });
    }

    /// Waits for the task to end, but no longer than `limit`.
    pub async fn progress(&mut self, limit: std::time::Duration) -> anyhow::Result<Progress> {
        match tokio::time::timeout(limit, self.task.join_next()).await {
            Err(_) => return Ok(Progress::Running),
            Ok(Some(left)) => self.left = left?,
            Ok(None) => {}
        }
        Ok(if self.left.is_empty() {
            Progress::Done
        } else {
            Progress::Failed
        })
    }
}
