//! The cache of one resource: its objects in key order, a window of its latest changes, its watchers.
//!
//! Invariants: the window holds every change after `floor`, in order; a watcher is registered in the same critical
//! section that reads what it starts from, so it misses nothing and sees nothing twice; a watcher that does not keep
//! up is dropped, never waited for.

mod label_index;
mod listing;
mod loading;
mod lock;
mod watchers;
mod window;

use std::borrow::Borrow;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use keelson_machinery::Status;
use parking_lot::{Mutex, RwLockWriteGuard};
use tokio::sync::{mpsc, watch};

use super::entry::{Entry, Event, Relevance};
use super::progress::Progress;
use super::selection::Selection;
use crate::limits::{BACKLOG_COMPARISONS_MAX, HELD_CHANGES_MAX, WATCHER_EVENTS_MAX};
use crate::wire::idle;
use label_index::LabelIndex;
use lock::Lock;
use watchers::Watchers;
use window::Window;

/// A resource's objects, changes and watchers.
#[derive(Debug)]
pub struct ResourceCache {
    namespaced: bool,
    progress: Progress,
    state: Lock<State>,
    /// The list of all objects as its readers have it, and the generation it is of. Taken after `state`.
    whole: Mutex<(u64, Weak<Vec<Arc<Entry>>>)>,
    page_counts: Mutex<listing::PageCounts>,
    loading: watch::Sender<bool>,
    /// Set for a cache whose load is deferred.
    store_prefix: OnceLock<String>,
}

#[derive(Debug, Default)]
struct State {
    objects: BTreeSet<ByKey>,
    /// Those that name a node, by node.
    on_node: HashMap<Box<str>, BTreeSet<ByKey>>,
    labeled: LabelIndex,
    /// The placeholders among the objects.
    unreadable: BTreeSet<ByKey>,
    window: Window,
    /// The newest change of this resource.
    last: i64,
    generation: u64,
    /// Every generation after this one came with an event.
    continuous_since: u64,
    watchers: Watchers,
    figures: Figures,
    /// Changes buffered while the initial list is in progress.
    held: Option<Held>,
}

/// A cache's counters.
#[derive(Debug, Default)]
pub struct Figures {
    /// Changes that were taken in.
    pub received: u64,
    /// How often it began with a read of the store.
    pub initializations: u64,
    /// Watchers that did not keep up.
    pub terminated: u64,
    /// The newest change, or the read it began with.
    pub revision: i64,
}

#[derive(Debug, Default)]
struct Held {
    changes: VecDeque<Change>,
    bytes: usize,
    /// The newest change that found no room, or was skipped.
    lost: i64,
}

#[derive(Debug)]
struct ByKey(Arc<Entry>);

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key == other.0.key
    }
}
impl Eq for ByKey {}
impl PartialOrd for ByKey {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for ByKey {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.key.cmp(&other.0.key)
    }
}
impl Borrow<str> for ByKey {
    fn borrow(&self) -> &str {
        &self.0.key
    }
}

/// The field that pods are indexed by: kubelets list and watch by it, and authorizers ask by it.
const NODE: &str = "spec.nodeName";

impl State {
    /// Stores or deletes an object, and returns its former state.
    fn set(&mut self, key: &str, new: Option<&Arc<Entry>>) -> Option<Arc<Entry>> {
        let old = self.remove(key);
        if let Some(new) = new {
            self.insert(new);
        }
        self.labeled.update(old.as_ref(), new);
        old.inspect(|old| old.retire())
    }

