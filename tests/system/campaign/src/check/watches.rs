//! A watch delivers every change after its list, once and in order.

use std::collections::BTreeSet;

use super::Violation;
use super::linearizability::observed;
use crate::history::{Request, Watch};

pub(super) fn check(requests: &[Request], watches: &[Watch]) -> Result<(), Violation> {
    let observed = observed(requests, watches);
    for watch in watches {
        let (watcher, mut after) = (watch.watcher, watch.start);
        for event in &watch.events {
            if event.version.revision <= after {
                return Err(Violation::WatchReordered {
                    watcher,
                    after,
                    event: *event,
                });
            }
            after = event.version.revision;
        }
        let delivered: BTreeSet<_> = watch
            .events
            .iter()
            .map(|event| (event.register, event.version))
            .collect();
        let covered = watch.start + 1..=watch.reached;
        let mut missing = observed.difference(&delivered);
        if let Some(&(register, version)) = missing.find(|(_, version)| covered.contains(&version.revision)) {
            return Err(Violation::WatchGap {
                watcher,
                register,
                version,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::linearizability::tests::{ok, write};
    use crate::history::{Event, Version};
    use crate::node::Node;

    fn watch(start: u64, revisions: &[u64], reached: u64) -> Watch {
        let event = |&revision: &u64| Event {
            server: Node::C1,
            at: 0,
            register: 0,
            version: Version {
                revision,
                value: revision,
            },
        };
        Watch {
            watcher: 0,
            start,
            reached,
            events: revisions.iter().map(event).collect(),
        }
    }

    fn verdict(watches: &[Watch]) -> Result<(), Violation> {
        check(
            &[10, 20, 30].map(|number| write(number, number, None, ok(number, number))),
            watches,
        )
    }

    #[test]
    fn accepts_complete_watches_and_a_new_list() {
        assert_eq!(
            verdict(&[watch(10, &[20, 30], 35), watch(5, &[10], 19), watch(30, &[], 30)]),
            Ok(())
        );
    }

    #[test]
    fn rejects_gaps() {
        for watches in [
            vec![watch(5, &[10, 30], 30)],
            vec![watch(10, &[30], 30)],
            // A bookmark passed a change.
            vec![watch(10, &[20], 35)],
            // Only another watcher saw the change.
            vec![watch(10, &[20, 25, 30], 30), watch(10, &[20, 30], 30)],
        ] {
            assert!(
                matches!(verdict(&watches), Err(Violation::WatchGap { .. })),
                "{watches:?}"
            );
        }
    }

    #[test]
    fn rejects_reordered_and_repeated_events() {
        for revisions in [&[30, 20][..], &[20, 20, 30], &[10, 20, 30]] {
            let verdict = verdict(&[watch(10, revisions, 30)]);
            assert!(
                matches!(verdict, Err(Violation::WatchReordered { .. })),
                "{revisions:?}"
            );
        }
    }
}
