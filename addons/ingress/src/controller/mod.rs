//! The elected instance's work: recording host owners, ordering and copying certificates, and writing status and events.

mod addresses;
mod copies;
mod credentials;
mod gateway;
mod holds;
mod owners;
mod pacing;
mod plans;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Secret};
use keelson_base::Shutdown;
use keelson_base::metrics::Registry;
use keelson_client::informer::informer_trimmed;
use keelson_client::{Informer, Key, Recorder, election};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Executor, Metrics, Plan, Queue, drive};
use kube::Api;
use kube::runtime::watcher;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::acme::Acme;
use crate::cache::{Cache, Changes};
use crate::certificate::CertificateError;
use crate::ingress::Table;
use crate::limits::{EVENT_REPEAT_INTERVAL, EVENT_ROUND, PAUSE_FACTOR, PAUSE_MAX};
use crate::program::COMPONENT;
use crate::routing::options::secrets::Reference;
use crate::watches::{Watches, blocking};
use copies::{Found, Original, Outcomes};
use gateway::uses::{Checked, Uses};
use holds::NamespaceState;
use pacing::Reports;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Task {
    Hosts,
    Certificates,
    Backends,
    Status,
}

const TASKS: [Task; 4] = [Task::Hosts, Task::Certificates, Task::Backends, Task::Status];

struct Controller {
    watches: Arc<Watches>,

    secrets: Arc<Cache<Secret>>,
    secret_changes: Arc<Changes>,
    used_secret_changed: Notify,
    nodes: Informer<Node>,
    namespaces: Informer<Namespace>,
    /// Watched from the first time that one is needed.
    config_maps: OnceLock<Arc<Cache<ConfigMap>>>,
    /// `None` until they are known.
    gateway_uses: watch::Sender<Option<Arc<Uses>>>,
    checked: watch::Sender<Arc<Checked>>,
    acme: Arc<Acme>,
    executor: Executor,
    recorder: Recorder,
    reports: Mutex<HashMap<Task, Reports>>,
    loaded: Mutex<Outcomes>,
}

/// Stands for election until shutdown. Losing the lease does not affect the proxy.
pub async fn run(watches: Arc<Watches>, registry: &Registry, shutdown: &Shutdown) {
    let client = watches.informers.client().clone();
    let recorder = Recorder::new(client.clone(), COMPONENT, None);
    // Some charts keep certificates in Opaque Secrets, so only Helm's large release records are left out.
    let selection = Some("type!=helm.sh/release.v1");
    let (secret_changes, settings) = (Arc::default(), watches.configuration.borrow().settings.clone());
    let secrets = Cache::start(&client, selection, &settings, &secret_changes);
    let acme = Acme::new(watches.clone(), secrets.clone(), recorder.clone());
    let controller = Arc::new(Controller {
        acme: Arc::new(acme),
        secrets,
        secret_changes,
        used_secret_changed: Notify::new(),
        nodes: informer_trimmed(
            Api::all(client.clone()),
            watcher::Config::default(),
            addresses::trim_node,
        ),
        namespaces: watches.namespace_informer(),
        config_maps: OnceLock::new(),
        gateway_uses: watch::Sender::default(),
        checked: watch::Sender::default(),
        executor: Executor::new(client.clone(), watches.informers.clone(), recorder.clone()),
        recorder,
        watches,
        reports: Mutex::default(),
        loaded: Mutex::default(),
    });
    tokio::select! {
        () = controller.secrets.synced() => {}
        () = shutdown.wait() => return,
    }
    let metrics = Metrics::new(registry);
    let lease = election::Config::new(COMPONENT, COMPONENT);
    let lead = || async {
        controller.gateway_uses.send_replace(None);
        controller.acme.set_listeners(None);
        let queue = Queue::default();
        let work = |task| controller.clone().sync(task);
        let mut reports = Reports::default();
        tokio::select! {
            () = drive(COMPONENT, queue.clone(), TASKS.len(), metrics.clone(), shutdown.clone(), work) => {}
            () = controller.enqueue(&queue) => {}
            () = gateway::run(controller.clone(), metrics.clone(), shutdown.clone()) => {}
            () = controller.acme.run(|plan| controller.report(&mut reports, plan)) => {}
        }
    };
    let elect = async {
        while let Err(error) =
            election::run(client.clone(), lease.clone(), None, shutdown.clone(), lead).await
        {
            tracing::warn!("{error}");
        }
    };
    tokio::select! {
        () = elect => {}
        () = controller.follow_secrets() => {}
    }
}

impl Controller {
    /// Runs on standby too, or the names of changed namespaces would accumulate.
    async fn follow_secrets(&self) {
        loop {
            let changed = self.secret_changes.take().await;
            if self.uses_any(|key| changed.contains(&key.namespace)) {
                self.used_secret_changed.notify_one();
            }
        }
    }

    async fn enqueue(&self, queue: &Queue<Task>) {
        let mut routes = self.watches.routes_updated.subscribe();
        let mut endpoints = self.watches.endpoints_updated.subscribe();
        let (mut configuration, mut copies) = (
            self.watches.configuration.subscribe(),
            self.watches.copies.subscribe(),
        );
        let (mut nodes, mut namespaces) = (self.nodes.subscribe(), self.namespaces.subscribe());
        let mut gateway_uses = self.gateway_uses.subscribe();
        routes.mark_changed();
        configuration.mark_changed();
        loop {
            let tasks: &[Task] = tokio::select! {
                _ = routes.changed() => &TASKS,
                _ = endpoints.changed() => &[Task::Backends, Task::Status],
                _ = copies.recv() => &[Task::Certificates],
                _ = gateway_uses.changed() => &[Task::Certificates],
                _ = namespaces.recv() => &[Task::Hosts],
                event = nodes.recv() => if addresses::is_unchanged(&event) { &[] } else { &[Task::Status] },
                _ = configuration.changed() => {
                    self.secrets.configure(&configuration.borrow().settings);
                    self.config_maps.get().inspect(|maps| maps.configure(&configuration.borrow().settings));
                    &[Task::Certificates]
                }
                () = self.used_secret_changed.notified() => &[Task::Certificates],
            };
            tasks.iter().for_each(|task| queue.add(*task));
            if tasks.contains(&Task::Certificates) {
                self.acme.wake();
            }
        }
    }