    #[expect(
        clippy::mutable_key_type,
        reason = "ordered by the key alone, which never changes"
    )]
    fn insert(&mut self, entry: &Arc<Entry>) {
        if let Some(node) = entry.field(NODE) {
            let pods = match self.on_node.get_mut(node) {
                Some(pods) => pods,
                None => self.on_node.entry(node.into()).or_default(),
            };
            pods.insert(ByKey(entry.clone()));
        }
        if entry.unreadable().is_some() {
            self.unreadable.insert(ByKey(entry.clone()));
        }
        self.objects.insert(ByKey(entry.clone()));
    }

    /// Notes a change that has no event, which ends the running watches.
    fn interrupt(&mut self) {
        self.generation += 1;
        self.continuous_since = self.generation;
        self.watchers.clear();
    }

    fn remove(&mut self, key: &str) -> Option<Arc<Entry>> {
        let entry = self.objects.take(key)?.0;
        self.unreadable.remove(key);
        if let Some(node) = entry.field(NODE)
            && let Some(pods) = self.on_node.get_mut(node)
        {
            pods.remove(key);
            if pods.is_empty() {
                self.on_node.remove(node);
            }
        }
        Some(entry)
    }
}

/// One change on its way into the cache: `None` deletes.
#[derive(Debug)]
pub struct Change {
    pub key: String,
    pub revision: i64,
    pub entry: Option<Entry>,
}

/// A list's answer.
#[derive(Debug)]
pub struct Listing {
    /// Shared between unfiltered lists of the same state.
    pub entries: Arc<Vec<Arc<Entry>>>,
    pub revision: i64,
    /// Objects after the last one given, of a list with a limit and no selector.
    pub remaining: usize,
    /// Whether there are more than were given.
    pub more: bool,
}

/// Where a list starts and how much it takes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// The last key of the page before; empty at the start.
    pub after: String,
    /// 0: no limit.
    pub limit: usize,
}

/// The asked-for revision is older than the window.
#[derive(Debug, PartialEq)]
pub struct BeyondWindow {
    pub floor: i64,
}

/// A running watch. Dropping it unregisters.
#[derive(Debug)]
pub struct Subscription {
    /// The state to begin with, where the watch begins with one; shared as a listing's.
    pub initial: Arc<Vec<Arc<Entry>>>,
    /// Changes between the asked-for revision and now.
    pub backlog: Vec<Arc<Event>>,
    /// The revision of the initial state, or the one asked for.
    pub revision: i64,
    /// Later changes, unselected.
    pub events: mpsc::Receiver<Arc<Event>>,
    is_filtered: bool,
    id: watchers::Id,
    cache: Arc<ResourceCache>,
}

impl Subscription {
    /// Whether the change was queued only to show how far the cache is.
    pub(crate) fn is_progress(&self, event: &Event) -> bool {
        self.is_filtered && event.known_relevance() == Some(false)
    }

    /// Whether this watch, or the one that resumes it, gets a later change of the same object. A filter may drop that one.
    pub(crate) fn has_later(&self, event: &Event) -> bool {
        !self.is_filtered && event.new.as_ref().is_some_and(|new| new.is_retired())
    }

    /// The revision up to which every change has been queued for this watch.
    pub fn cache_revision(&self) -> i64 {
        let state = self.cache.state.read();
        self.cache.progress.revision().max(state.last)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.cache.state.write().watchers.remove(self.id);
    }
}

impl ResourceCache {
    pub fn new(namespaced: bool, progress: Progress) -> Self {
        Self {
            namespaced,
            progress,
            state: Lock::default(),
            whole: Mutex::default(),
            page_counts: Mutex::default(),
            loading: watch::Sender::new(false),
            store_prefix: OnceLock::new(),
        }
    }

    /// A cache that holds changes back until it is filled.
    pub fn awaited(namespaced: bool, progress: Progress) -> Self {
        let cache = Self::new(namespaced, progress);
        cache.state.write().held = Some(Held::default());
        cache
    }

    /// A namespace's objects on one node.
    pub fn on_node(&self, namespace: &str, node: &str) -> Vec<Arc<Entry>> {
        let selection = Selection {
            node: Some(node.to_owned()),
            ..Selection::all(Some(namespace.to_owned()))
        };
        let state = self.state.read();
        self.candidates(&state, &selection, "")
            .filter(|entry| entry.field(NODE) == Some(node))
            .cloned()
            .collect()
    }

    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// The object now.
    pub fn get(&self, key: &str) -> Option<Arc<Entry>> {
        self.state.read().objects.get(key).map(|found| found.0.clone())
    }

