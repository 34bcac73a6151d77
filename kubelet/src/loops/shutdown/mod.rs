//! Graceful node shutdown: holds the host's shutdown back while pods stop in order of priority.

mod logind;

use crate::pods::EvictPods;
use crate::resources::activity::ACTIVITY;
use crate::rules::pod;
use crate::settings::shutdown_stages::{self, Stage};
use crate::system::checkpoint;
use crate::worker::Eviction;
use crate::worker::status_sender::StatusSender;
use futures::stream::{FuturesUnordered, StreamExt};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::EventType;
use keelson_client::Informer;
use keelson_client::Recorder;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const RETRY: Duration = Duration::from_secs(10);
/// How long pods that had to be killed, and the final statuses, may take after the last stage.
const FINAL_WAIT: Duration = Duration::from_secs(5);

/// What graceful shutdown uses.
pub(crate) struct Inputs {
    pub recorder: Recorder,
    pub node: Informer<Node>,
    pub sender: StatusSender,
    pub shutting_down: watch::Sender<bool>,
    pub node_name: String,
    pub stages: Vec<Stage>,
    pub root: std::path::PathBuf,
}

const TIMES_FILE: &str = "graceful_node_shutdown_state";

/// The last shutdown, in upstream's format. It is saved because the metrics are read after the next boot.
#[derive(Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Times {
    start_time: Option<Timestamp>,
    end_time: Option<Timestamp>,
}

impl Times {
    fn export(&self) {
        let seconds = |time: Option<Timestamp>| time.map_or(0, |time| time.as_second().max(0)) as f64;
        ACTIVITY.shutdown_start.set(seconds(self.start_time));
        ACTIVITY.shutdown_end.set(seconds(self.end_time));
    }

    fn save(&self, inputs: &Inputs) {
        self.export();
        if let Err(error) = checkpoint::write(&inputs.root.join(TIMES_FILE), self) {
            tracing::warn!(%error, "cannot record the time of the shutdown");
        }
    }
}

/// Handles shutdowns, if grace periods are configured.
pub(crate) async fn run(inputs: Inputs, pods: Arc<dyn EvictPods>) {
    if inputs.stages.is_empty() {
        return;
    }
    // A damaged file loses only two metrics.
    checkpoint::read::<Times>(&inputs.root.join(TIMES_FILE))
        .unwrap_or_default()
        .export();
    loop {
        if let Err(error) = handle_next(&inputs, &*pods).await {
            tracing::warn!(%error, "graceful node shutdown is inactive: it needs systemd-logind; retrying");
            sleep(RETRY).await;
        }
    }
}

/// Returns after a shutdown that was cancelled.
async fn handle_next(inputs: &Inputs, pods: &dyn EvictPods) -> Result<(), logind::Error> {
    let mut monitor = logind::Monitor::start()?;
    let wanted = shutdown_stages::total(&inputs.stages);
    match logind::allow_delay(wanted).await {
        Ok(allowed) if allowed >= wanted => {}
        allowed => tracing::warn!(
            ?wanted,
            ?allowed,
            "cannot raise logind's InhibitDelayMaxSec; pods may get less time"
        ),
    }
    let mut inhibitor = None;
    if !logind::is_shutting_down().await? {
        inputs.shutting_down.send_replace(false);
        tokio::select! {
            begun = monitor.wait_for(true) => begun?,
            error = inhibitor.insert(logind::Inhibitor::start()?).lost() => return Err(error),
        }
    }
    tracing::info!("the node is shutting down; stopping pods");
    inputs.shutting_down.send_replace(true);
    let node = super::this_node(&inputs.node, &inputs.node_name);
    inputs.recorder.event_on(
        node,
        EventType::Normal,
        "Shutdown",
        "Shutdown manager detected shutdown event",
    );
    let start_time = Some(Timestamp::now());
    Times {
        start_time,
        end_time: None,
    }
    .save(inputs);
    stop_pods(inputs, pods).await;
    Times {
        start_time,
        end_time: Some(Timestamp::now()),
    }
    .save(inputs);
    drop(inhibitor);
    monitor.wait_for(false).await
}

async fn stop_pods(inputs: &Inputs, pods: &dyn EvictPods) {
    let (stages, mut late) = (&inputs.stages, Vec::new());
    for (index, stage) in stages.iter().enumerate() {
        let mut stopping = FuturesUnordered::new();
        for pod in pods.list() {
            if shutdown_stages::index(stages, pod::spec(&pod).priority.unwrap_or(0)) == index {
                let (held, released) = oneshot::channel();
                let eviction = Eviction {
                    reason: "Terminated",
                    message: "Pod was terminated in response to imminent node shutdown.".into(),
                    grace_s: pod::grace_period_s(&pod).min(stage.grace_s.into()),
                    disrupted: true,
                    held,
                };
                pods.evict(pod::uid(&pod), eviction);
                stopping.push(released);
            }
        }
        let _ = timeout(
            Duration::from_secs(stage.grace_s.into()),
            stopping.by_ref().count(),
        )
        .await;
        late.extend(stopping);
    }
    let reported = async {
        futures::future::join_all(late).await;
        inputs.sender.flushed().await;
    };
    if timeout(FINAL_WAIT, reported).await.is_err() {
        tracing::warn!("not all pods were stopped and reported before the shutdown");
    }
}
