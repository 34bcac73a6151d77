//! The schedule: rounds of faults and operations. Each round starts and must end with a healthy cluster.

mod draw;

use std::fmt;

pub use draw::plan;

use crate::node::Node;

/// What happens to the files of a stopped store member.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Damage {
    Wipe,
    /// Keeps this percentage of the log's last segment.
    TruncateLog(u8),
    /// Inverts bytes at this percentage of the log's last segment.
    CorruptLog(u8),
    /// Inverts bytes at this percentage of the applied state's largest file.
    CorruptState(u8),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    PowerOff,
    Kill(&'static str),
    Freeze,
    FreezeUnit(&'static str),
    /// No packet passes between the node and these.
    Partition(Vec<Node>),
    /// The node cannot connect to these, but they can connect to it.
    BlockOutgoing(Vec<Node>),
    /// These cannot connect to the node, but it can connect to them.
    BlockIncoming(Vec<Node>),
    /// By so many seconds, and back when the fault ends.
    ClockJump(i32),
    FullDisk,
    Damage(Damage),
    NewAddress,
}

impl Fault {
    pub fn stops_machine(&self) -> bool {
        matches!(self, Self::PowerOff | Self::Freeze)
    }

    /// Whether a component can work for one observer and fail for another.
    pub fn depends_on_observer(&self) -> bool {
        matches!(
            self,
            Self::Partition(_)
                | Self::BlockOutgoing(_)
                | Self::BlockIncoming(_)
                | Self::ClockJump(_)
                | Self::NewAddress
        )
    }
}

/// An operator's task, which the round's faults interrupt.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    Upgrade,
    RotateKey,
    Backup,
    /// The node is reset before the round.
    Join,
    /// The node then joins again.
    Reset,
}

impl Operation {
    pub fn changes_membership(self) -> bool {
        matches!(self, Self::Join | Self::Reset)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Inject(Node, Fault),
    /// Ends the node's fault.
    Heal(Node),
    /// Starts an operation in the background.
    Start(Node, Operation),
    WaitMs(u64),
    /// Deletes the StatefulSet's pod with this ordinal, if the API allows.
    DeletePod(u64),
    /// The cluster must work without this control node.
    ExpectFailover(Node),
    /// `kubeadm status` on this node must agree with the probe.
    CompareStatus(Node),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Round(pub Vec<Step>);

impl Round {
    pub fn faults(&self) -> impl Iterator<Item = (Node, &Fault)> {
        self.0.iter().filter_map(|step| match step {
            Step::Inject(node, fault) => Some((*node, fault)),
            _ => None,
        })
    }

    pub fn operation(&self) -> Option<(Node, Operation)> {
        self.0.iter().find_map(|step| match step {
            Step::Start(node, operation) => Some((*node, *operation)),
            _ => None,
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inject(node, fault) => write!(out, "fault on {node}: {fault:?}"),
            Self::Heal(node) => write!(out, "end the fault on {node}"),
            Self::Start(node, operation) => write!(out, "operation on {node}: {operation:?}"),
            Self::WaitMs(time) => write!(out, "wait {time} ms"),
            Self::DeletePod(ordinal) => write!(out, "delete pod {ordinal}"),
            Self::ExpectFailover(node) => write!(out, "expect a failover from {node}"),
            Self::CompareStatus(node) => write!(out, "compare the status on {node} with the probe"),
        }
    }
}

impl fmt::Display for Round {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|step| writeln!(out, "    {step}"))
    }
}