    /// The placeholders of unreadable objects.
    pub fn unreadable(&self) -> Vec<Arc<Entry>> {
        self.state
            .read()
            .unreadable
            .iter()
            .map(|found| found.0.clone())
            .collect()
    }

    /// Fails if a cluster-scoped object, or one in the namespace (`None`: any), is unreadable, or if the cache is loading.
    pub fn check(&self, namespace: Option<&str>) -> Result<(), Status> {
        self.require_loaded()?;
        let state = self.state.read();
        let all = state.unreadable.iter().map(|found| &found.0);
        all.filter(|entry| !self.namespaced || namespace.is_none_or(|name| name == entry.namespace()))
            .try_for_each(|entry| entry.check())
    }

    /// Replaces the placeholder of an object that became readable. That has no revision to announce, so watches restart.
    pub fn recover(&self, entry: Entry) {
        let mut state = self.state.write();
        if state
            .unreadable
            .get(&*entry.key)
            .is_some_and(|found| found.0.revision == entry.revision)
        {
            let entry = Arc::new(entry);
            state.set(&entry.key, Some(&entry));
            state.interrupt();
        }
    }

    /// Frees the changes that have aged out of the window.
    pub fn trim(&self, now: Instant) {
        self.state.write().window.trim(now);
    }

    /// Grows with every change.
    pub fn generation(&self) -> u64 {
        self.state.read().generation
    }

    /// The entries written since a generation, oldest first; `None` if the window does not have them all.
    pub fn written_since(&self, generation: u64) -> Option<Vec<Arc<Entry>>> {
        let state = self.state.read();
        let count = state
            .generation
            .checked_sub(generation)
            .filter(|_| generation >= state.continuous_since)?;
        let events = state.window.last(usize::try_from(count).ok()?)?;
        Some(events.filter_map(|event| event.new.clone()).collect())
    }

