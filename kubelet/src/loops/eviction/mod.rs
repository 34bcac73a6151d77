//! Evicts pods under memory, disk or PID pressure, and pods that exceed their storage limits.
//!
//! One pod is evicted at a time. Under disk pressure dead containers and unused images are removed first.

pub(crate) mod node;
mod reclaim;
mod reserve;
mod unlinked;
pub mod usage;
mod victims;

use crate::loops::image_gc;
use crate::pods::EvictPods;
use crate::resources::cgroups::Cgroups;
use crate::resources::cri::{self, Cri};
use crate::resources::metrics::Metrics;
use crate::resources::node_settings::Settings;
use crate::rules::eviction::choice;
use crate::rules::eviction::pace::{Pace, Step};
use crate::rules::eviction::pressure::{Conditions, Deficit, Pressure, Scope};
use crate::rules::eviction::rank::{self, Parts};
use crate::rules::pod;
use crate::settings::limits;
use crate::settings::thresholds::Signal;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::{EventType, Informer, Recorder};
use node::Directories;
use reserve::Reserve;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use usage::Sample;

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
    let of_pods = Scope::Pods.signal_name(Signal::Memory);
    for signal in Signal::names()
        .into_iter()
        .chain([of_pods])
        .chain(rank::LIMIT_SIGNALS)
    {
        inputs.metrics.evictions(signal, 0);
    }
    let mut evictor = Evictor {
        directories: Directories::assumed(&inputs.settings),
        has_located_layers: false,
        inputs,
        pods,
        clock: (Instant::now(), Duration::ZERO),
        pressure: Pressure::default(),
        pace: Pace::default(),
        releases: BTreeMap::new(),
        running: HashSet::new(),
        limits_checked_at: Duration::ZERO,
        announced_at: None,
        reserve: Reserve::default(),
        has_candidates: false,
        reclaimed: None,
    };
    loop {
        let pause = evictor.round().await.unwrap_or_else(|status| {
            tracing::warn!(error = %cri::describe(&status), "cannot read resource usage; skipping eviction");
            limits::EVICTION_INTERVAL
        });
        evictor.sleep(pause).await;
    }
}

struct Evictor {
    inputs: Inputs,
    pods: Arc<dyn EvictPods>,
    directories: Directories,
    has_located_layers: bool,
    /// The last call of `now`, and its result.
    clock: (Instant, Duration),
    pressure: Pressure,
    pace: Pace,
    /// By the uid of each victim: closed once it has released its resources.
    releases: BTreeMap<String, oneshot::Receiver<()>>,
    /// The uids of the pods that ran in the previous round.
    running: HashSet<String>,
    limits_checked_at: Duration,
    /// The time of the last `EvictionThresholdMet` event.
    announced_at: Option<Duration>,
    reserve: Reserve,
    /// Whether an evictable pod ran when this round began. None does until the API server has listed the pods.
    has_candidates: bool,
    /// The last attempt to free disk space, until another one could find more.
    reclaimed: Option<Reclaimed>,
}

struct Reclaimed {
    at: Duration,
    parts: Parts,
    outcome: reclaim::Outcome,
}

impl Evictor {
    /// The time for which this loop has watched. A long gap, as when the process was stopped, counts only in part.
    fn now(&mut self) -> Duration {
        let (last, watched) = self.clock;
        self.clock = (
            Instant::now(),
            watched + last.elapsed().min(2 * limits::EVICTION_INTERVAL),
        );
        self.clock.1
    }

    /// Observes and acts once. Returns the pause before the next round.
    async fn round(&mut self) -> Result<Duration, tonic::Status> {
        self.follow_victims();
        let deficits = self.observe();
        if !self.has_located_layers {
            self.has_located_layers = self.directories.locate_layers(&self.inputs.cri).await.is_ok();
        }
        let now = self.now();
        if deficits.is_empty() && !self.pace.has_late_victim(now) {
            self.reserve.fill(&self.directories.layers);
        }
        if self.inputs.isolates_storage && now - self.limits_checked_at >= limits::STORAGE_LIMITS_EVERY {
            self.limits_checked_at = now;
            self.enforce_limits().await?;
        }
        let parts = self.directories.parts(&deficits);
        self.reclaimed.take_if(|last| {
            !last.outcome.is_empty() || last.parts != parts || now - last.at >= limits::EVICTION_INTERVAL
        });
        let mut awaits_figures = false;
        for deficit in deficits {
            self.announce(&deficit);
            if deficit.shortage.signal.is_disk() && self.reclaimed.is_none() {
                self.reclaim(parts).await;
            }
            awaits_figures |= self.relieve(&deficit).await? == Some(Step::AwaitFigures);
        }
        if awaits_figures {
            return Ok(limits::EVICTION_RECHECK);
        }
        self.pace.end_wait();
        Ok(match self.releases.is_empty() {
            true => limits::EVICTION_INTERVAL,
            false => limits::EVICTION_KILL_DELAY,
        })
    }

    /// Evaluates the thresholds and publishes the pressure conditions.
    fn observe(&mut self) -> Vec<Deficit> {
        let (now, settings) = (self.now(), &self.inputs.settings);
        let observed = self
            .directories
            .observe(settings.limits.memory_bytes, &self.inputs.cgroups);
        let (conditions, deficits) = self.pressure.observe(&settings.thresholds, &observed, now);
        self.inputs
            .pressure
            .send_if_modified(|published| std::mem::replace(published, conditions) != conditions);
        deficits
    }

