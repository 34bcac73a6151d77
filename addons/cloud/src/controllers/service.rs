//! Gives each LoadBalancer Service of our class a load balancer, and writes its addresses to the status.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{EventType, Informer, Key};
use keelson_controller::{Action, Note, Plan, Queue, Verb};
use keelson_rules::node_balancer::{CONDITION, Grant};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Context, Synced, failed};
use crate::at_nodes::{AtNodes, is_ingress};
use crate::objects::{ASSIGNED, is_assigned, load_balancer_ips, load_balancer_status};
use crate::provider::Provider;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Events expire after an hour, so a lasting failure is reported again.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(1800);

struct Controller<P> {
    context: Arc<Context<P>>,
    services: Informer<Service>,
    queue: Queue<Key>,
    /// `None` unless Services are served at the nodes' addresses.
    at_nodes: Option<AtNodes>,
    failures: Mutex<BTreeMap<Key, Failure>>,
}

enum Placement {
    AtNodes(Grant),
    /// With the text for the event.
    Refused(String),
}

struct Failure {
    uid: Option<String>,
    message: String,
    reported: Instant,
}

pub async fn run<P: Provider>(context: Arc<Context<P>>, node_address_ports: Vec<RangeInclusive<u16>>) {
    let at_nodes = if node_address_ports.is_empty() {
        None
    } else {
        tokio::select! {
            at_nodes = AtNodes::start(&context.informers, node_address_ports) => Some(at_nodes),
            () = context.shutdown.wait() => return,
        }
    };
    let queue = context.queue_with_slow_pass(|service| {
        wants_load_balancer(service, P::LOAD_BALANCER_CLASS) || !own_conditions(service).is_empty()
    });
    let controller = Arc::new(Controller {
        context: context.clone(),
        services: context.informers.get(),
        queue: queue.clone(),
        at_nodes,
        failures: Mutex::default(),
    });
    let follow_configuration = async {
        loop {
            context.provider.reconfigured().await;
            for service in controller.services.list() {
                queue.add(Key::of(service.as_ref()));
            }
        }
    };
    let follow_nodes = async {
        let Some(at_nodes) = &controller.at_nodes else {
            return std::future::pending::<()>().await;
        };
        at_nodes.follow(|key| queue.add(key)).await;
    };
    let work = async {
        if let Some(at_nodes) = &controller.at_nodes {
            at_nodes.await_reports().await;
        }
        context
            .work("service", queue.clone(), Key::of::<Service>, |key| {
                controller.clone().sync(key)
            })
            .await;
    };
    tokio::select! {
        () = follow_nodes => {}
        () = work => {}
        () = follow_configuration => {}
    }
}

impl<P: Provider> Controller<P> {
    async fn sync(self: Arc<Self>, key: Key) -> Synced {
        let provider = &self.context.provider;
        let (mut again, mut may_free) = (None, true);
        let write = match self.services.get_key(&key).as_deref() {
            Some(service)
                if wants_load_balancer(service, P::LOAD_BALANCER_CLASS) && is_overwritten(service) =>
            {
                if let Some(at_nodes) = &self.at_nodes {
                    at_nodes.back_off(&key);
                }
                release(service)
            }
            Some(service) if wants_load_balancer(service, P::LOAD_BALANCER_CLASS) => {
                // Another implementation's status is adopted if it needs no change, and never overwritten.
                let foreign = is_foreign(service);
                match provider.ensure_load_balancer(service).await.map_err(failed) {
                    Ok(ips) if foreign && load_balancer_ips(service).ne(ips.iter().copied()) => {
                        provider.delete_load_balancer(&key).await.map_err(failed)?;
                        return self.fail(
                            service,
                            "another implementation has set status.loadBalancer".to_owned(),
                        );
                    }
                    Ok(ips) => assign(service, &ips, Timestamp::now()),
                    Err(_) if foreign => None,
                    Err(failure) if provider.is_revoked(service) => {
                        provider.delete_load_balancer(&key).await.map_err(failed)?;
                        Some(revoke(service, &failure.error))
                    }
                    Err(failure) => match self.plan_at_nodes(service, failure.error) {
                        Placement::AtNodes(grant) => {
                            // The nodes' refusals expire without an event.
                            again = Some(RETRY_INTERVAL);
                            may_free = gives_up_ports(service, &grant);
                            serve_at_nodes(service, &grant, Timestamp::now())
                        }
                        Placement::Refused(why) if Grant::recorded(service).is_some() => {
                            Some(revoke(service, &why))
                        }
                        Placement::Refused(why) => return self.fail(service, why),
                    },
                }
            }
            other => {
                provider.delete_load_balancer(&key).await.map_err(failed)?;
                other.and_then(release)
            }
        };
        self.failures.lock().remove(&key);
        self.context
            .executor
            .execute(Plan::of(Vec::from_iter(write)))
            .await?;
        if may_free {
            // They may have waited for this address or port.
            for waiting in self.failures.lock().keys() {
                self.queue.add(waiting.clone());
            }
        }
        Ok(again)
    }

    /// For a Service to which the provider gives no address, because of `failure`.
    fn plan_at_nodes(&self, service: &Service, failure: String) -> Placement {
        let asks = asks_for_nodes::<P>(service, self.context.provider.has_default_addresses());
        match self
            .at_nodes
            .as_ref()
            .filter(|_| asks)
            .map(|at_nodes| at_nodes.plan(service))
        {
            Some(Ok(grant)) => Placement::AtNodes(grant),
            Some(Err(refusal)) => Placement::Refused(refusal.to_string()),
            None => Placement::Refused(failure),
        }
    }

