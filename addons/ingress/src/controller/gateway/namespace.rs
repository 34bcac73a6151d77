//! Plans all writes for the objects of one namespace.

use std::collections::{BTreeMap, HashMap};

use jiff::Timestamp;
use keelson_client::EventType;
use keelson_controller::{Note, Plan};
use kube::Resource;
use serde_json::Value;

use super::conditions::Status;
use super::exposure::{self, Nodes};
use super::parents::Parents;
use super::records::{self, Denied};
use super::routes::{self, Verdict};
use super::uses::Checked;
use crate::gateway::annotations::Annotations;
use crate::gateway::model::{Model, gateway_of};
use crate::gateway::objects::{Cluster, Kind, Object};
use crate::gateway::problem::Problem;
use crate::limits::gateway::{SETTLING_TIME, WRITES_PER_TURN};

pub struct Inputs<'a> {
    pub model: &'a Model,
    pub cluster: &'a dyn Cluster,
    pub denied: &'a Denied,
    pub checked: &'a Checked,
    pub nodes: &'a Nodes,
    pub now: Timestamp,
}

/// By the name of a Gateway. One turn passes it on to the next.
pub type Rollouts = HashMap<String, Rollout>;

/// The progress towards one version of a Gateway's Service.
pub struct Rollout {
    digest: String,
    since: Timestamp,
    /// Why the API server refused the last write.
    pub failure: Option<Problem>,
}

pub struct NamespacePlan {
    plan: Plan,
    verdicts: Vec<Verdict>,
    /// By the name of a Gateway: the objects to apply.
    applies: Vec<(String, Vec<Value>)>,
}

impl NamespacePlan {
    pub fn new(inputs: &Inputs, namespace: &str, rollouts: &mut Rollouts) -> Self {
        let Inputs { model, cluster, .. } = *inputs;
        let mut new = Self {
            plan: records::plan_hosts(model, cluster, namespace, inputs.now),
            verdicts: routes::of_policies(model, cluster, namespace, inputs.checked),
            applies: Vec::new(),
        };
        new.verdicts
            .extend(routes::of_routes(model, cluster, namespace, inputs.checked));
        new.plan
            .actions
            .extend(exposure::plan_removals(model, cluster, namespace));
        new.add_parents(inputs, namespace, rollouts);
        new.report_annotations(model, namespace);
        for kind in Kind::all() {
            let Some(overflow) = cluster.objects(kind, namespace).overflow else {
                continue;
            };
            new.plan
                .report
                .notes
                .extend(
                    [&overflow.oldest]
                        .into_iter()
                        .chain(&overflow.newest)
                        .map(|object| Note {
                            object: object.object_ref(&kind),
                            type_: EventType::Warning,
                            reason: "LimitExceeded",
                            message: format!(
                                "This {} and all newer ones are ignored: {}",
                                kind.name(),
                                overflow.exceeded
                            ),
                        }),
                );
        }
        new
    }

    fn report_annotations(&mut self, model: &Model, namespace: &str) {
        let Some(tenant) = model.tenants.get(namespace) else {
            return;
        };
        let mut report = |kind, object: &Object, annotations: &Annotations| {
            for (reason, message) in annotations.problems.clone() {
                self.plan.note(Note {
                    object: object.object_ref(&kind),
                    type_: EventType::Warning,
                    reason,
                    message,
                });
            }
        };
        for route in tenant.routes.values().filter(|route| model.is_ours(route)) {
            report(route.outline.kind, &route.outline.object, &route.annotations);
        }
        for parent in tenant.parents.values() {
            if gateway_of(parent).is_some_and(|key| model.gateways.contains_key(&key)) {
                report(
                    parent.kind,
                    &parent.object,
                    &Annotations::read(parent.kind, &parent.object),
                );
            }
        }
    }

    fn add_parents(&mut self, inputs: &Inputs, namespace: &str, rollouts: &mut Rollouts) {
        let Inputs {
            model,
            cluster,
            denied,
            checked,
            nodes,
            now,
        } = *inputs;
        let [gateways, sets] =
            [Kind::Gateway, Kind::ListenerSet].map(|kind| cluster.objects(kind, namespace));
        let (services, slices) = (cluster.services(namespace), cluster.slices(namespace));
        rollouts.retain(|name, _| gateways.get(name).is_some());
        let mut by_gateway = BTreeMap::new();
        for object in gateways.objects.iter().chain(&sets.objects) {
            let compiled = model
                .tenants
                .get(namespace)
                .and_then(|tenant| tenant.parents.get(object.uid()));
            let Some(parent) = compiled.filter(|parent| parent.object.is_equivalent(object)) else {
                continue;
            };
            let Some((key, gateway)) = gateway_of(parent).and_then(|key| model.gateways.get_key_value(&key))
            else {
                continue;
            };
            let (layout, status) = (&gateway.layout, Status::of(parent.kind, object, now));
            let parents = by_gateway.entry(key).or_insert_with(|| Parents {
                layout,
                ports: &model.ports,
                denied,
                checked,
                attached: gateway.hosts.attached(),
            });
            if parent.kind == Kind::ListenerSet {
                self.plan.actions.extend(
                    parents
                        .listener_set(&status, parent)
                        .and_then(|wanted| status.patch(wanted)),
                );
                continue;
            }
            let mut exposure = exposure::plan(model, layout, nodes, &services, &slices);
            let rollout = rollouts
                .remove(&key.name)
                .filter(|rollout| rollout.digest == exposure.digest);
            let new = Rollout {
                digest: exposure.digest.clone(),
                since: now,
                failure: None,
            };
            let rollout = rollouts.entry(key.name.clone()).or_insert(rollout.unwrap_or(new));
            if !exposure.writes.is_empty() {
                exposure.problem = rollout.failure.clone().or(exposure.problem);
                self.applies
                    .push((key.name.clone(), std::mem::take(&mut exposure.writes)));
            }
            // Clients take the first status of a generation for the result, so the load balancer gets time to answer.
            let wait = SETTLING_TIME.saturating_sub(now.duration_since(rollout.since).unsigned_abs());
            if exposure.problem.is_some() && !layout.ports.is_empty() && !wait.is_zero() {
                self.plan.again_after(wait);
            } else {
                self.plan.actions.extend(
                    parents
                        .gateway(&status, &exposure)
                        .and_then(|wanted| status.patch(wanted)),
                );
            }
        }
    }

    /// Each write changes a watched object, which leads to the next turn.
    pub fn finish(mut self, now: Timestamp) -> (Plan, Vec<(String, Vec<Value>)>) {
        self.plan.actions.truncate(WRITES_PER_TURN);
        self.plan.actions.extend(
            self.verdicts
                .into_iter()
                .filter_map(|verdict| verdict.patch(now))
                .take(WRITES_PER_TURN),
        );
        (self.plan, self.applies)
    }
}
