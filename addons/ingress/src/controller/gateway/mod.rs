//! The elected instance's work for the Gateway API. This file drives it; the others are pure.

mod classes;
mod conditions;
mod exposure;
mod namespace;
mod parents;
mod records;
mod routes;
pub mod uses;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_base::Shutdown;
use keelson_client::Key;
use keelson_controller::runtime::WorkError;
use keelson_controller::{Metrics, Plan, Queue, drive};
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::Value;

use super::pacing::Reports;
use super::{Controller, addresses};
use crate::cache::Changes;
use crate::gateway::objects::Kind;
use crate::gateway::problem::Problem;
use crate::limits::gateway::WORKERS;
use crate::limits::{EVENT_REPEAT_INTERVAL, PAUSE_FACTOR, PAUSE_MAX, RETRY_INTERVAL, UPDATE_INTERVAL_MIN};
use crate::program::COMPONENT;
use crate::watches::blocking;
use crate::watches::gateways::{EVERYTHING, GatewayApi, Gateways};
use crate::watches::lanes::Work;
use exposure::Nodes;
use namespace::{Inputs, NamespacePlan, Rollouts};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Task {
    Classes,
    Ports,
    Uses,
    Namespace(String),
}

struct Driver {
    controller: Arc<Controller>,
    gateways: Arc<Gateways>,

    changes: Arc<Changes>,
    denied: Mutex<Arc<records::Denied>>,

    nodes: Mutex<Arc<Nodes>>,
    by_namespace: Mutex<HashMap<String, (Rollouts, Reports)>>,
}

/// Runs while this instance leads.
pub(super) async fn run(controller: Arc<Controller>, metrics: Metrics, shutdown: Shutdown) {
    let mut api = controller.watches.gateway_api.subscribe();
    let gateways = loop {
        match &*api.borrow_and_update() {
            GatewayApi::Served(gateways) => break gateways.clone(),
            GatewayApi::NotInstalled => controller.set_gateway_uses(uses::Uses::default()),
            GatewayApi::Loading => {}
        }
        _ = api.changed().await;
    };
    let changes = Arc::<Changes>::default();
    *gateways.observer.lock() = Arc::downgrade(&changes);
    controller.nodes.synced().await;
    let (denied, nodes, by_namespace) = Default::default();
    let driver = Arc::new(Driver {
        controller,
        gateways,
        changes,
        denied,
        nodes,
        by_namespace,
    });
    let (queue, gateways) = (Queue::default(), driver.gateways.clone());
    queue.add_source(move || {
        let namespaces = gateways
            .namespaces()
            .into_iter()
            .filter(|name| name != EVERYTHING);
        let all = [Task::Classes, Task::Ports, Task::Uses].into_iter();
        all.chain(namespaces.map(Task::Namespace)).collect()
    });
    tokio::select! {
        () = drive("keelson-gateway", queue.clone(), WORKERS, metrics, shutdown, |task| driver.clone().sync(task)) => {}
        () = driver.enqueue(&queue) => {}
    }
}

impl Driver {
    async fn enqueue(&self, queue: &Queue<Task>) {
        let (mut checked, mut nodes) = (
            self.controller.checked.subscribe(),
            self.controller.nodes.subscribe(),
        );
        self.changes.add([EVERYTHING, COMPONENT].map(str::to_owned));
        loop {
            let mut changed = tokio::select! {
                changed = self.changes.take() => changed,
                _ = checked.changed() => [EVERYTHING.to_owned()].into(),
                event = nodes.recv() => match addresses::is_unchanged(&event) {
                    true => continue,
                    false => [COMPONENT.to_owned()].into(),
                },
            };
            queue.add(Task::Uses);
            if changed.contains(COMPONENT) {
                self.update_nodes();
            }
            if changed.contains(EVERYTHING) {
                queue.add(Task::Classes);
                queue.add(Task::Ports);
                changed.extend(self.gateways.namespaces());
            }
            changed.remove(EVERYTHING);
            changed
                .into_iter()
                .for_each(|namespace| queue.add(Task::Namespace(namespace)));
        }
    }

    /// Sets something that the plan of any namespace may depend on.
    fn publish<T: PartialEq>(&self, shared: &Mutex<Arc<T>>, new: T) {
        let new = Arc::new(new);
        if std::mem::replace(&mut *shared.lock(), new.clone()) != new {
            self.changes.add([EVERYTHING.to_owned()]);
        }
    }

