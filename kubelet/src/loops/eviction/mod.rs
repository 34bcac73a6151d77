//! Evicts pods under memory, disk or PID pressure, and pods that exceed their storage limits.
//!
//! One pod is evicted at a time. Under disk pressure unused images are removed first.

mod reserve;
pub mod usage;

use crate::loops::image_gc;
use crate::pods::EvictPods;
use crate::resources::cgroups::Cgroups;
use crate::resources::cri::{self, Cri};
use crate::resources::metrics::Metrics;
use crate::resources::node_settings::Settings;
use crate::rules::eviction::pressure::{Conditions, Pressure, Shortage};
use crate::rules::eviction::rank;
use crate::rules::pod;
use crate::settings::limits;
use crate::settings::thresholds::Signal;
use crate::worker::Eviction;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::core::v1::Pod;
use keelson_client::EventType;
use keelson_client::Informer;
use keelson_client::Recorder;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::sync::watch;

/// How long after its grace period a pod is certain to have been killed.
const KILL_DELAY: Duration = Duration::from_secs(5);

/// What the eviction loop uses.
pub(crate) struct Inputs {
    pub cri: Cri,
    pub cgroups: Cgroups,
    pub recorder: Recorder,
    pub node: Informer<Node>,
    pub settings: Settings,
    pub pressure: watch::Sender<Conditions>,
    pub images: image_gc::Inputs,
    pub isolates_storage: bool,
    pub metrics: Metrics,
}

/// Runs the eviction loop.
pub(crate) async fn run(inputs: Inputs, pods: Arc<dyn EvictPods>) {
    for signal in Signal::names().into_iter().chain(rank::LIMIT_SIGNALS) {
        inputs.metrics.evictions(signal, 0);
    }
    let mut evictor = Evictor {
        own_image_fs: usage::has_own_image_fs(&inputs.settings),
        inputs,
        pods,
        pressure: Pressure::default(),
        limits_seen: Instant::now(),
        reserve: None,
    };
    loop {
        match evictor.round().await {
            // Whether that was enough is seen at once.
            Ok(true) => {}
            Ok(false) => tokio::time::sleep(limits::EVICTION_INTERVAL).await,
            Err(status) => {
                tracing::warn!(error = %cri::describe(&status), "cannot read resource usage; skipping eviction");
                tokio::time::sleep(limits::EVICTION_INTERVAL).await;
            }
        }
    }
}

struct Evictor {
    inputs: Inputs,
    pods: Arc<dyn EvictPods>,
    pressure: Pressure,
    own_image_fs: bool,
    /// When the pods' own limits were last looked at.
    limits_seen: Instant,
    /// `None` until there is room to allocate it.
    reserve: Option<Vec<std::fs::File>>,
}

