//! Leads one kubelet through one bad day.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::judge::Outcome;
use super::link::{self, API_PORT};
use super::node::Node;
use super::plan::{CRITICAL, Day, Moment, Pod, Role};
use super::pool::{Pool, Resource};
use crate::api::{self, Api};
use crate::host::{Host, WORK};
use crate::life::{items, text};

/// The kubelet has its own way to the API server, which an outage closes.
const KUBELET_API_PORT: u16 = 6444;
const TICK: Duration = Duration::from_millis(200);
/// Longer than the pause between two rounds of eviction.
const QUIET: Duration = Duration::from_secs(12);
/// A kubelet that does nothing for this long has decided to leave the shortage. Keelson's longest wait is 40 s.
const GIVEN_UP: Duration = Duration::from_secs(90);
/// For what must happen on every day.
const STUCK: Duration = Duration::from_secs(240);
const WAIT_MAX: Duration = Duration::from_secs(1200);
/// Upstream cannot interrupt a pull or a shutdown, and chooses no other victim meanwhile. They end this long after
/// their pod's eviction.
const LINGER: Duration = Duration::from_secs(3);

struct Driver {
    day: Day,
    api: Api,
    host: Host,
    node: Arc<Node>,
    upstream: bool,
    seen: Arc<Mutex<Seen>>,
    socket: PathBuf,
    link: JoinHandle<()>,
    /// When the shortage began, and the number of the runtime's calls before that.
    shortage: Option<(Instant, usize)>,
    deleted: BTreeSet<String>,
    has_killed: bool,
    /// How long the runtime has had no new call in this wait. It counts ticks, which a busy machine stretches.
    idle: Duration,
    outcome: Outcome,
}

#[derive(Default)]
struct Seen {
    pods: BTreeMap<String, Value>,
    /// When each pod got its first `Evicted` event.
    evicted: BTreeMap<String, Instant>,
}

/// The node and the namespace have the name of the file `out`.
pub async fn record(day: Day, kubelet: &Path, upstream: bool, socket: &Path, out: &Path) -> Result<()> {
    let (api, mut host) = (Api::new()?, Host::new(kubelet, upstream, out)?);
    host.node = out.file_stem().context("no file name")?.display().to_string();
    host.upstream_flags = &["--housekeeping-interval=5s"];
    let pool = Pool::new(&day)?;
    configure(&day, &pool)?;
    link::import(socket, API_PORT).await?;
    let seen = Arc::new(Mutex::new(Seen::default()));
    let watches = ["pods", "events"].map(|resource| {
        let path = format!("namespaces/{}/{resource}", host.node);
        tokio::spawn(watch(api.clone(), path, seen.clone()))
    });
    let mut driver = Driver {
        node: Node::start(&day, pool)?,
        link: link::import(socket, KUBELET_API_PORT).await?,
        socket: socket.to_owned(),
        shortage: None,
        deleted: BTreeSet::new(),
        has_killed: false,
        idle: Duration::ZERO,
        outcome: Outcome::default(),
        day,
        api,
        host,
        upstream,
        seen,
    };
    let stages = async {
        driver.prepare().await?;
        driver.endure().await?;
        driver.recover().await
    };
    tokio::select! {
        result = stages => result?,
        (result, ..) = futures::future::select_all(watches) => result??,
    }
    Ok(fs::write(out, serde_json::to_vec_pretty(&driver.outcome)?)?)
}

fn configure(day: &Day, pool: &Pool) -> Result<()> {
    let [file, kubeconfig] = ["kubelet", "kubeconfig"].map(|name| format!("{WORK}/{name}.yaml"));
    let mut settings: Value = serde_yaml::from_slice(&fs::read(&file)?)?;
    for (name, value) in [
        ("evictionPressureTransitionPeriod", "1s"),
        ("imageMinimumGCAge", "1s"),
        ("nodeStatusUpdateFrequency", "5s"),
        ("nodeStatusReportFrequency", "5s"),
        ("volumeStatsAggPeriod", "3s"),
    ] {
        settings[name] = json!(value);
    }
    pool.configure(day, &mut settings)?;
    fs::write(file, settings.to_string())?;
    let text = fs::read_to_string(&kubeconfig)?;
    Ok(fs::write(
        kubeconfig,
        text.replace(&API_PORT.to_string(), &KUBELET_API_PORT.to_string()),
    )?)
}