    fn plan(&self, task: Task) -> Plan {
        let (table, watches) = (self.watches.state.table(), &self.watches);
        match task {
            Task::Hosts => owners::plan(&table, |name| self.namespace_state(name), Timestamp::now()),
            Task::Backends => plans::plan_backends(&table),
            Task::Certificates => self.plan_copies(&table),
            Task::Status => {
                let own = Key::new(COMPONENT, COMPONENT);
                let addresses = addresses::addresses(
                    watches.services.get(&own).unwrap_or_default().as_deref(),
                    &watches.slices_of(&own),
                    |name| self.nodes.get("", name),
                );
                let ingresses = table
                    .tenants
                    .keys()
                    .flat_map(|name| watches.ingresses.namespace(name).objects);
                plans::plan_status(&table, &Vec::from_iter(ingresses), &addresses)
            }
        }
    }

    fn uses_any(&self, is_meant: impl Fn(&Key) -> bool) -> bool {
        let (table, uses) = (self.watches.state.table(), self.gateway_uses.borrow().clone());
        let of_gateways = uses
            .iter()
            .flat_map(|uses| &uses.references)
            .map(|one| &one.secret);
        credentials::originals(&table).chain(of_gateways).any(is_meant)
    }

    fn set_gateway_uses(&self, uses: Uses) {
        if self.gateway_uses.borrow().as_deref() != Some(&uses) {
            self.acme.set_listeners(Some(uses.wishes.as_slice().into()));
            self.gateway_uses.send_replace(Some(Arc::new(uses)));
        }
    }

    fn original(&self, Reference { purpose, secret: key }: &Reference) -> Found {
        let found = if purpose.is_in_config_map() {
            let maps = self.config_maps.get_or_init(|| {
                let settings = self.watches.configuration.borrow().settings.clone();
                Cache::start(
                    self.watches.informers.client(),
                    None,
                    &settings,
                    &self.secret_changes,
                )
            });
            maps.has_synced()
                .then(|| maps.get(key))?
                .map(|map| map.as_deref().map(Original::of_config_map))
        } else {
            self.secrets
                .get(key)
                .map(|secret| secret.as_deref().map(Original::of_secret))
        };
        Some(
            found
                .map_err(CertificateError::from)
                .and_then(|found| found.ok_or(CertificateError::Missing)),
        )
    }

    fn plan_copies(&self, table: &Table) -> Plan {
        let (uses, mut used) = (self.gateway_uses.borrow().clone(), credentials::in_use(table));
        used.extend(uses.iter().flat_map(|uses| &uses.references).cloned());
        let inputs = copies::Inputs {
            used: &used,
            is_complete: uses.is_some(),
            copies: &self.watches.copies.list(),
            settings: &table.settings,
        };
        let mut outcomes = self.loaded.lock();
        let mut plan = copies::plan(&inputs, |reference| self.original(reference), &mut outcomes);
        plan.report.notes =
            credentials::warnings(table, &self.watches.settings(), &outcomes, Timestamp::now());
        let checked = Arc::new(Checked::new(&uses.unwrap_or_default(), &outcomes));
        self.checked
            .send_if_modified(|old| std::mem::replace(old, checked.clone()) != checked);
        plan
    }

    fn namespace_state(&self, name: &str) -> NamespaceState {
        match self.namespaces.has_synced() {
            true => NamespaceState::of(self.namespaces.get("", name).as_deref()),
            false => NamespaceState::Active,
        }
    }

    async fn sync(self: Arc<Self>, task: Task) -> Result<Option<Duration>, WorkError> {
        let (began, controller) = (Instant::now(), self.clone());
        let mut plan = blocking(move || {
            let mut plan = controller.plan(task);
            controller.report(controller.reports.lock().entry(task).or_default(), &mut plan);
            plan
        })
        .await;
        // New certificates are waited for. Events, the status and the record can be a little late.
        let pause = (task != Task::Certificates).then(|| PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR));
        plan.again_after(EVENT_REPEAT_INTERVAL / 2);
        self.execute(plan, pause.unwrap_or_default()).await
    }

    async fn execute(&self, plan: Plan, pause: Duration) -> Result<Option<Duration>, WorkError> {
        let mut outcome = Ok(());
        // One plan per write, so that a rejected write does not hold back other objects.
        for action in plan.actions {
            outcome = outcome.and(self.executor.execute(Plan::of(vec![action])).await);
        }
        tokio::time::sleep(pause).await;
        outcome?;
        Ok(plan.retry_after)
    }

    fn report(&self, reports: &mut Reports, plan: &mut Plan) {
        for note in reports.due(std::mem::take(&mut plan.report.notes), Instant::now()) {
            self.recorder
                .event_on(note.object, note.type_, note.reason, note.message);
        }
        if reports.has_backlog {
            plan.again_after(EVENT_ROUND);
        }
    }
}
