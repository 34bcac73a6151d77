//! Computes replicas from object and external metrics, such as a queue length.

use k8s_openapi::api::autoscaling::v2::{MetricTarget, MetricValueStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use keelson_machinery::quantity::Quantity;

use super::error::MetricError;
use super::usage::{Proposal, Tolerances, is_within};

/// The target's replica counts.
#[derive(Clone, Copy, Debug)]
pub struct Pods {
    /// `spec.replicas`.
    pub desired_by_spec: i32,
    /// `status.replicas`.
    pub counted: i32,
    /// Running and ready pods; `None` if the selector matches no pod.
    pub ready: Option<usize>,
}

/// The replica count at which the value, or its average per pod, meets `target`.
///
/// `kind` is that of the metric, for messages.
pub fn propose(
    kind: &'static str,
    value: i64,
    target: &MetricTarget,
    pods: Pods,
    tolerances: Tolerances,
) -> Result<Proposal, MetricError> {
    let goal = |quantity: &Option<ApiQuantity>| {
        let quantity = Quantity::parse(&quantity.as_ref()?.0).ok()?;
        (quantity.sign() > 0).then(|| quantity.milli_value() as f64)
    };
    let to_status = |milli| Some(ApiQuantity(Quantity::from_milli(milli).to_string()));
    if let Some(goal) = goal(&target.average_value) {
        let (each, counted) = (value as f64 / goal, f64::from(pods.counted));
        let replicas = match is_within(each / counted, tolerances) {
            true => pods.counted,
            false => each.ceil() as i32,
        };
        let part = (value as f64 / counted.max(1.0)).ceil() as i64;
        let current = MetricValueStatus {
            average_value: to_status(part),
            ..MetricValueStatus::default()
        };
        return Ok(Proposal { replicas, current });
    }
    let goal = goal(&target.value).ok_or(MetricError::NoValueTarget(kind))?;
    let ratio = value as f64 / goal;
    let replicas = if pods.desired_by_spec == 0 {
        ratio.ceil() as i32
    } else if is_within(ratio, tolerances) {
        pods.desired_by_spec
    } else {
        let ready = pods.ready.ok_or(MetricError::NoPodsToCount)?;
        (ratio * ready as f64).ceil() as i32
    };
    let current = MetricValueStatus {
        value: to_status(value),
        ..MetricValueStatus::default()
    };
    Ok(Proposal { replicas, current })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn proposed(value: i64, target: Value, desired_by_spec: i32, ready: usize) -> (i32, Value) {
        let pods = Pods {
            desired_by_spec,
            counted: desired_by_spec,
            ready: (desired_by_spec > 0).then_some(ready),
        };
        let target = serde_json::from_value(target).unwrap();
        let proposal = propose("object", value, &target, pods, (0.1, 0.1)).unwrap();
        (proposal.replicas, serde_json::to_value(proposal.current).unwrap())
    }

    #[test]
    fn replicas_follow_object_and_external_metrics() {
        let value = || json!({"type": "Value", "value": "10"});
        let average = || json!({"type": "AverageValue", "averageValue": "10"});
        for (milli, target, desired_by_spec, ready, expected) in [
            (10_500, value(), 3, 3, 3),
            (20_000, value(), 3, 3, 6),
            (20_000, value(), 3, 2, 4),
            (5_000, value(), 3, 3, 2),
            (20_000, value(), 0, 0, 2),
            (31_000, average(), 3, 3, 3),
            (41_000, average(), 3, 1, 5),
            (0, average(), 3, 3, 0),
            (25_000, average(), 0, 0, 3),
        ] {
            let found = proposed(milli, target.clone(), desired_by_spec, ready).0;
            assert_eq!(found, expected, "{milli} {target} {desired_by_spec}");
        }
        assert_eq!(proposed(20_500, value(), 3, 3).1, json!({"value": "20500m"}));
        assert_eq!(
            proposed(31_000, average(), 3, 3).1,
            json!({"averageValue": "10334m"})
        );
        let none = Pods {
            desired_by_spec: 1,
            counted: 1,
            ready: None,
        };
        let target = serde_json::from_value(value()).unwrap();
        assert!(
            propose("object", 50_000, &target, none, (0.1, 0.1))
                .unwrap_err()
                .to_string()
                .contains("no pods returned")
        );
    }
}
