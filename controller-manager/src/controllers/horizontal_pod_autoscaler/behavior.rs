//! Limits the rate of scaling by stabilization windows, policies and replica bounds.

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerBehavior, HorizontalPodAutoscalerSpec,
};

/// The longest window and period that the API accepts.
const HISTORY_S: i64 = 3600;
/// Entries kept of each kind; at one every 15 s an hour has 240.
const HISTORY_MAX: usize = 512;
/// Without a window of its own a decrease waits this long (`--horizontal-pod-autoscaler-downscale-stabilization`).
const DOWNSCALE_STABILIZATION_S: i32 = 300;

/// Past recommendations and scaling events, with their times.
#[derive(Default)]
pub struct History {
    recommendations: Vec<(i64, i32)>,
    /// Pods added, or removed where negative.
    changes: Vec<(i64, i32)>,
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

fn down(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> HPAScalingRules {
    let default = HPAScalingRules {
        policies: Some(vec![policy("Percent", 100)]),
        stabilization_window_seconds: Some(DOWNSCALE_STABILIZATION_S),
        ..HPAScalingRules::default()
    };
    rules(
        behavior.and_then(|behavior| behavior.scale_down.as_ref()),
        default,
    )
}

impl History {
    /// Records a scaling event.
    pub fn changed(&mut self, by: i32, now: Timestamp) {
        remember(&mut self.changes, by, now.as_second());
    }

    /// Applies stabilization and limits to `desired`.
    pub fn allow(
        &mut self,
        spec: &HorizontalPodAutoscalerSpec,
        current: i32,
        desired: i32,
        now: Timestamp,
    ) -> Allowed {
        let now_s = now.as_second();
        let (up, down) = (up(spec.behavior.as_ref()), down(spec.behavior.as_ref()));
        if self.recommendations.is_empty() {
            // After a start nothing is known of the time before: no decrease at once.
            remember(&mut self.recommendations, current, now_s);
        }
        let stable = self.stabilized(&up, &down, current, desired, now_s);
        remember(&mut self.recommendations, desired, now_s);
        let able = match stable == desired {
            true => ("ReadyForNewScale", "recommended size matches current size"),
            false if desired >= current => (
                "ScaleUpStabilized",
                "recent recommendations were lower than current one, applying the lowest recent recommendation",
            ),
            false => (
                "ScaleDownStabilized",
                "recent recommendations were higher than current one, applying the highest recent recommendation",
            ),
        };
        let (replicas, limited) = match stable.cmp(&current) {
            std::cmp::Ordering::Greater => self.bounded_up(spec, &up, current, stable, now_s),
            std::cmp::Ordering::Less => self.bounded_down(spec, &down, current, stable, now_s),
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

    /// Scales up to the lowest recommendation of the window, and down to the highest.
    fn stabilized(
        &self,
        up: &HPAScalingRules,
        down: &HPAScalingRules,
        current: i32,
        desired: i32,
        now_s: i64,
    ) -> i32 {
        let recent = |rules: &HPAScalingRules| {
            let since = now_s - i64::from(rules.stabilization_window_seconds.unwrap_or(0));
            let all = self.recommendations.iter();
            all.filter(move |(at, _)| *at > since)
                .map(|(_, replicas)| *replicas)
        };
        let least = recent(up).fold(desired, i32::min);
        let most = recent(down).fold(desired, i32::max);
        current.max(least).min(most)
    }

    /// The replica count at the start of a policy's period.
    fn before(&self, policy: &HPAScalingPolicy, current: i32, now_s: i64) -> i32 {
        let since = now_s - i64::from(policy.period_seconds);
        let recent = self.changes.iter().filter(|(at, _)| *at > since);
        current - recent.map(|(_, by)| by).sum::<i32>()
    }

    fn bounded_up(
        &self,
        spec: &HorizontalPodAutoscalerSpec,
        rules: &HPAScalingRules,
        current: i32,
        desired: i32,
        now_s: i64,
    ) -> (i32, Option<Explanation>) {
        let limit = |policy: &HPAScalingPolicy| {
            let before = self.before(policy, current, now_s);
            match policy.type_.as_str() {
                "Pods" => before.saturating_add(policy.value),
                _ => (f64::from(before) * (1.0 + f64::from(policy.value) / 100.0)).ceil() as i32,
            }
        };
        let limits = rules.policies.iter().flatten().map(limit);
        let limit = match rules.select_policy.as_deref() {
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
        now_s: i64,
    ) -> (i32, Option<Explanation>) {
        let limit = |policy: &HPAScalingPolicy| {
            let before = self.before(policy, current, now_s);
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

fn remember(list: &mut Vec<(i64, i32)>, value: i32, now_s: i64) {
    list.retain(|(at, _)| *at > now_s - HISTORY_S);
    if list.len() >= HISTORY_MAX {
        list.remove(0);
    }
    list.push((now_s, value));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_second(seconds).unwrap()
    }

    fn spec(behavior: serde_json::Value) -> HorizontalPodAutoscalerSpec {
        let target = serde_json::json!({"kind": "Deployment", "name": "web"});
        let spec = serde_json::json!({"scaleTargetRef": target, "minReplicas": 2, "maxReplicas": 10, "behavior": behavior});
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn growth_is_doubled_or_four_at_once() {
        let spec = spec(serde_json::json!({}));
        let mut history = History::default();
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
        let mut history = History::default();
        let first = history.allow(&spec, 8, 1, at(0));
        assert_eq!((first.replicas, first.able.0), (8, "ScaleDownStabilized"));
        assert_eq!(history.allow(&spec, 8, 5, at(200)).replicas, 8);
        assert_eq!(history.allow(&spec, 8, 1, at(400)).replicas, 5);
        let last = history.allow(&spec, 5, 1, at(900));
        assert_eq!((last.replicas, last.limited.1.0), (2, "TooFewReplicas"));
    }

    #[test]
    fn custom_policies_apply() {
        let one = serde_json::json!({"stabilizationWindowSeconds": 0,
            "policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]});
        let spec = spec(serde_json::json!({"scaleDown": one, "scaleUp": {"selectPolicy": "Disabled"}}));
        let mut history = History::default();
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
        (0..1000).for_each(|value| remember(&mut list, value, 0));
        assert_eq!((list.len(), list[0].1), (HISTORY_MAX, 1000 - HISTORY_MAX as i32));
    }
}
