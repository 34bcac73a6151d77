//! The watchers of a resource, indexed by key, node, label or namespace so that a change wakes only those it may concern.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use keelson_machinery::labels::Selector;
use tokio::sync::mpsc;

use super::NODE;
use crate::cache::entry::Relevance;
use crate::cache::labels::{self, Digest, Term, digest};
use crate::cache::{Entry, Event, Selection};
use crate::limits::FILTERED_LAG_MAX;

/// A property of an object whose changes wake a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Trigger {
    Key(Digest),
    Node(Digest),
    Label(Scope, Term),
    LabelKey(Scope, Digest),
    Any(Scope),
    /// Any object, if the change is relevant.
    Relevant,
}

/// A namespace; `None`: all.
type Scope = Option<Digest>;

/// A watcher's connection and number. In this order, a connection has a change for all its watchers by the time it runs.
pub type Id = (u64, u64);

#[derive(Debug)]
struct Watcher {
    sender: mpsc::Sender<Arc<Event>>,
    /// Every object that it selects has one of these.
    triggers: Vec<Trigger>,
}

impl Watcher {
    fn is_by_label(&self) -> bool {
        matches!(
            self.triggers.first(),
            Some(Trigger::Label(..) | Trigger::LabelKey(..))
        )
    }
}

/// The running watches.
#[derive(Debug, Default)]
pub struct Watchers {
    next_number: u64,
    by_id: HashMap<Id, Watcher>,
    by_trigger: HashMap<Trigger, BTreeSet<Id>>,
    /// Watchers that have labels as their triggers.
    by_label: usize,
    /// The rule of [`Trigger::Relevant`], and the revision of the last change that had this trigger.
    relevance: Option<Relevance>,
    filtered_revision: i64,
    /// The cache is closed: new watches end immediately.
    pub is_over: bool,
}

impl Watchers {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn add(
        &mut self,
        connection: u64,
        selection: &Selection,
        namespaced: bool,
        relevance: Option<Relevance>,
        sender: mpsc::Sender<Arc<Event>>,
    ) -> Id {
        self.next_number += 1;
        let id = (connection, self.next_number);
        if !self.is_over {
            self.relevance = relevance.or(self.relevance);
            let triggers = match relevance {
                Some(_) => vec![Trigger::Relevant],
                None => self.choose_triggers(selection, namespaced),
            };
            for trigger in &triggers {
                self.by_trigger.entry(*trigger).or_default().insert(id);
            }
            let watcher = Watcher { sender, triggers };
            self.by_label += usize::from(watcher.is_by_label());
            self.by_id.insert(id, watcher);
        }
        id
    }

    pub fn remove(&mut self, id: Id) {
        let Some(watcher) = self.by_id.remove(&id) else {
            return;
        };
        self.by_label -= usize::from(watcher.is_by_label());
        for trigger in &watcher.triggers {
            if let Some(ids) = self.by_trigger.get_mut(trigger)
                && ids.remove(&id)
                && ids.is_empty()
            {
                self.by_trigger.remove(trigger);
            }
        }
    }

    fn choose_triggers(&self, selection: &Selection, namespaced: bool) -> Vec<Trigger> {
        if let Some(key) = selection.key(namespaced) {
            return vec![Trigger::Key(digest(key))];
        }
        if let Some(node) = selection.node.as_ref().filter(|node| !node.is_empty()) {
            return vec![Trigger::Node(digest(node))];
        }
        let scope = selection.namespace.as_ref().map(digest);
        let by_label = selection
            .labels
            .as_ref()
            .and_then(|labels| self.label_triggers(labels, scope));
        by_label.unwrap_or_else(|| vec![Trigger::Any(scope)])
    }

    /// Takes the requirement that the fewest watchers use. Those of `app=web,instance=N` thus spread over the instances.
    fn label_triggers(&self, selector: &Selector, scope: Scope) -> Option<Vec<Trigger>> {
        let triggers =
            |terms: Vec<Term>| Vec::from_iter(terms.into_iter().map(|term| Trigger::Label(scope, term)));
        let users = |trigger| self.by_trigger.get(&trigger).map_or(0, BTreeSet::len);
        let by_value = labels::required_terms(selector).map(triggers);
        let by_value = by_value.min_by_key(|triggers| triggers.iter().copied().map(users).sum::<usize>());
        by_value.or_else(|| {
            let keys = labels::required_keys(selector).map(|key| Trigger::LabelKey(scope, key));
            keys.min_by_key(|trigger| users(*trigger))
                .map(|trigger| vec![trigger])
        })
    }

    /// Returns the number of watchers that were ended because their queue is full.
    pub fn send(&mut self, event: &Event) -> u64 {
        if self.by_id.is_empty() {
            return 0;
        }
        let copy = LazyCell::new(|| event.for_watchers());
        let wakes_filtered = self.wakes_filtered(event);
        let mut ids = self.concerned(event, wakes_filtered);
        ids.retain(|id| self.by_id[id].sender.try_send(Arc::clone(&copy)).is_err());
        for id in &ids {
            self.remove(*id);
        }
        ids.len() as u64
    }

    /// Now and then an irrelevant change wakes the filtered watchers too, so that they send a bookmark.
    fn wakes_filtered(&mut self, event: &Event) -> bool {
        let is_used = |_: &Relevance| self.by_trigger.contains_key(&Trigger::Relevant);
        let Some(rule) = self.relevance.filter(is_used) else {
            return false;
        };
        let wakes =
            event.is_relevant(rule) || event.revision.abs_diff(self.filtered_revision) >= FILTERED_LAG_MAX;
        if wakes {
            self.filtered_revision = event.revision;
        }
        wakes
    }

    fn concerned(&self, event: &Event, wakes_filtered: bool) -> Vec<Id> {
        let mut ids = Vec::new();
        if event.check().is_err() {
            // The node and labels of an unreadable object are unknown.
            ids.extend(self.by_id.keys());
        } else {
            let mut visit = |trigger| ids.extend(self.by_trigger.get(&trigger).into_iter().flatten());
            if wakes_filtered {
                visit(Trigger::Relevant);
            }
            let mut states = event.old.iter().chain(&event.new).map(Arc::as_ref);
            if let Some(first) = states.next() {
                self.visit_triggers(first, states.next(), &mut visit);
            }
        }
        ids.sort();
        ids.dedup();
        ids
    }

    /// `later` is another state of the same object.
    fn visit_triggers(&self, entry: &Entry, later: Option<&Entry>, visit: &mut impl FnMut(Trigger)) {
        let scopes = [None, Some(digest(entry.namespace()))];
        visit(Trigger::Key(digest(&*entry.key)));
        scopes.into_iter().map(Trigger::Any).for_each(&mut *visit);
        let moved = later.filter(|later| later.field(NODE) != entry.field(NODE));
        for node in moved
            .into_iter()
            .chain([entry])
            .filter_map(|state| state.field(NODE))
        {
            visit(Trigger::Node(digest(node)));
        }
        if self.by_label == 0 {
            return;
        }
        let relabeled = later.filter(|later| later.label_set() != entry.label_set());
        for term in relabeled
            .into_iter()
            .chain([entry])
            .flat_map(|state| state.label_set().terms())
        {
            for scope in scopes {
                visit(Trigger::Label(scope, term));
                visit(Trigger::LabelKey(scope, term.key));
            }
        }
    }

    pub fn clear(&mut self) {
        self.by_id.clear();
        self.by_trigger.clear();
        self.by_label = 0;
    }

    #[cfg(test)]
    pub fn triggers(&self) -> usize {
        self.by_trigger.len()
    }
}
