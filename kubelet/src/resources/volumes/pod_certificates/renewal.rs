//! The task of one `podCertificate` projection: requests a certificate, waits for the signer, and renews it.

use super::credential::{self, Answer, Times};
use super::keys::{self, Key};
use super::{Inputs, State};
use crate::resources::activity::{self, ACTIVITY, Counted};
use crate::resources::shares::Owner;
use crate::rules::pod;
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_base::error::chain;
use keelson_client::{EventType, WatchFailures};
use keelson_rules::kinds::{PodCertificateRequest, PodCertificateRequestSpec};
use kube::api::PostParams;
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// The control plane deletes an unanswered request sooner. This covers a watch that never works.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3600);
/// The longest sleep, so that a step of the clock is noticed.
const CLOCK_CHECK: Duration = Duration::from_secs(300);

/// Why an attempt is repeated.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot generate a key: {0}")]
    Key(#[from] keys::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("cannot read the service account: {}", chain(.0))]
    Account(kube::Error),
    #[error("the node is not registered")]
    NoNode,
    #[error("cannot create a PodCertificateRequest: {}", chain(.0))]
    Create(kube::Error),
    #[error("PodCertificateRequest {0} was not answered")]
    Unanswered(String),
}

pub(super) struct Renewal {
    pub inputs: Arc<Inputs>,
    pub pod: Pod,
    pub source: PodCertificateProjection,
    pub state: watch::Sender<State>,
}

impl Renewal {
    /// Runs until it is aborted. A refusal is final, but an earlier certificate stays in place.
    pub(super) async fn run(self) {
        let mut times = self.obtain_first().await;
        loop {
            let renew = async {
                sleep_until(times.renew_at).await;
                match self.obtain().await {
                    Ok(times) => times,
                    Err(_) => std::future::pending().await,
                }
            };
            times = tokio::select! {
                times = renew => times,
                never = self.report_age(times) => match never {},
            };
        }
    }

    /// Never returns after a refusal.
    async fn obtain_first(&self) -> Times {
        let waiting = self.count("not_yet_issued");
        let refusal = match self.obtain().await {
            Ok(times) => return times,
            Err(refusal) => refusal,
        };
        drop(waiting);
        let _refused = self.count(refusal.state());
        std::future::pending().await
    }

    /// Follows a certificate from fresh to expired.
    async fn report_age(&self, times: Times) -> std::convert::Infallible {
        let mut _counted = self.count("fresh");
        sleep_until(times.overdue_at().min(times.not_after)).await;
        self.warn(
            "CertificateOverdueForRefresh",
            "PodCertificate refresh overdue".into(),
        );
        _counted = self.count("overdue_for_refresh");
        sleep_until(times.not_after).await;
        self.warn("CertificateExpired", "PodCertificate expired".into());
        _counted = self.count("expired");
        std::future::pending().await
    }

    /// Tries until the signer has answered, and publishes the result.
    async fn obtain(&self) -> Result<Times, credential::Refusal> {
        let (mut key, mut pause) = (None, RETRY_MIN);
        loop {
            match self.attempt(&mut key).await {
                Ok((_, key, Answer::Issued { chain, times })) => {
                    let files = credential::render_files(&self.source, &key.pem, &chain);
                    self.state.send_replace(State::Issued(files));
                    self.notify();
                    return Ok(times);
                }
                Ok((name, _, Answer::Refused(refusal))) => {
                    let (reason, message) = refusal.event(&format!("{}/{name}", pod::namespace(&self.pod)));
                    self.warn(reason, message);
                    self.explain(State::Refused(refusal.clone()));
                    self.notify();
                    return Err(refusal);
                }
                Err(error) => {
                    if pause == RETRY_MIN {
                        let pod = pod::full_name(&self.pod);
                        tracing::warn!(%pod, %error, "cannot obtain a pod certificate; retrying");
                    }
                    self.explain(State::Waiting(Some(error.to_string())));
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(RETRY_MAX);
                }
            }
        }
    }

    /// Makes one request. `key` is kept for the next attempt, because RSA keys are expensive.
    async fn attempt(&self, key: &mut Option<Key>) -> Result<(String, Key, Answer), Error> {
        let key = match key {
            Some(key) => key.clone(),
            None => key.insert(self.generate_key().await?).clone(),
        };
        let api = Api::namespaced(self.inputs.client.clone(), pod::namespace(&self.pod));
        let request = self.render_request(&key).await?;
        let created = api.create(&PostParams::default(), &request).await;
        let name = created.map_err(Error::Create)?.name_any();
        self.explain(State::Waiting(None));
        match tokio::time::timeout(ANSWER_TIMEOUT, self.wait_for_answer(api, &name)).await {
            Ok(Some(answer)) => Ok((name, key, answer)),
            _ => Err(Error::Unanswered(name)),
        }
    }

