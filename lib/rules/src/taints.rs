//! Taints and tolerations, of nodes and of devices.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;

use crate::json::str_of;

pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
pub const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
pub const MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";
pub const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";
pub const PID_PRESSURE: &str = "node.kubernetes.io/pid-pressure";
pub const NETWORK_UNAVAILABLE: &str = "node.kubernetes.io/network-unavailable";
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
pub const NO_SCHEDULE: &str = "NoSchedule";
pub const NO_EXECUTE: &str = "NoExecute";

/// A taint without a value.
pub fn taint(key: &str, effect: &str, added: Option<Timestamp>) -> Taint {
    Taint {
        key: key.to_owned(),
        effect: effect.to_owned(),
        value: None,
        time_added: added.map(Time),
    }
}

/// A node's taints.
pub fn of_node(node: &Node) -> &[Taint] {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref());
    taints.unwrap_or_default()
}

/// A borrowed taint. Absent fields are empty.
#[derive(Clone, Copy, Debug)]
pub struct TaintRef<'a> {
    pub key: &'a str,
    pub value: &'a str,
    pub effect: &'a str,
}

/// A borrowed toleration. Absent fields are empty.
#[derive(Clone, Copy, Debug)]
pub struct TolerationRef<'a> {
    pub key: &'a str,
    pub operator: &'a str,
    pub value: &'a str,
    pub effect: &'a str,
}

impl TolerationRef<'_> {
    /// Whether it tolerates the taint. An empty key or effect matches any.
    #[inline]
    pub fn tolerates(self, taint: TaintRef<'_>) -> bool {
        let covers = |own: &str, other: &str| own.is_empty() || own == other;
        if !covers(self.key, taint.key) || !covers(self.effect, taint.effect) {
            return false;
        }
        let numbers = || {
            taint
                .value
                .parse::<i64>()
                .ok()
                .zip(self.value.parse::<i64>().ok())
        };
        match self.operator {
            "Exists" => true,
            "" | "Equal" => self.value == taint.value,
            "Gt" => numbers().is_some_and(|(taint, own)| taint > own),
            "Lt" => numbers().is_some_and(|(taint, own)| taint < own),
            _ => false,
        }
    }
}

impl<'a> From<&'a Taint> for TaintRef<'a> {
    fn from(taint: &'a Taint) -> Self {
        Self {
            key: &taint.key,
            value: taint.value.as_deref().unwrap_or_default(),
            effect: &taint.effect,
        }
    }
}

impl<'a> From<&'a Toleration> for TolerationRef<'a> {
    fn from(toleration: &'a Toleration) -> Self {
        Self {
            key: toleration.key.as_deref().unwrap_or_default(),
            operator: toleration.operator.as_deref().unwrap_or_default(),
            value: toleration.value.as_deref().unwrap_or_default(),
            effect: toleration.effect.as_deref().unwrap_or_default(),
        }
    }
}

impl<'a> From<&'a Value> for TolerationRef<'a> {
    fn from(toleration: &'a Value) -> Self {
        Self {
            key: str_of(&toleration["key"]),
            operator: str_of(&toleration["operator"]),
            value: str_of(&toleration["value"]),
            effect: str_of(&toleration["effect"]),
        }
    }
}

/// Whether a toleration covers a taint.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    TolerationRef::from(toleration).tolerates(taint.into())
}

/// Whether any of the tolerations covers a taint.
pub fn tolerated(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations.iter().any(|toleration| tolerates(toleration, taint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage() {
        let toleration = |key: &str, operator: &str, value: &str, effect: &str| Toleration {
            key: Some(key.into()),
            operator: Some(operator.into()),
            value: Some(value.into()),
            effect: Some(effect.into()),
            toleration_seconds: None,
        };
        let mut valued = taint("k", NO_EXECUTE, None);
        valued.value = Some("5".into());
        let table = [
            (toleration("k", "Equal", "5", NO_EXECUTE), true),
            (toleration("k", "Equal", "6", NO_EXECUTE), false),
            (toleration("k", "", "5", ""), true),
            (toleration("k", "Exists", "", NO_SCHEDULE), false),
            (toleration("", "Exists", "", ""), true),
            (toleration("other", "Exists", "", ""), false),
            (toleration("k", "Gt", "4", ""), true),
            (toleration("k", "Lt", "4", ""), false),
        ];
        for (toleration, expected) in table {
            assert_eq!(tolerates(&toleration, &valued), expected, "{toleration:?}");
        }
    }
}
