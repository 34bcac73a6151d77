//! Builds an autoscaler's status and conditions.

use std::cmp::Ordering;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerBehavior, HorizontalPodAutoscalerCondition,
    HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_machinery::quantity::Quantity;

use super::behavior::Allowed;
use super::error::{MetricError, RequestError};
use super::reading::Reading;
use super::selectors::SelectorError;
use super::usage::Tolerances;

const SCALED_TO_ZERO: &str = "ScaledToZero";

/// The tolerances for scaling down and up.
pub fn tolerances(behavior: Option<&HorizontalPodAutoscalerBehavior>, default: f64) -> Tolerances {
    let of = |rules: Option<&k8s_openapi::api::autoscaling::v2::HPAScalingRules>| {
        let given = rules.and_then(|rules| rules.tolerance.as_ref());
        let given = given.and_then(|given| Quantity::parse(&given.0).ok());
        given.map_or(default, |given| given.as_f64())
    };
    let (down, up) = behavior.map_or((None, None), |b| (b.scale_down.as_ref(), b.scale_up.as_ref()));
    (of(down), of(up))
}

/// A replica count that is decided without metrics.
#[derive(Debug, PartialEq)]
pub enum WithoutMetrics {
    /// Somebody else scaled the target to zero, which disables autoscaling.
    Off,
    /// The nearest bound, and the reason for the event.
    Bound(i32, &'static str),
}

/// Whether it was the autoscaler that scaled the target to zero.
pub fn is_scaled_to_zero(scaler: &HorizontalPodAutoscaler) -> bool {
    let mut all = scaler
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    all.any(|condition| condition.type_ == SCALED_TO_ZERO && condition.status == "True")
}

/// Checks the target's replicas against the bounds.
pub fn check_bounds(scaler: &HorizontalPodAutoscaler, current: i32) -> Option<WithoutMetrics> {
    let spec = &scaler.spec;
    let least = spec.min_replicas.unwrap_or(1);
    if current == 0 && !is_scaled_to_zero(scaler) {
        Some(WithoutMetrics::Off)
    } else if current > spec.max_replicas {
        Some(WithoutMetrics::Bound(
            spec.max_replicas,
            "Current number of replicas above Spec.MaxReplicas",
        ))
    } else if current < least {
        Some(WithoutMetrics::Bound(
            least,
            "Current number of replicas below Spec.MinReplicas",
        ))
    } else {
        None
    }
}

/// The highest proposal and its metric's name. The first wins a tie.
fn best(readings: &[Reading]) -> Option<(i32, &str)> {
    let valid = readings
        .iter()
        .filter_map(|reading| Some((*reading.result.as_ref().ok()?, reading.name.as_str())));
    valid.reduce(|best, next| {
        if best.0 == 0 || next.0 > best.0 {
            next
        } else {
            best
        }
    })
}

/// The highest proposal and its reason. While a metric fails, the target is not scaled down.
pub fn highest(readings: &[Reading], current: i32) -> Result<(i32, String), MetricError> {
    let mut failed = readings
        .iter()
        .filter_map(|reading| reading.result.as_ref().err());
    let first = failed.next();
    match (best(readings), first) {
        (Some((replicas, name)), None) => Ok((replicas, reason(replicas, name, current))),
        (Some((replicas, name)), Some(_)) if replicas >= current => {
            Ok((replicas, reason(replicas, name, current)))
        }
        (_, Some(failure)) => Err(MetricError::Invalid {
            failed: 1 + failed.count(),
            all: readings.len(),
            first: failure.prefixed_message.clone(),
        }),
        (None, None) => Err(MetricError::NoMetrics),
    }
}

fn reason(replicas: i32, name: &str, current: i32) -> String {
    match replicas.cmp(&current) {
        Ordering::Greater => format!("{name} above target"),
        Ordering::Less => "All metrics below target".to_owned(),
        Ordering::Equal => String::new(),
    }
}

/// The result of one sync.
pub struct Outcome {
    no_scale: Option<RequestError>,
    /// The target's `spec.replicas` before this sync.
    replicas: i32,
    pub is_off: bool,
    /// The target has replicas and should have none.
    pub wants_zero: bool,
    pub bad_selector: Option<SelectorError>,
    pub readings: Vec<Reading>,
    pub allowed: Option<Allowed>,
    /// The scale that was set, or why it could not be.
    pub set: Option<Result<i32, RequestError>>,
}

impl Outcome {
    /// For a target whose scale was read.
    pub fn new(replicas: i32) -> Self {
        Self {
            no_scale: None,
            replicas,
            is_off: false,
            wants_zero: false,
            bad_selector: None,
            readings: Vec::new(),
            allowed: None,
            set: None,
        }
    }

    /// For a target whose scale could not be read.
    pub fn no_scale(error: RequestError) -> Self {
        Self {
            no_scale: Some(error),
            ..Self::new(0)
        }
    }

    /// Whether a failure kept this sync from learning the load.
    pub fn lacks_reading(&self) -> bool {
        self.no_scale.is_some()
            || self.bad_selector.is_some()
            || (self.allowed.is_none() && !self.readings.is_empty())
    }

