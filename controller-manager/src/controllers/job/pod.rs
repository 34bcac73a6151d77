//! A Job's pods: how they are built, and the finalizer and annotations they carry.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use keelson_controller::{Action, Verb};
use serde_json::json;

use super::TRACKING;
use super::policy::{self, OnFailure};
use crate::pod_cache::CachedPod;
use crate::{owner, pods};

pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
pub(super) const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The API server cuts `generateName` to this length.
const GENERATE_NAME_MAX: usize = 58;

/// Failures of one completion index so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Failures {
    pub counted: i32,
    pub ignored: i32,
}

impl Failures {
    /// Those recorded on a failed pod, plus its own.
    pub(super) fn including(spec: &JobSpec, pod: &CachedPod) -> Self {
        let is_ignored = policy::on_failure(spec, pod) == OnFailure::Ignore;
        let count = |name, own: bool| number(pod, name).unwrap_or(0).saturating_add(own.into());
        Self {
            counted: count(FAILURE_COUNT, !is_ignored),
            ignored: count(IGNORED_FAILURE_COUNT, is_ignored),
        }
    }

    pub(super) fn total(self) -> i32 {
        self.counted.saturating_add(self.ignored)
    }
}

fn number(pod: &CachedPod, annotation: &str) -> Option<i32> {
    let text = pod.annotation(annotation)?;
    text.parse().ok().filter(|number| *number >= 0)
}

pub(super) fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

/// The pod's completion index, if it is one of this Job's.
pub(super) fn index_of(spec: &JobSpec, pod: &CachedPod) -> Option<i32> {
    number(pod, INDEX).filter(|index| is_indexed(spec) && Some(*index) < spec.completions)
}

pub(super) fn is_tracked(pod: &CachedPod) -> bool {
    pod.identity.finalizers.iter().flatten().any(|f| f == TRACKING)
}

/// Removes the tracking finalizer.
pub(super) fn untrack(pod: &CachedPod) -> Action {
    let patch = json!({ "metadata": { "$deleteFromPrimitiveList/finalizers": [TRACKING] } });
    Action::patch(Verb::StrategicPatch, pod, patch).tolerating(&[404])
}

pub(super) fn build(job: &Job, spec: &JobSpec) -> Pod {
    let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
    let mut pod = pods::from_template(&spec.template, namespace, owner::reference(job));
    let finalizers = pod.metadata.finalizers.get_or_insert_default();
    if !finalizers.iter().any(|finalizer| finalizer == TRACKING) {
        finalizers.push(TRACKING.to_owned());
    }
    pod
}

pub(super) fn build_indexed(job: &Job, spec: &JobSpec, index: i32, failures: Failures) -> Pod {
    let mut pod = build(job, spec);
    let name = job.metadata.name.as_deref().unwrap_or_default();
    let suffix = format!("-{index}-");
    let prefix = name.get(..GENERATE_NAME_MAX - suffix.len()).unwrap_or(name);
    pod.metadata.generate_name = Some(format!("{prefix}{suffix}"));
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(INDEX.to_owned(), index.to_string());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(INDEX.to_owned(), index.to_string());
    if spec.backoff_limit_per_index.is_some() {
        annotations.insert(FAILURE_COUNT.to_owned(), failures.counted.to_string());
    }
    if failures.ignored > 0 {
        annotations.insert(IGNORED_FAILURE_COUNT.to_owned(), failures.ignored.to_string());
    }
    let pod_spec = pod.spec.get_or_insert_default();
    pod_spec.hostname = Some(format!("{name}-{index}"));
    let init_containers = pod_spec.init_containers.iter_mut().flatten();
    for container in init_containers.chain(&mut pod_spec.containers) {
        let env = container.env.get_or_insert_default();
        if !env.iter().any(|variable| variable.name == INDEX_VARIABLE) {
            env.push(index_variable());
        }
    }
    pod
}

fn index_variable() -> EnvVar {
    let field = ObjectFieldSelector {
        api_version: None,
        field_path: format!("metadata.labels['{INDEX}']"),
    };
    EnvVar {
        name: INDEX_VARIABLE.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(field),
            ..EnvVarSource::default()
        }),
    }
}
