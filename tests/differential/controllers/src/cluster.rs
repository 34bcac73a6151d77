//! One side of the comparison: performs the cases' steps and tells when the controllers have settled.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::api::Response;
use crate::case::{Case, KINDS, Kind, Operation, PodAction, text};
use crate::compare::Observation;
use crate::control_plane::{ControlPlane, Programs};
use crate::heartbeats;
use crate::kubelet::{self, Clock};
use crate::mirror::{self, Mirror};
use crate::proxy::Proxy;
use crate::trouble::{Trouble, troubles};

const CONCURRENT_CASES: usize = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long an outage of the API server lasts after the step's operations.
const OUTAGE: Duration = Duration::from_secs(2);

pub struct Cluster {
    watches: JoinSet<Result<()>>,
    pub control_plane: ControlPlane,
    mirror: Arc<Mutex<Mirror>>,
    run_start: Timestamp,
    /// By case and object name.
    uids: Mutex<HashMap<(String, String), Value>>,
    /// Those of the latest step, by case.
    refusals: HashMap<String, Vec<String>>,
}

impl Cluster {
    pub async fn start(programs: &Programs, cases: &[Case]) -> Result<Self> {
        let control_plane = ControlPlane::start(programs, cases).await?;
        let mirror = Arc::new(Mutex::new(Mirror::new(cases)));
        let mut watches = JoinSet::new();
        for kind in KINDS {
            watches.spawn(mirror::watch(control_plane.api.clone(), kind, mirror.clone()));
        }
        Ok(Self {
            watches,
            control_plane,
            mirror,
            run_start: Timestamp::now(),
            uids: Mutex::default(),
            refusals: HashMap::new(),
        })
    }

    pub async fn perform_step(&mut self, cases: &[Case], step: usize) -> Result<()> {
        let troubles = Vec::from_iter(cases.iter().flat_map(|case| troubles(case, step)).cloned());
        let watches = self.control_plane.proxy.as_ref().map_or(0, Proxy::open_watches);
        let has_silenced = self.begin_trouble(&troubles)?;
        let steps = futures::stream::iter(cases).map(|case| self.perform_case_step(case, step));
        self.refusals = steps.buffer_unordered(CONCURRENT_CASES).try_collect().await?;
        self.end_outages(&troubles, watches).await?;
        if has_silenced {
            tokio::time::sleep(heartbeats::GRACE).await;
        }
        Ok(())
    }

    /// Returns whether any node has just fallen silent.
    fn begin_trouble(&mut self, troubles: &[Trouble]) -> Result<bool> {
        let plane = &mut self.control_plane;
        let mut silent = BTreeSet::new();
        for trouble in troubles {
            match trouble {
                Trouble::Restart => plane.stop_programs(),
                Trouble::Clock { offset_s } => plane.set_clock(*offset_s)?,
                Trouble::Silent(node) => drop(silent.insert(node.clone())),
                Trouble::LateWatch { .. } | Trouble::Refusal(_) | Trouble::ApiOutage => {}
            }
        }
        if let Some(proxy) = &plane.proxy {
            proxy.set(troubles);
        }
        Ok(plane
            .heartbeats
            .as_ref()
            .is_some_and(|beats| beats.set_silent(silent)))
    }

