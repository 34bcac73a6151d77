//! Leads a batch of lives through their rounds on one kubelet.
//!
//! All lives take a step together. The snapshot follows once the whole node has settled.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt};
use rand::prelude::*;
use serde_json::{Value, json};

use crate::api::{self, Api, MERGE, STRATEGIC};
use crate::host::{self, Host};
use crate::journal::{Entry, Instance, Journal, SANDBOX, Shared};
use crate::life::{Action, Life, Runtime, is_plain_init, items, padded, text};
use crate::mocks::cri::{Backend, Proxy};
use crate::mocks::{csi, pod_ports};
use crate::observe::{Observer, Recording};
use crate::{process, settle};

/// Longer than the periods of probes and of upstream's relisting and housekeeping.
const QUIET: Duration = Duration::from_secs(3);
/// Round trips through the kubelet that follow the quiet time, and so stretch it on a busy machine.
const ROUND_TRIPS: usize = 3;
/// Longer than any back-off that a life causes.
const STUCK: Duration = Duration::from_secs(40);
/// How long an init container waits to be reported, which under some restart policies it never is.
const REPORT_WAIT: Duration = Duration::from_secs(10);
const ROUND_TIMEOUT: Duration = Duration::from_secs(900);
/// Pods that are created together. Kubelets drop events once a thousand are queued.
const WAVE: usize = 60;
/// A pause in events that lets the next wave begin.
const LULL: Duration = Duration::from_millis(400);
const CONCURRENT_REQUESTS: usize = 8;
const CANARY: &str = "/api/v1/namespaces/default/pods/canary";

struct Driver {
    api: Api,
    host: Host,
    journal: Shared,
    proxy: Arc<Proxy>,
    lives: Vec<Arc<Life>>,
    recording: Recording,
    /// Holds the rounds so far.
    partial: PathBuf,
    started: Instant,
    /// Upstream's kubelet does not keep the invariant of `mocks::exclusive`.
    upstream: bool,
}

pub async fn record(
    lives: Vec<Life>,
    runtime: Runtime,
    kubelet: &Path,
    upstream: bool,
    out: &Path,
    (seed, successors): (u64, u8),
) -> Result<()> {
    let lives: Vec<_> = lives.into_iter().map(Arc::new).collect();
    let (api, journal) = (Api::new()?, Journal::new(&lives));
    let host = Host::new(kubelet, upstream, out)?;
    if runtime == Runtime::Containerd {
        host.start_containerd().await?;
    }
    host.start_api_server(&api).await?;
    let proxy = Proxy::start(runtime, &journal).await?;
    csi::start(&journal)?;
    pod_ports::start(&journal).await?;
    let watches = [
        tokio::spawn(watch(api.clone(), journal.clone(), "pods")),
        tokio::spawn(watch(api.clone(), journal.clone(), "events")),
    ];
    tokio::spawn(end_short_lived(journal.clone(), proxy.clone()));
    let mut driver = Driver {
        api,
        host,
        journal,
        proxy,
        lives,
        recording: Recording::default(),
        partial: out.with_extension("partial"),
        started: Instant::now(),
        upstream,
    };
    let rounds = async {
        driver.run().await?;
        driver.replace_by_force(seed, successors).await
    };
    tokio::select! {
        outcome = rounds => outcome?,
        (outcome, ..) = futures::future::select_all(watches) => outcome??,
    }
    Ok(keelson_base::durable::rename_unsynced(driver.partial, out)?)
}

async fn watch(api: Api, journal: Shared, resource: &str) -> Result<()> {
    api.watch(resource, |change, object| match resource {
        "pods" => journal.lock().note_pod(change, object),
        _ => journal.lock().note_event(object),
    })
    .await
}

/// Ends the instances that exit by themselves, such as those of init containers.
async fn end_short_lived(journal: Shared, proxy: Arc<Proxy>) {
    let mut first_seen = HashMap::new();
    loop {
        tokio::time::sleep(Duration::from_millis(300)).await;
        let mut due = Vec::new();
        for entry in journal.lock().lives.values() {
            for instance in entry.instances.iter().filter(|instance| instance.running) {
                let Some(behaviour) = entry.life.behaviours.get(&instance.name) else {
                    continue;
                };
                let always = is_plain_init(&instance.name).then_some(&0);
                let age = first_seen
                    .entry(instance.id.clone())
                    .or_insert_with(Instant::now)
                    .elapsed();
                if always.is_some() && age < REPORT_WAIT && is_unreported_rerun(entry, instance) {
                    continue;
                }
                if let Some(code) = behaviour.exits.get(instance.attempt as usize).or(always) {
                    due.push((entry.life.clone(), instance.clone(), *code));
                }
            }
        }
        for (life, instance, code) in due {
            // An instance that is still starting is tried again.
            let _ = exit(&journal, &proxy, &life, &instance, code).await;
        }
    }
}