    /// The types of the conditions that this sync sets.
    pub fn condition_types(&self, scaler: &HorizontalPodAutoscaler) -> Vec<&'static str> {
        self.conditions(scaler)
            .into_iter()
            .map(|(type_, ..)| type_)
            .collect()
    }

    /// The type, status, reason and message of each condition that this sync sets.
    fn conditions(
        &self,
        scaler: &HorizontalPodAutoscaler,
    ) -> Vec<(&'static str, bool, &'static str, String)> {
        if let Some(error) = &self.no_scale {
            let text = format!("the HPA controller was unable to get the target's current scale: {error}");
            return vec![("AbleToScale", false, "FailedGetScale", text)];
        }
        let mut all = Vec::new();
        let able = match (&self.set, self.allowed) {
            (Some(Ok(replicas)), _) => (
                true,
                "SucceededRescale",
                format!("the HPA controller was able to update the target scale to {replicas}"),
            ),
            (Some(Err(error)), _) => (
                false,
                "FailedUpdateScale",
                format!("the HPA controller was unable to update the target scale: {error}"),
            ),
            (None, Some(allowed)) => (true, allowed.able.0, allowed.able.1.to_owned()),
            (None, None) => (
                true,
                "SucceededGetScale",
                "the HPA controller was able to get the target's current scale".to_owned(),
            ),
        };
        all.push(("AbleToScale", able.0, able.1, able.2));
        if self.is_off {
            let text = "scaling is disabled since the replica count of the target is zero";
            all.push(("ScalingActive", false, "ScalingDisabled", text.to_owned()));
        }
        if let Some((reason, text)) = self.bad_selector.as_ref().map(SelectorError::condition) {
            all.push(("ScalingActive", false, reason, text));
        }
        let failed = self
            .readings
            .iter()
            .find_map(|reading| reading.result.as_ref().err());
        match (self.allowed, failed, best(&self.readings)) {
            (Some(_), _, Some((_, name))) => {
                let text = format!("the HPA was able to successfully calculate a replica count from {name}");
                all.push(("ScalingActive", true, "ValidMetricFound", text));
            }
            (None, Some(failure), _) => {
                let text = format!(
                    "the HPA was unable to compute the replica count: {}",
                    failure.message
                );
                all.push(("ScalingActive", false, failure.reason, text));
            }
            _ => {}
        }
        if let Some(allowed) = self.allowed {
            let (is_limited, (reason, text)) = allowed.limited;
            all.push(("ScalingLimited", is_limited, reason, text.to_owned()));
        }
        if self.wants_zero {
            let text = "the HPA controller scaled the workload to zero";
            all.push((SCALED_TO_ZERO, true, SCALED_TO_ZERO, text.to_owned()));
        } else if matches!(self.set, Some(Ok(_))) || (self.replicas > 0 && is_scaled_to_zero(scaler)) {
            let text = "the HPA controller did not scale the workload to zero";
            all.push((SCALED_TO_ZERO, false, "NotScaledToZero", text.to_owned()));
        }
        all
    }
}

/// The next status.
pub fn next(
    scaler: &HorizontalPodAutoscaler,
    outcome: Outcome,
    now: Timestamp,
) -> HorizontalPodAutoscalerStatus {
    let before = scaler.status.clone().unwrap_or_default();
    let mut conditions = before.conditions.unwrap_or_default();
    for (type_, status, reason, message) in outcome.conditions(scaler) {
        set_condition(&mut conditions, type_, status, reason, message, now);
    }
    if outcome.no_scale.is_some() {
        return HorizontalPodAutoscalerStatus {
            conditions: Some(conditions),
            observed_generation: scaler.metadata.generation,
            ..before
        };
    }
    let replicas = outcome.replicas;
    let set = outcome.set.as_ref().and_then(|set| set.as_ref().ok()).copied();
    let has_failed = matches!(outcome.set, Some(Err(_))) || outcome.lacks_reading();
    // A failed metric has an empty entry, because clients pair the entries with `spec.metrics` by position.
    let readings: Vec<MetricStatus> = outcome
        .readings
        .into_iter()
        .map(|one| one.status.unwrap_or_default())
        .collect();
    HorizontalPodAutoscalerStatus {
        conditions: Some(conditions),
        current_metrics: (!readings.is_empty()).then_some(readings),
        current_replicas: (replicas != 0).then_some(replicas),
        desired_replicas: set.unwrap_or(if has_failed {
            before.desired_replicas
        } else {
            replicas
        }),
        last_scale_time: set.map(|_| Time(now)).or(before.last_scale_time),
        observed_generation: scaler.metadata.generation,
    }
}

fn set_condition(
    all: &mut Vec<HorizontalPodAutoscalerCondition>,
    type_: &str,
    status: bool,
    reason: &str,
    message: String,
    now: Timestamp,
) {
    let status = crate::conditions::status(status);
    let known = all.iter().position(|condition| condition.type_ == type_);
    let since = known.filter(|at| all[*at].status == status);
    #[allow(clippy::needless_update, reason = "only 1.37's type has more fields")]
    let condition = HorizontalPodAutoscalerCondition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: since.map_or(Some(Time(now)), |at| all[at].last_transition_time.clone()),
        ..HorizontalPodAutoscalerCondition::default()
    };
    match known {
        Some(at) => all[at] = condition,
        None => all.push(condition),
    }
}
