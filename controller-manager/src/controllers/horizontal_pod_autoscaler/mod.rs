//! Horizontal pod autoscaler: scales a workload to match its metrics.
//!
//! Each sync period it reads the target's scale and metrics. `usage` and `totals` compute the desired replicas, and
//! `behavior` limits the rate of change. Without metrics the scale stays, and conditions and events give the reason.

mod behavior;
mod cached;
mod error;
mod metrics_api;
mod read;
mod reading;
mod selectors;
mod status;
#[cfg(test)]
mod tests;
mod totals;
mod usage;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, HorizontalPodAutoscaler};
use keelson_client::{Event, Informer, Key, path_segment};
use keelson_controller::{Executor, Note, Plan, Queue};
use kube::Client;
use parking_lot::Mutex;

use self::behavior::History;
use self::cached::CachedAutoscaler;
use self::error::RequestError;
use self::read::ScaleTarget;
use self::reading::Reading;
use self::selectors::Selectors;
use self::status::Outcome;
use crate::clock::Now;
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{discovery, requests};

const NAME: &str = "horizontal-pod-autoscaler-controller";
/// The source of events.
const SOURCE: &str = "horizontal-pod-autoscaler";

/// Built-in kinds with a scale, which need no discovery: group, kind, path of the group version, resource.
const SCALED: [(&str, &str, &str, &str); 4] = [
    ("apps", "Deployment", "/apis/apps/v1", "deployments"),
    ("apps", "ReplicaSet", "/apis/apps/v1", "replicasets"),
    ("apps", "StatefulSet", "/apis/apps/v1", "statefulsets"),
    ("", "ReplicationController", "/api/v1", "replicationcontrollers"),
];

/// How often a scale is written before a conflict is reported.
const SCALE_ATTEMPTS_MAX: usize = 5;

/// Starts the controller.
pub fn start(context: &Context) {
    let scalers = context.informer::<CachedAutoscaler>();
    let pods = context.cached_pods();
    let queue = Queue::default();
    let own = queue.clone();
    scalers.on(move |event| match event {
        // Status updates need no sync.
        Event::Modified { old, new } if old.object.spec == new.object.spec => {}
        event => own.add(Key::of(event.object().as_ref())),
    });
    let autoscaler = Arc::new(Autoscaler {
        scalers,
        pods,
        client: context.client.clone(),
        executor: context.executor(SOURCE),
        histories: Mutex::default(),
        selectors: Mutex::default(),
        settings: context.config.autoscaling,
        downscale_stabilization: context.downscale_stabilization,
        discovery: discovery::Cached::default(),
    });
    context.drive(
        NAME,
        queue,
        context.config.concurrent.horizontal_pod_autoscaler_syncs,
        move |key: Key| {
            let autoscaler = autoscaler.clone();
            async move { Ok(autoscaler.sync(&key).await) }
        },
    );
}

struct Autoscaler {
    settings: crate::config::Autoscaling,
    downscale_stabilization: Duration,
    discovery: discovery::Cached,
    scalers: Informer<CachedAutoscaler>,
    pods: Informer<CachedPod>,
    client: Client,
    executor: Executor,
    /// An entry is removed with its autoscaler.
    histories: Mutex<HashMap<Key, Arc<Mutex<History>>>>,
    selectors: Mutex<Selectors>,
}

impl Autoscaler {
    /// Returns the time until the next sync. Failures do not lengthen it, because the load changes all the same.
    async fn sync(&self, key: &Key) -> Option<Duration> {
        let Some(cached) = self.scalers.get_key(key) else {
            self.histories.lock().remove(key);
            self.selectors.lock().remove(key);
            return None;
        };
        let scaler = &cached.object;
        let (outcome, notes) = match self.scale(&scaler.spec.scale_target_ref, &key.namespace).await {
            Ok((scale, path)) => self.evaluate(scaler, key, scale, path).await,
            Err(error) => {
                self.selectors.lock().remove(key);
                let note = Note::warning(scaler, "FailedGetScale", error.to_string());
                (Outcome::no_scale(error), vec![note])
            }
        };
        if outcome.lacks_reading()
            && let Some(history) = self.histories.lock().get(key)
        {
            history.lock().interrupt();
        }
        let evaluated = outcome.condition_types(scaler);
        let is_scaling_pending = outcome.wants_zero && outcome.set.is_none();
        let mut plan = Plan {
            status: cached.write_status(status::next(scaler, outcome, Timestamp::now()), &evaluated),
            ..Plan::default()
        };
        plan.report.notes = notes;
        match self.executor.execute(plan).await {
            Ok(()) if is_scaling_pending => return Some(Duration::ZERO),
            Ok(()) => {}
            Err(failure) => {
                tracing::warn!(controller = NAME, %key, "cannot write the status: {}", failure.message);
            }
        }
        Some(self.settings.sync_period)
    }

    /// The target's scale, and its path.
    async fn scale(
        &self,
        target: &CrossVersionObjectReference,
        namespace: &str,
    ) -> Result<(Scale, String), RequestError> {
        let collection = self.collection(target, namespace).await?;
        let path = format!("{collection}/{}/scale", path_segment(&target.name));
        Ok((requests::get(&self.client, &path, requests::JSON).await?, path))
    }

