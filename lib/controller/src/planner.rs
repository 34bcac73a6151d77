//! What the runtime asks of a controller.

use std::collections::HashSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::Key;

use crate::clock::Now;
use crate::executor::Failure;
use crate::plan::Plan;

/// A controller that decides from its caches, without I/O.
pub trait Planner: Send + Sync + 'static {
    /// Upstream's name ("deployment-controller").
    fn name(&self) -> &'static str;

    /// What to do about the object of `key`. The plans run in order, and a failure ends only its own plan.
    /// `failures` has the first failure of each plan that failed last time.
    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan>;

    /// The goal of an owner that replaces the objects that it loses. An owner without one is never slowed down.
    fn goal(&self, _key: &Key) -> Option<Goal> {
        None
    }
}

/// How far an owner has come with the objects that it creates.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Goal {
    pub(crate) owner: ObjectReference,
    pub(crate) kind: &'static str,
    pub(crate) progress: i64,
    pub(crate) useful: HashSet<String>,
}

impl Goal {
    /// `useful` has the UIDs of the objects of `kind` that serve the owner. `progress` changes whenever the owner gets
    /// a new goal or completes a part of it, as its generation does.
    pub fn new(owner: ObjectReference, kind: &'static str, progress: i64, useful: HashSet<String>) -> Self {
        Self {
            owner,
            kind,
            progress,
            useful,
        }
    }
}

/// A [`Planner`] whose writes all depend on each other, and that measures no interval.
pub trait Controller: Send + Sync + 'static {
    /// Upstream's name ("deployment-controller").
    fn name(&self) -> &'static str;

    /// What to do about the object of `key`. `last_failure` is what went wrong the last time, until a plan succeeds.
    fn plan(&self, key: &Key, now: Timestamp, last_failure: Option<&Failure>) -> Plan;
}

impl Planner for Arc<dyn Controller> {
    fn name(&self) -> &'static str {
        self.as_ref().name()
    }

    fn plans(&self, key: &Key, now: Now, failures: &[Failure]) -> Vec<Plan> {
        vec![self.plan(key, now.wall, failures.first())]
    }
}
