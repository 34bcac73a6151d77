//! What a duty is, and what its work gets from the runner.

use std::any::Any;
use std::cell::{OnceCell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::{Stream, TryStreamExt};
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::watcher::name_selector;
use keelson_client::{Object, informer, watch_object};
use kube::Api;
use kube::runtime::watcher::Config;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::state::Agent;
use crate::model::holds::is_held;
use crate::operations::status::Problems;
use crate::operations::{cluster, repairs};

/// The time without an event after which a duty plans again, from its watches and from the host.
pub(super) const SLOW_PASS_INTERVAL: Duration = Duration::from_secs(600);

/// Repeats its passes until it fails, and is then started again. It returns `Ok` when nothing is left to do, ever.
type Work = dyn for<'a> Fn(&'a Run) -> LocalBoxFuture<'a, anyhow::Result<()>>;

/// One row of the agent's table.
pub(super) struct Duty {
    pub(super) policy: Policy,
    /// Whether this node has the duty.
    pub(super) applies: bool,
    pub(super) work: Box<Work>,
}

/// How the runner treats a duty.
#[derive(Clone)]
pub(super) struct Policy {
    /// The duty's row in the status, and its label in the metric.
    pub(super) name: String,
    pub(super) hold: Option<&'static str>,
    /// Whether a new hold lets the current pass finish. Otherwise it ends the work as a restart of the agent would.
    pub(super) finishes_pass: bool,
    pub(super) retry_delay: Duration,
    pub(super) patience: Patience,
    pub(super) slow_pass_interval: Duration,
    /// How long work without passes must run before its earlier failures are forgotten.
    pub(super) settling_time: Duration,
}

/// The number of consecutive failures at which a duty shows in the status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Patience {
    None = 1,
    Short = 3,
    /// For duties that often fail for a moment while a node starts.
    Long = 10,
}

impl Duty {
    pub(super) fn new(name: &str, work: impl AsyncFn(&Run) -> anyhow::Result<()> + Copy + 'static) -> Self {
        Self {
            policy: Policy {
                name: name.to_owned(),
                hold: None,
                finishes_pass: false,
                retry_delay: Duration::from_secs(1),
                patience: Patience::Long,
                slow_pass_interval: SLOW_PASS_INTERVAL,
                settling_time: Duration::from_secs(3),
            },
            applies: true,
            work: Box::new(move |run| Box::pin(async move { work(run).await })),
        }
    }

    pub(super) fn only_if(mut self, condition: bool) -> Self {
        self.applies &= condition;
        self
    }

    pub(super) fn held_by(mut self, hold: &'static str) -> Self {
        self.policy.hold = Some(hold);
        self
    }

    /// For work that must not be cut short.
    pub(super) fn held_between_passes_by(mut self, hold: &'static str) -> Self {
        self.policy.finishes_pass = true;
        self.held_by(hold)
    }

    pub(super) fn retried_after(mut self, delay: Duration) -> Self {
        self.policy.retry_delay = delay;
        self
    }

    pub(super) fn patience(mut self, patience: Patience) -> Self {
        self.policy.patience = patience;
        self
    }
}

/// The context of an error that another row of the status already shows. The duty is retried, but gets no row.
#[derive(Debug, thiserror::Error)]
#[error("see 'kubeadm status'")]
pub(super) struct ShownElsewhere;

/// Why a pass has begun.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Cause {
    NewVersion,
    /// The pass makes no API request unless it finds work.
    SlowPass,
}

/// A duty's view of the agent. It lasts through the retries of the work.
pub(super) struct Run {
    pub(super) agent: Rc<Agent>,
    pub(super) policy: Policy,
    /// The consecutive failures that count, and the last error that was logged.
    pub(super) failures: RefCell<(u32, Option<String>)>,
    /// The work has met its hold between two passes.
    pub(super) stopped: Notify,
    kept: OnceCell<Box<dyn Any>>,
}

impl Deref for Run {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl Run {
    pub(super) fn new(agent: Rc<Agent>, policy: Policy) -> Self {
        Self {
            agent,
            policy,
            failures: RefCell::default(),
            stopped: Notify::new(),
            kept: OnceCell::new(),
        }
    }

