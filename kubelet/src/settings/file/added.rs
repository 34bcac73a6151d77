//! Implemented fields that `KubeletConfiguration` lacks, because that public type cannot gain members.

use super::{Error, invalid};
use keelson_machinery::yaml;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Added {
    #[serde(rename = "cpuCFSQuotaPeriod")]
    pub cpu_cfs_quota_period: Option<String>,
    pub enable_system_log_query: bool,
    #[serde(rename = "makeIPTablesUtilChains")]
    pub make_iptables_util_chains: Option<bool>,
    pub memory_manager_policy: String,
    pub memory_reservation_policy: String,
    pub memory_throttling_factor: f64,
    pub reserved_memory: Vec<MemoryReservation>,
    pub topology_manager_policy: String,
    pub topology_manager_policy_options: BTreeMap<String, String>,
    pub topology_manager_scope: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct MemoryReservation {
    pub numa_node: u16,
    pub limits: BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>,
}

impl Added {
    pub(crate) fn has_field(name: &str) -> bool {
        json!(Self::default()).get(name).is_some()
    }

    /// Reads these fields of a document. As in Go, null means unset.
    pub(crate) fn of(document: &Value) -> Result<Self, Error> {
        let fields = document.as_object().into_iter().flatten();
        let set = fields.filter(|(name, value)| Self::has_field(name) && !value.is_null());
        let own: Map<_, _> = set.map(|(name, value)| (name.clone(), value.clone())).collect();
        Ok(yaml::from_value(Value::Object(own))?)
    }

    /// The throttling factor, if it is set, and whether requested memory is protected.
    pub(crate) fn memory_qos(&self) -> Result<(Option<f64>, bool), Error> {
        let factor = self.memory_throttling_factor;
        if !(0.0..=1.0).contains(&factor) {
            return Err(invalid("memoryThrottlingFactor", "must be from 0 to 1"));
        }
        let reserves = match self.memory_reservation_policy.as_str() {
            "" | "None" => false,
            "TieredReservation" => true,
            _ => {
                return Err(invalid(
                    "memoryReservationPolicy",
                    "must be None or TieredReservation",
                ));
            }
        };
        Ok(((factor > 0.0).then_some(factor), reserves))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_memory_qos() {
        for (factor, policy, expected) in [
            (json!(null), "", Some((None, false))),
            (json!(0), "None", Some((None, false))),
            (json!(1), "TieredReservation", Some((Some(1.0), true))),
            (json!(1.01), "", None),
            (json!(-0.5), "", None),
            (json!(0.9), "HardReservation", None),
        ] {
            let file = json!({"memoryThrottlingFactor": factor, "memoryReservationPolicy": policy});
            assert_eq!(Added::of(&file).unwrap().memory_qos().ok(), expected, "{file}");
        }
    }
}
