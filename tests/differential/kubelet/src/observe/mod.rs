//! Takes snapshots: flat maps from a path, such as `status/phase`, to a normalized value.

mod files;
mod normalize;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{self, Api};
use crate::host::{self, KUBELET_ROOT};
use crate::journal::{Entry, SANDBOX, Shared};
use crate::life::{CONTAINERS, items, text};
use crate::mocks::cri::{Backend, Proxy};
use crate::mocks::csi;
use crate::process;
use normalize::Names;

/// Ends a request that follows a log.
const LOG_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);

pub type Snapshot = BTreeMap<String, String>;

#[derive(Default, Serialize, Deserialize)]
pub struct Recording {
    /// The name of each round, and its snapshots by life.
    pub rounds: Vec<(String, BTreeMap<u16, Snapshot>)>,
    pub node: Snapshot,
}

impl Recording {
    pub fn has(&self, life: u16) -> bool {
        self.rounds
            .first()
            .is_some_and(|(_, lives)| lives.contains_key(&life))
    }
}

pub struct Observer<'a> {
    pub api: &'a Api,
    pub journal: &'a Shared,
    pub proxy: &'a Proxy,
}

impl Observer<'_> {
    pub async fn lives(&self) -> Result<BTreeMap<u16, Snapshot>> {
        let numbers: Vec<u16> = self.journal.lock().lives.keys().copied().collect();
        let mounts = files::mounts(Path::new("/proc/self/mountinfo"));
        let links = files::tree(Path::new("/var/log/containers"), 1, false);
        let mut snapshots = BTreeMap::new();
        for number in numbers {
            let (mut seen, names, life, instances, exists, is_deleted) = {
                let mut journal = self.journal.lock();
                let entry = journal.entry(number);
                let names = Names::of(entry);
                (
                    journalled(entry),
                    names,
                    entry.life.clone(),
                    entry.instances.clone(),
                    !entry.pod.is_null(),
                    entry.pod["metadata"].get("deletionTimestamp").is_some(),
                )
            };
            // Upstream leaves what remains of an ended pod to collections that run on timers.
            if exists && matches!(text(&seen["status"]["phase"]), "Pending" | "Running") {
                seen["host"] = files::of_pod(&life, names.uid(), &mounts, &links);
            }
            for name in CONTAINERS
                .iter()
                .filter(|name| exists && !is_deleted && life.behaviours.contains_key(**name))
            {
                let pod = text(&life.pod["metadata"]["name"]);
                for query in &life.log_queries {
                    let url = format!(
                        "{}/containerLogs/{}/{pod}/{name}?{query}",
                        api::KUBELET,
                        life.namespace()
                    );
                    let (code, body) = match tokio::time::timeout(LOG_TIMEOUT, self.api.get(&url)).await {
                        Ok(response) => response.unwrap_or((0, "broken response".into())),
                        Err(_) => (0, "no end".into()),
                    };
                    seen["logs"][name][query] = format!("{code} {}", self.log_text(&body)).into();
                }
            }
            if matches!(self.proxy.backend, Backend::Containerd(_)) {
                for instance in instances.iter().filter(|it| it.running && it.name != SANDBOX) {
                    if let Ok(pid) = process::pid(self.proxy, instance).await {
                        seen["inside"][&instance.name] = files::inside(pid, instance.mounts.keys());
                    }
                }
            }
            snapshots.insert(number, names.flatten(&seen));
        }
        Ok(snapshots)
    }

    /// The times of real containers' logs keep only their format.
    fn log_text(&self, body: &str) -> String {
        let is_real = matches!(self.proxy.backend, Backend::Containerd(_));
        let line = |line: &str| match line.split_at_checked(line.find(' ').unwrap_or(line.len())) {
            Some((time, rest)) if is_real && time.starts_with("20") => {
                time.replace(|c: char| c.is_ascii_digit(), "0") + rest
            }
            _ => line.to_owned(),
        };
        body.split_inclusive('\n').map(line).collect()
    }

    /// The node's files, and the names and labels of its metrics.
    pub async fn node(&self) -> Result<Snapshot> {
        let mut seen = json!({"files": files::tree(Path::new(KUBELET_ROOT), 1, false)});
        seen["volumeUsage"] = json!(self.volume_usage().await?);
        for endpoint in [
            "metrics",
            "metrics/cadvisor",
            "metrics/probes",
            "metrics/resource",
        ] {
            let (_, body) = self.api.get(&format!("{}/{endpoint}", api::KUBELET)).await?;
            seen[endpoint] = json!(metric_labels(&body));
        }
        Ok(Names::default().flatten(&seen))
    }

    /// The usage of one claim whose driver reports it. Upstream measures on a timer, so this waits.
    async fn volume_usage(&self) -> Result<BTreeMap<String, String>> {
        let is_reported = |object: &Value| object["spec"]["csi"]["driver"] == csi::DRIVERS[1];
        let namespace = self.journal.lock().lives.values().find_map(|entry| {
            let is_running = entry.pod["status"]["phase"] == "Running" && !entry.stuck;
            (is_running && entry.life.objects.iter().any(is_reported)).then(|| entry.life.namespace())
        });
        let mut usage = BTreeMap::new();
        let Some(namespace) = namespace else {
            return Ok(usage);
        };
        let labels = format!(r#"{{namespace="{namespace}",persistentvolumeclaim="data"}} "#);
        host::wait_for("the usage of a claim", async || {
            let response = self.api.get(&format!("{}/metrics", api::KUBELET)).await;
            let (_, body) = response.unwrap_or_default();
            let samples = body.lines().filter_map(|line| line.split_once(&labels));
            usage.extend(samples.map(|(name, value)| (name.to_owned(), value.to_owned())));
            !usage.is_empty()
        })
        .await?;
        Ok(usage)
    }
}

