//! Keeps the cgroups of the QoS classes in step with the pods that they hold.

use crate::resources::activity::ACTIVITY;
use crate::resources::cgroups::Cgroups;
use crate::rules::runtime::memory_qos::Reserved;
use crate::rules::runtime::resources::{self, Qos};
use crate::settings::limits;
use k8s_openapi::api::core::v1::Pod;
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Clone, Copy, Default, PartialEq)]
struct Requests {
    burstable_milli_cpu: i64,
    memory: Reserved,
}

pub(super) struct Classes {
    cgroups: Cgroups,
    requests: watch::Sender<Requests>,
}

impl Classes {
    /// Starts the task that writes the cgroups. It ends with this value.
    pub(super) fn start(cgroups: Cgroups) -> Self {
        let (requests, changes) = watch::channel(Requests::default());
        tokio::spawn(apply(cgroups.clone(), changes));
        Self { cgroups, requests }
    }

    /// Takes the pods that consume node resources.
    pub(super) fn update(&self, pods: &[Arc<Pod>]) {
        let burstable = pods.iter().filter(|pod| resources::qos(pod) == Qos::Burstable);
        let requests = Requests {
            burstable_milli_cpu: burstable
                .map(|pod| resources::pod_request_milli(pod, "cpu"))
                .sum(),
            memory: self.cgroups.memory_qos().reserved(pods.iter().map(Arc::as_ref)),
        };
        self.requests
            .send_if_modified(|old| std::mem::replace(old, requests) != requests);
    }
}

async fn apply(cgroups: Cgroups, mut changes: watch::Receiver<Requests>) {
    let mut has_failed = false;
    loop {
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(limits::GC_PERIOD), if has_failed => {}
        }
        let (cgroups, requests) = (cgroups.clone(), *changes.borrow_and_update());
        ACTIVITY.memory_min.set(requests.memory.guaranteed);
        ACTIVITY.memory_low.set(requests.memory.burstable);
        let write = move || {
            cgroups.weigh(Qos::Burstable, requests.burstable_milli_cpu)?;
            cgroups.reserve(requests.memory)
        };
        let written = tokio::task::spawn_blocking(write).await;
        has_failed = !matches!(written, Ok(Ok(())));
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "failed to update the cgroups of the QoS classes; retrying");
        }
    }
}