async fn watch(api: Api, path: String, seen: Arc<Mutex<Seen>>) -> Result<()> {
    api.watch(&path, |change, object| {
        let (mut seen, name) = (seen.lock(), text(&object["metadata"]["name"]).to_owned());
        if object["reason"] == "Evicted" {
            let pod = text(&object["involvedObject"]["name"]).to_owned();
            seen.evicted.entry(pod).or_insert_with(Instant::now);
        } else if change == "DELETED" {
            seen.pods.remove(&name);
        } else if object["kind"] == "Pod" {
            seen.pods.insert(name, object);
        }
    })
    .await
}

impl Driver {
    /// Brings the pods into their roles, while there is enough of everything.
    async fn prepare(&mut self) -> Result<()> {
        self.host.start_kubelet()?;
        let began = jiff::Timestamp::now();
        ensure!(
            self.wait(STUCK, async |it| it.is_healthy_since(began).await)
                .await?,
            "the node is not ready"
        );
        for pod in &self.day.pods {
            self.create(pod).await?;
        }
        ensure!(
            self.wait(STUCK, async |it| it.is_at_rest()).await?,
            "the pods do not start: {:?}",
            self.states()
        );
        for pod in self
            .day
            .pods
            .clone()
            .iter()
            .filter(|pod| pod.role == Role::Terminating)
        {
            self.delete(&pod.name, false).await?;
            let is_stopping = async |it: &Self| it.node.state.lock().stopped.contains(&pod.name);
            ensure!(
                self.wait(STUCK, is_stopping).await?,
                "the deleted pod is not stopped"
            );
        }
        let is_measured = async |it: &Self| !it.upstream || it.has_figures().await;
        ensure!(
            self.wait(STUCK, is_measured).await?,
            "upstream does not measure the pods"
        );
        Ok(())
    }

    /// Lasts until the kubelet has ended the shortage or leaves it.
    async fn endure(&mut self) -> Result<()> {
        if self.day.outage_s.is_some() {
            self.link.abort();
        }
        let began = Instant::now();
        {
            let mut state = self.node.state.lock();
            state.pool.begin_shortage(self.day.missing)?;
            self.shortage = Some((began, state.call_times.len()));
        }
        let patience = if self.upstream { STUCK } else { GIVEN_UP };
        if let Some(seconds) = self.day.outage_s {
            self.wait(STUCK, async |_| began.elapsed().as_secs() >= seconds)
                .await?;
            if self.day.kill.is_some() {
                self.kill()?;
            } else if !self.day.pods.iter().any(|pod| self.lingers(pod)) {
                self.wait(patience, async |it| it.is_relieved() || it.has_no_victim())
                    .await?;
                self.note("shortage ended without the API", self.is_relieved());
            }
            let url = format!("{}/healthz", api::KUBELET);
            let serves = self
                .wait(patience, async |it| it.get(&url).await.is_some())
                .await?;
            self.note("serves without the API", serves);
            self.link = link::import(&self.socket, KUBELET_API_PORT).await?;
        }
        let is_over =
            async |it: &Self| it.idle >= QUIET && it.is_at_rest() && (it.is_relieved() || it.has_no_victim());
        self.wait(patience, is_over).await?;
        self.note("shortage ended", self.is_relieved());
        Ok(())
    }

    /// Ends the trouble, starts one more pod and records the result.
    async fn recover(&mut self) -> Result<()> {
        self.node.state.lock().pool.end_shortage()?;
        self.kill()?;
        if let Some(deletion) = self.day.deletion.clone() {
            self.delete(&deletion.pod, deletion.is_forced).await?;
        }
        let names = self.day.pods.iter().map(|pod| pod.name.clone());
        self.node.state.lock().released.extend(names);
        let ended = jiff::Timestamp::now();
        let is_healthy = self
            .wait(STUCK, async |it| it.is_healthy_since(ended).await)
            .await?;
        self.note("node recovered", is_healthy);
        let newcomer = Pod {
            name: "newcomer".into(),
            ..Pod::default()
        };
        self.create(&newcomer).await?;
        self.day.pods.push(newcomer);
        let is_at_rest = self.wait(STUCK, async |it| it.is_at_rest()).await?;
        self.note("pods settled", is_at_rest);
        self.note_removals();
        self.outcome.states = self.states();
        Ok(())
    }