    /// The present state of a deficit; none if it has ended.
    fn observe_again(&mut self, deficit: &Deficit) -> Option<Deficit> {
        let key = |it: &Deficit| (it.scope, it.shortage.signal, it.shortage.hard);
        self.observe()
            .into_iter()
            .find(|fresh| key(fresh) == key(deficit))
    }

    /// Removes what is unused of `parts`, once for all deficits of a round.
    async fn reclaim(&mut self, parts: Parts) {
        let at = self.now();
        let outcome = reclaim::run(&self.inputs, &*self.pods, parts).await;
        if outcome.had_dead_pods {
            self.reserve.release_half_if_full(&self.directories.layers);
        }
        if !outcome.is_empty() {
            let now = self.now();
            self.pace.note_removal(now);
        }
        self.reclaimed = Some(Reclaimed { at, parts, outcome });
    }

    /// Takes the next step against a deficit, unless that has ended.
    async fn relieve(&mut self, deficit: &Deficit) -> Result<Option<Step>, tonic::Status> {
        if !self.has_candidates {
            return Ok(None);
        }
        let parts = self.directories.parts(std::slice::from_ref(deficit));
        let samples = usage::samples(&self.inputs.cri).await?;
        let Some(deficit) = self.observe_again(deficit) else {
            return Ok(None);
        };
        let (now, running) = (self.now(), &self.running);
        let is_outdated = parts.layers && predate(&samples, &deficit);
        let step = self
            .pace
            .next_step(&deficit, |uid| running.contains(uid), is_outdated, now);
        match &step {
            Step::Shorten(uids) => self.shorten(uids, &deficit),
            Step::Evict => self.evict_one(&deficit, parts, samples).await?,
            Step::AwaitVictim | Step::AwaitFigures => {}
        }
        Ok(Some(step))
    }

    fn announce(&mut self, deficit: &Deficit) {
        let now = self.now();
        if self
            .announced_at
            .is_some_and(|at| now - at < limits::EVICTION_INTERVAL)
        {
            return;
        }
        self.announced_at = Some(now);
        let node = super::this_node(&self.inputs.node, &self.inputs.settings.node_name);
        let message = format!("Attempting to reclaim {}", deficit.shortage.signal.resource());
        self.inputs
            .recorder
            .event_on(node, EventType::Warning, "EvictionThresholdMet", message);
    }

    /// Measures the pods, and evicts one if that can help.
    async fn evict_one(
        &mut self,
        deficit: &Deficit,
        parts: Parts,
        samples: Vec<Sample>,
    ) -> Result<(), tonic::Status> {
        let short = self.directories.short_of(deficit).map(ToOwned::to_owned);
        let (cgroups, settings) = (&self.inputs.cgroups, &self.inputs.settings);
        let consumers =
            usage::consumers(cgroups, settings, self.candidates(), samples, short, parts.layers).await?;
        let last = self.reclaimed.as_ref().filter(|_| parts.images);
        let images = last.map(|last| last.outcome.held.clone()).unwrap_or_default();
        // Walking the volumes can take long.
        let Some(deficit) = self.observe_again(deficit) else {
            return Ok(());
        };
        let (shortage, most_s) = (
            &deficit.shortage,
            self.inputs.settings.thresholds.soft_grace_max_s,
        );
        let signal = deficit.scope.signal_name(shortage.signal);
        let Some(victim) = choice::victim(consumers, &images, &deficit, parts) else {
            tracing::warn!(
                signal,
                missing = deficit.missing,
                "eviction threshold met, but evicting a pod would not help"
            );
            return Ok(());
        };
        let grace_s = match pod::grace_period_s(&victim.pod) {
            _ if shortage.hard => limits::EVICTION_GRACE_S,
            // A negative maximum leaves it to the pod.
            own_s if most_s < 0 => own_s,
            own_s => own_s.min(most_s),
        };
        self.inputs.metrics.evictions(signal, 1);
        self.evict_for(shortage, &victim, grace_s);
        Ok(())
    }

    /// Terminating pods are included, because they use the node until they have stopped.
    fn candidates(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.running();
        pods.retain(|pod| rank::may_go(pod) && !self.pace.is_victim(pod::uid(pod)));
        pods
    }

    /// Evicts the pods that use more storage than their own limits allow, whatever the node has left.
    async fn enforce_limits(&mut self) -> Result<(), tonic::Status> {
        let mut limited = self.candidates();
        limited.retain(|pod| rank::has_limit(pod));
        if limited.is_empty() {
            return Ok(());
        }
        // As upstream, exited containers do not count: the pod cannot remove their files.
        let mut samples = usage::samples(&self.inputs.cri).await?;
        samples.retain(|sample| sample.is_running);
        let settings = &self.inputs.settings;
        let own_image_fs = usage::has_own_image_fs(settings);
        let candidates = usage::measure(&self.inputs.cgroups, settings, limited, samples, true).await?;
        for candidate in candidates {
            if let Some((signal, message)) = rank::exceeded_limit(&candidate, own_image_fs) {
                self.inputs.metrics.evictions(signal, 1);
                self.evict_over_limit(&candidate.pod, message);
            }
        }
        Ok(())
    }
}

/// Whether a running container's writable layer was last measured before a recent deficit began.
fn predate(samples: &[Sample], deficit: &Deficit) -> bool {
    let began = Timestamp::now()
        .checked_sub(deficit.age)
        .unwrap_or(Timestamp::MIN);
    let mut times = samples
        .iter()
        .filter(|sample| sample.is_running)
        .filter_map(|sample| sample.layer_time);
    deficit.age < limits::EVICTION_WAIT && times.any(|time| time < began)
}
