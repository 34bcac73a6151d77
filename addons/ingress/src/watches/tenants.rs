//! Compiles each changed namespace on a thread of a small pool, so that none waits for another.
//!
//! Namespaces that took long the last time share one of the threads. After its turn a namespace rests several times as long as
//! the turn took, which bounds its part of the CPU and how often it causes a new table.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{Watches, blocking};
use crate::limits::{COMPILE_THREADS, PAUSE_FACTOR, PAUSE_MAX, SLOW_COMPILE, UPDATE_INTERVAL_MIN};
use crate::program::COMPONENT;
use crate::routing::tenant::TenantCompiler;

#[derive(Default)]
struct Lane {
    compiler: TenantCompiler,
    last_turn: Duration,
}

pub struct Lanes {
    watches: Arc<Watches>,
    /// By namespace.
    idle: HashMap<String, Lane>,
    busy: HashSet<String>,
    threads: Arc<Semaphore>,
    slow_thread: Arc<Semaphore>,
}

impl Lanes {
    /// Compiles every namespace. The first table needs them all, or hosts would pass for released.
    pub fn new(watches: Arc<Watches>) -> Self {
        let mut idle = HashMap::new();
        for namespace in watches.ingresses.namespaces() {
            let mut lane = Lane::default();
            lane.update(&watches, &namespace);
            idle.insert(namespace, lane);
        }
        Self {
            watches,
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
                changed = self.watches.changes.take() => due.extend(changed),
                Some(ended) = turns.join_next() => {
                    let (namespace, lane): (String, Lane) = ended.expect("compiling a namespace does not panic");
                    self.busy.remove(&namespace);
                    if self.watches.tenants.lock().contains_key(&namespace) {
                        self.idle.insert(namespace, lane);
                    }
                }
            }
            let ready = Vec::from_iter(due.extract_if(.., |namespace| !self.busy.contains(namespace)));
            for namespace in ready {
                if namespace == COMPONENT {
                    self.watches.endpoints_updated.send_replace(());
                }
                let lane = self.idle.remove(&namespace);
                if lane.is_some() || self.watches.ingresses.has_namespace(&namespace) {
                    self.busy.insert(namespace.clone());
                    turns.spawn(self.turn(namespace, lane.unwrap_or_default()));
                }
            }
        }
    }

    fn turn(&self, namespace: String, mut lane: Lane) -> impl Future<Output = (String, Lane)> + use<> {
        let (watches, threads, slow_thread) = (
            self.watches.clone(),
            self.threads.clone(),
            self.slow_thread.clone(),
        );
        async move {
            let mut permits = Vec::new();
            if lane.last_turn > SLOW_COMPILE {
                permits.push(slow_thread.acquire_owned().await);
            }
            permits.push(threads.acquire_owned().await);
            let (namespace, lane) = blocking(move || {
                lane.update(&watches, &namespace);
                drop(permits);
                (namespace, lane)
            })
            .await;
            tokio::time::sleep((lane.last_turn * PAUSE_FACTOR).clamp(UPDATE_INTERVAL_MIN, PAUSE_MAX)).await;
            (namespace, lane)
        }
    }
}

impl Lane {
    fn update(&mut self, watches: &Watches, namespace: &str) {
        let (began, configuration) = (Instant::now(), watches.configuration.borrow().clone());
        let held = watches.ingresses.namespace(namespace);
        let is_gone = held.objects.is_empty() && held.overflow.is_none();
        let is_changed = self.compiler.compile(held, &configuration);
        self.compiler.resolve(
            &watches.services.namespace(namespace),
            &watches.slices.namespace(namespace),
            configuration.settings.limit_factor(namespace),
        );
        if is_changed {
            let _previous = match is_gone {
                true => watches.tenants.lock().remove(namespace),
                false => watches
                    .tenants
                    .lock()
                    .insert(namespace.to_owned(), self.compiler.tenant.clone()),
            };
            watches.table_outdated.notify_one();
        }
        watches.endpoints_updated.send_replace(());
        self.last_turn = began.elapsed();
    }
}
