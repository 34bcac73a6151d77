//! The gauges of `/metrics` that are computed on request: pods by state, claims in use and the process's figures.

use super::exposition::Exposition;
use super::procfs;
use super::volumes::DiskUsage;
use crate::resources::devices::claims::Claims;
use crate::rules::pod;
use crate::rules::runtime::sandbox_config;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

const LIFECYCLES: [&str; 3] = ["sync", "terminating", "terminated"];

/// A pod that has a worker.
pub(crate) struct Managed {
    pub pod: Arc<Pod>,
    pub status: PodStatus,
    pub is_terminating: bool,
    /// Whether its object or manifest still exists.
    pub is_desired: bool,
}

impl Managed {
    fn lifecycle(&self) -> &str {
        match self.status.phase.as_deref() {
            Some(phase) if pod::is_terminal_phase(phase) => "terminated",
            _ if self.is_terminating => "terminating",
            _ => "sync",
        }
    }

    fn running_containers(&self) -> usize {
        let lists = [
            &self.status.init_container_statuses,
            &self.status.container_statuses,
        ];
        let all = lists.into_iter().flatten().flatten();
        all.filter_map(|container| container.state.as_ref()?.running.as_ref())
            .count()
    }

    /// The reason of a condition; empty if it has none.
    fn condition(&self, name: &str) -> Option<&str> {
        let found = self
            .status
            .conditions
            .iter()
            .flatten()
            .find(|one| one.type_ == name)?;
        Some(found.reason.as_deref().unwrap_or_default())
    }
}

/// `runtime_only` counts the pods that have no worker and are being stopped.
pub(crate) fn add_pods(out: &mut Exposition, pods: &[Managed], runtime_only: usize) {
    for lifecycle in LIFECYCLES {
        let labels = [
            ("config", "runtime_only"),
            ("lifecycle", lifecycle),
            ("static", "unknown"),
        ];
        let count = if lifecycle == "terminating" {
            runtime_only
        } else {
            0
        };
        out.add("kubelet_working_pods", &labels, count as f64, None);
    }
    let mut sum = |name: &str, labels: &[(&str, &str)], of: &dyn Fn(&Managed) -> usize| {
        out.add(name, labels, pods.iter().map(of).sum::<usize>() as f64, None);
    };
    sum("kubelet_running_pods", &[], &|one| {
        one.running_containers().min(1)
    });
    sum(
        "kubelet_running_containers",
        &[("container_state", "running")],
        &Managed::running_containers,
    );
    sum("kubelet_mirror_pods", &[], &|one| pod::is_static(&one.pod).into());
    sum("kubelet_managed_ephemeral_containers", &[], &|one| {
        pod::ephemeral_containers(&one.pod).len()
    });
    sum("kubelet_pod_in_progress_resizes", &[], &|one| {
        one.condition("PodResizeInProgress").is_some().into()
    });
    for (reason, label) in [("Deferred", "deferred"), ("Infeasible", "infeasible")] {
        let is_pending = |one: &Managed| usize::from(one.condition("PodResizePending") == Some(reason));
        if pods.iter().any(|one| is_pending(one) > 0) {
            sum("kubelet_pod_pending_resizes", &[("reason", label)], &is_pending);
        }
    }
    for label in ["", "true"] {
        let is_kind = |one: &Managed| pod::is_static(&one.pod) != label.is_empty();
        sum("kubelet_desired_pods", &[("static", label)], &|one| {
            (is_kind(one) && one.is_desired).into()
        });
        sum("kubelet_active_pods", &[("static", label)], &|one| {
            (is_kind(one) && one.is_desired && one.lifecycle() != "terminated").into()
        });
        for (config, is_desired) in [("desired", true), ("orphan", false)] {
            for lifecycle in LIFECYCLES {
                let labels = [("config", config), ("lifecycle", lifecycle), ("static", label)];
                sum("kubelet_working_pods", &labels, &|one| {
                    (is_kind(one) && one.is_desired == is_desired && one.lifecycle() == lifecycle).into()
                });
            }
        }
    }
}

/// The space that each container's logs take. Blocks.
pub(crate) fn add_logs(out: &mut Exposition, pods: &[Managed], pod_logs_dir: &str) {
    for Managed { pod, .. } in pods.iter().filter(|one| one.running_containers() > 0) {
        let directory = sandbox_config::log_directory(pod_logs_dir, pod);
        for container in pod::workload_containers(pod) {
            let labels = [
                ("container", &*container.name),
                ("namespace", pod::namespace(pod)),
                ("pod", pod::name(pod)),
                ("uid", pod::uid(pod)),
            ];
            let bytes = DiskUsage::of_directory(&Path::new(&directory).join(&container.name)).bytes;
            out.add(
                "kubelet_container_log_filesystem_used_bytes",
                &labels,
                bytes as f64,
                None,
            );
        }
    }
}

/// Blocks.
pub(crate) fn add_claims(out: &mut Exposition, root: &Path) {
    let claims = match Claims::in_use(root) {
        Ok(claims) => claims,
        Err(error) => return tracing::debug!(%error, "cannot count the prepared claims"),
    };
    let all = BTreeSet::from_iter(claims.values().flatten()).len();
    let counts = claims.iter().map(|(driver, uids)| (driver.as_str(), uids.len()));
    for (driver, count) in counts.chain([("<any>", all)]) {
        out.add(
            "dra_resource_claims_in_use",
            &[("driver_name", driver)],
            count as f64,
            None,
        );
    }
}

/// Adds to the process's figures that all components export.
pub(crate) fn add_process(out: &mut Exposition) {
    let pid = std::process::id();
    let interfaces = procfs::interfaces(pid);
    for (name, value) in [
        ("process_virtual_memory_bytes", procfs::virtual_memory(pid)),
        (
            "process_virtual_memory_max_bytes",
            procfs::soft_limit(pid, "Max address space"),
        ),
        (
            "process_network_receive_bytes_total",
            Some(interfaces.iter().map(|one| one.received[0]).sum()),
        ),
        (
            "process_network_transmit_bytes_total",
            Some(interfaces.iter().map(|one| one.sent[0]).sum()),
        ),
    ] {
        if let Some(value) = value {
            out.add(name, &[], value as f64, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn counts_pods_by_lifecycle() {
        let managed = |status, is_terminating| Managed {
            pod: Arc::default(),
            status: serde_json::from_value(status).unwrap(),
            is_terminating,
            is_desired: true,
        };
        let running = json!({"phase": "Running", "containerStatuses": [{"state": {"running": {}}}]});
        let pods = [
            managed(running.clone(), false),
            managed(running.clone(), true),
            Managed {
                is_desired: false,
                ..managed(running, true)
            },
            managed(json!({"phase": "Failed"}), true),
        ];
        let mut out = Exposition::default();
        add_pods(&mut out, &pods, 4);
        let text = out.render();
        for line in [
            "kubelet_running_pods 3",
            r#"kubelet_desired_pods{static=""} 3"#,
            r#"kubelet_active_pods{static=""} 2"#,
            r#"kubelet_active_pods{static="true"} 0"#,
            r#"kubelet_working_pods{config="desired",lifecycle="terminating",static=""} 1"#,
            r#"kubelet_working_pods{config="orphan",lifecycle="terminating",static=""} 1"#,
            r#"kubelet_working_pods{config="orphan",lifecycle="sync",static="true"} 0"#,
            r#"kubelet_working_pods{config="runtime_only",lifecycle="terminating",static="unknown"} 4"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line}: {text}");
        }
    }
}