    /// Returns once the programs are back. `watches` is the number that they had before.
    async fn end_outages(&mut self, troubles: &[Trouble], watches: usize) -> Result<()> {
        let Some(proxy) = &self.control_plane.proxy else {
            return Ok(());
        };
        if troubles.contains(&Trouble::ApiOutage) {
            tokio::time::sleep(OUTAGE).await;
            proxy.end_outage();
        }
        if troubles.contains(&Trouble::Restart) {
            return self.control_plane.start_programs().await;
        }
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while troubles.contains(&Trouble::ApiOutage) && proxy.open_watches() < watches {
            ensure!(
                Instant::now() < deadline,
                "only {} of {watches} watches have resumed",
                proxy.open_watches()
            );
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns once nothing has changed for `quiet`, without counting the time in which the programs waited for a CPU.
    pub async fn settle(&mut self, quiet: Duration) -> Result<()> {
        let proxy = self.control_plane.proxy.as_ref();
        let quiet = quiet + proxy.map_or(Duration::ZERO, Proxy::reaction_delay);
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let (mut changes, mut elapsed, mut cpu_time) = (0, Duration::ZERO, Duration::ZERO);
        while elapsed < quiet {
            ensure!(
                Instant::now() < deadline,
                "the cluster does not settle; the latest change is {}",
                self.mirror.lock().latest
            );
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            if let Some(ended) = self.watches.try_join_next() {
                ended??;
            }
            let is_busy = self.control_plane.is_busy()?;
            let before = std::mem::replace(&mut cpu_time, self.control_plane.cpu_time()?);
            let refusals = self.control_plane.proxy.as_ref().map_or(0, Proxy::brief_refusals);
            let latest = self.mirror.lock().changes + refusals;
            if latest != changes {
                (changes, elapsed) = (latest, Duration::ZERO);
            } else if is_busy {
                // On a loaded machine, periodic syncs alone can keep the programs busy.
                elapsed += (2 * (cpu_time - before)).min(SAMPLE_INTERVAL);
            } else {
                elapsed += SAMPLE_INTERVAL;
            }
        }
        Ok(())
    }

    pub fn observe(&self, cases: &[Case]) -> Result<Vec<Observation>> {
        let mirror = self.mirror.lock();
        let observe = |case: &Case| Observation {
            refusals: self.refusals[&case.name]
                .iter()
                .map(|line| mirror.rewrite(&case.name, line))
                .collect(),
            ..mirror.observe(&case.name)
        };
        let mut observations = Vec::from_iter(cases.iter().map(observe));
        for write in self.control_plane.slow_pass_writes()? {
            // A write that names no case fails the first one.
            let is_named = |case: &Case| {
                ["/", "-"]
                    .iter()
                    .any(|end| write.contains(&format!("/{}{end}", case.name)))
            };
            let index = cases.iter().position(is_named).unwrap_or_default();
            observations[index].slow_pass_writes.push(write);
        }
        Ok(observations)
    }

    /// Returns the case's name and the refused requests.
    async fn perform_case_step(&self, case: &Case, step: usize) -> Result<(String, Vec<String>)> {
        let pods = self.mirror.lock().pods(&case.name);
        let clock = Clock {
            run_start: self.run_start,
            step,
        };
        let mut responses = Vec::new();
        for operation in case.steps.get(step).into_iter().flatten() {
            if let Operation::Pods(selection, action) = operation {
                for pod in kubelet::select(&pods, selection) {
                    responses.extend(self.act_on_pod(pod, action, clock).await?);
                }
            } else {
                responses.extend(self.request(&case.name, operation).await?);
            }
        }
        let mut refusals = Vec::new();
        for Response { code, body } in responses.into_iter().filter(|response| response.code >= 300) {
            ensure!(
                code != 400 && code != 422,
                "{} is invalid in step {step}: {}",
                case.name,
                body["message"]
            );
            refusals.push(format!("{code} {}", text(&body["message"])));
        }
        Ok((case.name.clone(), refusals))
    }

    async fn request(&self, case: &str, operation: &Operation) -> Result<Option<Response>> {
        let api = &self.control_plane.api;
        let path = |kind: &str, name: &str| format!("{}/{name}", Kind::named(kind).path(Some(case)));
        Ok(Some(match operation {
            Operation::Create { kind, object } => {
                let kind = Kind::named(kind);
                let mut object = self.with_uids(case, object);
                object["apiVersion"] = kind.api_version.into();
                object["kind"] = kind.name.into();
                let response = api.send("POST", &kind.path(Some(case)), &object).await?;
                if let Some(uid) = response.body["metadata"].get("uid") {
                    let name = text(&object["metadata"]["name"]).to_owned();
                    self.uids.lock().insert((case.to_owned(), name), uid.clone());
                }
                response
            }
            Operation::Patch { kind, name, patch } => {
                api.send("PATCH", &path(kind, name), &self.with_uids(case, patch))
                    .await?
            }
            Operation::Delete {
                kind,
                name,
                propagation,
            } => {
                api.send(
                    "DELETE",
                    &path(kind, name),
                    &json!({"propagationPolicy": propagation}),
                )
                .await?
            }
            Operation::Metrics { path, response } => {
                self.control_plane.metrics.set(path, response);
                return Ok(None);
            }
            Operation::Pods(..) | Operation::Trouble(_) | Operation::ExpectUntainted(_) => return Ok(None),
        }))
    }

    /// Returns the response to an eviction. Other requests may find that a controller has just removed the pod.
    async fn act_on_pod(&self, pod: &Value, action: &PodAction, clock: Clock) -> Result<Option<Response>> {
        let api = &self.control_plane.api;
        let metadata = &pod["metadata"];
        let pods = Kind::named("Pod").path(metadata["namespace"].as_str());
        let path = format!("{pods}/{}", text(&metadata["name"]));
        let send = async |method: &str, path: &str, body: &Value| {
            let Response { code, body } = api.send(method, path, body).await?;
            let replaced = text(&body["message"]).contains("metadata.uid");
            ensure!(
                code < 300 || code == 404 || code == 409 || replaced,
                "{method} {path}: {body}"
            );
            Ok(())
        };
        if let Some(status) =
            kubelet::render_status(pod, action, clock).filter(|_| !kubelet::is_finished(pod))
        {
            let patch = json!({"metadata": {"uid": metadata["uid"]}, "status": status});
            send("PATCH", &format!("{path}/status"), &patch).await?;
        }
        let same_pod = json!({"uid": metadata["uid"]});
        match action {
            PodAction::Evict => {
                let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction",
                    "metadata": {"name": metadata["name"]}});
                return Ok(Some(
                    api.send("POST", &format!("{path}/eviction"), &eviction).await?,
                ));
            }
            PodAction::Delete => send("DELETE", &path, &json!({"preconditions": same_pod})).await?,
            PodAction::FinishDeletion | PodAction::ForceDelete => {
                send(
                    "DELETE",
                    &path,
                    &json!({"preconditions": same_pod, "gracePeriodSeconds": 0}),
                )
                .await?;
            }
            PodAction::Patch(patch) => send("PATCH", &path, patch).await?,
            _ => {}
        }
        Ok(None)
    }

    fn with_uids(&self, case: &str, value: &Value) -> Value {
        match value {
            Value::Array(list) => list.iter().map(|item| self.with_uids(case, item)).collect(),
            Value::Object(fields) => fields
                .iter()
                .map(|(key, field)| (key, self.with_uids(case, field)))
                .collect(),
            other => {
                let key = text(other)
                    .strip_prefix("$uid:")
                    .map(|name| (case.to_owned(), name.to_owned()));
                key.and_then(|key| self.uids.lock().get(&key).cloned())
                    .unwrap_or_else(|| other.clone())
            }
        }
    }
}
