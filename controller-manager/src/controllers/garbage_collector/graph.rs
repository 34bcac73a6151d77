//! The ownership graph of all objects.
//!
//! A node exists for every object seen, and, marked virtual, for every owner named by an object but not seen yet.
//! A change returns the resulting work: objects to try to delete, and objects whose dependents to orphan.
//!
//! Example: a ReplicaSet r owns pods p and q. `remove(r)` returns p and q to be tried.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use crate::discovery::group_of;
use crate::limits::GC_ABSENT_OWNERS_MAX;

/// An object's uid.
pub type Uid = Arc<str>;

/// Finalizer of an object that waits for its dependents' deletion.
pub const FOREGROUND: &str = "foregroundDeletion";
/// Finalizer of an object that waits for its dependents to be orphaned.
pub const ORPHAN: &str = "orphan";

/// A reference to an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub uid: Uid,
    pub api_version: String,
    pub kind: String,
    pub name: String,
    /// Foreground deletion of the owner waits for this dependent.
    pub blocks: bool,
}

/// An object's kind, namespace and name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub api_version: Arc<str>,
    pub kind: Arc<str>,
    pub namespace: String,
    pub name: String,
}

impl Place {
    /// The API group; empty for the core group.
    pub fn group(&self) -> &str {
        group_of(&self.api_version)
    }

    /// Whether `reference`, which has the namespace of its dependent, points to this location.
    pub fn is_named_by(&self, reference: &Place) -> bool {
        (self.group(), &self.kind, &self.name) == (reference.group(), &reference.kind, &reference.name)
            && (self.namespace.is_empty() || self.namespace == reference.namespace)
    }
}

impl Owner {
    /// Where the reference points when `dependent` holds it.
    fn place(&self, dependent: &Place) -> Place {
        Place {
            api_version: self.api_version.as_str().into(),
            kind: self.kind.as_str().into(),
            namespace: dependent.namespace.clone(),
            name: self.name.clone(),
        }
    }
}

/// The metadata that the collector needs.
#[derive(Clone, Debug)]
pub struct Seen {
    pub uid: Uid,
    pub place: Place,
    pub owners: Vec<Owner>,
    pub deleting: bool,
    pub foreground: bool,
    pub orphan: bool,
}

/// One object.
#[derive(Clone, Debug)]
pub struct Node {
    pub place: Place,
    pub owners: Vec<Owner>,
    pub dependents: BTreeSet<Uid>,
    pub deleting: bool,
    /// Waits for its dependents' deletion.
    pub foreground: bool,
    /// Known only from references to it.
    pub virtual_: bool,
    orphaning: bool,
}

/// The work that a change causes.
#[derive(Debug, Default, PartialEq)]
pub struct Work {
    pub delete: Vec<Uid>,
    pub orphan: Vec<Uid>,
}

/// All objects.
#[derive(Default)]
pub struct Graph {
    /// Boxed, because up to half of the table is empty.
    nodes: HashMap<Uid, Box<Node>>,
    /// For each deleted or missing owner, the location at which it is known to be absent.
    absent: HashMap<Uid, Place>,
    absent_order: VecDeque<Uid>,
    /// For each owner in foreground deletion, the dependents that have not been checked since that began. Once its
    /// finalizer is removed, an owner that something else holds would keep them.
    unchecked: HashMap<Uid, BTreeSet<Uid>>,
}

impl Graph {
    pub fn get(&self, uid: &str) -> Option<&Node> {
        self.nodes.get(uid).map(Box::as_ref)
    }

    /// The number of nodes, including virtual ones.
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// All seen objects of a kind, in any version of its group.
    pub fn of_kind(&self, api_version: &str, kind: &str) -> Vec<Uid> {
        let group = group_of(api_version);
        let of_kind =
            |node: &Node| !node.virtual_ && *node.place.kind == *kind && node.place.group() == group;
        self.nodes
            .iter()
            .filter(|(_, node)| of_kind(node))
            .map(|(uid, _)| uid.clone())
            .collect()
    }

