//! The watchers of a resource, indexed by key, node or namespace so that a change wakes only those it may concern.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::NODE;
use crate::cache::entry::Event;

/// The index value whose changes wake a watcher.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Trigger {
    Key(String),
    Node(String),
    Namespace(String),
}

/// A watcher's connection and number. In this order, a connection has a change for all its watchers by the time it runs.
pub type Id = (u64, u64);

type Senders = BTreeMap<Id, mpsc::Sender<Arc<Event>>>;

/// The running watches, by trigger and ID.
#[derive(Debug, Default)]
pub struct Watchers {
    pub next_id: u64,
    pub all: Senders,
    pub indexed: HashMap<Trigger, Senders>,
    /// The cache is closed: new watches end immediately.
    pub is_over: bool,
}

impl Watchers {
    /// Returns the number of watchers that were ended because their queue is full.
    pub fn send(&mut self, event: &Event) -> u64 {
        let copy = LazyCell::new(|| event.for_watchers());
        let deliver = |senders: &mut Senders| {
            let before = senders.len();
            senders.retain(|_, sender| sender.try_send(Arc::clone(&copy)).is_ok());
            (before - senders.len()) as u64
        };
        let mut terminated = deliver(&mut self.all);
        if self.indexed.is_empty() {
            return terminated;
        }
        if event.check().is_err() {
            // The node of an unreadable object is unknown.
            return terminated + self.indexed.values_mut().map(deliver).sum::<u64>();
        }
        let entries = [&event.old, &event.new].map(Option::as_ref);
        let mut triggers: Vec<Trigger> = Vec::with_capacity(6);
        for entry in entries.into_iter().flatten() {
            triggers.push(Trigger::Key(entry.key.to_string()));
            triggers.push(Trigger::Namespace(entry.namespace().to_owned()));
            triggers.extend(entry.field(NODE).map(|node| Trigger::Node(node.to_owned())));
        }
        triggers.dedup();
        for (position, trigger) in triggers.iter().enumerate() {
            if !triggers[..position].contains(trigger)
                && let Some(senders) = self.indexed.get_mut(trigger)
            {
                terminated += deliver(senders);
            }
        }
        terminated
    }

    pub fn clear(&mut self) {
        self.all.clear();
        self.indexed.clear();
    }
}
