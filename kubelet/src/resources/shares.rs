//! Divides a pool of the node among namespaces and pods, so that no tenant can take it all.
//!
//! A caller either takes a share or is refused, or waits for one. Room that becomes free goes to the waiting namespace
//! that holds the least, and to equal ones in turn. Dropping a share returns it.

use crate::rules::pod;
use crate::settings::pools::Pool;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Whose limits a share counts against.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owner {
    namespace: String,
    /// The pod's uid.
    pod: Option<String>,
}

impl Owner {
    pub(crate) fn of(pod: &Pod) -> Self {
        Self::pod(pod::namespace(pod), pod::uid(pod))
    }

    pub(crate) fn pod(namespace: &str, uid: &str) -> Self {
        Self {
            namespace: namespace.into(),
            pod: Some(uid.into()),
        }
    }

    pub(crate) fn namespace(namespace: &str) -> Self {
        Self {
            namespace: namespace.into(),
            pod: None,
        }
    }
}

/// The limit that a request would pass.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many {what} are in use {scope}: the limit is {limit}")]
pub(crate) struct Exceeded {
    what: &'static str,
    scope: &'static str,
    limit: usize,
}

/// One pool. Clones share it.
#[derive(Clone)]
pub(crate) struct Shares(Arc<Mutex<Ledger>>);

// The released `Throttle` has these traits, which the mutex would remove. No caller's code runs while it is locked.
impl UnwindSafe for Shares {}
impl RefUnwindSafe for Shares {}

/// An amount that is held until the value is dropped.
pub(crate) struct Share {
    shares: Shares,
    owner: Owner,
    amount: usize,
    /// The key in `Ledger::waiting`. The amount is not held while that entry exists.
    ticket: Option<u64>,
}

struct Ledger {
    pool: Pool,
    node: usize,
    namespaces: HashMap<String, usize>,
    pods: HashMap<String, usize>,
    waiting: BTreeMap<u64, Waiter>,
    /// Numbers the tickets and turns.
    clock: u64,
}

/// The order among the waiters of one namespace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// It completes something that an earlier share began.
    Begun,
    New,
}

struct Waiter {
    owner: Owner,
    amount: usize,
    work: Work,
    /// When it arrived, or when its namespace was last served.
    turn: u64,
    /// Dropped to wake the waiter.
    _wake: oneshot::Sender<()>,
}

impl Shares {
    pub(crate) fn new(pool: Pool) -> Self {
        Self(Arc::new(Mutex::new(Ledger {
            pool,
            node: 0,
            namespaces: HashMap::new(),
            pods: HashMap::new(),
            waiting: BTreeMap::new(),
            clock: 0,
        })))
    }

    /// A share of nothing, which can be resized.
    pub(crate) fn empty(&self, owner: Owner) -> Share {
        Share {
            shares: self.clone(),
            owner,
            amount: 0,
            ticket: None,
        }
    }

    pub(crate) fn take(&self, owner: Owner, amount: usize) -> Result<Share, Exceeded> {
        let mut share = self.empty(owner);
        share.resize(amount).map(|()| share)
    }

    /// Waits until there is room for `amount`. A caller that is cancelled holds nothing.
    pub(crate) async fn wait(&self, owner: Owner, amount: usize) -> Share {
        self.wait_as(Work::New, owner, amount).await
    }

    pub(crate) async fn wait_as(&self, work: Work, owner: Owner, amount: usize) -> Share {
        let (wake, woken) = oneshot::channel();
        let ticket = Some(self.0.lock().enqueue(work, owner.clone(), amount, wake));
        let share = Share {
            shares: self.clone(),
            owner,
            amount,
            ticket,
        };
        // Nothing is ever sent.
        let _ = woken.await;
        share
    }
}

impl Share {
    /// Changes the amount. Only growth can be refused, which leaves the share as it was.
    pub(crate) fn resize(&mut self, amount: usize) -> Result<(), Exceeded> {
        let mut ledger = self.shares.0.lock();
        if amount > self.amount {
            ledger.check(&self.owner, amount - self.amount)?;
        }
        ledger.change(&self.owner, self.amount, amount);
        if amount < std::mem::replace(&mut self.amount, amount) {
            ledger.admit();
        }
        Ok(())
    }

    /// Returns the whole amount.
    pub(crate) fn clear(&mut self) {
        self.resize(0).expect("only growth is refused");
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let waiter = self
            .ticket
            .and_then(|ticket| self.shares.0.lock().waiting.remove(&ticket));
        if waiter.is_none() {
            self.clear();
        }
    }
}

impl Ledger {
    fn of_namespace(&self, owner: &Owner) -> usize {
        self.namespaces.get(&owner.namespace).copied().unwrap_or(0)
    }

    fn check(&self, owner: &Owner, more: usize) -> Result<(), Exceeded> {
        let Pool {
            what,
            pod,
            namespace,
            node,
            assured,
        } = self.pool;
        let of_pod = owner.pod.as_ref().and_then(|uid| self.pods.get(uid));
        let of_namespace = self.of_namespace(owner).saturating_add(more);
        let (scope, limit) = if of_pod.copied().unwrap_or(0).saturating_add(more) > pod {
            ("by this pod", pod)
        } else if of_namespace > namespace {
            ("by this namespace on this node", namespace)
        } else if of_namespace > assured && self.node.saturating_add(more) > node {
            ("on this node", node)
        } else {
            return Ok(());
        };
        Err(Exceeded { what, scope, limit })
    }

