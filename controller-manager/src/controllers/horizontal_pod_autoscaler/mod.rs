//! Horizontal pod autoscaler: scales a workload to match its metrics.
//!
//! Each sync period it reads the target's scale and metrics. `usage` and `totals` compute the desired replicas, and
//! `behavior` limits the rate of change. Without metrics the scale stays, and conditions and events give the reason.

mod behavior;
mod cached;
mod metrics_api;
mod read;
mod reading;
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
use keelson_controller::runtime::WorkError;
use keelson_controller::{Executor, Note, Plan, Queue};
use keelson_machinery::labels::Selector;
use kube::Client;
use parking_lot::Mutex;

use self::behavior::History;
use self::cached::CachedAutoscaler;
use self::read::ScaleTarget;
use self::reading::Reading;
use self::status::Outcome;
use crate::clock::Now;
use crate::context::Context;
use crate::discovery;
use crate::pod_cache::CachedPod;

const NAME: &str = "horizontal-pod-autoscaler-controller";
/// The source of events.
const SOURCE: &str = "horizontal-pod-autoscaler";

const UNKNOWN_RESOURCE: &str = "the server could not find the requested resource";

/// Built-in kinds with a scale: group, kind, resource.
const SCALED: [(&str, &str, &str); 4] = [
    ("apps", "Deployment", "deployments"),
    ("apps", "ReplicaSet", "replicasets"),
    ("apps", "StatefulSet", "statefulsets"),
    ("", "ReplicationController", "replicationcontrollers"),
];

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
            async move { autoscaler.sync(&key).await }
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
}

impl Autoscaler {
    async fn sync(&self, key: &Key) -> Result<Option<Duration>, WorkError> {
        let Some(cached) = self.scalers.get_key(key) else {
            self.histories.lock().remove(key);
            return Ok(None);
        };
        let scaler = &cached.object;
        let (outcome, notes) = match self.scale(&scaler.spec.scale_target_ref, &key.namespace).await {
            Ok((scale, path)) => self.evaluate(scaler, key, scale, path).await,
            Err(error) => {
                let note = Note::warning(scaler, "FailedGetScale", &error);
                (Outcome::no_scale(error), vec![note])
            }
        };
        let evaluated = outcome.condition_types(scaler);
        let is_scaling_pending = outcome.wants_zero && outcome.set.is_none();
        let mut plan = Plan {
            status: cached.write_status(status::next(scaler, outcome, Timestamp::now()), &evaluated),
            ..Plan::default()
        };
        plan.report.notes = notes;
        self.executor.execute(plan).await?;
        Ok(Some(if is_scaling_pending {
            Duration::ZERO
        } else {
            self.settings.sync_period
        }))
    }

    /// The target's scale, and its path.
    async fn scale(
        &self,
        target: &CrossVersionObjectReference,
        namespace: &str,
    ) -> Result<(Scale, String), String> {
        let collection = self.collection(target, namespace).await?;
        let path = format!("{collection}/{}/scale", path_segment(&target.name));
        let request = http::Request::get(&path).body(Vec::new());
        let request = request.map_err(|error| error.to_string())?;
        let scale: Result<Scale, kube::Error> = self.client.request(request).await;
        Ok((scale.map_err(|error| api_message(&error))?, path))
    }

    /// The path of the target's collection. Only custom resources need discovery.
    async fn collection(
        &self,
        target: &CrossVersionObjectReference,
        namespace: &str,
    ) -> Result<String, String> {
        let version = target.api_version.as_deref().unwrap_or_default();
        let group = version.split_once('/').map_or("", |(group, _)| group);
        if let Some((.., plural)) = SCALED
            .iter()
            .find(|(g, kind, _)| *g == group && *kind == target.kind)
        {
            let root = if group.is_empty() { "/api" } else { "/apis" };
            let version = Vec::from_iter(version.splitn(2, '/').map(path_segment)).join("/");
            return Ok(format!("{root}/{version}/namespaces/{namespace}/{plural}"));
        }
        let is_target = |resource: &discovery::Resource| {
            resource.namespaced && resource.group == group && resource.kind == target.kind
        };
        let found = self.discovery.find(&self.client, is_target).await;
        found
            .map_err(|error| api_message(&error))?
            .map(|resource| resource.path(Some(namespace)))
            .ok_or_else(|| format!("no matches for kind \"{}\" in group \"{group}\"", target.kind))
    }