    /// The owners of a kind that are known only from references.
    pub(super) fn unseen_of_kind(&self, group: &str, kind: &str) -> Vec<Uid> {
        let is_unseen =
            |node: &Node| node.virtual_ && *node.place.kind == *kind && node.place.group() == group;
        let unseen = self.nodes.iter().filter(|(_, node)| is_unseen(node));
        unseen.map(|(uid, _)| uid.clone()).collect()
    }

    /// Whether this reference is known to dangle. The UID is not enough, because another reference may have a wrong
    /// name.
    pub fn is_absent(&self, uid: &str, reference: &Place) -> bool {
        self.absent
            .get(uid)
            .is_some_and(|place| place.is_named_by(reference))
    }

    /// Records that no object with this UID is at `place`, evicting the oldest record if necessary.
    pub fn note_absent(&mut self, uid: &Uid, place: Place) {
        if self.absent.insert(uid.clone(), place).is_none() {
            self.absent_order.push_back(uid.clone());
        }
        if self.absent_order.len() > GC_ABSENT_OWNERS_MAX
            && let Some(oldest) = self.absent_order.pop_front()
        {
            self.absent.remove(&oldest);
        }
    }

    /// Adds or updates an object.
    pub fn apply(&mut self, mut seen: Seen) -> Work {
        for owner in &mut seen.owners {
            if let Some((shared, _)) = self.nodes.get_key_value(&owner.uid) {
                owner.uid = shared.clone();
            }
        }
        let mut work = Work::default();
        work.delete.extend(self.misdirected_dependents(&seen));
        let before = self.nodes.get(&seen.uid).map(|node| {
            let held = (node.deleting && node.foreground, node.orphaning);
            (node.owners.clone(), held)
        });
        let (owners_before, (was_foreground, was_orphaning)) = before.unwrap_or_default();
        if owners_before != seen.owners {
            self.relink(&owners_before, &seen, &mut work);
        }
        let node = self.nodes.entry(seen.uid.clone()).or_insert_with(|| {
            Box::new(Node {
                place: seen.place.clone(),
                owners: Vec::new(),
                dependents: BTreeSet::new(),
                deleting: false,
                foreground: false,
                virtual_: false,
                orphaning: false,
            })
        });
        // Most changes leave these alone, and keeping the old allocations avoids fragmentation.
        if node.place != seen.place {
            node.place = seen.place;
        }
        if node.owners != seen.owners {
            node.owners = seen.owners.to_vec();
        }
        node.virtual_ = false;
        node.deleting = seen.deleting;
        node.foreground = seen.deleting && seen.foreground;
        node.orphaning = seen.deleting && seen.orphan;
        if node.orphaning && !was_orphaning {
            work.orphan.push(seen.uid.clone());
        }
        if node.foreground && !was_foreground {
            work.delete.extend(node.dependents.iter().cloned());
            if !node.dependents.is_empty() {
                self.unchecked.insert(seen.uid.clone(), node.dependents.clone());
            }
            work.delete.push(seen.uid);
        }
        work
    }

    /// Removes a deleted object.
    pub fn remove(&mut self, uid: &str) -> Work {
        let mut work = Work::default();
        let Some((uid, node)) = self.nodes.remove_entry(uid) else {
            return work;
        };
        self.unchecked.remove(&uid);
        if !node.dependents.is_empty() {
            self.note_absent(&uid, node.place);
        }
        for owner in &node.owners {
            self.unlink(&owner.uid, &uid, &mut work);
        }
        work.delete.extend(node.dependents);
        work
    }

    /// Drops an object that a list lacks or whose resource is no longer served. It may still exist, so its dependents
    /// stay.
    pub(super) fn forget(&mut self, uid: &Uid) -> Work {
        let mut work = Work::default();
        let Some(node) = self.nodes.get_mut(uid) else {
            return work;
        };
        let owners = std::mem::take(&mut node.owners);
        self.unchecked.remove(uid);
        (node.virtual_, node.deleting, node.foreground, node.orphaning) = (true, false, false, false);
        if node.dependents.is_empty() {
            self.nodes.remove(uid);
        }
        for owner in &owners {
            self.unlink(&owner.uid, uid, &mut work);
        }
        work
    }