    /// Replaces an amount that `owner` holds.
    fn change(&mut self, owner: &Owner, old: usize, new: usize) {
        self.node = self.node - old + new;
        let of_pod = owner.pod.as_ref().map(|uid| (&mut self.pods, uid));
        for (sums, key) in of_pod
            .into_iter()
            .chain([(&mut self.namespaces, &owner.namespace)])
        {
            match sums.get(key).copied().unwrap_or(0) - old + new {
                0 => sums.remove(key),
                sum => sums.insert(key.clone(), sum),
            };
        }
    }

    /// Returns the ticket. No earlier waiter fits, so one that does passes nobody who could have been served.
    fn enqueue(&mut self, work: Work, owner: Owner, amount: usize, wake: oneshot::Sender<()>) -> u64 {
        self.clock += 1;
        let turn = self.clock;
        if self.check(&owner, amount).is_ok() {
            self.change(&owner, 0, amount);
        } else {
            self.waiting.insert(
                turn,
                Waiter {
                    owner,
                    amount,
                    work,
                    turn,
                    _wake: wake,
                },
            );
        }
        turn
    }

    /// Serves the waiters that fit.
    fn admit(&mut self) {
        while let Some(served) = self.next_ticket().and_then(|ticket| self.waiting.remove(&ticket)) {
            self.change(&served.owner, 0, served.amount);
            self.clock += 1;
            for waiter in self.waiting.values_mut() {
                if waiter.owner.namespace == served.owner.namespace {
                    waiter.turn = self.clock;
                }
            }
        }
    }

    fn next_ticket(&self) -> Option<u64> {
        let waiting = self.waiting.iter();
        let fitting = waiting.filter(|(_, waiter)| self.check(&waiter.owner, waiter.amount).is_ok());
        let first =
            fitting.min_by_key(|(_, waiter)| (self.of_namespace(&waiter.owner), waiter.turn, waiter.work));
        first.map(|(ticket, _)| *ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::pools;
    use futures::FutureExt;

    #[test]
    fn each_namespace_gets_a_part_however_much_others_hold() {
        let (shares, mut taken) = (Shares::new(pools::POD_CERTIFICATES), Vec::new());
        let mut granted = |namespace: &str, pods: usize| {
            let before = taken.len();
            for pod in 0..pods {
                let owner = Owner::pod(namespace, &format!("{namespace}-{pod}"));
                taken.extend((0..200).filter_map(|_| shares.take(owner.clone(), 1).ok()));
            }
            taken.len() - before
        };
        assert_eq!(
            [
                granted("a", 1),
                granted("b", 10),
                granted("c", 10),
                granted("d", 10)
            ],
            [128, 1024, 896, 32]
        );
        taken.clear();
        let ledger = shares.0.lock();
        assert_eq!(
            (ledger.node, ledger.namespaces.len(), ledger.pods.len()),
            (0, 0, 0)
        );
    }

    #[test]
    fn refused_growth_names_the_limit_and_keeps_the_share() {
        let shares = Shares::new(pools::POD_CERTIFICATES);
        let mut share = shares.take(Owner::pod("n", "u"), 100).unwrap();
        assert_eq!(
            share.resize(129).unwrap_err().to_string(),
            "too many pod certificates are in use by this pod: the limit is 128"
        );
        assert!(shares.take(Owner::pod("n", "u"), 29).is_err());
        assert!(shares.take(Owner::pod("n", "u"), 28).is_ok());
    }

    /// The order in which these waiters get a single slot that the namespace `a` holds.
    fn order_of(waiters: &[(&str, Work)]) -> Vec<usize> {
        let shares = Shares::new(Pool::slots("pulls", 1));
        let mut held = shares.take(Owner::namespace("a"), 1).unwrap();
        let wait = |(name, work): &(&str, Work)| Box::pin(shares.wait_as(*work, Owner::namespace(name), 1));
        let mut queue: BTreeMap<_, _> = waiters.iter().map(wait).enumerate().collect();
        assert!(queue.values_mut().all(|waiter| waiter.now_or_never().is_none()));
        let mut order = Vec::new();
        while !queue.is_empty() {
            drop(held);
            let served = queue
                .iter_mut()
                .find_map(|(at, waiter)| Some((*at, waiter.now_or_never()?)));
            let at;
            (at, held) = served.unwrap();
            order.push(at);
            queue.remove(&at);
        }
        order
    }

    #[test]
    fn namespaces_take_turns_for_a_single_slot() {
        let waiters = ["a", "a", "a", "b", "c"].map(|name| (name, Work::New));
        assert_eq!(order_of(&waiters), [0, 3, 4, 1, 2]);
    }

    #[test]
    fn begun_work_passes_only_the_waiters_of_its_namespace() {
        let waiters = [
            ("a", Work::New),
            ("a", Work::New),
            ("b", Work::New),
            ("a", Work::Begun),
        ];
        assert_eq!(order_of(&waiters), [0, 2, 3, 1]);
    }

    #[test]
    fn hung_operations_of_one_namespace_leave_a_slot() {
        let shares = Shares::new(Pool::slots("pulls", 5));
        let hung =
            Vec::from_iter((0..9).filter_map(|_| shares.wait(Owner::namespace("a"), 1).now_or_never()));
        assert_eq!(hung.len(), 4);
        assert!(shares.wait(Owner::namespace("b"), 1).now_or_never().is_some());
    }

    #[test]
    fn waiter_that_is_cancelled_after_being_served_returns_its_share() {
        let shares = Shares::new(Pool::slots("pulls", 1));
        let held = shares.take(Owner::namespace("a"), 1).unwrap();
        let mut waiter = Box::pin(shares.wait(Owner::namespace("b"), 1));
        assert!((&mut waiter).now_or_never().is_none());
        drop(held);
        assert!(shares.take(Owner::namespace("c"), 1).is_err());
        drop(waiter);
        assert!(shares.take(Owner::namespace("c"), 1).is_ok());
    }
}
