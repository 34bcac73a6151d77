//! Finds a resource's objects by label, in key order.
//!
//! The index is one ordered set with an item of 16 bytes for each label of each object. A label that never repeats costs no
//! more than any other, and leaves nothing behind.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, btree_set};
use std::iter::Peekable;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use keelson_machinery::labels::Selector;

use crate::cache::Entry;
use crate::cache::labels::{self, Digest, Term};

/// Requirements that are intersected. The caller checks all of them anyway.
const REQUIREMENTS_MAX: usize = 8;
/// The objects that have a key with any value must be sorted first. If there are more, a scan is used.
const SORTED_MAX: usize = 4_096;
/// A cursor takes this many single steps before it searches from the root.
const STEPS_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct LabelIndex(BTreeSet<Posting>);

#[derive(Debug)]
struct Posting(Term, Arc<Entry>);

impl LabelIndex {
    /// `entries` are in key order.
    pub(super) fn of<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>) -> Self {
        let mut all: Vec<Posting> = entries.flat_map(postings).collect();
        // The sort is stable, which spares the set's own sort most comparisons of keys.
        all.sort_by_key(|posting| posting.0);
        Self(all.into_iter().collect())
    }

    pub(super) fn update(&mut self, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        if let Some(old) = old
            && new.is_none_or(|new| new.label_set() != old.label_set())
        {
            for posting in postings(old) {
                self.0.remove(&posting);
            }
        }
        for posting in new.into_iter().flat_map(postings) {
            self.0.replace(posting);
        }
    }

    /// The objects from a key on that have a listed value for each requirement, as long as their keys have the prefix. `None`
    /// if no requirement lists values.
    pub(super) fn with_values(
        &self,
        selector: &Selector,
        from: Bound<&str>,
        prefix: &str,
    ) -> Option<Intersection<'_>> {
        let cursors = |terms: Vec<Term>| {
            let cursors = terms.into_iter().map(|term| Cursor {
                index: self,
                term,
                rest: self.starting_at(term, from),
            });
            cursors.collect()
        };
        let terms = labels::required_terms(selector).take(REQUIREMENTS_MAX);
        let requirements: Vec<Vec<Cursor<'_>>> = terms.map(cursors).collect();
        (!requirements.is_empty()).then(|| Intersection {
            requirements,
            prefix: prefix.to_owned(),
            from: Bound::Unbounded,
        })
    }

    /// The objects from a key on that have a label key which the selector requires. `None` unless such a label is rare.
    pub(super) fn with_rare_key(&self, selector: &Selector, from: Bound<&str>) -> Option<Vec<&Arc<Entry>>> {
        let having = |key: Digest| {
            let all = self.starting_at(Term { key, value: 0 }, Bound::Included(""));
            let all = all.take_while(|posting| posting.0.key == key);
            let found: Vec<_> = all.take(SORTED_MAX + 1).map(|posting| &posting.1).collect();
            (found.len() <= SORTED_MAX).then_some(found)
        };
        let mut found = labels::required_keys(selector)
            .take(REQUIREMENTS_MAX)
            .find_map(having)?;
        found.retain(|entry| is_from(entry, from));
        found.sort_by(|a, b| a.key.cmp(&b.key));
        // Two keys of one object may have the same digest.
        found.dedup_by(|a, b| a.key == b.key);
        Some(found)
    }

    fn starting_at(&self, term: Term, from: Bound<&str>) -> Peekable<btree_set::Range<'_, Posting>> {
        let position = from.map(|key| (term, key));
        let start = position.as_ref().map(|position| position as &dyn Position);
        self.0
            .range::<dyn Position, _>((start, Bound::Unbounded))
            .peekable()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

fn postings(entry: &Arc<Entry>) -> impl Iterator<Item = Posting> {
    entry.label_set().terms().map(|term| Posting(term, entry.clone()))
}

fn is_from(entry: &Entry, from: Bound<&str>) -> bool {
    RangeBounds::<str>::contains(&(from, Bound::Unbounded), &*entry.key)
}

/// Moves forward through the objects that have one label.
struct Cursor<'a> {
    index: &'a LabelIndex,
    term: Term,
    rest: Peekable<btree_set::Range<'a, Posting>>,
}

impl<'a> Cursor<'a> {
    fn current(&mut self) -> Option<&'a Arc<Entry>> {
        let posting: &'a Posting = self.rest.peek()?;
        (posting.0 == self.term).then_some(&posting.1)
    }

    fn seek(&mut self, from: Bound<&str>) -> Option<&'a Arc<Entry>> {
        for _ in 0..STEPS_MAX {
            let entry = self.current()?;
            if is_from(entry, from) {
                return Some(entry);
            }
            self.rest.next();
        }
        self.rest = self.index.starting_at(self.term, from);
        self.current()
    }
}

/// Each requirement in turn skips to where the last one stands, so the rarest label decides the cost.
pub(super) struct Intersection<'a> {
    /// A cursor for each value of each requirement.
    requirements: Vec<Vec<Cursor<'a>>>,
    prefix: String,
    from: Bound<&'a str>,
}

impl<'a> Iterator for Intersection<'a> {
    type Item = &'a Arc<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        let (count, mut turn, mut agreeing) = (self.requirements.len(), 0, 0);
        loop {
            let from = self.from;
            let cursors = self.requirements[turn % count].iter_mut();
            let firsts = cursors.filter_map(|cursor| cursor.seek(from));
            let first = firsts.min_by(|a, b| a.key.cmp(&b.key));
            let entry = first.filter(|entry| entry.key.starts_with(&self.prefix))?;
            agreeing = if from == Bound::Included(&*entry.key) {
                agreeing + 1
            } else {
                1
            };
            if agreeing == count {
                self.from = Bound::Excluded(&*entry.key);
                return Some(entry);
            }
            self.from = Bound::Included(&*entry.key);
            turn += 1;
        }
    }
}

/// The order of the index. As a trait object it lets the set be searched without an entry.
trait Position {
    fn position(&self) -> (Term, &str);
}

impl Position for Posting {
    fn position(&self) -> (Term, &str) {
        (self.0, &self.1.key)
    }
}

impl Position for (Term, &str) {
    fn position(&self) -> (Term, &str) {
        *self
    }
}

impl<'a> Borrow<dyn Position + 'a> for Posting {
    fn borrow(&self) -> &(dyn Position + 'a) {
        self
    }
}

macro_rules! order_by_position {
    ($type:ty) => {
        impl Ord for $type {
            fn cmp(&self, other: &Self) -> Ordering {
                self.position().cmp(&other.position())
            }
        }
        impl PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }
        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.position() == other.position()
            }
        }
        impl Eq for $type {}
    };
}

order_by_position!(Posting);
order_by_position!(dyn Position + '_);
