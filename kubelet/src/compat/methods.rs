//! Methods whose names or signatures changed.

use crate::server::stats::{PodStats, summary::Summary, volumes::VolumeStats};
use crate::worker::{Host, Mailbox, probes::Probes};
use std::sync::Arc;

impl Probes {
    pub fn new(host: Arc<Host>, mailbox: Arc<Mailbox>) -> Self {
        Self::with(host.as_ref().into(), mailbox)
    }
}

impl Summary {
    pub fn render(
        &mut self,
        host: &Host,
        pods: &[PodStats],
        volumes: &[VolumeStats],
        runtime_pid: Option<u32>,
    ) -> serde_json::Value {
        self.document(&host.settings, &host.cgroups, pods, volumes, runtime_pid)
    }
}
