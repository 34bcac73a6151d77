//! What the mocks and the watches have seen of each life.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

use crate::life::{self, Handler, Life, items, text};

pub type Shared = Arc<Mutex<Journal>>;

/// More than any probe's threshold.
const REPEATS_MAX: usize = 4;

pub struct Journal {
    pub lives: BTreeMap<u16, Entry>,
    /// The life of each sandbox, container and CSI volume.
    pub owners: HashMap<String, u16>,
    /// When something new last happened to any life.
    pub changed: Instant,
    /// When an Event object was last created.
    pub last_event: Instant,
    /// The latest event was late, so others are probably queued.
    pub has_backlog: bool,
    /// Calls that change something and have not returned.
    pub calls_in_flight: usize,
    pub canary: Value,
}

#[derive(Default)]
pub struct Entry {
    pub life: Arc<Life>,
    pub uid: String,
    /// Null before creation and after deletion.
    pub pod: Value,
    pub phases: Vec<String>,
    /// By the name of the Event object.
    pub events: BTreeMap<String, Value>,
    /// Oldest first.
    pub instances: Vec<Instance>,
    pub addresses: BTreeSet<String>,
    /// The first request of each call since the last snapshot, such as `StartContainer app/0`.
    pub requests: BTreeMap<String, Value>,
    /// All calls, without repetitions.
    pub calls: Vec<String>,
    /// Distinct requests of probes and hooks, by container and handler.
    pub handler_requests: BTreeMap<String, BTreeSet<String>>,
    /// Probes answered since the life last changed, by container and handler.
    answered: watch::Sender<BTreeMap<String, usize>>,
    pub spent_faults: BTreeSet<String>,
    pub blocked: bool,
    /// It did not settle once, and is not waited for again.
    pub stuck: bool,
    /// Refusals of the script's requests by the API server.
    pub refusals: Vec<String>,
}

/// A sandbox or a container.
#[derive(Clone, Default)]
pub struct Instance {
    pub id: String,
    pub name: String,
    pub attempt: u32,
    pub running: bool,
    pub failing: Vec<Handler>,
    /// The host's path of the termination message file.
    pub message_file: Option<String>,
    /// The host's paths by those in the container.
    pub mounts: BTreeMap<String, String>,
}

pub const SANDBOX: &str = "sandbox";

impl Instance {
    pub fn label(&self) -> String {
        format!("{}/{}", self.name, self.attempt)
    }
}

impl Journal {
    pub fn new(lives: &[Arc<Life>]) -> Shared {
        let entry = |life: &Arc<Life>| Entry {
            life: life.clone(),
            blocked: life.blocked,
            ..Entry::default()
        };
        Arc::new(Mutex::new(Self {
            lives: lives.iter().map(|life| (life.number, entry(life))).collect(),
            owners: HashMap::new(),
            changed: Instant::now(),
            last_event: Instant::now(),
            has_backlog: false,
            calls_in_flight: 0,
            canary: Value::Null,
        }))
    }

    pub fn entry(&mut self, number: u16) -> &mut Entry {
        self.lives.entry(number).or_default()
    }

    /// Records a call unless it repeats an earlier one.
    pub fn note_call(&mut self, number: u16, call: String, request: Value) {
        let entry = self.entry(number);
        if !entry.calls.contains(&call) {
            entry.release_probes();
            entry.calls.push(call.clone());
            entry.requests.insert(call, request);
            self.changed = Instant::now();
        } else if call.starts_with("Update") {
            // Upstream resizes one resource at a time, so the last call has the result.
            entry.requests.insert(call, request);
        }
    }

    /// Records the request of a probe or hook, and tells whether it is to pass.
    pub fn note_handler(&mut self, number: u16, container: &str, handler: Handler, request: String) -> bool {
        let entry = self.entry(number);
        let instance = entry.latest(container).cloned().unwrap_or_default();
        let key = format!("{container} {handler:?}");
        let passes = !instance.failing.contains(&handler);
        if entry.handler_requests.entry(key).or_default().insert(request) {
            self.changed = Instant::now();
        }
        if matches!(handler, Handler::PostStart | Handler::PreStop) {
            self.note_call(number, format!("{handler:?} {}", instance.label()), Value::Null);
        }
        passes
    }

