//! Gives each LoadBalancer Service of our class a load balancer, and writes its addresses to the status.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{EventType, Informer, Key};
use keelson_controller::{Action, Note, Plan, Queue, Verb};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Context, Synced, failed};
use crate::objects::{ASSIGNED, is_assigned, load_balancer_ips, load_balancer_status};
use crate::provider::Provider;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Events expire after an hour, so a lasting failure is reported again.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(1800);

struct Controller<P> {
    context: Arc<Context<P>>,
    services: Informer<Service>,
    queue: Queue<Key>,
    failures: Mutex<BTreeMap<Key, Failure>>,
}

struct Failure {
    uid: Option<String>,
    message: String,
    reported: Instant,
}

pub async fn run<P: Provider>(context: Arc<Context<P>>) {
    let queue = context.queue_with_slow_pass(|service| {
        wants_load_balancer(service, P::LOAD_BALANCER_CLASS) || is_assigned(service)
    });
    let controller = Arc::new(Controller {
        context: context.clone(),
        services: context.informers.get(),
        queue: queue.clone(),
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
    tokio::select! {
        () = context.work("service", queue.clone(), Key::of::<Service>, |key| controller.clone().sync(key)) => {}
        () = follow_configuration => {}
    }
}

impl<P: Provider> Controller<P> {
    async fn sync(self: Arc<Self>, key: Key) -> Synced {
        let provider = &self.context.provider;
        let write = match self.services.get_key(&key).as_deref() {
            Some(service) if wants_load_balancer(service, P::LOAD_BALANCER_CLASS) => {
                // Another implementation's status is adopted if it needs no change, and never overwritten.
                let foreign = !is_assigned(service) && !load_balancer_status(service).is_empty();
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
                    Err(failure) => return self.fail(service, failure.error),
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
        // This change may have freed an address that they wait for.
        self.failures
            .lock()
            .keys()
            .for_each(|waiting| self.queue.add(waiting.clone()));
        Ok(None)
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

fn assign(service: &Service, ips: &[IpAddr], now: Timestamp) -> Option<Action> {
    if is_assigned(service) && load_balancer_ips(service).eq(ips.iter().copied()) {
        return None;
    }
    let ingress: Value = ips.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
    let condition = json!({"type": ASSIGNED, "status": "True", "reason": "Assigned", "message": "",
        "lastTransitionTime": Time(now)});
    let write = patch_status(
        service,
        &json!({"loadBalancer": {"ingress": ingress}, "conditions": [condition]}),
    );
    Some(write.on_success(Note::normal(
        service,
        "EnsuredLoadBalancer",
        "Ensured load balancer",
    )))
}

/// The API server clears the addresses when the type changes, which leaves our condition.
fn release(service: &Service) -> Option<Action> {
    is_assigned(service).then(|| {
        let write = patch_status(
            service,
            &json!({"conditions": [{"type": ASSIGNED, "$patch": "delete"}]}),
        );
        write.on_success(Note::normal(
            service,
            "DeletedLoadBalancer",
            "Deleted load balancer",
        ))
    })
}

fn revoke(service: &Service, why: &str) -> Action {
    let status =
        json!({"loadBalancer": {"ingress": null}, "conditions": [{"type": ASSIGNED, "$patch": "delete"}]});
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
