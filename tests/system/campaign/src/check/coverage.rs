//! A run must have recorded enough for the other checks to mean something.

use std::collections::BTreeSet;

use super::Violation;
use crate::history::{Call, History, Outcome, Snapshot};
use crate::node::Node;

/// What was recorded, how often, and the minimum for so many rounds.
pub fn counts(history: &History, rounds: usize) -> [(&'static str, usize, usize); 9] {
    let answered = || {
        history
            .requests
            .iter()
            .filter(|request| matches!(request.outcome, Outcome::Ok(_)))
    };
    let reads = answered().filter(|request| request.call == Call::Read).count();
    let writes = answered().count() - reads;
    let by_server = Node::CONTROL.map(|node| answered().filter(|request| request.server == node).count());
    let events = history.watches.iter().map(|watch| watch.events.len()).sum();
    let holders = |snapshots: &[Snapshot]| {
        let claims = snapshots.iter().flat_map(|snapshot| &snapshot.claims);
        claims.map(|claim| &claim.holder).collect::<BTreeSet<_>>().len()
    };
    [
        ("reads", reads, 10 * rounds),
        ("writes", writes, 10 * rounds),
        (
            "responses of the least used server",
            by_server.into_iter().min().unwrap_or(0),
            5 * rounds,
        ),
        ("watch events", events, writes.max(1)),
        ("creations", history.created.len(), 3 * rounds),
        ("audits", history.audits.len(), 3 * rounds),
        // The cluster starts with three of each.
        ("Services", holders(&history.services), 4),
        ("pod processes", holders(&history.pods), 4),
        ("status comparisons", history.comparisons.len(), 1),
    ]
}

pub fn check(history: &History, rounds: usize) -> Vec<Violation> {
    let short = counts(history, rounds)
        .into_iter()
        .filter(|(_, count, minimum)| count < minimum);
    short
        .map(|(what, count, minimum)| Violation::TooLittle { what, count, minimum })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::linearizability::tests::{ok, write};

    #[test]
    fn empty_history_fails_every_count() {
        assert_eq!(check(&History::default(), 1).len(), 9);
    }

    #[test]
    fn only_acknowledged_writes_count() {
        let has_too_few_writes = |outcome| {
            let history = History {
                requests: vec![write(0, 1, None, outcome); 10],
                ..History::default()
            };
            check(&history, 1)
                .iter()
                .any(|short| matches!(short, Violation::TooLittle { what: "writes", .. }))
        };
        assert!(has_too_few_writes(Outcome::Unknown));
        assert!(!has_too_few_writes(ok(1, 1)));
    }
}