    /// Reports a failure. The Service keeps the addresses that it has.
    fn fail(&self, service: &Service, message: String) -> Synced {
        let (key, uid) = (Key::of(service), service.metadata.uid.clone());
        let mut failures = self.failures.lock();
        let recent = failures
            .get(&key)
            .filter(|last| last.reported.elapsed() < EVENT_REPEAT_INTERVAL);
        if recent.is_none_or(|last| last.uid != uid || last.message != message) {
            let text = format!("Error syncing load balancer: {message}");
            self.context
                .recorder
                .event(service, EventType::Warning, "SyncLoadBalancerFailed", text);
            failures.insert(
                key,
                Failure {
                    uid,
                    message,
                    reported: Instant::now(),
                },
            );
        }
        Ok(Some(RETRY_INTERVAL))
    }
}

fn wants_load_balancer(service: &Service, class: &str) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        spec.type_.as_deref() == Some("LoadBalancer")
            && spec.load_balancer_class.as_ref().is_none_or(|own| own == class)
    })
}

/// Whether another implementation has written the Service's addresses.
fn is_foreign(service: &Service) -> bool {
    !is_assigned(service) && Grant::of(service).is_none() && !load_balancer_status(service).is_empty()
}

/// Whether another implementation has replaced or removed the nodes' addresses.
fn is_overwritten(service: &Service) -> bool {
    Grant::recorded(service).is_some() && Grant::of(service).is_none()
}

/// A Service keeps an address whose pool is gone, and stays at the nodes until a new pool has an address for it.
fn asks_for_nodes<P: Provider>(service: &Service, has_default_addresses: bool) -> bool {
    wants_load_balancer(service, P::LOAD_BALANCER_CLASS)
        && !(is_assigned(service)
            || is_foreign(service)
            || is_ingress(service)
            || P::needs_own_address(service))
        && (!has_default_addresses || Grant::of(service).is_some())
}

/// The types of the Service's conditions that this controller wrote.
fn own_conditions(service: &Service) -> Vec<&'static str> {
    let assigned = is_assigned(service).then_some(ASSIGNED);
    assigned
        .into_iter()
        .chain(Grant::recorded(service).map(|_| CONDITION))
        .collect()
}

/// The list for a patch that leaves `wanted` as our only condition.
fn conditions_patch(service: &Service, wanted: Option<Value>) -> Value {
    let mut gone = own_conditions(service);
    gone.retain(|type_| wanted.as_ref().is_none_or(|wanted| wanted["type"] != *type_));
    let deletions = gone
        .into_iter()
        .map(|type_| json!({"type": type_, "$patch": "delete"}));
    deletions.chain(wanted).collect()
}

fn gives_up_ports(service: &Service, new: &Grant) -> bool {
    Grant::of(service).is_some_and(|old| !old.ports.is_subset(&new.ports))
}

fn serve_at_nodes(service: &Service, grant: &Grant, now: Timestamp) -> Option<Action> {
    if Grant::of(service).as_ref() == Some(grant) {
        return None;
    }
    let ingress: Value = grant
        .addresses
        .iter()
        .map(|ip| json!({"ip": ip, "ipMode": "Proxy"}))
        .collect();
    let condition = json!({"type": CONDITION, "status": "True", "reason": "PortsGranted",
        "message": grant.to_string(), "lastTransitionTime": Time(now)});
    let conditions = conditions_patch(service, Some(condition));
    let write = patch_status(
        service,
        &json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions}),
    );
    Some(write.on_success(if grant.addresses.is_empty() {
        let why = "No ready node has the ports free and, with externalTrafficPolicy Local, a ready pod";
        Note::warning(service, "UnAvailableLoadBalancer", why)
    } else {
        Note::normal(service, "EnsuredLoadBalancer", "Ensured load balancer")
    }))
}

fn assign(service: &Service, ips: &[IpAddr], now: Timestamp) -> Option<Action> {
    if is_assigned(service) && load_balancer_ips(service).eq(ips.iter().copied()) {
        return None;
    }
    let ingress: Value = ips.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
    let condition = json!({"type": ASSIGNED, "status": "True", "reason": "Assigned", "message": "",
        "lastTransitionTime": Time(now)});
    let write = patch_status(
        service,
        &json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions_patch(service, Some(condition))}),
    );
    Some(write.on_success(Note::normal(
        service,
        "EnsuredLoadBalancer",
        "Ensured load balancer",
    )))
}

/// The API server clears the addresses when the type changes, which leaves our condition.
fn release(service: &Service) -> Option<Action> {
    (!own_conditions(service).is_empty()).then(|| {
        let write = patch_status(service, &json!({"conditions": conditions_patch(service, None)}));
        write.on_success(Note::normal(
            service,
            "DeletedLoadBalancer",
            "Deleted load balancer",
        ))
    })
}

fn revoke(service: &Service, why: &str) -> Action {
    let status = json!({"loadBalancer": {"ingress": null}, "conditions": conditions_patch(service, None)});
    patch_status(service, &status).on_success(Note::warning(
        service,
        "AddressRevoked",
        format!("Took the load balancer address away: {why}"),
    ))
}

fn patch_status(service: &Service, status: &Value) -> Action {
    let patch = json!({"metadata": {"resourceVersion": service.metadata.resource_version}, "status": status});
    Action::patch(Verb::StrategicPatch, service, patch).to_subresource("status")
}