/// An init container in a later sandbox takes the pod back to Pending, if the kubelet sees it running.
fn is_unreported_rerun(entry: &Entry, instance: &Instance) -> bool {
    let statuses = items(&entry.pod["status"]["initContainerStatuses"]);
    entry.instances.iter().filter(|it| it.name == SANDBOX).count() > 1
        && !statuses
            .iter()
            .any(|status| text(&status["containerID"]).ends_with(&instance.id))
}

async fn exit(journal: &Shared, proxy: &Proxy, life: &Life, instance: &Instance, code: i32) -> Result<()> {
    let behaviour = life.behaviour(&instance.name);
    if let Some(path) = &instance.message_file {
        std::fs::write(path, padded(&behaviour.message))?;
    }
    for (name, content) in &behaviour.files {
        std::fs::write(format!("{}/{name}", instance.mounts["/files"]), content)?;
    }
    process::exit(proxy, instance, code).await?;
    let mut journal = journal.lock();
    journal.changed = Instant::now();
    journal.entry(life.number).release_probes();
    if let Some(instance) = journal.entry(life.number).instance(&instance.id) {
        instance.running = false;
    }
    Ok(())
}

impl Driver {
    async fn run(&mut self) -> Result<()> {
        self.prepare().await?;
        // Pods that wait for an object come last, so that their back-offs are still short when it appears.
        for late in [false, true] {
            let lives = Vec::from_iter(self.lives.iter().filter(|life| life.late.is_empty() != late));
            for wave in lives.chunks(WAVE) {
                futures::future::try_join_all(wave.iter().map(|life| self.create(life))).await?;
                self.wait_for_lull().await;
            }
            if !late && self.lives.iter().any(|life| !life.late.is_empty()) {
                self.settle().await?;
            }
        }
        self.finish_round("start").await?;
        let steps = self.lives.first().map_or(0, |life| life.steps.len());
        for step in 0..steps {
            self.for_each_life(async |life| self.act(life, &life.steps[step]).await)
                .await?;
            self.nudge_edited(step).await?;
            self.finish_round(&format!("step {}", step + 1)).await?;
            if step == steps.saturating_sub(2) {
                // Many series exist only once something has happened since the kubelet's start.
                self.recording.node = self.observer().node().await?;
                self.start_kubelet().await?;
                self.journal.lock().lives.values().for_each(Entry::release_probes);
                self.finish_round("restart").await?;
            }
        }
        self.recording.node.extend(self.observer().node().await?);
        self.for_each_life(async |life| self.api.delete(&life.pod_path(), &life.deletion).await.map(drop))
            .await?;
        self.finish_round("deletion").await
    }

    /// Gives each deleted pod a line of successors under new names, which are not recorded. Each but the last is
    /// force-deleted, and the kubelet is killed soon afterwards.
    async fn replace_by_force(&mut self, seed: u64, successors: u8) -> Result<()> {
        if self.upstream || successors == 0 {
            return Ok(());
        }
        let mut lives = self.lives.clone();
        lives.retain(|life| {
            let pod = self.journal.lock().entry(life.number).pod.clone();
            let has_ended = pod.is_null() || matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed");
            // The users of a volume for several nodes may share it.
            let mut modes = life
                .objects
                .iter()
                .flat_map(|object| items(&object["spec"]["accessModes"]));
            has_ended && !modes.any(|mode| text(mode).ends_with("Many"))
        });
        let mut random = StdRng::seed_from_u64(seed ^ lives.first().map_or(0, |life| u64::from(life.number)));
        for number in 0..successors {
            for life in &lives {
                let namespace = life.namespace();
                if let Some(earlier) = number.checked_sub(1) {
                    let path = format!("/api/v1/namespaces/{namespace}/pods/successor-{earlier}");
                    self.api.delete(&path, &json!({"gracePeriodSeconds": 0})).await?;
                }
                let mut pod = life.pod.clone();
                pod["metadata"]["name"] = json!(format!("successor-{number}"));
                // They would keep the old pod in the API, where it may share its volumes.
                pod["metadata"]["finalizers"] = json!([]);
                self.api.create(&namespace, &pod).await?;
            }
            if number > 0 {
                tokio::time::sleep(QUIET.mul_f64(random.random_range(0.0..1.0))).await;
                self.start_kubelet().await?;
            }
            self.wait_for_lull().await;
            tokio::time::sleep(QUIET).await;
            self.check_exclusive()?;
            eprintln!(
                "keelson: successor {number} after {} s",
                self.started.elapsed().as_secs()
            );
        }
        Ok(())
    }

