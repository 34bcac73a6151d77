//! The elected instance's work: recording host owners, copying certificates, and writing status and events.

mod plans;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use keelson_base::Shutdown;
use keelson_base::metrics::Registry;
use keelson_client::informer::informer_trimmed;
use keelson_client::{Informer, Key, Recorder, election};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Executor, Metrics, Note, Plan, Queue, drive};
use kube::Api;
use kube::runtime::watcher;
use parking_lot::Mutex;

use crate::COMPONENT;
use crate::limits::EVENT_REPEAT_INTERVAL;
use crate::proxy::Shared;
use crate::watches::Watches;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Task {
    Hosts,
    Certificates,
    Backends,
    Status,
}

const TASKS: [Task; 4] = [Task::Hosts, Task::Certificates, Task::Backends, Task::Status];

/// When each current problem, identified by object UID and message, was last reported.
type Reported = HashMap<(Option<String>, String), Instant>;

struct Controller {
    watches: Arc<Watches>,
    shared: Arc<Shared>,
    secrets: Informer<Secret>,
    executor: Executor,
    recorder: Recorder,
    reported: Mutex<HashMap<Task, Reported>>,
}

/// Stands for election until shutdown. Losing the lease does not affect the proxy.
pub async fn run(watches: Arc<Watches>, shared: Arc<Shared>, registry: &Registry, shutdown: &Shutdown) {
    let client = watches.informers.client().clone();
    let recorder = Recorder::new(client.clone(), COMPONENT, None);
    // Some charts keep certificates in Opaque Secrets, so only Helm's large release records are left out.
    let selection = watcher::Config::default().fields("type!=helm.sh/release.v1");
    let controller = Arc::new(Controller {
        secrets: informer_trimmed(Api::all(client.clone()), selection, keep_certificate_only),
        executor: Executor::new(client.clone(), watches.informers.clone(), recorder.clone()),
        recorder,
        watches,
        shared,
        reported: Mutex::default(),
    });
    tokio::select! {
        () = controller.secrets.synced() => {}
        () = shutdown.wait() => return,
    }
    let metrics = Metrics::new(registry);
    let lease = election::Config::new(COMPONENT, COMPONENT);
    let lead = || async {
        let queue = Queue::default();
        let work = |task| controller.clone().sync(task);
        tokio::select! {
            () = drive(COMPONENT, queue.clone(), TASKS.len(), metrics.clone(), shutdown.clone(), work) => {}
            () = controller.enqueue(&queue) => {}
        }
    };
    while let Err(error) = election::run(client.clone(), lease.clone(), None, shutdown.clone(), lead).await {
        tracing::warn!("{error}");
    }
}

fn keep_certificate_only(secret: &mut Secret) {
    secret.metadata.annotations = None;
    secret.metadata.labels = None;
    if let Some(data) = &mut secret.data {
        data.retain(|key, _| key == "tls.crt" || key == "tls.key");
    }
}

impl Controller {
    async fn enqueue(&self, queue: &Queue<Task>) {
        let mut routes = self.watches.routes_updated.subscribe();
        let mut endpoints = self.watches.endpoints_updated.subscribe();
        let (mut secrets, mut copies) = (self.secrets.subscribe(), self.watches.copies.subscribe());
        routes.mark_changed();
        loop {
            let tasks: &[Task] = tokio::select! {
                _ = routes.changed() => &TASKS,
                _ = endpoints.changed() => &[Task::Backends, Task::Status],
                _ = copies.recv() => &[Task::Certificates],
                event = secrets.recv() => {
                    let changed = Key::of(event.object().as_ref());
                    let used = plans::secrets_in_use(&self.shared.table()).any(|key| *key == changed);
                    if used { &[Task::Certificates] } else { &[] }
                }
            };
            tasks.iter().for_each(|task| queue.add(*task));
        }
    }

    fn plan(&self, task: Task) -> Plan {
        let (table, watches) = (self.shared.table(), &self.watches);
        match task {
            Task::Hosts => plans::plan_hosts(&table, watches.owners().as_deref()),
            Task::Backends => plans::plan_backends(&table),
            Task::Certificates => {
                let secret = |key: &Key| self.secrets.get_key(key);
                plans::plan_certificates(
                    &table,
                    &watches.settings(),
                    secret,
                    &watches.copies.list(),
                    Timestamp::now(),
                )
            }
            Task::Status => {
                let own = Key::new(COMPONENT, COMPONENT);
                let addresses = plans::addresses(
                    watches.services.get_key(&own).as_deref(),
                    &watches.slices_of(&own),
                );
                plans::plan_status(&table, &watches.ingresses.list(), &addresses)
            }
        }
    }

    async fn sync(self: Arc<Self>, task: Task) -> Result<Option<Duration>, WorkError> {
        let plan = self.plan(task);
        self.report(task, plan.report.notes);
        let mut outcome = Ok(());
        // One plan per write, so that a rejected write does not hold back other objects.
        for action in plan.actions {
            outcome = outcome.and(self.executor.execute(Plan::of(vec![action])).await);
        }
        outcome?;
        Ok(Some(EVENT_REPEAT_INTERVAL / 2))
    }

    /// Records an event for each problem that is new or was last reported long ago.
    fn report(&self, task: Task, problems: Vec<Note>) {
        let mut reported = self.reported.lock();
        let current = reported.entry(task).or_default();
        let previous = std::mem::take(current);
        for note in problems {
            let id = (note.object.uid.clone(), note.message.clone());
            let recent = previous
                .get(&id)
                .copied()
                .filter(|at| at.elapsed() < EVENT_REPEAT_INTERVAL);
            if current.insert(id, recent.unwrap_or_else(Instant::now)).is_none() && recent.is_none() {
                self.recorder
                    .event_on(note.object, note.type_, note.reason, note.message);
            }
        }
    }
}
