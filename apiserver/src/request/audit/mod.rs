//! Auditing.
//!
//! [`policy`] selects the level, [`event`] formats events, and [`log`] and [`webhook`] deliver them. An audited request
//! carries a [`Record`], which collects details and emits an event at each stage.

pub mod backends;
mod body;
pub mod event;
pub mod log;
pub mod metrics;
pub mod policy;
pub mod webhook;

use std::sync::Arc;

use http::header::USER_AGENT;
use http::{HeaderValue, StatusCode};
use jiff::Timestamp;
use keelson_auth::UserInfo;
use keelson_machinery::{Status, Value};
use keelson_schema::{protobuf, yaml};
use serde_json::json;

use crate::long_work::{aside_for_bytes, aside_if};
use crate::options::{AuditOptions, AuditWebhookMode};
use crate::request;
use crate::request::audit::metrics::Audits;
use crate::request::context::Context;
use crate::wire::{Body, Response};
use backends::Backends;
use body::Copied;
use event::{About, Answer, ObjectRef};
use log::{Log, Rotation};
use policy::{Decision, Level, Policy, Stage};
use webhook::Webhook;

/// Names a request in log and answer.
const AUDIT_ID: &str = "audit-id";
/// What upstream cuts longer ones to.
const AUDIT_ID_LENGTH_MAX: usize = 64;
const DECISION: &str = "authorization.k8s.io/decision";
const REASON: &str = "authorization.k8s.io/reason";
const TRUNCATED: &str = "audit.k8s.io/truncated";
const MIB: u64 = 1 << 20;

/// The policy and where the events go.
#[derive(Debug)]
pub struct Audit {
    policy: Policy,
    backends: Backends,
}

impl Audit {
    /// `None` where nothing is to be logged.
    ///
    /// # Errors
    /// A file that cannot be read or written, by its flag.
    pub fn new(options: &AuditOptions, metrics: &Audits) -> anyhow::Result<Option<Self>> {
        let (log, webhook) = (&options.audit_log_path, &options.audit_webhook_config_file);
        let has_backend = log.is_some() || webhook.is_some();
        if options.audit_policy_file.is_some() != has_backend {
            tracing::warn!(
                "auditing is off: it requires --audit-policy-file, and --audit-log-path or \
                 --audit-webhook-config-file"
            );
        }
        let Some(policy) = &options.audit_policy_file else {
            return Ok(None);
        };
        let refuse = |why: String| anyhow::anyhow!("--audit-policy-file {}: {why}", policy.display());
        let file = std::fs::read(policy).map_err(|error| refuse(error.to_string()))?;
        // As upstream, a policy must be valid even if no events are written.
        let parsed = Policy::parse(&file).map_err(refuse)?;
        if !has_backend {
            return Ok(None);
        }
        let rotation = Rotation {
            bytes_max: match options.audit_log_maxsize {
                0 => 100 * MIB,
                size => size * MIB,
            },
            days_max: options.audit_log_maxage,
            backups_max: options.audit_log_maxbackup,
        };
        let log = log
            .as_ref()
            .map(|path| Log::open(path, rotation, metrics.lost("log")));
        let webhook = webhook.as_ref().map(|config| {
            let refuse = |why| anyhow::anyhow!("--audit-webhook-config-file {}: {why}", config.display());
            Webhook::new(config, options, metrics).map_err(refuse)
        });
        for warning in parsed.warnings() {
            tracing::warn!("--audit-policy-file {}: {warning}", policy.display());
        }
        Ok(Some(Self {
            policy: parsed,
            backends: Backends {
                log: log.transpose()?,
                webhook: webhook.transpose()?,
                is_log_strict: options.audit_log_mode == AuditWebhookMode::BlockingStrict,
                is_webhook_strict: options.audit_webhook_mode == AuditWebhookMode::BlockingStrict,
            },
        }))
    }

    /// Returns once what was logged is written.
    pub async fn flush(&self) {
        self.backends.flush().await;
    }

    /// What is logged of a request whose user is known.
    pub fn record(&self, context: &Context, metrics: &Audits) -> Option<Box<Record>> {
        let request = request::attributes(context);
        let decision = self.policy.decide(&request);
        metrics.decided(decision.level);
        if decision.level == Level::None {
            return None;
        }
        let id = match context.header(AUDIT_ID) {
            "" => uuid::Uuid::new_v4().to_string(),
            given => given.chars().take(AUDIT_ID_LENGTH_MAX).collect(),
        };
        Some(Box::new(Record {
            about: About {
                level: decision.level,
                id,
                // HTTP/2 and absolute targets add a scheme and a host of the client's choice.
                uri: context
                    .parts
                    .uri
                    .path_and_query()
                    .map_or("/", |target| target.as_str())
                    .to_owned(),
                verb: request.verb.to_string(),
                user: context.user.clone(),
                source_ips: source_ips(context),
                user_agent: context.header(USER_AGENT.as_str()).to_owned(),
                object: ObjectRef::of(&request),
                received: context.now,
                impersonated: None,
                impersonation_constraint: None,
                annotations: Default::default(),
                request: None,
            },
            decision,
            answer: Answer::default(),
            logged_bytes: 0,
            backends: self.backends.clone(),
            metrics: metrics.clone(),
            is_received: false,
            is_ended: false,
        }))
    }
}

