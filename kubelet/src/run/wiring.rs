//! Gives each node loop and server the parts of the node that it uses.

use crate::loops::{
    eviction, garbage, image_gc, log_rotation, node_status, plugins, shutdown, unit_pods, volume_expansion,
};
use crate::server::{self, pod_resources};
use crate::worker::Host;

impl From<&Host> for image_gc::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            node: host.node.clone(),
            cri: host.cri.clone(),
            recorder: host.recorder.clone(),
            node_name: host.settings.node_name.clone(),
            marks: host.settings.image_marks,
            ages: host.config.images.ages,
            access: host.images.access.clone(),
            last_used: host.images.last_used.clone(),
            root: host.settings.root_dir.clone(),
        }
    }
}

impl From<&Host> for eviction::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            node: host.node.clone(),
            cri: host.cri.clone(),
            cgroups: host.cgroups.clone(),
            recorder: host.recorder.clone(),
            settings: host.settings.clone(),
            pressure: host.pressure.clone(),
            images: host.into(),
            isolates_storage: host.config.isolates_storage,
            metrics: host.metrics.clone(),
        }
    }
}

impl From<&Host> for garbage::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            cri: host.cri.clone(),
            cgroups: host.cgroups.clone(),
            volumes: host.volumes.clone(),
            claims: host.claims.clone(),
            cpus: host.cpus.clone(),
            root: host.settings.root_dir.clone(),
            pod_logs_dir: host.settings.pod_logs_dir.clone(),
        }
    }
}

impl From<&Host> for log_rotation::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            cri: host.cri.clone(),
            pod_logs_dir: host.settings.pod_logs_dir.clone(),
            bytes_max: host.settings.log_bytes_max,
            files_max: host.settings.log_files_max,
            changes: host.sender.changes(),
        }
    }
}

impl From<&Host> for node_status::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            client: host.client.clone(),
            cri: host.cri.clone(),
            node: host.node.clone(),
            recorder: host.recorder.clone(),
            devices: host.devices.clone(),
            pressure: host.pressure.clone(),
            shutting_down: host.shutting_down.clone(),
            csi: host.volumes.csi.clone(),
            iscsi: host.volumes.iscsi.clone(),
            external_cloud: host.config.external_cloud,
            listed_at: None,
            address: host
                .config
                .node_ips
                .first()
                .filter(|_| !host.config.external_cloud)
                .and_then(|ip| ip.parse().ok()),
        }
    }
}

impl From<&Host> for shutdown::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            node: host.node.clone(),
            recorder: host.recorder.clone(),
            sender: host.sender.clone(),
            shutting_down: host.shutting_down.clone(),
            node_name: host.settings.node_name.clone(),
            stages: host.config.shutdown_stages.clone(),
            root: host.settings.root_dir.clone(),
        }
    }
}

impl From<&Host> for plugins::Inputs {
    fn from(host: &Host) -> Self {
        let csi_drivers = host.volumes.csi.drivers.clone();
        Self::new(host.claims.clone(), host.devices.clone(), csi_drivers, &host.node)
    }
}

impl From<&Host> for volume_expansion::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            client: host.client.clone(),
            volumes: host.volumes.clone(),
            period: host.config.sync_period,
        }
    }
}

impl From<&Host> for unit_pods::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            client: host.client.clone(),
            node: host.node.clone(),
            services: host.services.clone(),
            node_name: host.settings.node_name.clone(),
            host_ips: host.settings.host_ips.clone(),
        }
    }
}

impl From<&Host> for pod_resources::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            devices: host.devices.clone(),
            claims: host.claims.clone(),
            cpus: host.cpus.clone(),
            metrics: host.metrics.clone(),
        }
    }
}

impl From<&Host> for server::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            config: host.config.clone(),
            settings: host.settings.clone(),
            client: host.client.clone(),
            node: host.node.clone(),
            cri: host.cri.clone(),
            cgroups: host.cgroups.clone(),
            csi_drivers: host.volumes.csi.drivers.clone(),
            metrics: host.metrics.clone(),
            sender: host.sender.clone(),
            stand_ins: tokio::sync::watch::Sender::new(Vec::new()),
        }
    }
}