    /// Dependents that a foreground deletion of `uid` waits for.
    pub fn blocking(&self, uid: &str) -> Vec<Uid> {
        let Some(node) = self.nodes.get(uid) else {
            return Vec::new();
        };
        let blocks = |dependent: &&Uid| {
            let node = self.nodes.get(&***dependent);
            node.is_some_and(|n| n.owners.iter().any(|o| &*o.uid == uid && o.blocks))
        };
        node.dependents.iter().filter(blocks).cloned().collect()
    }

    /// Whether the foreground deletion of `owner` waits for the first check of a dependent.
    pub(super) fn awaits_checks(&self, owner: &Uid) -> bool {
        self.unchecked.contains_key(owner)
    }

    /// The owners that wait for a check of `dependent`.
    pub(super) fn awaiting(&self, dependent: &Uid) -> Vec<Uid> {
        let owners = self.get(dependent).into_iter().flat_map(|node| &node.owners);
        let waits = |owner: &Uid| {
            self.unchecked
                .get(owner)
                .is_some_and(|left| left.contains(dependent))
        };
        owners.map(|owner| owner.uid.clone()).filter(waits).collect()
    }

    /// Records that `dependent` was checked, with any result. Returns whether `owner` waited for that last.
    pub(super) fn note_checked(&mut self, owner: &Uid, dependent: &Uid) -> bool {
        let left = self.unchecked.get_mut(owner);
        let is_last = left.is_some_and(|left| left.remove(dependent) && left.is_empty());
        is_last && self.unchecked.remove(owner).is_some()
    }

    /// The work that the graph calls for, whatever events have been handled. It is empty once the collector has settled.
    pub(super) fn pending(&self) -> Work {
        let mut work = Work::default();
        for (uid, node) in &self.nodes {
            // A cluster-scoped object may name a namespaced owner, and is then never collected.
            let is_gone = |owner: &Owner| {
                !self.nodes.contains_key(&owner.uid)
                    && (!node.place.namespace.is_empty()
                        || self.is_absent(&owner.uid, &owner.place(&node.place)))
            };
            if node.orphaning {
                work.orphan.push(uid.clone());
            }
            let is_released = node.foreground && self.blocking(uid).is_empty();
            if is_released || (!node.deleting && node.owners.iter().any(is_gone)) {
                work.delete.push(uid.clone());
            }
        }
        work
    }

    /// Whether one of its dependents is waiting for its own dependents, which may be a cycle.
    pub fn has_waiting_dependent(&self, uid: &str) -> bool {
        self.nodes.get(uid).is_some_and(|node| {
            let waits = |d: &Uid| self.nodes.get(d).is_some_and(|n| n.foreground);
            node.dependents.iter().any(waits)
        })
    }

    /// The dependents of a newly seen owner whose references point elsewhere.
    fn misdirected_dependents(&self, owner: &Seen) -> Vec<Uid> {
        let is_misdirected = |dependent: &Node| {
            let mut references = dependent
                .owners
                .iter()
                .filter(|reference| reference.uid == owner.uid);
            references.any(|reference| !owner.place.is_named_by(&reference.place(&dependent.place)))
        };
        let node = self.nodes.get(&owner.uid).filter(|node| node.virtual_);
        let dependents = node.into_iter().flat_map(|node| &node.dependents);
        dependents
            .filter(|uid| self.get(uid).is_some_and(is_misdirected))
            .cloned()
            .collect()
    }