    fn note(&mut self, goal: &str, is_achieved: bool) {
        self.outcome.achieved.extend(is_achieved.then(|| goal.to_owned()));
    }

    /// Returns false once the kubelet has done nothing new for `patience`.
    async fn wait(&mut self, patience: Duration, is_done: impl AsyncFn(&Self) -> bool) -> Result<bool> {
        let (began, mut calls) = (Instant::now(), 0);
        self.idle = Duration::ZERO;
        while !is_done(self).await {
            ensure!(began.elapsed() < WAIT_MAX, "the node does not settle");
            if self.idle >= patience {
                return Ok(false);
            }
            tokio::time::sleep(TICK).await;
            let before = std::mem::replace(&mut calls, self.node.state.lock().call_times.len());
            self.idle = if before == calls {
                self.idle + TICK
            } else {
                Duration::ZERO
            };
            self.tick().await?;
        }
        Ok(true)
    }

    /// Does what has become due.
    async fn tick(&mut self) -> Result<()> {
        self.host.check_kubelet()?;
        self.node.state.lock().failure.take().map_or(Ok(()), Err)?;
        self.node.end_short_lived()?;
        self.note_removals();
        let evicted = self.seen.lock().evicted.clone();
        let due = evicted.into_iter().filter(|(_, at)| at.elapsed() >= LINGER);
        self.node.state.lock().released.extend(due.map(|(pod, _)| pod));
        if self.day.kill.is_some_and(|moment| self.has_come(moment)) {
            self.kill()?;
        }
        let deletion = self.day.deletion.clone().filter(|it| match it.at {
            Some(moment) => self.has_come(moment),
            None => self.outcome.removed.contains_key(&it.pod),
        });
        if let Some(deletion) = deletion {
            self.delete(&deletion.pod, deletion.is_forced).await?;
        }
        Ok(())
    }

    fn has_come(&self, moment: Moment) -> bool {
        let start = self.shortage.and_then(|(began, earlier)| match moment.calls {
            0 => Some(began),
            calls => self
                .node
                .state
                .lock()
                .call_times
                .get(earlier + calls - 1)
                .copied(),
        });
        start.is_some_and(|start| start.elapsed() >= Duration::from_millis(moment.delay_ms))
    }

    /// Kills and restarts the kubelet, if the day still has that ahead.
    fn kill(&mut self) -> Result<()> {
        if self.day.kill.is_some() && !std::mem::replace(&mut self.has_killed, true) {
            self.host.start_kubelet()?;
            self.idle = Duration::ZERO;
        }
        Ok(())
    }

    async fn create(&self, pod: &Pod) -> Result<()> {
        let name = &self.host.node;
        self.api
            .create(name, &pod.manifest(self.day.resource, name))
            .await
            .map(drop)
    }

    /// Does nothing the second time.
    async fn delete(&mut self, pod: &str, is_forced: bool) -> Result<()> {
        self.note_removals();
        if !self.deleted.insert(pod.to_owned()) {
            return Ok(());
        }
        let path = format!("/api/v1/namespaces/{}/pods/{pod}", self.host.node);
        let options = json!({"gracePeriodSeconds": is_forced.then_some(0)});
        self.api.delete(&path, &options).await.map(drop)
    }

    fn note_removals(&mut self) {
        for pod in &self.day.pods {
            let has_failed = self
                .status(&pod.name)
                .is_some_and(|status| status["phase"] == "Failed");
            let is_removed = has_failed || self.node.state.lock().stopped.contains(&pod.name);
            if is_removed && pod.role != Role::Finished && !self.deleted.contains(&pod.name) {
                self.outcome.removed.insert(pod.name.clone(), pod.priority);
            }
        }
    }

    fn status(&self, pod: &str) -> Option<Value> {
        Some(self.seen.lock().pods.get(pod)?["status"].clone())
    }

    fn is_relieved(&self) -> bool {
        self.node
            .state
            .lock()
            .pool
            .is_short()
            .is_ok_and(|is_short| !is_short)
    }

    /// Upstream goes on until no pod is left. This spares the wait for it to give up.
    fn has_no_victim(&self) -> bool {
        let is_out = |pod: &Pod| {
            pod.priority == CRITICAL || (self.node.containers(&pod.name).1 == 0 && !self.lingers(pod))
        };
        self.upstream && self.idle >= QUIET && self.day.pods.iter().all(is_out)
    }