    /// Number of objects.
    pub fn len(&self) -> usize {
        self.state.read().objects.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of watchers.
    pub fn watchers(&self) -> usize {
        self.state.read().watchers.len()
    }

    /// Returns the counters and resets them.
    pub fn take_figures(&self) -> Figures {
        let mut state = self.state.write();
        Figures {
            revision: state.last,
            ..std::mem::take(&mut state.figures)
        }
    }

    /// Watches from a revision on; or from the present state, which comes first.
    pub fn watch(
        self: &Arc<Self>,
        from: Option<i64>,
        selection: &Selection,
    ) -> Result<Subscription, BeyondWindow> {
        self.watch_relevant(from, selection, None)
    }

    /// As [`Self::watch`], without the changes that `relevance` rejects. A watch with a selection gets them all,
    /// because any change may move an object into it.
    pub(crate) fn watch_relevant(
        self: &Arc<Self>,
        from: Option<i64>,
        selection: &Selection,
        relevance: Option<Relevance>,
    ) -> Result<Subscription, BeyondWindow> {
        let relevance = relevance.filter(|_| selection.is_everything());
        let (sender, events) = mpsc::channel(WATCHER_EVENTS_MAX);
        let mut state = self.state.write();
        let floor = state.window.floor;
        if from.is_some_and(|from| from < floor) {
            return Err(BeyondWindow { floor });
        }
        let id = state
            .watchers
            .add(idle::connection(), selection, self.namespaced, relevance, sender);
        // Readers may go on, but no change comes between the registration and the state that the watch starts from.
        let state = RwLockWriteGuard::downgrade(state);
        let (mut initial, mut backlog) = (Arc::default(), Vec::new());
        let revision = match from {
            None => {
                initial = match selection.is_everything() {
                    true => self.whole(&state),
                    false => self.selected(&state, selection),
                };
                self.progress.revision().max(state.last)
            }
            Some(from) => {
                let selected = state
                    .window
                    .after(from)
                    .filter(|event| selection.event(event).is_some());
                backlog = relevant_changes(selected, relevance);
                from
            }
        };
        Ok(Subscription {
            initial,
            backlog,
            revision,
            events,
            is_filtered: relevance.is_some(),
            id,
            cache: self.clone(),
        })
    }

    /// Takes changes in, in order, and tells the watchers.
    pub fn apply(&self, changes: Vec<Change>) {
        let mut state = self.state.write();
        let Some(held) = &mut state.held else {
            return take_in(&mut state, changes);
        };
        let (changes_max, bytes_max) = match self.is_loading() {
            true => loading::HELD_MAX,
            false => (HELD_CHANGES_MAX, usize::MAX),
        };
        let size = |change: &Change| change.entry.as_ref().map_or(0, |entry| entry.text.len());
        held.bytes += changes.iter().map(size).sum::<usize>();
        held.changes.extend(changes);
        while (held.changes.len() > changes_max || held.bytes > bytes_max)
            && let Some(lost) = held.changes.pop_front()
        {
            held.bytes -= size(&lost);
            held.lost = lost.revision;
        }
    }

    /// Begins with a read of the store at `revision` and what changed since. `false`: more did than could be held, read
    /// again. A cache that has begun already stays as it is.
    pub fn fill(&self, entries: Vec<Entry>, revision: i64) -> bool {
        let mut state = self.state.write();
        match state.held.take() {
            None => true,
            Some(held) if held.lost > revision => {
                state.held = Some(held);
                false
            }
            Some(held) => {
                restart(&mut state, entries, revision);
                take_in(&mut state, held.changes);
                true
            }
        }
    }

    /// Ends current and future watches. Queued events are still delivered.
    pub fn end_watches(&self) {
        let mut state = self.state.write();
        state.watchers.clear();
        state.watchers.is_over = true;
    }

    /// Replaces the contents after a relist and ends running watches.
    pub fn replace(&self, entries: Vec<Entry>, revision: i64) {
        restart(&mut self.state.write(), entries, revision);
        self.page_counts.lock().clear();
    }
}

/// The cache is locked meanwhile, so only a few changes are compared.
fn relevant_changes<'a>(
    events: impl Iterator<Item = &'a Event>,
    relevance: Option<Relevance>,
) -> Vec<Arc<Event>> {
    let mut comparisons = 0;
    let kept = events.filter(|event| {
        let Some(rule) = relevance else { return true };
        event.known_relevance().unwrap_or_else(|| {
            comparisons += 1;
            comparisons > BACKLOG_COMPARISONS_MAX || event.is_relevant(rule)
        })
    });
    kept.map(Event::for_watchers).collect()
}

fn restart(state: &mut State, entries: Vec<Entry>, revision: i64) {
    state.objects.clear();
    state.on_node.clear();
    state.unreadable.clear();
    for entry in entries {
        state.insert(&Arc::new(entry));
    }
    state.labeled = LabelIndex::of(state.objects.iter().map(|found| &found.0));
    state.window = Window::starting_at(revision);
    state.last = revision;
    state.interrupt();
    state.figures.initializations += 1;
    state.held = None;
}

/// Applies changes and notifies watchers. Skips changes that the initial list already includes.
fn take_in(state: &mut State, changes: impl IntoIterator<Item = Change>) {
    let now = Instant::now();
    for change in changes {
        if change.revision <= state.window.floor {
            continue;
        }
        let new = change.entry.map(Arc::new);
        let old = state.set(&change.key, new.as_ref());
        state.last = state.last.max(change.revision);
        state.figures.received += 1;
        if old.is_none() && new.is_none() {
            continue;
        }
        // Every new generation comes with an event, so controllers that follow it wake up.
        state.generation += 1;
        let event = Event::new(change.revision, old, new);
        state.figures.terminated += state.watchers.send(&event);
        state.window.push(event, now);
    }
    state.window.trim(now);
}

#[cfg(test)]
mod relevance_tests;
#[cfg(test)]
mod selector_tests;
#[cfg(test)]
mod tests;
