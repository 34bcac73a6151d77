//! The settings of a `KeelsonConfiguration` that exist only in files, and are stored as other settings.
//!
//! `docs/internals/add-a-setting.md` says when to add one, and how.

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::model::cluster::Cluster;
use crate::model::metrics_ports;

/// A `KeelsonConfiguration` as an operator writes it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct KeelsonFile {
    open_metrics_ports: Option<bool>,
    /// All other fields. They are parsed as the stored type, which refuses unknown ones.
    #[serde(flatten)]
    pub(crate) stored: Map<String, Value>,
}

impl KeelsonFile {
    /// Writes the shorthands into the cluster's settings. `defaults` is the machine's file of defaults.
    pub(crate) fn expand(&self, defaults: &Self, cluster: &mut Cluster) {
        metrics_ports::expand(self.open_metrics_ports, defaults.open_metrics_ports, cluster);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::{Configuration, parse};

    fn file(fields: &str) -> anyhow::Result<Configuration> {
        parse(&format!(
            "{{apiVersion: kubeadm.keelson.io/v1alpha1, kind: KeelsonConfiguration, {fields}}}"
        ))
    }

    #[test]
    fn stored_fields_beside_a_shorthand_are_merged_and_the_shorthand_is_not_stored() {
        let mut old = Cluster::default();
        old.keelson.backup.directory = Some("/backups".into());
        let new = file("openMetricsPorts: true, backup: {directory: null, disabled: true}").unwrap();
        let new = old.with(&new).unwrap();
        assert!(new.keelson.backup.disabled && new.keelson.backup.directory.is_none());
        let stored = new.config_map("api.example:443").to_string();
        assert!(stored.contains("metrics-bind-address") && !stored.contains("openMetricsPorts"));
    }

    #[test]
    fn errors_name_the_field() {
        for (fields, expected) in [
            ("openMetricsPorts: everything", "openMetricsPorts: invalid type"),
            ("openMetricPorts: true", "unknown field `openMetricPorts`"),
            (
                "openMetricsPorts: true, backup: {keep: 0}",
                "backup.keep: must be",
            ),
        ] {
            let error = format!("{:#}", file(fields).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