    fn relink(&mut self, before: &[Owner], seen: &Seen, work: &mut Work) {
        let after: HashSet<&Uid> = seen.owners.iter().map(|owner| &owner.uid).collect();
        for gone in before.iter().filter(|owner| !after.contains(&owner.uid)) {
            self.unlink(&gone.uid, &seen.uid, work);
        }
        let known: HashMap<&Uid, &Owner> = before.iter().rev().map(|owner| (&owner.uid, owner)).collect();
        for owner in &seen.owners {
            match known.get(&owner.uid) {
                None => self.link(owner, seen, work),
                Some(known) if known.blocks && !owner.blocks => self.unblocked(&owner.uid, work),
                Some(_) => {}
            }
        }
    }

    fn link(&mut self, owner: &Owner, dependent: &Seen, work: &mut Work) {
        let node = self.nodes.entry(owner.uid.clone()).or_insert_with(|| {
            Box::new(Node {
                place: owner.place(&dependent.place),
                owners: Vec::new(),
                dependents: BTreeSet::new(),
                deleting: false,
                foreground: false,
                virtual_: true,
                orphaning: false,
            })
        });
        node.dependents.insert(dependent.uid.clone());
        if node.virtual_ {
            work.delete.push(owner.uid.clone());
        }
        // The lookup of a virtual owner follows the first reference, which may be the wrong one and fail.
        if !node.place.is_named_by(&owner.place(&dependent.place)) {
            work.delete.push(dependent.uid.clone());
        }
    }

    fn unlink(&mut self, owner: &Uid, dependent: &Uid, work: &mut Work) {
        self.note_checked(owner, dependent);
        let Some(node) = self.nodes.get_mut(owner) else {
            return;
        };
        node.dependents.remove(dependent);
        if node.virtual_ && node.dependents.is_empty() {
            self.nodes.remove(owner);
            return;
        }
        self.unblocked(owner, work);
    }

