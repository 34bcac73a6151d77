//! Implemented fields that `KubeletConfiguration` lacks, because that public type cannot gain members.

use super::Error;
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
}
