//! Decides whether to keep, patch or delete an object from the state of its owners.

use super::graph::{FOREGROUND, ORPHAN};

/// The state of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerState {
    /// Exists, and is not waiting for this object.
    Solid,
    /// Does not exist, or cannot be referred to.
    Gone,
    /// Being deleted in the foreground: waits for its dependents.
    Waiting,
}

/// What to do with the object.
#[derive(Debug, PartialEq)]
pub(super) enum Fate {
    Keep,
    /// Remove the references to these owners.
    Unown(Vec<String>),
    /// Delete with this propagation policy.
    Delete(&'static str),
}

/// An object with a live owner loses its dangling references. An object without one is deleted.
pub(super) fn fate(owners: &[(String, OwnerState)], has_dependents: bool, finalizers: &[String]) -> Fate {
    if owners.is_empty() {
        return Fate::Keep;
    }
    let solid = owners
        .iter()
        .any(|(_, owner_state)| *owner_state == OwnerState::Solid);
    if solid {
        let lost: Vec<String> = owners
            .iter()
            .filter(|(_, s)| *s != OwnerState::Solid)
            .map(|(uid, _)| uid.clone())
            .collect();
        return if lost.is_empty() {
            Fate::Keep
        } else {
            Fate::Unown(lost)
        };
    }
    let waiting = owners
        .iter()
        .any(|(_, owner_state)| *owner_state == OwnerState::Waiting);
    if waiting && has_dependents {
        return Fate::Delete("Foreground");
    }
    let held_by = |finalizer: &str| finalizers.iter().any(|f| f == finalizer);
    Fate::Delete(if held_by(ORPHAN) {
        "Orphan"
    } else if held_by(FOREGROUND) {
        "Foreground"
    } else {
        "Background"
    })
}

#[cfg(test)]
mod tests {
    use super::OwnerState::{Gone, Solid, Waiting};
    use super::*;

    #[test]
    fn fates() {
        let table: [(&[OwnerState], bool, &str, Fate); 8] = [
            (&[], false, "", Fate::Keep),
            (&[Solid], false, "", Fate::Keep),
            (&[Solid, Gone], false, "", Fate::Unown(vec!["1".into()])),
            (&[Waiting, Solid], true, "", Fate::Unown(vec!["0".into()])),
            (&[Gone], true, "", Fate::Delete("Background")),
            (&[Gone, Waiting], true, "", Fate::Delete("Foreground")),
            (&[Waiting], false, "", Fate::Delete("Background")),
            (&[Gone], false, ORPHAN, Fate::Delete("Orphan")),
        ];
        for (standings, dependents, finalizer, expected) in table {
            let owners: Vec<_> = standings
                .iter()
                .enumerate()
                .map(|(n, s)| (n.to_string(), *s))
                .collect();
            assert_eq!(
                fate(&owners, dependents, &[finalizer.to_owned()]),
                expected,
                "{standings:?}"
            );
        }
    }
}