    async fn generate_key(&self) -> Result<Key, Error> {
        let permit = self.inputs.key_generations.wait(Owner::of(&self.pod), 1).await;
        let key_type = self.source.key_type.clone();
        let generate = move || {
            let _permit = permit;
            keys::generate(&key_type)
        };
        Ok(tokio::task::spawn_blocking(generate).await??)
    }

    async fn render_request(&self, key: &Key) -> Result<PodCertificateRequest, Error> {
        let (pod, inputs) = (&self.pod, &self.inputs);
        let account = pod::spec(pod)
            .service_account_name
            .as_deref()
            .unwrap_or("default");
        let accounts: Api<ServiceAccount> = Api::namespaced(inputs.client.clone(), pod::namespace(pod));
        let account = accounts.get(account).await;
        let account = account.map_err(Error::Account)?;
        let node = inputs.node.get("", &inputs.node_name).ok_or(Error::NoNode)?;
        let mut request = PodCertificateRequest::default();
        request.metadata.generate_name = Some("req-".into());
        request.metadata.owner_references = Some(vec![OwnerReference {
            api_version: "v1".into(),
            kind: "Pod".into(),
            name: pod::name(pod).into(),
            uid: pod::uid(pod).into(),
            ..OwnerReference::default()
        }]);
        request.spec = PodCertificateRequestSpec {
            signer_name: self.source.signer_name.clone(),
            pod_name: pod::name(pod).into(),
            pod_uid: pod::uid(pod).into(),
            service_account_name: account.name_any(),
            service_account_uid: account.uid().unwrap_or_default(),
            node_name: inputs.node_name.clone(),
            node_uid: node.uid().unwrap_or_default(),
            max_expiration_seconds: self.source.max_expiration_seconds,
            unverified_user_annotations: self.source.user_annotations.clone(),
            stub_pkc_s10_request: ByteString(key.request.clone()),
            ..PodCertificateRequestSpec::default()
        };
        Ok(request)
    }

    /// `None` if the request is deleted.
    async fn wait_for_answer(&self, api: Api<PodCertificateRequest>, name: &str) -> Option<Answer> {
        // The Node authorizer requires the node's name in the selector.
        let fields = format!("spec.nodeName={},metadata.name={name}", self.inputs.node_name);
        let mut events = keelson_client::watch(api, watcher::Config::default().fields(&fields));
        let (mut is_listed, mut failures) = (false, WatchFailures::new("PodCertificateRequest"));
        loop {
            match events.next().await? {
                Ok(Event::Init) => is_listed = false,
                Ok(Event::InitApply(request) | Event::Apply(request)) => {
                    failures.succeeded();
                    is_listed = true;
                    let status = request.status.unwrap_or_default();
                    if let Some(answer) = credential::answer(&status, Timestamp::now()) {
                        return Some(answer);
                    }
                }
                Ok(Event::InitDone) if is_listed => {}
                Ok(Event::InitDone | Event::Delete(_)) => return None,
                Err(error) => failures.failed(&error).await,
            }
        }
    }

    /// Says why there is no credential, unless there is one.
    fn explain(&self, state: State) {
        if !matches!(*self.state.borrow(), State::Issued(_)) {
            self.state.send_replace(state);
        }
    }

    fn notify(&self) {
        (self.inputs.changed)(&HashSet::from([pod::uid(&self.pod).to_owned()]));
    }

    fn warn(&self, reason: &str, message: String) {
        let on = pod::reference(&self.pod, None);
        self.inputs
            .recorder
            .event_on(on, EventType::Warning, reason, message);
    }

    fn count(&self, state: &str) -> Counted {
        let labels = activity::labels(&[("signer_name", &self.source.signer_name), ("state", state)]);
        Counted::new(&ACTIVITY.pod_certificates, labels)
    }
}

async fn sleep_until(at: Timestamp) {
    while let Ok(left) = Duration::try_from(at.duration_since(Timestamp::now()))
        && !left.is_zero()
    {
        tokio::time::sleep(left.min(CLOCK_CHECK)).await;
    }
}