/// A request extension with the key and value of an annotation for the event of a 401, whose record is made last.
#[derive(Clone)]
pub(crate) struct UnauthenticatedAnnotation(pub &'static str, pub String);

/// A request was answered: gives the events that are left. Of a long-running one the last comes when it has ended.
pub async fn answered(
    audit: Option<&Audit>,
    metrics: &Audits,
    context: &mut Context,
    response: &mut Response,
    refusal: Option<&Status>,
    has_panicked: bool,
) {
    let is_unauthenticated = context.audit.is_none() && response.status() == StatusCode::UNAUTHORIZED;
    if is_unauthenticated && let Some(audit) = audit {
        context.user = Arc::default();
        context.audit = audit.record(context, metrics);
        if let Some(UnauthenticatedAnnotation(key, value)) = context.parts.extensions.remove() {
            context.annotate(key, value);
        }
    }
    let Some(mut record) = context.audit.take() else {
        return;
    };
    if let Ok(id) = HeaderValue::from_str(&record.about.id) {
        response.headers_mut().insert(AUDIT_ID, id);
    }
    if !is_unauthenticated {
        record.received(&context.user).await;
    }
    let copies_list =
        record.decision.level == Level::RequestResponse && matches!(response.body(), Body::Pieces(_));
    aside_if(copies_list, || record.take_answer(response, refusal));
    match &context.running {
        _ if has_panicked => record.stage(Stage::Panic).await,
        // As upstream, this is the only event of an unauthenticated request.
        _ if is_unauthenticated => record.stage(Stage::ResponseStarted).await,
        None => record.stage(Stage::ResponseComplete).await,
        Some(running) => {
            record.stage(Stage::ResponseStarted).await;
            return running.end_with(record);
        }
    }
    record.is_ended = true;
}

/// Gives the last event of a long-running request when that is over, and of any other whose client has hung up: what was
/// done by then may stand.
impl Drop for Record {
    fn drop(&mut self) {
        if !self.is_ended
            && let Some(line) = self.line(Stage::ResponseComplete)
        {
            self.backends.write_aside(line);
        }
    }
}

/// The client and the proxies before it, as upstream lists them.
fn source_ips(context: &Context) -> Vec<String> {
    let forwarded = context.header("x-forwarded-for").split(',');
    let real = [context.header("x-real-ip")];
    let claimed = forwarded.chain(real).map(str::trim);
    let mut ips: Vec<String> = claimed
        .filter(|ip| ip.parse::<std::net::IpAddr>().is_ok())
        .map(str::to_owned)
        .collect();
    ips.push(context.peer.address.ip().to_string());
    ips.dedup();
    ips
}

/// What is known of one request that is logged.
#[derive(Debug)]
pub struct Record {
    about: About,
    decision: Decision,
    answer: Answer,
    /// The size of the bodies that its events contain.
    logged_bytes: usize,
    backends: Backends,
    metrics: Audits,
    /// Whether its first event was made.
    is_received: bool,
    /// Whether its last one was.
    is_ended: bool,
}

impl Record {
    /// Names the request, also to servers it is passed on to.
    pub fn id(&self) -> &str {
        &self.about.id
    }

    pub fn level(&self) -> Level {
        self.decision.level
    }

    /// The first value of a key wins.
    pub fn annotate(&mut self, key: String, value: String) {
        self.about.annotations.entry(key.into()).or_insert(value);
    }

    /// A record that logs nothing, and collects the annotations of one object of a collection.
    pub(crate) fn for_part(&self) -> Box<Self> {
        let about = About {
            level: self.about.level,
            id: self.about.id.clone(),
            uri: String::new(),
            verb: self.about.verb.clone(),
            user: self.about.user.clone(),
            source_ips: Vec::new(),
            user_agent: String::new(),
            object: None,
            received: self.about.received,
            impersonated: None,
            impersonation_constraint: None,
            annotations: Default::default(),
            request: None,
        };
        Box::new(Self {
            about,
            decision: self.decision.clone(),
            answer: Answer::default(),
            logged_bytes: 0,
            backends: self.backends.clone(),
            metrics: self.metrics.clone(),
            is_received: true,
            is_ended: true,
        })
    }

    pub(crate) fn absorb(&mut self, mut part: Self) {
        for (key, value) in std::mem::take(&mut part.about.annotations) {
            self.about.annotations.entry(key).or_insert(value);
        }
    }

    /// Records the constrained verb that permitted an impersonation.
    pub fn impersonated_under(&mut self, constraint: Option<&'static str>) {
        self.about.impersonation_constraint = constraint;
    }

    /// The authorizer's verdict.
    pub fn authorized(&mut self, is_allowed: bool, reason: &str) {
        let decision = if is_allowed { "allow" } else { "forbid" };
        self.about
            .annotations
            .insert(DECISION.into(), decision.to_owned());
        self.about.annotations.insert(REASON.into(), reason.to_owned());
    }

    /// The body, as it was sent. At level Metadata it only completes the object reference.
    pub fn sent(&mut self, body: &[u8]) {
        let is_logged = self.decision.level >= Level::Request;
        if body.is_empty() || !(is_logged || matches!(&*self.about.verb, "create" | "update")) {
            return;
        }
        // Decoding gives each of these objects all its fields. Only an update of a stored object as large can succeed.
        if protobuf::is_framed(body) && keelson_schema::decode::check_object_count(body).is_err() {
            self.about.annotations.insert(TRUNCATED.into(), "true".to_owned());
            return;
        }
        let Some(object) = self.object(body) else { return };
        if let Some(reference) = &mut self.about.object {
            reference.complete(&object);
        }
        self.about.request = is_logged.then_some(object);
        if is_logged {
            self.logged_bytes += body.len();
        }
    }

    /// An object in any encoding.
    fn object(&self, bytes: &[u8]) -> Option<Value> {
        let object = match bytes.first() {
            _ if protobuf::is_framed(bytes) => protobuf::decode(bytes).ok(),
            Some(b'{' | b'[') => serde_json::from_slice(bytes).ok(),
            _ => yaml::to_value(bytes).ok(),
        };
        match self.decision.omits_managed_fields {
            true => object.map(event::without_managed_fields),
            false => object,
        }
    }

    /// Emits `RequestReceived` once. Returns false if a backend in strict mode failed to record it.
    pub async fn received(&mut self, acting: &Arc<UserInfo>) -> bool {
        if std::mem::replace(&mut self.is_received, true) {
            return true;
        }
        let line = self.line(Stage::RequestReceived);
        if !Arc::ptr_eq(&self.about.user, acting) {
            self.about.impersonated = Some(acting.clone());
        }
        match line {
            Some(line) => self.backends.write(line).await,
            None => true,
        }
    }

    /// Takes note of the answer: its status, and what it shows.
    fn take_answer(&mut self, response: &mut Response, refusal: Option<&Status>) {
        let code = response.status().as_u16();
        let mut shown = refusal.map(Status::to_value);
        if shown.is_none() && self.decision.level == Level::RequestResponse {
            match body::copy(response) {
                Copied::Whole(bytes) => {
                    self.logged_bytes += bytes.len();
                    shown = aside_for_bytes(bytes.len(), || self.object(&bytes));
                }
                Copied::TooLarge => _ = self.about.annotations.insert(TRUNCATED.into(), "true".to_owned()),
                Copied::None => {}
            }
        }
        let mut status = json!({"metadata": {}, "code": code});
        if let Some(sent) = shown.as_ref().filter(|shown| shown["kind"] == "Status") {
            for field in ["status", "message", "reason", "details"] {
                if let Some(value) = sent.get(field) {
                    status[field] = value.clone();
                }
            }
        }
        self.answer.status = Some(status);
        if self.decision.level == Level::RequestResponse {
            self.answer.object = shown;
        }
    }

    async fn stage(&self, stage: Stage) {
        if let Some(line) = self.line(stage) {
            self.backends.write(line).await;
        }
    }

    /// The event of a stage; `None`: it is left out.
    fn line(&self, stage: Stage) -> Option<Vec<u8>> {
        if self.decision.omitted.contains(&stage) {
            return None;
        }
        self.metrics.logged();
        let encode = || event::line(&self.about, stage, &self.answer, Timestamp::now());
        Some(aside_for_bytes(self.logged_bytes, encode))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        audit: AuditOptions,
    }

    #[test]
    fn refuses_a_missing_policy_without_a_backend() {
        let flags = Flags::parse_from(["test", "--audit-policy-file=/nonexistent/policy.yaml"]);
        assert!(Audit::new(&flags.audit, &Audits::default()).is_err());
    }
}