    pub fn note_pod(&mut self, change: &str, pod: Value) {
        let Some(number) = life::number_in(text(&pod["metadata"]["namespace"])) else {
            self.canary = pod;
            return;
        };
        self.changed = Instant::now();
        let entry = self.entry(number);
        let phase = text(&pod["status"]["phase"]).to_owned();
        if entry.phases.last() != Some(&phase) {
            entry.phases.push(phase);
        }
        // Until it reports a new instance, upstream probes on behalf of the old one.
        let ids = |pod: &Value| {
            let lists =
                ["initContainerStatuses", "containerStatuses"].map(|list| items(&pod["status"][list]));
            Vec::from_iter(
                lists
                    .into_iter()
                    .flatten()
                    .map(|status| status["containerID"].clone()),
            )
        };
        if ids(&entry.pod) != ids(&pod) {
            entry.release_probes();
        }
        entry.uid = text(&pod["metadata"]["uid"]).to_owned();
        entry.pod = if change == "DELETED" { Value::Null } else { pod };
    }

    pub fn note_event(&mut self, event: Value) {
        let object = &event["involvedObject"];
        let Some(number) = life::number_in(text(&object["namespace"])).filter(|_| object["kind"] == "Pod")
        else {
            return;
        };
        let events = &mut self.entry(number).events;
        let is_repeat = events.values().any(|known| known["reason"] == event["reason"])
            && (event["type"] == "Warning" || event["count"] != 1);
        // New events may be queued behind a late one.
        let is_late = text(&event["lastTimestamp"])
            .parse()
            .is_ok_and(|at| jiff::Timestamp::now().duration_since(at).as_secs() >= 3);
        if events
            .insert(text(&event["metadata"]["name"]).to_owned(), event)
            .is_none()
        {
            self.last_event = Instant::now();
        }
        self.has_backlog = is_late;
        if !is_repeat || is_late {
            self.changed = Instant::now();
        }
    }
}

/// Holds a probe back once its result has been repeated often enough, until its life changes. Probes that run all the
/// time would use most of the test's CPU, and failing ones all of a pod's events.
pub async fn pace(
    journal: &Shared,
    number: u16,
    container: &str,
    handler: Handler,
    requests_per_probe: usize,
) {
    if matches!(handler, Handler::PostStart | Handler::PreStop) {
        return;
    }
    let key = format!("{container} {handler:?}");
    let answered = journal.lock().entry(number).answered.clone();
    let has_room =
        |counts: &BTreeMap<String, usize>| counts.get(&key) < Some(&(REPEATS_MAX * requests_per_probe));
    // The sender is held here, so the wait cannot fail.
    let _ = answered.subscribe().wait_for(has_room).await;
    journal.lock().changed = Instant::now();
    answered.send_modify(|counts| *counts.entry(key).or_default() += 1);
}

impl Entry {
    pub fn release_probes(&self) {
        self.answered.send_replace(BTreeMap::new());
    }

    pub fn latest(&mut self, name: &str) -> Option<&mut Instance> {
        self.instances.iter_mut().rfind(|instance| instance.name == name)
    }

    pub fn instance(&mut self, id: &str) -> Option<&mut Instance> {
        self.instances.iter_mut().find(|instance| instance.id == id)
    }

    /// Whether the life makes this call fail now.
    pub fn spend_fault(&mut self, call: &str) -> bool {
        self.life.faults.iter().any(|fault| fault == call) && self.spent_faults.insert(call.to_owned())
    }

    pub fn running_containers(&self) -> BTreeSet<String> {
        let running = self
            .instances
            .iter()
            .filter(|it| it.running && it.name != SANDBOX);
        running.map(|instance| instance.name.clone()).collect()
    }
}

pub fn digest(text: &str) -> String {
    use sha2::Digest;
    hex::encode(sha2::Sha256::digest(text))
}