fn metric_labels(exposition: &str) -> BTreeMap<&str, String> {
    let mut series: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for line in exposition.lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = line.split_at(line.find(['{', ' ']).unwrap_or(0));
        let labels = rest
            .split("\",")
            .filter_map(|pair| Some(pair.split_once("=\"")?.0.trim_start_matches('{')));
        series.entry(name).or_default().extend(labels);
    }
    let joined = |labels: BTreeSet<&str>| format!("{{{}}}", Vec::from_iter(labels).join(","));
    series
        .into_iter()
        .map(|(name, labels)| (name, joined(labels)))
        .collect()
}

fn journalled(entry: &mut Entry) -> Value {
    let mut status = entry.pod["status"].clone();
    if let Some(conditions) = status.get("conditions").map(items) {
        let order: Vec<_> = conditions.iter().map(|it| text(&it["type"])).collect();
        status["conditionOrder"] = order.join(" ").into();
    }
    let requests = entry.handler_requests.iter();
    let requests: BTreeMap<_, _> = requests.map(|(key, all)| (key, Vec::from_iter(all))).collect();
    json!({
        "status": status,
        "phases": entry.phases.join(" "),
        "stuck": entry.stuck,
        "refusals": std::mem::take(&mut entry.refusals),
        "calls": std::mem::take(&mut entry.requests),
        "order": call_order(&entry.calls),
        "handlers": requests,
        "events": events(entry),
    })
}

/// The calls whose order is defined: those about one subject, and the first start of everything.
fn call_order(calls: &[String]) -> BTreeMap<&str, String> {
    let mut lanes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for call in calls {
        let (method, subject) = call.split_once(' ').unwrap_or_default();
        lanes
            .entry(subject.trim_end_matches(" (fails)"))
            .or_default()
            .push(method);
        let step = match method {
            "NodePublishVolume" => method,
            "RunPodSandbox" | "StartContainer" | "PostStart" if subject.ends_with("/0") => call,
            _ => continue,
        };
        lanes.entry("start").or_default().push(step);
    }
    lanes
        .into_iter()
        .map(|(lane, calls)| (lane, calls.join(", ")))
        .collect()
}

/// The distinct messages of each type, reason and container. Counts depend on the pace of retries.
fn events(entry: &Entry) -> Value {
    let mut messages: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut totals = BTreeMap::<&str, i64>::new();
    for event in entry.events.values() {
        let (kind, object) = (text(&event["type"]), &event["involvedObject"]);
        let key = format!("{kind} {} {}", text(&event["reason"]), text(&object["fieldPath"]));
        let message = normalize::without_measurements(text(&event["message"]));
        messages
            .entry(key.trim_end().to_owned())
            .or_default()
            .insert(message);
        *totals.entry(kind).or_default() += event["count"].as_i64().unwrap_or(1);
    }
    let joined = messages
        .into_iter()
        .map(|(key, all)| (key, Vec::from_iter(all).join(" | ").into()));
    totals.retain(|_, total| *total >= EVENT_BURST);
    let marks = totals
        .keys()
        .map(|kind| (format!("{kind} {THROTTLED}"), json!(true)));
    Value::Object(joined.chain(marks).collect())
}

/// A kubelet may drop further events once it has sent this many of one type about one pod.
const EVENT_BURST: i64 = 25;
/// Marks a type of events whose record is incomplete.
pub const THROTTLED: &str = "throttled";