    fn check_exclusive(&self) -> Result<()> {
        match &self.proxy.backend {
            Backend::Scripted(runtime) if !self.upstream => runtime.check_exclusive(),
            _ => Ok(()),
        }
    }

    async fn wait_for_lull(&self) {
        let start = Instant::now();
        self.journal.lock().last_event = start;
        let is_busy = || {
            let journal = self.journal.lock();
            journal.last_event.elapsed() < if journal.has_backlog { QUIET } else { LULL }
        };
        while is_busy() && start.elapsed() < STUCK {
            tokio::time::sleep(LULL / 4).await;
        }
    }

    async fn prepare(&mut self) -> Result<()> {
        let class = json!({"kind": "RuntimeClass", "metadata": {"name": "heavy"}, "handler": "runc",
            "overhead": {"podFixed": {"cpu": "3m", "memory": "10Mi"}}});
        let canary = json!({"kind": "Pod", "metadata": {"name": "canary"}, "spec": {
            "nodeName": "node", "readinessGates": [{"conditionType": "Gate"}],
            "containers": [{"name": "app", "image": "keelson.local/web:1", "command": ["sleep", "86400"]}],
        }});
        for object in csi::objects().iter().chain([&class, &canary]) {
            self.api.create("default", object).await?;
        }
        self.start_kubelet().await?;
        let url = format!("{}/apis/storage.k8s.io/v1/csinodes/node", api::SERVER);
        let are_registered = |(_, body): (u16, String)| csi::DRIVERS.iter().all(|name| body.contains(name));
        host::wait_for("the CSI drivers", async || {
            self.api.get(&url).await.is_ok_and(are_registered)
        })
        .await
    }

    async fn start_kubelet(&mut self) -> Result<()> {
        self.host.start_kubelet()?;
        self.round_trip().await?;
        self.round_trip().await
    }

    /// Flips the canary's readiness gate and waits until the kubelet has reported the consequence.
    async fn round_trip(&mut self) -> Result<()> {
        let is_ready = |journal: &Shared| {
            let journal = journal.lock();
            let conditions = items(&journal.canary["status"]["conditions"]);
            conditions
                .iter()
                .any(|it| it["type"] == "Ready" && it["status"] == "True")
        };
        let wanted = !is_ready(&self.journal);
        let gate = json!({"type": "Gate", "status": if wanted { "True" } else { "False" }});
        let patch = json!({"status": {"conditions": [gate]}});
        self.api
            .send("PATCH", &format!("{CANARY}/status"), STRATEGIC, &patch)
            .await?;
        host::wait_for("the canary pod", async || {
            self.host.check_kubelet().is_err() || is_ready(&self.journal) == wanted
        })
        .await?;
        self.host.check_kubelet()
    }

    async fn for_each_life(&self, act: impl AsyncFn(&Life) -> Result<()>) -> Result<()> {
        futures::stream::iter(&self.lives)
            .map(|life| act(life))
            .buffer_unordered(CONCURRENT_REQUESTS)
            .try_collect()
            .await
    }

    async fn create(&self, life: &Life) -> Result<()> {
        if !life.prepare.is_empty() {
            let directory = format!("{}/{}", host::FILES, life.namespace());
            host::shell(&format!(
                "mkdir {directory}; cd {directory}; {}",
                life.prepare.join("; ")
            ))?;
        }
        let mut previous = Value::Null;
        for mut object in life.objects.iter().chain([&life.pod]).cloned() {
            // A volume follows its claim.
            if let Some(claim) = object.pointer_mut("/spec/claimRef") {
                claim["uid"] = previous["metadata"]["uid"].take();
            }
            previous = self.api.create(&life.namespace(), &object).await?;
        }
        Ok(())
    }

