//! Compiles each changed namespace on a thread of a small pool, so that none waits for another.
//!
//! Namespaces that took long the last time share one of the threads. After its turn a namespace rests several times as long as
//! the turn took, which bounds its part of the CPU and how often it causes a new table.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::blocking;
use crate::limits::{COMPILE_THREADS, PAUSE_FACTOR, PAUSE_MAX, SLOW_COMPILE, UPDATE_INTERVAL_MIN};

/// What is compiled for each namespace.
pub trait Work: Send + Sync + 'static {
    /// What one turn passes on to the next.
    type State: Default + Send;

    fn namespaces(&self) -> BTreeSet<String>;

    fn has_objects(&self, namespace: &str) -> bool;

    /// Waits for namespaces that need a turn. Cancelling it loses none.
    fn changed(&self) -> impl Future<Output = BTreeSet<String>> + Send;

    /// Returns false if nothing is left of the namespace.
    fn compile(&self, state: &mut Self::State, namespace: &str) -> bool;
}

#[derive(Default)]
struct Lane<S> {
    state: S,
    last_turn: Duration,
    is_kept: bool,
}

pub struct Lanes<W: Work> {
    work: Arc<W>,
    /// By namespace.
    idle: HashMap<String, Lane<W::State>>,
    busy: HashSet<String>,
    threads: Arc<Semaphore>,
    slow_thread: Arc<Semaphore>,
}

impl<W: Work> Lanes<W> {
    /// Compiles every namespace. The first table needs them all, or hosts would pass for released.
    pub fn new(work: Arc<W>) -> Self {
        let mut idle = HashMap::new();
        for namespace in work.namespaces() {
            let mut lane = Lane::default();
            lane.update(work.as_ref(), &namespace);
            idle.insert(namespace, lane);
        }
        Self {
            work,
            idle,
            busy: HashSet::new(),
            threads: Arc::new(Semaphore::new(COMPILE_THREADS)),
            slow_thread: Arc::new(Semaphore::new(1)),
        }
    }

    /// Never returns.
    pub async fn run(mut self) {
        let (mut turns, mut due) = (JoinSet::new(), BTreeSet::new());
        loop {
            tokio::select! {
                changed = self.work.changed() => due.extend(changed),
                Some(ended) = turns.join_next() => {
                    let (namespace, lane): (String, Lane<W::State>) = ended.expect("compiling a namespace \
                        does not panic");
                    self.busy.remove(&namespace);
                    if lane.is_kept {
                        self.idle.insert(namespace, lane);
                    }
                }
            }
            let ready = Vec::from_iter(due.extract_if(.., |namespace| !self.busy.contains(namespace)));
            for namespace in ready {
                let lane = self.idle.remove(&namespace);
                if lane.is_some() || self.work.has_objects(&namespace) {
                    self.busy.insert(namespace.clone());
                    turns.spawn(self.turn(namespace, lane.unwrap_or_default()));
                }
            }
        }
    }

    fn turn(
        &self,
        namespace: String,
        mut lane: Lane<W::State>,
    ) -> impl Future<Output = (String, Lane<W::State>)> + use<W> {
        let (work, threads, slow_thread) =
            (self.work.clone(), self.threads.clone(), self.slow_thread.clone());
        async move {
            let mut permits = Vec::new();
            if lane.last_turn > SLOW_COMPILE {
                permits.push(slow_thread.acquire_owned().await);
            }
            permits.push(threads.acquire_owned().await);
            let (namespace, lane) = blocking(move || {
                lane.update(work.as_ref(), &namespace);
                drop(permits);
                (namespace, lane)
            })
            .await;
            tokio::time::sleep((lane.last_turn * PAUSE_FACTOR).clamp(UPDATE_INTERVAL_MIN, PAUSE_MAX)).await;
            (namespace, lane)
        }
    }
}

impl<S> Lane<S> {
    fn update(&mut self, work: &impl Work<State = S>, namespace: &str) {
        let began = Instant::now();
        self.is_kept = work.compile(&mut self.state, namespace);
        self.last_turn = began.elapsed();
    }
}
