//! Metrics of admission webhooks and policies.

use std::time::Duration;

use keelson_admission::Operation;
use keelson_admission::dynamic::policy::Check;
use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use super::Step;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    name: String,
    operation: &'static str,
    rejected: &'static str,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    code: u16,
    name: String,
    operation: &'static str,
    rejected: &'static str,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RejectionLabels {
    error_type: &'static str,
    name: String,
    operation: &'static str,
    rejection_code: u16,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailOpenLabels {
    name: String,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CheckLabels {
    enforcement_action: &'static str,
    error_type: &'static str,
    policy: String,
    policy_binding: String,
}

/// How asking one webhook went.
pub struct Asked<'a> {
    pub name: &'a str,
    pub operation: Operation,
    pub step: Step,
    /// The code it refused with; `None` within: it allowed; `None`: no answer.
    pub answer: Option<Option<u16>>,
    /// No answer is as good as an allowing one.
    pub ignored: bool,
    pub took: Duration,
}

/// Webhooks asked, policies that did not hold.
pub struct Hooks {
    durations: Family<DurationLabels, Histogram>,
    requests: Family<RequestLabels, Counter>,
    /// These two are counters whose upstream names do not end as counters' names must; only gauges may be called so.
    rejections: Family<RejectionLabels, Gauge>,
    failed_open: Family<FailOpenLabels, Gauge>,
    checks: Family<CheckLabels, Counter>,
}

/// The code counted where there was no answer, as upstream.
const NO_ANSWER: u16 = 400;

impl Hooks {
    pub fn new(registry: &Registry) -> Self {
        let buckets = || histogram([0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0]);
        let hooks = Self {
            durations: Family::new_with_constructor(buckets),
            requests: Family::default(),
            rejections: Family::default(),
            failed_open: Family::default(),
            checks: Family::default(),
        };
        registry.register(
            "apiserver_admission_webhook_admission_duration_seconds",
            "Admission webhook latency histogram in seconds, identified by name and broken out for each \
             operation and API resource and type (validate or admit)",
            hooks.durations.clone(),
        );
        registry.register(
            "apiserver_admission_webhook_request",
            "Admission webhook request total, identified by name and broken out for each admission type \
             (validating or mutating) and operation",
            hooks.requests.clone(),
        );
        registry.register(
            "apiserver_admission_webhook_rejection_count",
            "Admission webhook rejection count, identified by name and broken out for each admission type \
             (validating or admit) and operation",
            hooks.rejections.clone(),
        );
        registry.register(
            "apiserver_admission_webhook_fail_open_count",
            "Admission webhook fail open count, identified by name and broken out for each admission type \
             (validating or mutating)",
            hooks.failed_open.clone(),
        );
        registry.register(
            "apiserver_validating_admission_policy_check",
            "Validation admission policy check total, labeled by policy and further identified by binding \
             and enforcement action taken",
            hooks.checks.clone(),
        );
        hooks
    }

    /// Removes the series of webhooks that no longer exist.
    pub(crate) fn retain_webhooks(&self, exists: impl Fn(&str) -> bool) {
        self.durations.retain(|of| exists(&of.name));
        self.requests.retain(|of| exists(&of.name));
        self.rejections.retain(|of| exists(&of.name));
        self.failed_open.retain(|of| exists(&of.name));
    }

    /// Removes the series of policy bindings that no longer exist.
    pub(crate) fn retain_bindings(&self, exists: impl Fn(&str) -> bool) {
        self.checks.retain(|of| exists(&of.policy_binding));
    }

    /// A webhook was asked.
    pub fn asked(&self, asked: &Asked<'_>) {
        let (name, operation) = (asked.name.to_owned(), asked.operation.as_str());
        let r#type = match asked.step {
            Step::Admit => "admit",
            Step::Validate => "validating",
        };
        let (code, error_type) = match asked.answer {
            None => (NO_ANSWER, "calling_webhook_error"),
            Some(refusal) => (refusal.unwrap_or(200), "no_error"),
        };
        let is_rejected = match asked.answer {
            None => !asked.ignored,
            Some(refusal) => refusal.is_some(),
        };
        let rejected = if is_rejected { "true" } else { "false" };
        self.durations
            .get_or_create(&DurationLabels {
                name: name.clone(),
                operation,
                rejected,
                r#type,
            })
            .observe(asked.took.as_secs_f64());
        self.requests
            .get_or_create(&RequestLabels {
                code,
                name: name.clone(),
                operation,
                rejected,
                r#type,
            })
            .inc();
        if is_rejected {
            let labels = RejectionLabels {
                error_type,
                name,
                operation,
                rejection_code: code,
                r#type,
            };
            self.rejections.get_or_create(&labels).inc();
        } else if asked.answer.is_none() {
            self.failed_open
                .get_or_create(&FailOpenLabels { name, r#type })
                .inc();
        }
    }

    /// A validation of a policy did not hold.
    pub fn checked(&self, check: Check) {
        let labels = CheckLabels {
            enforcement_action: check.action,
            error_type: if check.failed { "invalid_error" } else { "no_error" },
            policy: check.policy,
            policy_binding: check.binding,
        };
        self.checks.get_or_create(&labels).inc();
    }
}