    /// The path of the target's collection. The reference's version is ignored, because it may no longer be served.
    async fn collection(
        &self,
        target: &CrossVersionObjectReference,
        namespace: &str,
    ) -> Result<String, RequestError> {
        let group = discovery::group_of(target.api_version.as_deref().unwrap_or_default());
        if let Some((.., root, plural)) = SCALED
            .iter()
            .find(|(g, kind, ..)| *g == group && *kind == target.kind)
        {
            return Ok(format!("{root}/namespaces/{namespace}/{plural}"));
        }
        let is_target =
            |resource: &discovery::Resource| resource.namespaced && resource.has_kind(&target.kind);
        let found = self.discovery.find(&self.client, group, is_target).await?;
        found
            .map(|resource| resource.path(Some(namespace)))
            .ok_or_else(|| RequestError::UnknownKind {
                kind: target.kind.clone(),
                group: group.to_owned(),
            })
    }

    /// Reads, decides, and sets the scale.
    async fn evaluate(
        &self,
        scaler: &HorizontalPodAutoscaler,
        key: &Key,
        scale: Scale,
        path: String,
    ) -> (Outcome, Vec<Note>) {
        let (spec, now) = (&scaler.spec, Now::monotonic());
        let current = replicas_of(&scale);
        let history = self.history(key, current, now);
        let (mut outcome, mut notes) = (Outcome::new(current), Vec::new());
        let (wanted, why) = match status::check_bounds(scaler, current) {
            Some(status::WithoutMetrics::Off) => {
                outcome.is_off = true;
                return (outcome, notes);
            }
            Some(status::WithoutMetrics::Bound(bound, why)) => (bound, why.to_owned()),
            None => {
                let Some((desired, why)) = self.measure(scaler, &scale, &mut outcome, &mut notes).await
                else {
                    return (outcome, notes);
                };
                let allowed = history.lock().allow(spec, current, desired, now);
                outcome.allowed = Some(allowed);
                (allowed.replicas, why)
            }
        };
        outcome.wants_zero = wanted == 0 && current > 0;
        // The condition is stored first. Without it, a target at zero would never be woken.
        if wanted == current || (outcome.wants_zero && !status::is_scaled_to_zero(scaler)) {
            return (outcome, notes);
        }
        let result = self.set(scale, &path, wanted).await.map_err(RequestError::from);
        let message = format!("New size: {wanted}; reason: {why}");
        notes.push(match &result {
            Ok(()) => {
                history.lock().changed(wanted - current, now);
                Note::normal(scaler, "SuccessfulRescale", message)
            }
            Err(error) => Note::warning(scaler, "FailedRescale", format!("{message}; error: {error}")),
        });
        outcome.set = Some(result.map(|()| wanted));
        (outcome, notes)
    }

    /// The replicas that the metrics ask for, and why. Adds the readings to `outcome`, and failures to `notes`.
    async fn measure(
        &self,
        scaler: &HorizontalPodAutoscaler,
        scale: &Scale,
        outcome: &mut Outcome,
        notes: &mut Vec<Note>,
    ) -> Option<(i32, String)> {
        let (key, current) = (Key::of(scaler), replicas_of(scale));
        let status = scale.status.clone().unwrap_or_default();
        let selector = status.selector.as_deref().unwrap_or_default();
        let pods = self.pods.list_namespace(&key.namespace);
        let selected = self.selectors.lock().select(&key, selector, pods);
        let highest = match selected {
            Ok(pods) => {
                let scale_target = ScaleTarget {
                    namespace: &key.namespace,
                    selector,
                    pods,
                    replicas: (current, status.replicas),
                    tolerances: status::tolerances(scaler.spec.behavior.as_ref(), self.settings.tolerance),
                    now: Timestamp::now(),
                };
                outcome.readings = read::all(&self.client, &scaler.spec, &scale_target).await;
                notes.extend(failures(scaler, &outcome.readings));
                status::highest(&outcome.readings, current).map_err(|error| error.to_string())
            }
            Err(error) => {
                notes.push(Note::warning(scaler, error.event_reason(), error.to_string()));
                Err(outcome.bad_selector.insert(error).to_string())
            }
        };
        highest
            .map_err(|error| notes.push(Note::warning(scaler, "FailedComputeMetricsReplicas", error)))
            .ok()
    }

    fn history(&self, key: &Key, current: i32, now: Instant) -> Arc<Mutex<History>> {
        let new = || {
            Arc::new(Mutex::new(History::new(
                self.downscale_stabilization,
                current,
                now,
            )))
        };
        self.histories
            .lock()
            .entry(key.clone())
            .or_insert_with(new)
            .clone()
    }

    /// Any change of the target, such as its status, causes a conflict. The write is repeated unless somebody else has
    /// scaled or replaced the target, because the decision did not know of that.
    async fn set(&self, mut scale: Scale, path: &str, replicas: i32) -> kube::Result<()> {
        let basis = |scale: &Scale| (scale.metadata.uid.clone(), replicas_of(scale));
        let (decided_on, mut attempts) = (basis(&scale), 0);
        loop {
            scale.spec.get_or_insert_default().replicas = Some(replicas);
            let result =
                requests::send(&self.client, http::Method::PUT, path, &serde_json::json!(scale)).await;
            attempts += 1;
            if attempts == SCALE_ATTEMPTS_MAX || result.as_ref().err().and_then(requests::code) != Some(409) {
                return result;
            }
            scale = requests::get(&self.client, path, requests::JSON).await?;
            if basis(&scale) != decided_on {
                return result;
            }
        }
    }
}

fn replicas_of(scale: &Scale) -> i32 {
    scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(0)
}

/// An event for each metric that failed.
fn failures(scaler: &HorizontalPodAutoscaler, readings: &[Reading]) -> Vec<Note> {
    let failed = readings
        .iter()
        .filter_map(|reading| reading.result.as_ref().err());
    failed
        .map(|failure| Note::warning(scaler, failure.reason, &failure.message))
        .collect()
}
