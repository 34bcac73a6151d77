//! Lists and pages of a resource's objects. A page after the first costs its own size, not that of the rest of the list.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use super::{BeyondWindow, Listing, Page, ResourceCache, State};
use crate::cache::{Entry, Selection};
use crate::limits::LONG_SCAN_OBJECTS;
use crate::long_work::{aside_if, scan};

/// How many objects follow a page, by revision, namespace and the page's last key.
pub type PageCounts = HashMap<(i64, Option<String>, String), usize>;
/// Counts that are remembered; a forgotten one is counted again.
const PAGE_COUNTS_MAX: usize = 1_024;

impl ResourceCache {
    /// The current objects.
    pub fn list(&self, selection: &Selection, page: &Page) -> Listing {
        let state = self.state.read();
        let revision = self.progress.revision().max(state.last);
        if selection.is_everything() && *page == Page::default() {
            return Listing {
                entries: self.whole(&state),
                revision,
                remaining: 0,
                more: false,
            };
        }
        self.take_page(
            self.candidates(&state, selection, &page.after),
            selection,
            page,
            revision,
        )
    }

    /// The objects at a revision within the window.
    pub fn list_at(
        &self,
        revision: i64,
        selection: &Selection,
        page: &Page,
    ) -> Result<Listing, BeyondWindow> {
        let state = self.state.read();
        let floor = state.window.floor;
        if revision < floor {
            return Err(BeyondWindow { floor });
        }
        // The state at `revision` of every object that changed since.
        let mut earlier: BTreeMap<&str, Option<&Arc<Entry>>> = BTreeMap::new();
        for event in state.window.after(revision) {
            if let Some(entry) = event.new.as_ref().or(event.old.as_ref())
                && *entry.key > *page.after
            {
                earlier.entry(&entry.key).or_insert(event.old.as_ref());
            }
        }
        let mut changed = earlier.values().flatten().copied().peekable();
        let mut unchanged = self
            .candidates(&state, selection, &page.after)
            .filter(|entry| !earlier.contains_key(&*entry.key))
            .peekable();
        let merged = std::iter::from_fn(|| {
            let next = changed.next_if(|entry| unchanged.peek().is_none_or(|other| entry.key < other.key));
            next.or_else(|| unchanged.next())
        });
        Ok(self.take_page(merged, selection, page, revision))
    }

    /// Everything, as one list for all its readers; `state` is locked for reading at least.
    pub(super) fn whole(&self, state: &State) -> Arc<Vec<Arc<Entry>>> {
        aside_if(state.objects.len() > LONG_SCAN_OBJECTS, || {
            let mut whole = self.whole.lock();
            if whole.0 == state.generation
                && let Some(entries) = whole.1.upgrade()
            {
                return entries;
            }
            let entries: Vec<Arc<Entry>> = state.objects.iter().map(|found| found.0.clone()).collect();
            let entries = Arc::new(entries);
            *whole = (state.generation, Arc::downgrade(&entries));
            entries
        })
    }

    /// All selected objects.
    pub(super) fn selected(&self, state: &State, selection: &Selection) -> Arc<Vec<Arc<Entry>>> {
        let all = self.candidates(state, selection, "");
        self.take_page(all, selection, &Page::default(), state.last)
            .entries
    }

    /// The objects after a key that may be selected, in key order, from the narrowest index.
    pub(super) fn candidates<'a>(
        &self,
        state: &'a State,
        selection: &Selection,
        after: &str,
    ) -> Box<dyn Iterator<Item = &'a Arc<Entry>> + 'a> {
        // Pods without a node are not in the node index.
        let node = selection.node.as_deref().filter(|node| !node.is_empty());
        let objects = match node {
            // The node index lacks unreadable objects.
            Some(node) if state.unreadable.is_empty() => state.on_node.get(node),
            _ => Some(&state.objects),
        };
        let (prefix, most) = match (selection.key(self.namespaced), &selection.namespace) {
            (Some(key), _) => (key, 1),
            (None, Some(namespace)) => (format!("{namespace}/"), usize::MAX),
            (None, None) => (String::new(), usize::MAX),
        };
        let from = match after >= prefix.as_str() {
            true => Bound::Excluded(after),
            false => Bound::Included(prefix.as_str()),
        };
        // The label index lacks unreadable objects too.
        let is_wide = node.is_none() && most > 1 && state.unreadable.is_empty();
        if let Some(selector) = selection.labels.as_ref().filter(|_| is_wide) {
            if let Some(found) = state.labeled.with_values(selector, from, &prefix) {
                return Box::new(found);
            }
            if prefix.is_empty()
                && let Some(found) = state.labeled.with_rare_key(selector, from)
            {
                return Box::new(found.into_iter());
            }
        }
        let range = objects.map(|objects| objects.range::<str, _>((from, Bound::Unbounded)));
        let found = range.unwrap_or_default().map(|found| &found.0);
        // Without a prefix no entry is read, so counting the rest of a list stays within the index.
        let is_within = move |entry: &&Arc<Entry>| prefix.is_empty() || entry.key.starts_with(&prefix);
        Box::new(found.take_while(is_within).take(most))
    }

    fn take_page<'a>(
        &self,
        objects: impl Iterator<Item = &'a Arc<Entry>>,
        selection: &Selection,
        page: &Page,
        revision: i64,
    ) -> Listing {
        let limit = if page.limit == 0 { usize::MAX } else { page.limit };
        let position = |key: &str| (revision, selection.namespace.clone(), key.to_owned());
        let known = match selection.is_plain() && !page.after.is_empty() {
            true => self.page_counts.lock().get(&position(&page.after)).copied(),
            false => None,
        };
        let counts_rest = selection.is_plain() && known.is_none();
        let (mut entries, mut rest) = (Vec::<Arc<Entry>>::new(), 0_usize);
        scan(objects, |entry| {
            if selection.matches(entry) {
                match entries.len() < limit {
                    true => entries.push(Arc::clone(entry)),
                    false => rest += 1,
                }
            }
            match rest == 0 || counts_rest {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        let (more, mut remaining) = (rest > 0, 0);
        if let Some(last) = entries.last().filter(|_| more && selection.is_plain()) {
            remaining = known.map_or(rest, |count| count.saturating_sub(entries.len()));
            let mut counts = self.page_counts.lock();
            if counts.len() >= PAGE_COUNTS_MAX {
                counts.clear();
            }
            counts.insert(position(&last.key), remaining);
        }
        Listing {
            entries: Arc::new(entries),
            revision,
            remaining,
            more,
        }
    }
}
