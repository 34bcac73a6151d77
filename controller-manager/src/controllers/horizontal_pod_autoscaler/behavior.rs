//! Limits the rate of scaling by stabilization windows, policies and replica bounds.

use std::time::{Duration, Instant};

use k8s_openapi::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerBehavior, HorizontalPodAutoscalerSpec,
};

/// The longest window and period that the API accepts.
const HISTORY_S: i32 = 3600;
/// The most entries in each list of a history.
const HISTORY_MAX: usize = 512;

/// Past recommendations and scaling events, with their times.
pub struct History {
    /// The scale-down window of an autoscaler that sets none.
    default_window_s: i32,
    /// The latest time of each recommended count.
    recommendations: Vec<(Instant, i32)>,
    /// Pods added, or removed where negative.
    changes: Vec<(Instant, i32)>,
    /// The last sync could not read the load.
    is_interrupted: bool,
    /// When readings resumed after a gap that was longer than the scale-down window.
    resumed_at: Option<Instant>,
}

/// A condition's reason and message.
pub type Explanation = (&'static str, &'static str);

/// The replica count after stabilization and limits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Allowed {
    pub replicas: i32,
    /// Condition AbleToScale.
    pub able: Explanation,
    /// Condition ScalingLimited: whether, and why.
    pub limited: (bool, Explanation),
}

fn policy(type_: &str, value: i32) -> HPAScalingPolicy {
    HPAScalingPolicy {
        type_: type_.to_owned(),
        value,
        period_seconds: 15,
    }
}

/// A direction's rules, completed by upstream's defaults.
fn rules(given: Option<&HPAScalingRules>, default: HPAScalingRules) -> HPAScalingRules {
    let given = given.cloned().unwrap_or_default();
    HPAScalingRules {
        policies: given.policies.filter(|all| !all.is_empty()).or(default.policies),
        select_policy: given.select_policy.or(default.select_policy),
        stabilization_window_seconds: given
            .stabilization_window_seconds
            .or(default.stabilization_window_seconds),
        tolerance: given.tolerance,
    }
}

