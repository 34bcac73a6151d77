//! Executes the tasks of this node's volumes and reports the outcome in Events.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_base::Shutdown;
use keelson_client::{EventType, Informer, Recorder};
use keelson_controller::runtime::WorkError;
use keelson_controller::{Metrics, Queue};
use kube::{Api, ResourceExt};

use crate::directory;
use crate::volume::{self, Task};

/// Events can be lost, so a task is repeated until the controller has reacted to it.
const REPEAT_PERIOD: Duration = Duration::from_secs(30);

pub struct Agent {
    pub api: Api<PersistentVolume>,
    pub recorder: Recorder,
    pub node: String,
    pub data_dir: PathBuf,
}

impl Agent {
    /// Runs until shutdown.
    pub async fn run(
        self: Arc<Self>,
        volumes: Informer<PersistentVolume>,
        workers: usize,
        metrics: Metrics,
        shutdown: Shutdown,
    ) {
        let queue = Queue::default();
        let (agent, due) = (self.clone(), queue.clone());
        volumes.on(move |event| {
            if agent.task(event.object()).is_some() {
                due.add(event.object().name_any());
            }
        });
        let sync = |name| self.clone().sync(name);
        keelson_controller::drive("local-path-agent", queue, workers, metrics, shutdown, sync).await;
    }

    fn task(&self, volume: &PersistentVolume) -> Option<Task> {
        Task::of(volume).filter(|_| volume::node(volume) == Some(&self.node))
    }

    async fn sync(self: Arc<Self>, name: String) -> Result<Option<Duration>, WorkError> {
        // Not from the cache: the reclaim policy may just have been changed to Retain.
        let volume = self.api.get_opt(&name).await?.unwrap_or_default();
        let (Some(task), Some(path)) = (self.task(&volume), volume::path(&volume)) else {
            return Ok(None);
        };
        let (data_dir, directory) = (self.data_dir.clone(), PathBuf::from(path));
        let capacity = volume::capacity_bytes(&volume);
        let execute = move || directory::execute(task, &data_dir, &name, &directory, capacity);
        let outcome = tokio::task::spawn_blocking(execute).await;
        let place = format!("{path} on node {}", self.node);
        match outcome.unwrap_or_else(|panic| Err(std::io::Error::from(panic).into())) {
            Ok(()) => {
                let message = format!("{place}{}", task.message_suffix());
                self.recorder
                    .event(&volume, EventType::Normal, task.confirmation(), message);
            }
            Err(error) => self.report_failure(&volume, task, &format!("{place}: {error}")),
        }
        Ok(Some(REPEAT_PERIOD))
    }

    fn report_failure(&self, volume: &PersistentVolume, task: Task, detail: &str) {
        let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone());
        let (reason, message, claim) = match task {
            Task::Create => ("ProvisioningFailed", format!("cannot create {detail}"), claim),
            Task::Expand(_) => ("VolumeResizeFailed", format!("cannot expand {detail}"), claim),
            Task::Delete => ("VolumeFailedDelete", format!("cannot delete {detail}"), None),
        };
        tracing::warn!("{message}");
        let object = claim.unwrap_or_else(|| keelson_client::events::reference(volume));
        self.recorder
            .event_on(object, EventType::Warning, reason, message);
    }
}
