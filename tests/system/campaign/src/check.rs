//! The checkers: pure functions from a history to its violations.

pub mod agreement;
pub mod coverage;
mod durability;
mod linearizability;
mod uniqueness;
mod watches;

use crate::history::{Event, History, Request, Time, Version};
use crate::node::Node;

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Violation {
    #[error("not linearizable: {reason}: {request:?}")]
    NotLinearizable { reason: &'static str, request: Request },
    #[error("not linearizable: register {register} had {version:?}, {reason}")]
    ImpossibleVersion {
        reason: &'static str,
        register: usize,
        version: Version,
    },
    #[error("{count} acknowledged writes are lost on {server} at {at} µs, the first being {first}")]
    LostWrites {
        server: Node,
        at: Time,
        count: usize,
        first: String,
    },
    #[error("watcher {watcher} got an event out of order, after revision {after}: {event:?}")]
    WatchReordered {
        watcher: usize,
        after: u64,
        event: Event,
    },
    #[error("watcher {watcher} missed {version:?} of register {register}")]
    WatchGap {
        watcher: usize,
        register: usize,
        version: Version,
    },
    #[error("{resource} is held twice at {at} µs, by {first} and {second}")]
    HeldTwice {
        resource: String,
        at: Time,
        first: String,
        second: String,
    },
    #[error("kubeadm status on {observer} disagreed with the probe for {seconds} s: {what}")]
    StatusDisagrees {
        observer: Node,
        seconds: u64,
        what: String,
    },
    #[error("the run checked too little: {count} {what}, fewer than {minimum}")]
    TooLittle {
        what: &'static str,
        count: usize,
        minimum: usize,
    },
}

/// The first violation of each property.
pub fn violations(history: &History) -> Vec<Violation> {
    let results = [
        linearizability::check(&history.requests, &history.watches),
        durability::check(&history.created, &history.audits),
        watches::check(&history.requests, &history.watches),
        uniqueness::check(&history.services),
        uniqueness::check(&history.pods),
        history.comparisons.iter().try_for_each(agreement::check),
    ];
    results.into_iter().filter_map(Result::err).collect()
}
