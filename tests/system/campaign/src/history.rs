//! What the clients and observers saw. Times are microseconds since the start, on the host's monotonic clock.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::node::Node;

pub type Time = u64;
pub const SECOND: Time = 1_000_000;

#[derive(Debug, Default, Serialize)]
pub struct History {
    pub requests: Vec<Request>,
    pub watches: Vec<Watch>,
    /// The objects whose creation was acknowledged, and when. Nobody deletes them.
    pub created: Vec<(Time, String)>,
    pub audits: Vec<Audit>,
    pub services: Vec<Snapshot>,
    pub pods: Vec<Snapshot>,
    pub comparisons: Vec<Comparison>,
}

/// One state of a register, which is a ConfigMap. Every write has a value of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Version {
    /// The resource version.
    pub revision: u64,
    pub value: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub enum Call {
    Read,
    /// With `expected`, only if the register still has that revision.
    Write {
        value: u64,
        expected: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub enum Outcome {
    Ok(Version),
    Conflict,
    NotFound,
    /// Any other error, or no response. A write may take effect at any later time.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Request {
    pub server: Node,
    pub register: usize,
    pub call: Call,
    pub outcome: Outcome,
    pub sent: Time,
    pub ended: Time,
}

/// The events that followed one list of the registers, over any number of connections and servers.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Watch {
    pub watcher: usize,
    /// The list's revision.
    pub start: u64,
    /// The highest revision of an event or bookmark.
    pub reached: u64,
    pub events: Vec<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Event {
    pub server: Node,
    pub at: Time,
    pub register: usize,
    pub version: Version,
}

/// A list of the created objects.
#[derive(Debug, Serialize)]
pub struct Audit {
    pub server: Node,
    pub sent: Time,
    pub names: BTreeSet<String>,
}

/// Who held which exclusive thing at one instant.
#[derive(Debug, Serialize)]
pub struct Snapshot {
    pub at: Time,
    pub claims: Vec<Claim>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Claim {
    pub holder: String,
    pub resource: String,
}

/// Whether each component works, by `NODE/COMPONENT`.
pub type Health = BTreeMap<String, bool>;

/// Samples of `kubeadm status` during one set of faults.
#[derive(Debug, Serialize)]
pub struct Comparison {
    pub observer: Node,
    /// The observer reaches everything that the probe reaches.
    pub same_view: bool,
    pub samples: Vec<Sample>,
}

/// One run of `kubeadm status`, between two probes.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    pub at: Time,
    pub before: Health,
    pub status: Health,
    pub exited_with_zero: bool,
    pub after: Health,
}