    fn update_nodes(&self) {
        let slices = self.controller.watches.slices_of(&Key::new(COMPONENT, COMPONENT));
        let node = |name: &str| self.controller.nodes.get("", name);
        self.publish(
            &self.nodes,
            slices
                .iter()
                .filter_map(|slice| addresses::node_address(slice, node))
                .collect(),
        );
    }

    fn plan(&self, task: &Task) -> (Plan, Vec<(String, Vec<Value>)>) {
        let (cluster, now, checked) = (
            self.gateways.as_ref(),
            Timestamp::now(),
            self.controller.checked.borrow().clone(),
        );
        let actions = match task {
            Task::Classes if !cluster.is_defined(Kind::GatewayClass) => Vec::new(),
            Task::Classes => classes::plan(cluster, cluster.is_experimental(), now),
            Task::Ports => {
                let (action, denied) = records::plan_ports(&cluster.model.read(), cluster);
                self.publish(&self.denied, denied);
                Vec::from_iter(action)
            }
            Task::Uses => {
                self.controller
                    .set_gateway_uses(uses::in_use(&cluster.model.read(), cluster));
                Vec::new()
            }
            Task::Namespace(namespace) => {
                let (mut rollouts, mut reports) =
                    self.by_namespace.lock().remove(namespace).unwrap_or_default();
                let (nodes, denied) = (self.nodes.lock().clone(), self.denied.lock().clone());
                let model = cluster.model.read();
                let begun = NamespacePlan::new(
                    &Inputs {
                        model: &model,
                        cluster,
                        denied: &denied,
                        checked: &checked,
                        nodes: &nodes,
                        now,
                    },
                    namespace,
                    &mut rollouts,
                );
                drop(model);
                let (mut plan, applies) = begun.finish(now);
                if !rollouts.is_empty() || !plan.report.notes.is_empty() {
                    self.controller.report(&mut reports, &mut plan);
                    plan.again_after(EVENT_REPEAT_INTERVAL / 2);
                    self.by_namespace
                        .lock()
                        .insert(namespace.clone(), (rollouts, reports));
                }
                return (plan, applies);
            }
        };
        (Plan::of(actions), Vec::new())
    }

    async fn sync(self: Arc<Self>, task: Task) -> Result<Option<Duration>, WorkError> {
        let (began, driver, planned) = (Instant::now(), self.clone(), task.clone());
        let (mut plan, applies) = blocking(move || driver.plan(&planned)).await;
        let mut pause = PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR);
        if !plan.actions.is_empty() || !applies.is_empty() {
            // Lets the caches show the writes.
            pause = pause.max(UPDATE_INTERVAL_MIN);
        }
        if let Task::Namespace(namespace) = &task {
            for (gateway, objects) in applies {
                let failure = self.apply(namespace, objects).await.err();
                failure.iter().for_each(|_| plan.again_after(RETRY_INTERVAL));
                if let Some(rollout) = self
                    .by_namespace
                    .lock()
                    .get_mut(namespace)
                    .and_then(|(rollouts, _)| rollouts.get_mut(&gateway))
                {
                    rollout.failure = failure;
                }
            }
        }
        self.controller.execute(plan, pause).await
    }

    async fn apply(&self, namespace: &str, objects: Vec<Value>) -> Result<(), Problem> {
        let (client, params) = (
            self.controller.watches.informers.client(),
            PatchParams::apply(COMPONENT).force(),
        );
        for object in &objects {
            let [kind, name] =
                [&object["kind"], &object["metadata"]["name"]].map(|text| text.as_str().unwrap_or_default());
            let patch = Patch::Apply(object);
            let outcome = match kind {
                "Service" => Api::<Service>::namespaced(client.clone(), namespace)
                    .patch_metadata(name, &params, &patch)
                    .await
                    .map(drop),
                _ => Api::<EndpointSlice>::namespaced(client.clone(), namespace)
                    .patch_metadata(name, &params, &patch)
                    .await
                    .map(drop),
            };
            outcome.map_err(|error| {
                let cause = match error {
                    kube::Error::Api(status) => status.message,
                    other => keelson_base::error::chain(&other),
                };
                Problem::new("NoResources", format_args!("Cannot write {kind} {name}: {cause}"))
            })?;
        }
        Ok(())
    }
}