fn up(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> HPAScalingRules {
    let default = HPAScalingRules {
        policies: Some(vec![policy("Pods", 4), policy("Percent", 100)]),
        stabilization_window_seconds: Some(0),
        ..HPAScalingRules::default()
    };
    rules(behavior.and_then(|behavior| behavior.scale_up.as_ref()), default)
}

fn down(behavior: Option<&HorizontalPodAutoscalerBehavior>, default_window_s: i32) -> HPAScalingRules {
    let default = HPAScalingRules {
        policies: Some(vec![policy("Percent", 100)]),
        stabilization_window_seconds: Some(default_window_s),
        ..HPAScalingRules::default()
    };
    rules(
        behavior.and_then(|behavior| behavior.scale_down.as_ref()),
        default,
    )
}

impl History {
    /// Earlier recommendations are unknown, so the current count stands in for them and delays the first scale-down.
    pub fn new(default_window: Duration, current: i32, now: Instant) -> Self {
        Self {
            default_window_s: i32::try_from(default_window.as_secs()).unwrap_or(i32::MAX),
            recommendations: vec![(now, current)],
            changes: Vec::new(),
            is_interrupted: false,
            resumed_at: None,
        }
    }

    /// Records a sync that could not read the load.
    pub fn interrupt(&mut self) {
        self.is_interrupted = true;
    }

    /// Whether the scale-down window has yet to fill with readings after a gap. One low reading must not remove pods.
    fn is_resuming(&mut self, down: &HPAScalingRules, now: Instant) -> bool {
        let is_recent = |at: Instant| is_within(down.stabilization_window_seconds.unwrap_or(0), at, now);
        if std::mem::take(&mut self.is_interrupted)
            && !self.recommendations.iter().any(|(at, _)| is_recent(*at))
        {
            self.resumed_at = Some(now);
        }
        self.resumed_at.is_some_and(is_recent)
    }

    /// Records a scaling event.
    pub fn changed(&mut self, by: i32, now: Instant) {
        remember(&mut self.changes, by, now, HISTORY_S);
    }

    /// Applies stabilization and limits to `desired`.
    pub fn allow(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        desired: i32,
        now: Instant,
    ) -> Allowed {
        let behavior = spec.behavior.as_ref();
        let (up, down) = (up(behavior), down(behavior, self.default_window_s));
        let (lowest, mut highest) = self.recent_range(&up, &down, desired, now);
        if self.is_resuming(&down, now) {
            highest = highest.max(current);
        }
        // Without a behavior, an earlier recommendation also drives a scale-up that the rate limit cut short.
        let stable = if behavior.is_some() {
            current.clamp(lowest, highest)
        } else {
            highest
        };
        self.recommendations.retain(|(_, replicas)| *replicas != desired);
        remember(
            &mut self.recommendations,
            desired,
            now,
            HISTORY_S.max(self.default_window_s),
        );
        let able = match stable == desired {
            true => ("ReadyForNewScale", "recommended size matches current size"),
            false if behavior.is_some() && desired >= current => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
            false => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
        };
        let (replicas, limited) = match stable.cmp(&current) {
            std::cmp::Ordering::Greater => self.bounded_up(spec, &up, current, stable, now),
            std::cmp::Ordering::Less => self.bounded_down(spec, &down, current, stable, now),
            std::cmp::Ordering::Equal => (stable, None),
        };
        let free = (
            "DesiredWithinRange",
            "the desired count is within the acceptable range",
        );
        Allowed {
            replicas,
            able,
            limited: limited.map_or((false, free), |why| (true, why)),
        }
    }

    /// The lowest recommendation of the scale-up window, and the highest of the scale-down window.
    fn recent_range(
        &self,
        up: &HPAScalingRules,
        down: &HPAScalingRules,
        desired: i32,
        now: Instant,
    ) -> (i32, i32) {
        let recent = |rules: &HPAScalingRules| {
            let window_s = rules.stabilization_window_seconds.unwrap_or(0);
            let all = self.recommendations.iter();
            all.filter(move |(at, _)| is_within(window_s, *at, now))
                .map(|(_, replicas)| *replicas)
        };
        (
            recent(up).fold(desired, i32::min),
            recent(down).fold(desired, i32::max),
        )
    }

    /// The replica count at the start of a policy's period.
    fn before(&self, policy: &HPAScalingPolicy, current: i32, now: Instant) -> i32 {
        let recent = self
            .changes
            .iter()
            .filter(|(at, _)| is_within(policy.period_seconds, *at, now));
        recent.fold(current, |before, (_, by)| before.saturating_sub(*by))
    }

    fn bounded_up(
        &self,
        spec: &HorizontalPodAutoscalerSpec,
        rules: &HPAScalingRules,
        current: i32,
        desired: i32,
        now: Instant,
    ) -> (i32, Option<Explanation>) {
        let limit = |policy: &HPAScalingPolicy| {
            let before = self.before(policy, current, now);
            match policy.type_.as_str() {
                "Pods" => before.saturating_add(policy.value),
                _ => (f64::from(before) * (1.0 + f64::from(policy.value) / 100.0)).ceil() as i32,
            }
        };
        let limits = rules.policies.iter().flatten().map(limit);
        let limit = match rules.select_policy.as_deref() {
            // Without a behavior, each sync may double the count or raise it to four.
            _ if spec.behavior.is_none() => Some(current.saturating_mul(2).max(4)),
            Some("Disabled") => Some(current),
            Some("Min") => limits.min(),
            _ => limits.max(),
        };
        let limit = limit.unwrap_or(current).max(current);
        let (most, why) = match limit < spec.max_replicas {
            true => (
                limit,
                (
                    "ScaleUpLimit",
                    "the desired replica count is increasing faster than the maximum scale rate",
                ),
            ),
            false => (
                spec.max_replicas,
                (
                    "TooManyReplicas",
                    "the desired replica count is more than the maximum replica count",
                ),
            ),
        };
        (desired.min(most), (desired > most).then_some(why))
    }

    fn bounded_down(
        &self,
        spec: &HorizontalPodAutoscalerSpec,
        rules: &HPAScalingRules,
        current: i32,
        desired: i32,
        now: Instant,
    ) -> (i32, Option<Explanation>) {
        let limit = |policy: &HPAScalingPolicy| {
            let before = self.before(policy, current, now);
            match policy.type_.as_str() {
                "Pods" => before.saturating_sub(policy.value),
                _ => (f64::from(before) * (1.0 - f64::from(policy.value) / 100.0)) as i32,
            }
        };
        let limits = rules.policies.iter().flatten().map(limit);
        let limit = match rules.select_policy.as_deref() {
            Some("Disabled") => Some(current),
            Some("Min") => limits.max(),
            _ => limits.min(),
        };
        let limit = limit.unwrap_or(current).min(current);
        let floor = spec.min_replicas.unwrap_or(1);
        let (least, why) = match limit > floor {
            true => (
                limit,
                (
                    "ScaleDownLimit",
                    "the desired replica count is decreasing faster than the maximum scale rate",
                ),
            ),
            false => (
                floor,
                (
                    "TooFewReplicas",
                    "the desired replica count is less than the minimum replica count",
                ),
            ),
        };
        (desired.max(least), (desired < least).then_some(why))
    }
}

fn is_within(window_s: i32, at: Instant, now: Instant) -> bool {
    u64::try_from(window_s).is_ok_and(|window_s| now.duration_since(at).as_secs() < window_s)
}

fn remember(list: &mut Vec<(Instant, i32)>, value: i32, now: Instant, keep_s: i32) {
    list.retain(|(at, _)| is_within(keep_s, *at, now));
    if list.len() >= HISTORY_MAX {
        list.remove(0);
    }
    list.push((now, value));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::instant as at;

    fn history(current: i32) -> History {
        History::new(Duration::from_secs(300), current, at(0))
    }

    fn spec(behavior: serde_json::Value) -> HorizontalPodAutoscalerSpec {
        let target = serde_json::json!({"kind": "Deployment", "name": "web"});
        let spec = serde_json::json!({"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 10,
            "behavior": behavior});
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn growth_is_doubled_or_four_at_once() {
        let spec = spec(serde_json::json!({}));
        let mut history = history(2);
        let mut current = 2;
        let mut steps = Vec::new();
        for round in 0..4 {
            let allowed = history.allow(&spec, current, 50, at(round * 20));
            history.changed(allowed.replicas - current, at(round * 20));
            current = allowed.replicas;
            steps.push((current, allowed.limited.1.0));
        }
        assert_eq!(steps[0], (6, "ScaleUpLimit"));
        assert_eq!(steps[1], (10, "TooManyReplicas"));
        assert_eq!(steps[3].0, 10);
    }

    #[test]
    fn a_decrease_waits_for_the_highest_recent_recommendation() {
        let spec = spec(serde_json::json!({}));
        let mut history = history(8);
        let first = history.allow(&spec, 8, 1, at(0));
        assert_eq!((first.replicas, first.able.0), (8, "ScaleDownStabilized"));
        assert_eq!(history.allow(&spec, 8, 5, at(200)).replicas, 8);
        assert_eq!(history.allow(&spec, 8, 1, at(400)).replicas, 5);
        let last = history.allow(&spec, 5, 1, at(900));
        assert_eq!((last.replicas, last.limited.1.0), (2, "TooFewReplicas"));
    }

    #[test]
    fn time_without_metrics_does_not_count_towards_a_scale_down() {
        let spec = spec(serde_json::json!({}));
        let mut history = history(8);
        history.interrupt();
        assert_eq!(history.allow(&spec, 8, 2, at(1000)).replicas, 8);
        history.interrupt();
        assert_eq!(history.allow(&spec, 8, 2, at(1299)).replicas, 8);
        assert_eq!(history.allow(&spec, 8, 2, at(1300)).replicas, 2);
    }

    #[test]
    fn custom_policies_apply() {
        let one = serde_json::json!({"stabilizationWindowSeconds": 0,
            "policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]});
        let spec = spec(serde_json::json!({"scaleDown": one, "scaleUp": {"selectPolicy": "Disabled"}}));
        let mut history = history(8);
        let down = history.allow(&spec, 8, 2, at(0));
        assert_eq!((down.replicas, down.limited.1.0), (7, "ScaleDownLimit"));
        history.changed(-1, at(0));
        assert_eq!(history.allow(&spec, 7, 2, at(30)).replicas, 7, "one a minute");
        assert_eq!(history.allow(&spec, 7, 2, at(61)).replicas, 6);
        assert_eq!(history.allow(&spec, 6, 9, at(62)).replicas, 6);
    }

    #[test]
    fn history_is_bounded() {
        let mut list = Vec::new();
        (0..1000).for_each(|value| remember(&mut list, value, at(0), HISTORY_S));
        assert_eq!((list.len(), list[0].1), (HISTORY_MAX, 1000 - HISTORY_MAX as i32));
    }

    #[test]
    fn without_a_behavior_each_sync_doubles_towards_the_highest_recent_recommendation() {
        let spec = spec(serde_json::Value::Null);
        let mut history = history(2);
        assert_eq!(history.allow(&spec, 2, 9, at(0)).replicas, 4);
        history.changed(2, at(0));
        let next = history.allow(&spec, 4, 4, at(1));
        assert_eq!((next.replicas, next.able.0), (8, "ScaleDownStabilized"));
    }

    #[test]
    fn default_window_may_exceed_an_hour_and_any_number_of_syncs() {
        let spec = spec(serde_json::Value::Null);
        let mut history = History::new(Duration::from_secs(7200), 8, at(0));
        assert!(
            (0..7200)
                .step_by(5)
                .all(|second| history.allow(&spec, 8, 3, at(second)).replicas == 8)
        );
        assert_eq!(history.allow(&spec, 8, 3, at(7200)).replicas, 3);
    }

    #[test]
    fn half_a_behavior_gets_the_defaults_for_the_rest() {
        for half in ["scaleUp", "scaleDown"] {
            let spec = spec(serde_json::json!({half: {"selectPolicy": "Max"}}));
            assert_eq!(history(2).allow(&spec, 2, 50, at(0)).replicas, 6, "{half}");
            assert_eq!(history(8).allow(&spec, 8, 2, at(1)).replicas, 8, "{half}");
        }
    }
}