    fn unblocked(&self, owner: &Uid, work: &mut Work) {
        if self.nodes.get(owner).is_some_and(|node| node.foreground) {
            work.delete.push(owner.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(uid: &str, owners: &[&str]) -> Seen {
        Seen {
            uid: uid.into(),
            place: Place {
                api_version: "v1".into(),
                kind: "Thing".into(),
                namespace: "ns".into(),
                name: uid.into(),
            },
            owners: owners
                .iter()
                .map(|owner| Owner {
                    uid: (*owner).into(),
                    api_version: "v1".into(),
                    kind: "Thing".into(),
                    name: (*owner).into(),
                    blocks: true,
                })
                .collect(),
            deleting: false,
            foreground: false,
            orphan: false,
        }
    }

    fn deleting(mut seen: Seen, foreground: bool, orphan: bool) -> Seen {
        (seen.deleting, seen.foreground, seen.orphan) = (true, foreground, orphan);
        seen
    }

    fn names(uids: &[Uid]) -> Vec<&str> {
        uids.iter().map(|uid| &**uid).collect()
    }

    #[test]
    fn dependents_of_a_deleted_owner_are_checked() {
        let mut graph = Graph::default();
        assert_eq!(graph.apply(seen("r", &[])), Work::default());
        graph.apply(seen("p", &["r"]));
        graph.apply(seen("q", &["r"]));
        assert_eq!(names(&graph.remove("r").delete), ["p", "q"]);
        assert!(graph.is_absent("r", &seen("r", &[]).place));
    }

    #[test]
    fn forgotten_owner_is_not_absent_and_leaves_with_its_dependents() {
        let mut graph = Graph::default();
        graph.apply(seen("r", &[]));
        graph.apply(seen("p", &["r"]));
        assert_eq!(graph.forget(&"r".into()), Work::default());
        assert!(!graph.is_absent("r", &seen("r", &[]).place));
        assert_eq!(names(&graph.of_kind("v2", "Thing")), ["p"]);
        assert_eq!(graph.forget(&"p".into()), Work::default());
        assert_eq!(graph.size(), 0);
    }

    #[test]
    fn unseen_owners_are_looked_up_until_observed() {
        let mut graph = Graph::default();
        assert_eq!(names(&graph.apply(seen("p", &["r"])).delete), ["r"]);
        assert!(graph.get("r").unwrap().virtual_);
        graph.apply(seen("r", &[]));
        let owner = graph.get("r").unwrap();
        assert!(!owner.virtual_ && owner.dependents.len() == 1);
        graph.remove("p");
        assert!(graph.get("r").unwrap().dependents.is_empty());
    }

    #[test]
    fn virtual_owner_is_removed_with_its_last_dependent() {
        let mut graph = Graph::default();
        graph.apply(seen("p", &["r"]));
        graph.remove("p");
        assert_eq!(graph.size(), 0);
    }

    #[test]
    fn foreground_deletion_waits_for_blocking_dependents() {
        let mut graph = Graph::default();
        graph.apply(seen("r", &[]));
        graph.apply(seen("p", &["r"]));
        let work = graph.apply(deleting(seen("r", &[]), true, false));
        assert_eq!(names(&work.delete), ["p", "r"]);
        assert_eq!(names(&graph.blocking("r")), ["p"]);
        assert_eq!(
            names(&graph.remove("p").delete),
            ["r"],
            "the owner is looked at again"
        );
        assert!(graph.blocking("r").is_empty());
    }

    #[test]
    fn dependent_added_during_foreground_deletion_waits_for_the_owners_next_check() {
        let mut graph = Graph::default();
        graph.apply(seen("p", &["r"]));
        graph.apply(deleting(seen("r", &[]), true, false));
        assert_eq!(graph.apply(seen("late", &["r"])), Work::default());
        assert_eq!(names(&graph.remove("p").delete), ["r"]);
        assert_eq!(names(&graph.blocking("r")), ["late"]);
    }

    #[test]
    fn slow_pass_finds_only_unfinished_work() {
        let mut graph = Graph::default();
        graph.apply(deleting(seen("r", &[]), true, false));
        graph.apply(seen("p", &["r", "unseen"]));
        assert_eq!(graph.pending(), Work::default());
        graph.remove("r");
        graph.apply(deleting(seen("o", &[]), false, true));
        let work = graph.pending();
        assert_eq!((names(&work.delete), names(&work.orphan)), (vec!["p"], vec!["o"]));
    }

    #[test]
    fn orphaning_starts_once() {
        let mut graph = Graph::default();
        graph.apply(seen("r", &[]));
        assert_eq!(
            names(&graph.apply(deleting(seen("r", &[]), false, true)).orphan),
            ["r"]
        );
        assert!(
            graph
                .apply(deleting(seen("r", &[]), false, true))
                .orphan
                .is_empty()
        );
    }

    #[test]
    fn absent_owner_cache_is_bounded() {
        let mut graph = Graph::default();
        let place = seen("r", &[]).place;
        for n in 0..GC_ABSENT_OWNERS_MAX + 5 {
            graph.note_absent(&Uid::from(n.to_string().as_str()), place.clone());
        }
        assert_eq!(graph.absent.len(), GC_ABSENT_OWNERS_MAX);
        assert!(!graph.is_absent("0", &place) && graph.is_absent("7", &place));
    }

    #[test]
    fn absence_applies_only_to_the_reference_that_was_checked() {
        let mut graph = Graph::default();
        let right = seen("r", &[]).place;
        let in_namespace = |namespace: &str| Place {
            namespace: namespace.into(),
            ..right.clone()
        };
        for wrong in [seen("other", &[]).place, in_namespace("other")] {
            graph.note_absent(&"r".into(), wrong);
            assert!(!graph.is_absent("r", &right));
        }
        graph.note_absent(&"r".into(), right.clone());
        assert!(
            !graph.is_absent("r", &in_namespace("")),
            "a cluster-scoped dependent"
        );
    }

    #[test]
    fn late_owner_rechecks_only_misdirected_dependents() {
        let mut graph = Graph::default();
        let mut stranger = seen("q", &["r"]);
        stranger.place.namespace = "other".into();
        graph.apply(stranger);
        graph.apply(seen("p", &["r"]));
        assert_eq!(names(&graph.apply(seen("r", &[])).delete), ["q"]);
    }
}
