//! What every pod worker shares: the runtime, the API client, the node's settings and stores.

use crate::resources::cgroups::Cgroups;
use crate::resources::cri::Cri;
use crate::resources::devices::claims::Claims;
use crate::resources::devices::plugins::DevicePlugins;
use crate::resources::images::Images;
use crate::resources::metrics::Metrics;
use crate::resources::node_settings::Settings;
use crate::resources::objects::Objects;
use crate::resources::placement::Placements;
use crate::resources::throttle::Throttle;
use crate::resources::volumes::Volumes;
use crate::rules::budget;
use crate::rules::eviction::pressure::Conditions;
use crate::settings::limits;
use crate::settings::numa::Numa;
use crate::worker::probes;
use crate::worker::status_sender::StatusSender;
use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod, Service};
use keelson_client::{EventType, Informer, Recorder};
use std::sync::Arc;
use tokio::sync::watch;

/// Shared by the pod workers and their table. Node loops and the server receive only the parts that they use.
pub struct Host {
    pub config: crate::settings::Config,
    pub settings: Settings,
    pub cri: Cri,
    pub client: kube::Client,
    pub recorder: Recorder,
    pub images: Images,
    pub volumes: Volumes,
    pub devices: Arc<DevicePlugins>,
    pub claims: Claims,
    /// Set for `cpuManagerPolicy: static`.
    pub cpus: Option<Arc<crate::resources::cpus::Cpus>>,
    /// Whether a graceful node shutdown is in progress.
    pub shutting_down: watch::Sender<bool>,
    pub objects: Arc<Objects>,
    pub sender: StatusSender,
    pub cgroups: Cgroups,
    pub metrics: Metrics,
    pub services: Informer<Service>,
    pub node: Informer<Node>,
    /// The pressure conditions, maintained by `eviction`.
    pub pressure: watch::Sender<Conditions>,
    /// Bounds how many pods create sandboxes and containers at once, and holds removals back meanwhile.
    pub turns: Throttle,
}

impl Host {
    /// An event about something on this node.
    pub fn event(&self, on: ObjectReference, type_: EventType, reason: &str, message: impl Into<String>) {
        let message = budget::shorten(message.into(), limits::MESSAGE_BYTES_MAX);
        self.recorder.event_on(on, type_, reason, message);
    }

    /// An event about a pod.
    pub fn pod_event(&self, pod: &Pod, type_: EventType, reason: &str, message: impl Into<String>) {
        self.event(crate::rules::pod::reference(pod, None), type_, reason, message);
    }

    pub(crate) fn placements(&self, numa: Numa) -> Placements {
        Placements::new(
            self.settings.root_dir.clone(),
            numa,
            self.cpus.clone(),
            self.devices.clone(),
        )
    }
}

impl From<&Host> for probes::Inputs {
    fn from(host: &Host) -> Self {
        Self {
            cri: host.cri.clone(),
            metrics: host.metrics.clone(),
            recorder: host.recorder.clone(),
            host_ip: host.settings.host_ips.first().cloned().unwrap_or_default(),
        }
    }
}
