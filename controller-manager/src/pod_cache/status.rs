//! The part of a pod's status that replicas in the same state have in common, and its conditions.

use std::ops::Deref;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ContainerStatus, PodCondition, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::shared::{Table, hash, to_json};

static STATUSES: Table<Status> = Table::new();
static CONDITIONS: Table<PodCondition> = Table::new();
static RESOURCES: Table<ResourceRequirements> = Table::new();

/// A status without conditions, addresses and start time. Frequently read values are fields; the rest stays JSON.
#[derive(Debug)]
pub struct Status {
    json: Box<str>,
    /// Empty when none is set.
    pub phase: String,
    pub reason: Option<String>,
    pub containers: Box<[ContainerSummary]>,
    pub init_containers: Box<[ContainerSummary]>,
}

/// A container's status.
#[derive(Debug)]
pub struct ContainerSummary {
    pub name: String,
    pub restart_count: i32,
    /// It is reported as neither waiting nor terminated.
    pub may_be_running: bool,
    /// Set if it is terminated.
    pub exit_code: Option<i32>,
    pub finished_at: Option<Time>,
    /// The applied resources. A regular container has none while they equal those in its spec.
    pub resources: Option<Arc<ResourceRequirements>>,
}

impl Status {
    pub(super) fn shared(status: PodStatus) -> Arc<Self> {
        let json = to_json(&status);
        let key = hash(&json);
        STATUSES
            .find(key, |known| *known.json == *json)
            .unwrap_or_else(|| STATUSES.insert(key, Self::new(&json, status)))
    }

    fn new(json: &str, status: PodStatus) -> Self {
        let summaries = |all: Option<Vec<_>>| all.iter().flatten().map(ContainerSummary::new).collect();
        Self {
            json: json.into(),
            phase: status.phase.unwrap_or_default(),
            reason: status.reason,
            containers: summaries(status.container_statuses),
            init_containers: summaries(status.init_container_statuses),
        }
    }

    pub(super) fn decode(&self) -> PodStatus {
        serde_json::from_str(&self.json).expect("the text was encoded from this type")
    }
}

impl ContainerSummary {
    fn new(status: &ContainerStatus) -> Self {
        let state = status.state.as_ref();
        let terminated = state.and_then(|state| state.terminated.as_ref());
        Self {
            name: status.name.clone(),
            restart_count: status.restart_count,
            may_be_running: terminated.is_none() && state.is_none_or(|state| state.waiting.is_none()),
            exit_code: terminated.map(|terminated| terminated.exit_code),
            finished_at: terminated.and_then(|terminated| terminated.finished_at.clone()),
            resources: status
                .resources
                .clone()
                .map(|resources| RESOURCES.share(hash(to_json(&resources)), resources)),
        }
    }
}

/// A pod's condition. The fields other than the transition time are shared, and are reached through `Deref`.
#[derive(Clone, Debug)]
pub struct Condition {
    pub last_transition_time: Option<Time>,
    shared: Arc<PodCondition>,
}

impl Condition {
    pub(super) fn all(conditions: Vec<PodCondition>) -> Box<[Self]> {
        let mut all = Vec::with_capacity(conditions.len());
        for mut condition in conditions {
            all.push(Self {
                last_transition_time: condition.last_transition_time.take(),
                shared: CONDITIONS.share(hash_condition(&condition), condition),
            });
        }
        all.into()
    }

    pub fn to_condition(&self) -> PodCondition {
        PodCondition {
            last_transition_time: self.last_transition_time.clone(),
            ..PodCondition::clone(&self.shared)
        }
    }
}

fn hash_condition(condition: &PodCondition) -> u64 {
    let text = (
        &condition.type_,
        &condition.status,
        &condition.reason,
        &condition.message,
    );
    let probed = condition.last_probe_time.as_ref().map(|time| time.0);
    hash((text, probed, condition.observed_generation))
}

impl Deref for Condition {
    type Target = PodCondition;

    fn deref(&self) -> &PodCondition {
        &self.shared
    }
}
