//! Obtains and renews certificates from an ACME directory by HTTP-01. Only the elected controller runs this.
//!
//! `requests` and `schedule` decide what is ordered and when. `order` carries that out.

mod order;

mod account;
mod answers;
mod pending;
mod schedule;

mod advice;

mod requests;
mod transport;

mod error;
mod secret;

mod limits;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::Recorder;
use keelson_client::events::EventType;
use keelson_controller::Plan;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::cache::Cache;
use crate::limits::{EVENT_MESSAGE_BYTES_MAX, EVENT_REPEAT_INTERVAL};
use crate::routing::settings::acme::Issuer;
use crate::watches::{Watches, blocking};
use answers::Answers;
use error::OrderError;
use limits::PLAN_INTERVAL_MIN;
use order::{Issued, Orders};
use requests::Request;
pub use requests::{Entrance, Wish};
use schedule::Schedule;

pub struct Acme {
    orders: Orders,
    recorder: Recorder,
    schedule: Mutex<Schedule>,
    outdated: Notify,
}

impl Acme {
    pub fn new(watches: Arc<Watches>, secrets: Arc<Cache<Secret>>, recorder: Recorder) -> Self {
        Self {
            orders: Orders {
                answers: Answers::new(watches.informers.client()),
                registration: Default::default(),
                watches,
                listeners: Mutex::default(),
                secrets,
            },
            recorder,
            schedule: Mutex::default(),
            outdated: Notify::new(),
        }
    }

    pub fn set_listeners(&self, wishes: Option<Arc<[Wish]>>) {
        *self.orders.listeners.lock() = wishes;
        self.wake();
    }

    /// To be called when the routing table or a Secret in use has changed.
    pub fn wake(&self) {
        self.outdated.notify_one();
    }

    /// Orders certificates until it is dropped, which ends the orders too. `report` gets the lasting problems.
    pub async fn run(self: &Arc<Self>, mut report: impl FnMut(&mut Plan)) {
        self.schedule.lock().begin_term();
        if self.orders.watches.has_challenges() {
            self.orders.answers.withdraw_all().await;
        }
        let (mut running, mut inquiry) = (JoinSet::new(), JoinSet::new());
        loop {
            let settings = self.orders.watches.state.table().settings.clone();
            let (wanted, notes) = self.orders.wanted().await;
            let mut plan = Plan::nothing();
            plan.report.notes = notes;
            let now = Timestamp::now();
            if let Some(issuer) = settings.acme_issuer.as_ref().filter(|_| inquiry.is_empty()) {
                let id = |request: &Request| secret::identifier(request.current.as_ref()?, &issuer.directory);
                let in_use = wanted.iter().filter_map(id).map(|id| id.to_string());
                let due = self.schedule.lock().advised.next_inquiry(in_use, now, &mut plan);
                if !due.is_empty() {
                    inquiry.spawn(self.clone().inquire(due, issuer.clone()));
                }
            }
            let due = self
                .schedule
                .lock()
                .next_orders(wanted, &settings, now, &mut plan);
            if let Some(issuer) = &settings.acme_issuer {
                for request in due {
                    running.spawn(self.clone().order(request, issuer.clone()));
                }
            }
            report(&mut plan);
            // The bound repeats events, and notices a clock that was set.
            let wait = plan.retry_after.unwrap_or(Duration::MAX);
            let next = tokio::time::sleep(wait.min(EVENT_REPEAT_INTERVAL / 2));
            tokio::time::sleep(PLAN_INTERVAL_MIN).await;
            tokio::select! {
                () = next => {}
                () = self.outdated.notified() => {}
                Some(_) = inquiry.join_next() => {}
                Some(ended) = running.join_next() => {
                    if let Some(panic) = ended.err().and_then(|error| error.try_into_panic().ok()) {
                        std::panic::resume_unwind(panic);
                    }
                }
            }
        }
    }

    async fn order(self: Arc<Self>, request: Request, issuer: Issuer) {
        let transport = match transport_to(issuer.clone()).await {
            Ok(transport) => transport,
            Err(error) => return self.conclude(&request, Err(error), None),
        };
        let outcome = self.orders.fulfil(&request, &issuer, &transport).await;
        self.conclude(&request, outcome, transport.requested_wait());
    }

    async fn inquire(self: Arc<Self>, ids: Vec<String>, issuer: Issuer) {
        let transport = match transport_to(issuer.clone()).await {
            Ok(transport) => transport,
            Err(error) => return tracing::warn!(%error, "cannot ask for renewal information"),
        };
        for (id, advice) in advice::inquire(&transport, &issuer.directory, ids).await {
            self.schedule.lock().advised.insert(id, advice);
        }
    }

    fn conclude(
        &self,
        request: &Request,
        outcome: Result<Issued, OrderError>,
        requested_wait: Option<Duration>,
    ) {
        let (secret, now) = (&request.secret, Timestamp::now());
        let (type_, reason, mut message) = match outcome {
            Ok(Issued { renewal, replaced }) => {
                self.schedule.lock().succeed(request, replaced, now);
                tracing::info!(%secret, %renewal, "stored a certificate from the ACME directory");
                let message = format!(
                    "Secret {} has a new certificate, to be renewed at {renewal}",
                    secret.name
                );
                (EventType::Normal, "AcmeIssued", message)
            }
            Err(error @ OrderError::Processing { .. }) => {
                let wait = self.schedule.lock().fail(request, &error, now);
                tracing::info!(%secret, ?wait, "the CA is still processing an ACME order");
                let message = format!(
                    "The CA has not signed the certificate of Secret {} yet, and is asked again in {wait:?}",
                    secret.name
                );
                (EventType::Normal, "AcmePending", message)
            }
            Err(error) => {
                let mut schedule = self.schedule.lock();
                let deferral = requested_wait.map(|wait| schedule.defer(request, &error, wait, now));
                let wait = schedule
                    .fail(request, &error, now)
                    .max(deferral.unwrap_or_default());
                tracing::warn!(%secret, ?wait, %error, "an ACME order failed");
                let message = format!("Secret {} is ordered again in {wait:?}: {error}", secret.name);
                (EventType::Warning, "AcmeFailed", message)
            }
        };
        message.truncate(message.floor_char_boundary(EVENT_MESSAGE_BYTES_MAX));
        self.recorder
            .event_on(request.object.clone(), type_, reason, message);
    }
}

async fn transport_to(issuer: Issuer) -> Result<transport::ToDirectory, OrderError> {
    blocking(move || transport::to_directory(&issuer))
        .await
        .map_err(OrderError::Tls)
}

#[cfg(test)]
mod tests;
