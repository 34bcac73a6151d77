//! A test case: a script of API requests and pod outcomes, in steps.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::trouble::Trouble;

/// A kind that cases write or that is compared.
pub struct Kind {
    pub name: &'static str,
    pub api_version: &'static str,
    plural: &'static str,
    namespaced: bool,
}

const fn namespaced(name: &'static str, api_version: &'static str, plural: &'static str) -> Kind {
    Kind {
        name,
        api_version,
        plural,
        namespaced: true,
    }
}

const fn global(name: &'static str, api_version: &'static str, plural: &'static str) -> Kind {
    Kind {
        name,
        api_version,
        plural,
        namespaced: false,
    }
}

pub static KINDS: &[Kind] = &[
    global("Namespace", "v1", "namespaces"),
    global("Node", "v1", "nodes"),
    global("PersistentVolume", "v1", "persistentvolumes"),
    global("StorageClass", "storage.k8s.io/v1", "storageclasses"),
    namespaced("ConfigMap", "v1", "configmaps"),
    namespaced("ControllerRevision", "apps/v1", "controllerrevisions"),
    namespaced("CronJob", "batch/v1", "cronjobs"),
    namespaced("DaemonSet", "apps/v1", "daemonsets"),
    namespaced("Deployment", "apps/v1", "deployments"),
    namespaced("EndpointSlice", "discovery.k8s.io/v1", "endpointslices"),
    namespaced("Endpoints", "v1", "endpoints"),
    namespaced("Event", "v1", "events"),
    namespaced(
        "HorizontalPodAutoscaler",
        "autoscaling/v2",
        "horizontalpodautoscalers",
    ),
    namespaced("Job", "batch/v1", "jobs"),
    namespaced("PersistentVolumeClaim", "v1", "persistentvolumeclaims"),
    namespaced("Pod", "v1", "pods"),
    namespaced("PodDisruptionBudget", "policy/v1", "poddisruptionbudgets"),
    namespaced("ReplicaSet", "apps/v1", "replicasets"),
    namespaced("ReplicationController", "v1", "replicationcontrollers"),
    namespaced("ResourceQuota", "v1", "resourcequotas"),
    namespaced("Service", "v1", "services"),
    namespaced("ServiceAccount", "v1", "serviceaccounts"),
    namespaced("StatefulSet", "apps/v1", "statefulsets"),
    // A custom resource with a scale subresource and no controller.
    namespaced("Widget", "example.com/v1", "widgets"),
];

impl Kind {
    pub fn named(name: &str) -> &'static Self {
        KINDS
            .iter()
            .find(|kind| kind.name == name)
            .expect("generators use only listed kinds")
    }

    /// The path of the collection, in one namespace or in all.
    pub fn path(&self, namespace: Option<&str>) -> String {
        let root = if self.api_version == "v1" { "api" } else { "apis" };
        let scope = namespace
            .filter(|_| self.namespaced)
            .map(|name| format!("/namespaces/{name}"));
        format!(
            "/{root}/{}{}/{}",
            self.api_version,
            scope.unwrap_or_default(),
            self.plural
        )
    }
}

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
pub struct Case {
    /// `FAMILY-NUMBER`: the name of the namespace, and the prefix of the case's cluster-scoped objects.
    pub name: String,
    /// The case's nodes are identical and upstream chooses among them at random, so their names are not compared.
    pub interchangeable_nodes: bool,
    pub is_bad_day: bool,
    /// The priorities of the pods that may be removed, on a bad day on which upstream's own removals vary. The state
    /// is then compared only after the last step.
    pub removals_max: Option<Vec<i64>>,
    /// The cluster settles and is observed after each step.
    pub steps: Vec<Vec<Operation>>,
}

/// In any body, the string `$uid:NAME` stands for the UID of the object that the case last created with that name.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub enum Operation {
    Create {
        kind: String,
        object: Value,
    },
    /// A JSON merge patch. `name` may end in a subresource.
    Patch {
        kind: String,
        name: String,
        patch: Value,
    },
    Delete {
        kind: String,
        name: String,
        propagation: String,
    },
    Pods(Selection, PodAction),
    /// Sets the response of the metrics APIs at a path. `null` removes it.
    Metrics {
        path: String,
        response: Value,
    },
    Trouble(Trouble),
    /// After this step the node must have no NoExecute taint, although upstream's has one in some runs.
    ExpectUntainted(String),
}

/// Pods as they were when the step began, ordered by their normalized content.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub enum Selection {
    All(PodState),
    /// The pod at this position, modulo the number of pods in the state.
    One(PodState, usize),
    Named(String),
    /// All pods in the state whose first container has this image.
    WithImage(PodState, String),
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub enum PodState {
    /// Neither finished nor terminating.
    Active,
    /// Active, on a node and not ready.
    Unready,
    Ready,
    Terminating,
    /// Active and without a node.
    Unscheduled,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub enum PodAction {
    /// Running and ready since long ago. A later step or `order` means a later time.
    Ready {
        order: i64,
    },
    /// Ready, but for less than any `minReadySeconds` that cases use.
    RecentlyReady,
    Unready {
        restarts: i64,
    },
    /// The container exited long ago, so that a Job's backoff has expired.
    Exit {
        code: i64,
        disrupted: bool,
    },
    /// Failed, at a time from which a Job's backoff does not expire during the run.
    RecentlyFailed,
    Delete,
    Evict,
    /// Reports a terminal phase and removes the pod, as a kubelet does after a deletion.
    FinishDeletion,
    /// Removes the pod in one write.
    ForceDelete,
    Patch(Value),
}

impl Operation {
    pub fn create(kind: &str, object: Value) -> Self {
        Self::Create {
            kind: kind.into(),
            object,
        }
    }

    pub fn patch(kind: &str, name: &str, patch: Value) -> Self {
        Self::Patch {
            kind: kind.into(),
            name: name.into(),
            patch,
        }
    }

    pub fn delete(kind: &str, name: &str, propagation: &str) -> Self {
        Self::Delete {
            kind: kind.into(),
            name: name.into(),
            propagation: propagation.into(),
        }
    }
}

/// The elements of a JSON array; none for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A JSON string; empty for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
