//! The result of one metric: its description, its status entry and its failure reason.

use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, ExternalMetricStatus, MetricIdentifier, MetricSpec, MetricStatus,
    MetricTarget, MetricValueStatus, ObjectMetricSource, ObjectMetricStatus, PodsMetricStatus,
    ResourceMetricStatus,
};

use super::error::MetricError;
use super::usage::{Proposal, Subject};
use crate::selector_text::selector_text;

/// Why a metric yields no replica count.
#[derive(Debug)]
pub struct Failure {
    /// The reason of the condition and of the event.
    pub reason: &'static str,
    pub message: String,
    /// The message with the prefix that identifies the metric.
    pub prefixed_message: String,
}

/// One metric's replica proposal or failure.
pub struct Reading {
    /// The metric's description in messages.
    pub name: String,
    pub result: Result<i32, Failure>,
    pub status: Option<MetricStatus>,
}

impl Reading {
    pub fn of(metric: &MetricSpec, result: Result<Proposal, MetricError>) -> Self {
        let status = result.as_ref().ok();
        let (reason, what) = failing(metric);
        let failed = |error: MetricError| Failure {
            reason,
            prefixed_message: format!("{what}{error}"),
            message: error.to_string(),
        };
        Self {
            name: name(metric),
            status: status.map(|proposal| to_status(metric, proposal.current.clone())),
            result: result.map(|proposal| proposal.replicas).map_err(failed),
        }
    }
}

/// The resource a metric measures, and its target; `None` for metrics of other kinds.
pub fn subject(metric: &MetricSpec) -> Option<(Subject<'_>, &MetricTarget)> {
    if let Some(source) = &metric.resource {
        let subject = Subject {
            resource: &source.name,
            container: None,
        };
        return Some((subject, &source.target));
    }
    let source = metric.container_resource.as_ref()?;
    let subject = Subject {
        resource: &source.name,
        container: Some(&source.container),
    };
    Some((subject, &source.target))
}

/// The target of an object metric. Both values may be set, and only for this kind of metric the type selects one.
pub(super) fn object_target(source: &ObjectMetricSource) -> MetricTarget {
    let mut target = source.target.clone();
    target.value.take_if(|_| target.type_ != "Value");
    target.average_value.take_if(|_| target.type_ != "AverageValue");
    target
}

fn name(metric: &MetricSpec) -> String {
    let identified = |metric: &MetricIdentifier| {
        format!(
            "external metric {}({})",
            metric.name,
            selector_text(metric.selector.as_ref())
        )
    };
    if let Some((subject, target)) = subject(metric) {
        let kind = match (target.average_value.is_some(), subject.container) {
            (true, _) => "resource",
            (false, None) => "resource utilization (percentage of request)",
            (false, Some(_)) => "container resource utilization (percentage of request)",
        };
        return format!("{} {kind}", subject.resource);
    }
    match (&metric.pods, &metric.object, &metric.external) {
        (Some(source), ..) => format!("pods metric {}", source.metric.name),
        (_, Some(source), _) if object_target(source).average_value.is_some() => identified(&source.metric),
        (_, Some(source), _) => format!("{} metric {}", source.described_object.kind, source.metric.name),
        (.., Some(source)) => identified(&source.metric),
        _ => String::new(),
    }
}

/// The reason of a failure, and the prefix of its message.
fn failing(metric: &MetricSpec) -> (&'static str, String) {
    let average = |target: &MetricTarget| target.average_value.is_some();
    if let Some(source) = &metric.resource {
        let what = format!("failed to get {} resource metric value: ", source.name);
        ("FailedGetResourceMetric", what)
    } else if let Some(source) = &metric.container_resource {
        let what = format!("failed to get {} container metric value: ", source.container);
        ("FailedGetContainerResourceMetric", what)
    } else if metric.pods.is_some() {
        (
            "FailedGetPodsMetric",
            "failed to get pods metric value: ".to_owned(),
        )
    } else if let Some(source) = &metric.object {
        let mut what = "failed to get object metric value: ".to_owned();
        if average(&object_target(source)) {
            what += &format!("failed to get {} object metric: ", source.metric.name);
        }
        ("FailedGetObjectMetric", what)
    } else if let Some(source) = &metric.external {
        let name = &source.metric.name;
        let which = match average(&source.target) {
            true => format!("{name} external metric"),
            false => format!("external metric {name}"),
        };
        let what = format!("failed to get {name} external metric value: failed to get {which}: ");
        ("FailedGetExternalMetric", what)
    } else {
        ("InvalidMetricSourceType", String::new())
    }
}

fn to_status(spec: &MetricSpec, current: MetricValueStatus) -> MetricStatus {
    let mut status = MetricStatus {
        type_: spec.type_.clone(),
        ..MetricStatus::default()
    };
    if let Some(source) = &spec.resource {
        let name = source.name.clone();
        status.resource = Some(ResourceMetricStatus { name, current });
    } else if let Some(source) = &spec.container_resource {
        let (container, name) = (source.container.clone(), source.name.clone());
        status.container_resource = Some(ContainerResourceMetricStatus {
            container,
            name,
            current,
        });
    } else if let Some(source) = &spec.pods {
        let metric = source.metric.clone();
        status.pods = Some(PodsMetricStatus { current, metric });
    } else if let Some(source) = &spec.object {
        let (described_object, metric) = (source.described_object.clone(), source.metric.clone());
        status.object = Some(ObjectMetricStatus {
            current,
            described_object,
            metric,
        });
    } else if let Some(source) = &spec.external {
        let metric = source.metric.clone();
        status.external = Some(ExternalMetricStatus { current, metric });
    }
    status
}