    /// The duty's one value that outlives failures and holds.
    pub(super) fn kept<T: 'static>(&self, create: impl FnOnce() -> T) -> &T {
        let kept = self.kept.get_or_init(|| Box::new(create()));
        kept.downcast_ref().expect("a duty keeps a value of one type")
    }

    /// The last version of a second object, for a slow pass. The first call starts its watch, even if the result is
    /// not awaited. That watch is the duty's kept value.
    pub(super) fn cached<K: Object>(&self, api: Api<K>, name: &str) -> impl Future<Output = Option<Arc<K>>> {
        let cache = self.kept(|| informer(api, Config::default().fields(&name_selector(name))));
        async move {
            cache.synced().await;
            cache.list().pop()
        }
    }

    /// Ends a successful pass, and waits for the trigger of the next one. Returns `None` for a slow pass.
    pub(super) async fn wait<T>(&self, trigger: impl Future<Output = T>) -> Option<T> {
        self.wait_for(timeout(self.policy.slow_pass_interval, trigger))
            .await
            .ok()
    }

    /// As [`Self::wait`], for a trigger that has its own interval.
    pub(super) async fn wait_for<T>(&self, trigger: impl Future<Output = T>) -> T {
        self.forget_failures();
        self.idle(trigger).await
    }

    /// As [`Self::wait`], for a duty without events. The jitter keeps the nodes apart.
    pub(super) async fn pause(&self, interval: Duration) {
        self.wait_for(tokio::time::sleep(jittered(interval))).await;
    }

    /// Runs a pass for each version of a watched object, and slow passes with the last one.
    pub(super) async fn follow<T: Clone, E>(
        &self,
        mut versions: impl Stream<Item = Result<T, E>> + Unpin,
        mut pass: impl AsyncFnMut(T, Cause) -> anyhow::Result<()>,
    ) -> anyhow::Result<()>
    where
        anyhow::Error: From<E>,
    {
        let (mut current, mut cause) = (self.idle(versions.try_next()).await?, Cause::NewVersion);
        while let Some(version) = &current {
            pass(version.clone(), cause).await?;
            cause = Cause::SlowPass;
            if let Some(next) = self.wait(versions.try_next()).await {
                (current, cause) = (next?, Cause::NewVersion);
            }
        }
        anyhow::bail!("the watch has ended")
    }

    /// As [`Self::follow`], for one of kubeadm's ConfigMaps.
    pub(super) async fn follow_config_map(
        &self,
        name: &str,
        pass: impl AsyncFnMut(Option<ConfigMap>, Cause) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.follow(watch_object(cluster::config_maps(&self.client), name), pass)
            .await
    }

    /// Runs work that has no passes, such as a server or a long wait. It counts as healthy once it keeps running.
    pub(super) async fn lasting<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        match timeout(self.policy.settling_time, &mut work).await {
            Ok(outcome) => outcome,
            Err(_) => self.wait_for(work).await,
        }
    }

    /// Replaces the duty's rows about single items, such as files.
    pub(super) fn report(&self, rows: Problems) {
        self.findings.set_rows(&self.policy.name, rows);
    }

    /// Logs a repair, and leaves an event on this node's Node.
    pub(super) async fn record(&self, reason: &str, message: &str) {
        repairs::record_on_node(&self.client, &self.settings, reason, message).await;
    }

    pub(super) fn forget_failures(&self) {
        if self.failures.take() != (0, None) {
            self.findings.set_failures(&self.policy.name, 0, None);
        }
    }

    /// Never returns for a duty without a hold.
    pub(super) async fn until_held(&self) {
        match self.policy.hold {
            Some(hold) => self.until_hold_is(hold, true).await,
            None => std::future::pending().await,
        }
    }

    /// Waits between passes. If the duty is held, this never returns, and the runner drops the work.
    async fn idle<T>(&self, trigger: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            () = self.until_held() => {}
            outcome = trigger => {
                // The watch of the holds may be behind.
                if !self.policy.hold.is_some_and(|hold| is_held(&self.settings.layout, hold)) {
                    return outcome;
                }
            }
        }
        self.stopped.notify_one();
        std::future::pending().await
    }
}

pub(super) fn jittered(interval: Duration) -> Duration {
    interval.mul_f64(rand::random_range(1.0..1.5))
}