    /// Whether the pod's pull or shutdown waits for this driver.
    fn lingers(&self, pod: &Pod) -> bool {
        let state = self.node.state.lock();
        let has_begun = match pod.role {
            Role::Terminating => self.deleted.contains(&pod.name),
            Role::Pulling => state.is_pulling,
            Role::Running | Role::Finished => false,
        };
        has_begun && !state.released.contains(&pod.name)
    }

    /// Whether the kubelet owes no pod anything, and the API agrees with the runtime.
    fn is_at_rest(&self) -> bool {
        self.day.pods.iter().all(|pod| {
            let (is_deleted, (_, running)) =
                (self.deleted.contains(&pod.name), self.node.containers(&pod.name));
            match self.status(&pod.name) {
                _ if self.lingers(pod) => true,
                None => is_deleted && running == 0,
                Some(_) if is_deleted => false,
                Some(status) if matches!(text(&status["phase"]), "Succeeded" | "Failed") => running == 0,
                Some(status) => {
                    pod.role != Role::Finished
                        && running == 1
                        && condition(&status, "Ready")["status"] == "True"
                }
            }
        })
    }

    fn states(&self) -> BTreeMap<String, String> {
        let state = |name: &str| {
            let (started, running) = self.node.containers(name);
            let Some(status) = self.status(name) else {
                return format!("gone, {running} running");
            };
            let (phase, reason) = (text(&status["phase"]), text(&status["reason"]));
            let disruption = text(&condition(&status, "DisruptionTarget")["reason"]);
            // Upstream starts a victim whose pull it could not interrupt.
            let started = (!self.outcome.removed.contains_key(name)).then_some(started);
            format!("{phase} {reason:?} {disruption:?}, {running} running, started {started:?}")
        };
        self.day
            .pods
            .iter()
            .map(|pod| (pod.name.clone(), state(&pod.name)))
            .collect()
    }

    /// The body of a successful answer; null if it is not JSON.
    async fn get(&self, url: &str) -> Option<Value> {
        // Waits ask only once a second.
        if self.idle.subsec_millis() != 0 {
            return None;
        }
        let (code, body) = tokio::time::timeout(QUIET, self.api.get(url)).await.ok()?.ok()?;
        (code == 200).then(|| serde_json::from_str(&body).unwrap_or_default())
    }

    /// Whether the kubelet has since reported that the node is ready and has no pressure.
    async fn is_healthy_since(&self, time: jiff::Timestamp) -> bool {
        let url = format!("{}/api/v1/nodes/{}", api::SERVER, self.host.node);
        let node = self.get(&url).await.unwrap_or_default();
        let ready = condition(&node["status"], "Ready");
        let is_absent = |kind| condition(&node["status"], kind)["status"] == "False";
        ready["status"] == "True"
            && text(&ready["lastHeartbeatTime"])
                .parse()
                .is_ok_and(|at: jiff::Timestamp| at >= time)
            && ["DiskPressure", "MemoryPressure", "PIDPressure"]
                .into_iter()
                .all(is_absent)
    }

    /// Upstream ranks pods by figures that it collects periodically.
    async fn has_figures(&self) -> bool {
        let figure = match self.day.resource {
            Resource::Disk => "/ephemeral-storage/usedBytes",
            Resource::Inodes => "/ephemeral-storage/inodesUsed",
            Resource::Memory => "/memory/workingSetBytes",
            Resource::Pids => return true,
        };
        let summary = self
            .get(&format!("{}/stats/summary", api::KUBELET))
            .await
            .unwrap_or_default();
        let mut running = self
            .day
            .pods
            .iter()
            .filter(|pod| matches!(pod.role, Role::Running | Role::Terminating));
        running.all(|pod| {
            let stats = items(&summary["pods"])
                .iter()
                .find(|it| it["podRef"]["name"] == pod.name);
            stats.and_then(|it| it.pointer(figure)?.as_u64()) >= Some(pod.uses * self.day.resource.unit())
        })
    }
}

/// Null if the status lacks it.
fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    items(&status["conditions"])
        .iter()
        .find(|it| it["type"] == kind)
        .unwrap_or(&Value::Null)
}