    /// Reads, decides, and sets the scale.
    async fn evaluate(
        &self,
        scaler: &HorizontalPodAutoscaler,
        key: &Key,
        scale: Scale,
        path: String,
    ) -> (Outcome, Vec<Note>) {
        let (spec, now) = (&scaler.spec, Now::read());
        let current = scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(0);
        let history = self.history(key, current, now.monotonic);
        let (mut outcome, mut notes) = (Outcome::new(current), Vec::new());
        let (wanted, why) = match status::check_bounds(scaler, current) {
            Some(status::WithoutMetrics::Off) => {
                outcome.is_off = true;
                return (outcome, notes);
            }
            Some(status::WithoutMetrics::Bound(bound, why)) => (bound, why.to_owned()),
            None => {
                let status = scale.status.clone().unwrap_or_default();
                let selector = status.selector.as_deref().unwrap_or_default();
                let scale_target = ScaleTarget {
                    namespace: &key.namespace,
                    selector,
                    pods: self.selected(&key.namespace, selector),
                    replicas: (current, status.replicas),
                    tolerances: status::tolerances(spec.behavior.as_ref(), self.settings.tolerance),
                    now: now.wall,
                };
                outcome.readings = read::all(&self.client, spec, &scale_target).await;
                notes = failures(scaler, &outcome.readings);
                let (desired, why) = match status::highest(&outcome.readings, current) {
                    Ok(highest) => highest,
                    Err(error) => {
                        notes.push(Note::warning(scaler, "FailedComputeMetricsReplicas", error));
                        return (outcome, notes);
                    }
                };
                let allowed = history.lock().allow(spec, current, desired, now.monotonic);
                outcome.allowed = Some(allowed);
                (allowed.replicas, why)
            }
        };
        outcome.wants_zero = wanted == 0 && current > 0;
        // The condition is stored first. Without it, a target at zero would never be woken.
        if wanted == current || (outcome.wants_zero && !status::is_scaled_to_zero(scaler)) {
            return (outcome, notes);
        }
        let result = self.set(scale, &path, wanted).await;
        let message = format!("New size: {wanted}; reason: {why}");
        notes.push(match &result {
            Ok(()) => {
                history.lock().changed(wanted - current, now.monotonic);
                Note::normal(scaler, "SuccessfulRescale", message)
            }
            Err(error) => Note::warning(scaler, "FailedRescale", format!("{message}; error: {error}")),
        });
        outcome.set = Some(result.map(|()| wanted));
        (outcome, notes)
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

    async fn set(&self, mut scale: Scale, path: &str, replicas: i32) -> Result<(), String> {
        scale.spec.get_or_insert_default().replicas = Some(replicas);
        let body = serde_json::to_vec(&scale).map_err(|error| error.to_string())?;
        let request = http::Request::put(path)
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| error.to_string())?;
        let set: Result<Scale, kube::Error> = self.client.request(request).await;
        set.map(|_| ()).map_err(|error| api_message(&error))
    }

    fn selected(&self, namespace: &str, selector: &str) -> Vec<Arc<CachedPod>> {
        let Ok(selector) = Selector::parse(selector) else {
            return Vec::new();
        };
        let mut pods = self.pods.list_namespace(namespace);
        pods.retain(|pod| {
            let labels = pod.labels();
            selector.matches_by(|name| labels?.get(name).map(String::as_str))
        });
        pods
    }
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

/// The server's message, or any other error with its causes.
fn api_message(error: &kube::Error) -> String {
    match error {
        // An unknown API group gives plain text, which client-go words this way.
        kube::Error::Api(status) if status.code == 404 && status.reason != "NotFound" => {
            UNKNOWN_RESOURCE.to_owned()
        }
        kube::Error::Api(status) => status.message.clone(),
        other => keelson_base::error::chain(other),
    }
}
