//! The order and the grace periods in which pods stop at shutdown. Pure.

use crate::settings::file::{self, Error, KubeletConfiguration, invalid};
use serde::Deserialize;
use std::time::Duration;

/// The priority of `system-cluster-critical`.
const CRITICAL: i32 = 2_000_000_000;

/// An entry of `shutdownGracePeriodByPodPriority`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields, default)]
pub struct Stage {
    pub priority: i32,
    #[serde(rename = "shutdownGracePeriodSeconds")]
    pub grace_s: u32,
}

/// The stages by ascending priority; none if graceful shutdown is off.
pub(crate) fn from_file(file: &KubeletConfiguration) -> Result<Vec<Stage>, Error> {
    let seconds = |field, text: &Option<String>| match file::duration(field, text.as_deref())? {
        Some(period) if period.as_secs() == 0 => Err(invalid(field, "must be zero or at least 1s")),
        period => Ok(u32::try_from(period.unwrap_or_default().as_secs()).unwrap_or(u32::MAX)),
    };
    let total = seconds("shutdownGracePeriod", &file.shutdown_grace_period)?;
    let critical = seconds(
        "shutdownGracePeriodCriticalPods",
        &file.shutdown_grace_period_critical_pods,
    )?;
    let regular = total.checked_sub(critical).ok_or_else(|| {
        invalid(
            "shutdownGracePeriodCriticalPods",
            "must not exceed shutdownGracePeriod",
        )
    })?;
    let mut stages = file.shutdown_grace_period_by_pod_priority.clone();
    if total > 0 {
        if !stages.is_empty() {
            return Err(invalid(
                "shutdownGracePeriodByPodPriority",
                "cannot be combined with shutdownGracePeriod",
            ));
        }
        stages = [(0, regular), (CRITICAL, critical)]
            .map(|(priority, grace_s)| Stage { priority, grace_s })
            .into();
    }
    stages.sort_by_key(|stage| stage.priority);
    Ok(stages)
}

/// The index of the highest stage that a priority reaches, or of the first.
pub(crate) fn index(stages: &[Stage], priority: i32) -> usize {
    stages
        .iter()
        .rposition(|stage| stage.priority <= priority)
        .unwrap_or(0)
}

pub(crate) fn total(stages: &[Stage]) -> Duration {
    Duration::from_secs(stages.iter().map(|stage| u64::from(stage.grace_s)).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn stages(total: &str, critical: &str, by_priority: Value) -> Result<Vec<Stage>, Error> {
        let file = json!({"shutdownGracePeriod": total, "shutdownGracePeriodCriticalPods": critical,
            "shutdownGracePeriodByPodPriority": by_priority});
        from_file(&file::decode(file)?)
    }

    #[test]
    fn pods_get_the_grace_period_of_their_priority() {
        let graces = |stages: Vec<Stage>| {
            [-5, 99, 100, CRITICAL].map(|priority| stages[index(&stages, priority)].grace_s)
        };
        assert_eq!(
            graces(stages("30s", "10s", Value::Null).unwrap()),
            [20, 20, 20, 10]
        );
        let unsorted = [(100, 7), (0, 3)]
            .map(|(priority, s)| json!({"priority": priority, "shutdownGracePeriodSeconds": s}));
        assert_eq!(graces(stages("0s", "0s", json!(unsorted)).unwrap()), [3, 3, 7, 7]);
        assert_eq!(stages("0s", "0s", Value::Null).unwrap(), []);
    }

    #[test]
    fn contradictory_periods_are_refused() {
        assert!(stages("10s", "30s", Value::Null).is_err());
        assert!(stages("500ms", "", Value::Null).is_err());
        assert!(stages("10s", "", json!([{"priority": 1}])).is_err());
    }
}