impl Evictor {
    /// One look; true when a pod had to go.
    async fn round(&mut self) -> Result<bool, tonic::Status> {
        let shortage = self.evaluate();
        if self.inputs.isolates_storage && self.limits_seen.elapsed() >= limits::STORAGE_LIMITS_EVERY {
            self.limits_seen = Instant::now();
            if self.enforce_limits().await? {
                return Ok(true);
            }
        }
        let Some(shortage) = shortage else {
            self.reserve.get_or_insert_with(|| {
                reserve::allocate(&self.inputs.settings.image_root).unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot reserve disk space; evictions may stall on a full disk");
                    Vec::new()
                })
            });
            return Ok(false);
        };
        let resource = shortage.signal.resource();
        let node = super::this_node(&self.inputs.node, &self.inputs.settings.node_name);
        let message = format!("Attempting to reclaim {resource}");
        self.inputs
            .recorder
            .event_on(node, EventType::Warning, "EvictionThresholdMet", message);
        if shortage.signal.is_disk() {
            // On a full disk the runtime may be unable to record the removal.
            if let Err(status) = image_gc::free(&self.inputs.images, &*self.pods, u64::MAX).await {
                tracing::warn!(error = %cri::describe(&status), "failed to remove unused images");
            }
            if self.evaluate().is_none() {
                return Ok(false);
            }
        }
        let candidates = self.measure(self.candidates(), shortage.signal.is_disk()).await?;
        let Some(victim) = rank::first(candidates, shortage.signal, self.own_image_fs) else {
            tracing::warn!(resource, "eviction threshold met, but no pod can be evicted");
            return Ok(false);
        };
        let message = rank::message(&victim, &shortage);
        self.inputs
            .metrics
            .evictions(Signal::names()[shortage.signal as usize], 1);
        self.evict(&victim.pod, message, self.grace_s(&victim.pod, &shortage), true)
            .await;
        Ok(true)
    }

    /// Evaluates the thresholds and publishes the pressure conditions.
    fn evaluate(&mut self) -> Option<Shortage> {
        let settings = &self.inputs.settings;
        let left = usage::left(settings);
        let (conditions, shortage) = self.pressure.look(&settings.thresholds, &left, Timestamp::now());
        self.inputs.pressure.send_if_modified(|published| {
            let changed = *published != conditions;
            *published = conditions;
            changed
        });
        shortage
    }

    async fn measure(&self, pods: Vec<Arc<Pod>>, disk: bool) -> Result<Vec<rank::Candidate>, tonic::Status> {
        let Inputs {
            cri,
            cgroups,
            settings,
            ..
        } = &self.inputs;
        usage::measure(cri, cgroups, settings, pods, disk).await
    }

    fn candidates(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.staying();
        pods.retain(|pod| {
            rank::may_go(pod) && !pod::is_terminal_phase(pod::phase(pod)) && pod::deletion_time(pod).is_none()
        });
        pods
    }

    /// Pods that use more storage than their own limits allow go whatever the node has left.
    async fn enforce_limits(&mut self) -> Result<bool, tonic::Status> {
        let mut limited = self.candidates();
        limited.retain(|pod| rank::has_limit(pod));
        if limited.is_empty() {
            return Ok(false);
        }
        let mut any = false;
        for candidate in self.measure(limited, true).await? {
            if let Some((signal, message)) = rank::exceeded_limit(&candidate, self.own_image_fs) {
                self.inputs.metrics.evictions(signal, 1);
                self.evict(&candidate.pod, message, limits::EVICTION_GRACE_S, false)
                    .await;
                any = true;
            }
        }
        Ok(any)
    }

    fn grace_s(&self, pod: &Pod, shortage: &Shortage) -> i64 {
        let most = self.inputs.settings.thresholds.soft_grace_max_s;
        match pod::grace_period_s(pod) {
            _ if shortage.hard => limits::EVICTION_GRACE_S,
            // Less than nothing leaves it to the pod.
            own if most < 0 => own,
            own => own.min(most),
        }
    }

    /// Evicts a pod and waits, with a timeout, until its resources are released.
    async fn evict(&mut self, pod: &Pod, message: String, grace_s: i64, disrupted: bool) {
        tracing::warn!(pod = %pod::full_name(pod), why = message, "evicting pod");
        self.inputs.recorder.event_on(
            pod::reference(pod, None),
            EventType::Warning,
            "Evicted",
            message.clone(),
        );
        let (held, mut gone) = oneshot::channel();
        let eviction = Eviction {
            reason: "Evicted",
            message,
            grace_s,
            disrupted,
            held,
        };
        self.pods.evict(pod::uid(pod), eviction);
        let killed = Duration::from_secs(grace_s.unsigned_abs()).min(limits::EVICTION_WAIT) + KILL_DELAY;
        if tokio::time::timeout(killed, &mut gone).await.is_ok() {
            return;
        }
        // Not earlier, or the pod would fill this space too.
        self.reserve = None;
        if tokio::time::timeout(limits::EVICTION_WAIT, gone).await.is_err() {
            tracing::warn!(pod = %pod::full_name(pod), "timed out waiting for an evicted pod to stop");
        }
    }
}
