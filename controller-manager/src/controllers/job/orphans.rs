//! Removes the tracking finalizer from pods that no Job will count: released pods, and pods of deleted Jobs.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use keelson_client::{Informer, Key};
use keelson_controller::{Plan, Queue};
use serde_json::json;

use super::pod::{is_tracked, untrack};
use crate::context::Context;
use crate::owner::{self, Dependent};
use crate::pod_cache::CachedPod;
use crate::triggers;

pub(super) fn start(context: &Context, jobs: &Informer<Job>, pods: &Informer<CachedPod>) {
    let queue = Queue::default();
    triggers::on_self_if(pods, &queue, is_tracked);
    let all = pods.clone();
    triggers::on_change(jobs, &queue, move |event| {
        let (before, after) = triggers::before_and_after(event);
        let gone = before.filter(|old| after.is_none_or(|new| new.metadata.uid != old.metadata.uid));
        let uid = gone.and_then(|job| job.metadata.uid.as_ref());
        uid.map_or_else(Vec::new, |uid| triggers::keys(&all.by_index(owner::INDEX, uid)))
    });
    let jobs = jobs.clone();
    let plan = move |pod: &CachedPod, _: Timestamp| {
        let job = triggers::owner_key(pod, "Job").and_then(|key| jobs.get_key(&key));
        reconcile(pod, job.as_deref())
    };
    context.run_each(
        "job_orphan_pod",
        pods,
        queue,
        context.config.concurrent.job_syncs,
        plan,
    );
}

/// `job` is the cached Job with the name of the pod's controller.
pub(super) fn reconcile(pod: &CachedPod, job: Option<&Job>) -> Plan {
    if !is_tracked(pod) {
        return Plan::nothing();
    }
    let mut action = untrack(pod);
    // A Job may be adopting the pod right now.
    action.body["metadata"]["resourceVersion"] = json!(pod.identity.resource_version);
    if let Some(owner) = pod.controller() {
        let exists = job.is_some_and(|job| job.metadata.uid.as_ref() == Some(&owner.uid));
        if exists || owner.kind != "Job" || owner.api_version != "batch/v1" {
            return Plan::nothing();
        }
        action = action.if_gone::<Job>(&Key::new(&Key::of(pod).namespace, &owner.name), &owner.uid);
    }
    Plan::of(vec![action])
}