    async fn act(&self, life: &Life, action: &Action) -> Result<()> {
        let running = |name: &str| {
            let latest = self.journal.lock().entry(life.number).latest(name).cloned();
            latest.filter(|instance| instance.running)
        };
        let end = async |name: &str, code| match running(name) {
            Some(instance) => exit(&self.journal, &self.proxy, life, &instance, code).await,
            None => Ok(()),
        };
        let outcome = match action {
            Action::Nothing => Ok(()),
            Action::Exit { container, code } => end(container, *code).await,
            Action::KillSandbox => end(SANDBOX, 137).await,
            Action::Toggle { container, probe } => {
                let mut journal = self.journal.lock();
                journal.entry(life.number).release_probes();
                if let Some(instance) = journal.entry(life.number).latest(container) {
                    match instance.failing.iter().position(|failing| failing == probe) {
                        Some(position) => drop(instance.failing.remove(position)),
                        None => instance.failing.push(*probe),
                    }
                }
                Ok(())
            }
            Action::Patch { subresource, body } => {
                let path = format!("{}{subresource}", life.pod_path());
                self.api.send("PATCH", &path, STRATEGIC, body).await.map(drop)
            }
            Action::Edit { path, body } => self.edit(life, path, body.as_ref()).await,
            Action::CreateLate => {
                for object in &life.late {
                    self.api.create(&life.namespace(), object).await?;
                }
                self.journal.lock().entry(life.number).blocked = false;
                Ok(())
            }
        };
        if let Err(error) = outcome {
            self.journal
                .lock()
                .entry(life.number)
                .refusals
                .push(error.to_string());
        }
        Ok(())
    }

    async fn edit(&self, life: &Life, path: &str, body: Option<&Value>) -> Result<()> {
        let path = format!("/api/v1/namespaces/{}/{path}", life.namespace());
        match body {
            Some(body) => self.api.send("PATCH", &path, MERGE, body).await?,
            None => self.api.delete(&path, &Value::Null).await?,
        };
        Ok(())
    }

    /// Upstream refreshes volumes when it syncs the pod, which without a change happens once a minute.
    async fn nudge_edited(&self, step: usize) -> Result<()> {
        for nudge in ["first", "second"] {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let patch = json!({"metadata": {"annotations": {"nudge": nudge}}});
            self.for_each_life(async |life| match &life.steps[step] {
                Action::Patch { body, .. } if body.get("metadata").is_none() => Ok(()),
                Action::Edit { .. } | Action::Patch { .. } => self
                    .api
                    .send("PATCH", &life.pod_path(), MERGE, &patch)
                    .await
                    .map(drop),
                _ => Ok(()),
            })
            .await?;
        }
        Ok(())
    }

    fn observer(&self) -> Observer<'_> {
        Observer {
            api: &self.api,
            journal: &self.journal,
            proxy: &self.proxy,
        }
    }

    async fn finish_round(&mut self, name: &str) -> Result<()> {
        self.settle().await?;
        self.check_exclusive()?;
        let lives = self.observer().lives().await?;
        self.recording.rounds.push((name.to_owned(), lives));
        std::fs::write(&self.partial, serde_json::to_vec(&self.recording)?)?;
        eprintln!(
            "{}: {name} after {} s",
            self.host.side(),
            self.started.elapsed().as_secs()
        );
        Ok(())
    }

    async fn settle(&mut self) -> Result<()> {
        let start = Instant::now();
        self.journal.lock().changed = start;
        loop {
            ensure!(start.elapsed() < ROUND_TIMEOUT, "the node does not settle");
            self.host.check_kubelet()?;
            tokio::time::sleep(Duration::from_millis(200)).await;
            let Some(since) = self.quiet_since() else { continue };
            for _ in 0..ROUND_TRIPS {
                self.round_trip().await?;
            }
            if self.quiet_since() == Some(since) {
                break;
            }
        }
        for entry in self.journal.lock().lives.values_mut() {
            if !entry.stuck && settle::is_pending(entry) {
                eprintln!("{}: life {} does not settle", self.host.side(), entry.life.number);
                entry.stuck = true;
            }
        }
        Ok(())
    }

    /// The time of the last change, if that is long enough ago.
    fn quiet_since(&self) -> Option<Instant> {
        let mut journal = self.journal.lock();
        if journal.calls_in_flight > 0 {
            journal.changed = Instant::now();
        }
        let is_pending = || {
            journal
                .lives
                .values()
                .any(|it| !it.stuck && settle::is_pending(it))
        };
        let quiet = journal.changed.elapsed();
        (quiet > STUCK || (quiet > QUIET && !is_pending())).then_some(journal.changed)
    }
}
