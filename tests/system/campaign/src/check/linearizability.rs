//! Linearizability of the registers, across API servers.
//!
//! Resource versions state the order of the writes, and values are unique, so no search for an order is needed. That
//! order must explain every response and respect real time. Every register exists before the first read.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::history::{Call, Outcome, Request, Version, Watch};

/// Every version that a response or an event showed, with its register.
pub(super) fn observed(requests: &[Request], watches: &[Watch]) -> BTreeSet<(usize, Version)> {
    let answered = requests.iter().filter_map(|request| match request.outcome {
        Outcome::Ok(version) => Some((request.register, version)),
        _ => None,
    });
    let events = watches.iter().flat_map(|watch| &watch.events);
    answered
        .chain(events.map(|event| (event.register, event.version)))
        .collect()
}

pub(super) fn check(requests: &[Request], watches: &[Watch]) -> Result<(), Violation> {
    let observed = observed(requests, watches);
    let registers = requests.iter().map(|request| request.register);
    let registers: BTreeSet<usize> = registers
        .chain(observed.iter().map(|(register, _)| *register))
        .collect();
    registers.into_iter().try_for_each(|register| {
        let own: Vec<&Request> = requests
            .iter()
            .filter(|request| request.register == register)
            .collect();
        let versions = observed.iter().filter(|(owner, _)| *owner == register);
        let revisions = check_versions(register, &own, versions.map(|(_, version)| *version))?;
        check_real_time(&own, &revisions)
    })
}

fn written(request: &Request) -> Option<u64> {
    match request.call {
        Call::Write { value, .. } => Some(value),
        Call::Read => None,
    }
}

/// Checks that one write made each version, which are in order. Returns the revision of each value.
fn check_versions(
    register: usize,
    requests: &[&Request],
    versions: impl Iterator<Item = Version>,
) -> Result<BTreeMap<u64, u64>, Violation> {
    let writes: BTreeMap<u64, &Request> = requests
        .iter()
        .filter_map(|request| Some((written(request)?, *request)))
        .collect();
    let (mut revisions, mut previous) = (BTreeMap::new(), None);
    for version in versions {
        let is_repeated = revisions.insert(version.value, version.revision).is_some();
        let reason = match writes
            .get(&version.value)
            .map(|write| (write.call, write.outcome))
        {
            _ if previous == Some(version.revision) => "and another value at the same revision",
            _ if is_repeated => "so one write took effect twice",
            None => "which nobody wrote",
            Some((_, Outcome::Conflict)) => "whose write was refused",
            Some((Call::Write { expected, .. }, _)) if expected.is_some() && expected != previous => {
                "whose write expected another revision than the preceding one"
            }
            Some(_) => {
                previous = Some(version.revision);
                continue;
            }
        };
        return Err(Violation::ImpossibleVersion {
            reason,
            register,
            version,
        });
    }
    Ok(revisions)
}

/// The revision that the register has at least, once the request has ended.
fn floor_after(request: &Request) -> Option<u64> {
    match (request.call, request.outcome) {
        (_, Outcome::Ok(version)) => Some(version.revision),
        (Call::Write { expected, .. }, Outcome::Conflict) => Some(expected? + 1),
        _ => None,
    }
}

fn check_real_time(requests: &[&Request], revisions: &BTreeMap<u64, u64>) -> Result<(), Violation> {
    let mut floors: Vec<_> = requests
        .iter()
        .filter_map(|request| Some((request.ended, floor_after(request)?)))
        .collect();
    floors.sort_unstable();
    let mut floors = floors.into_iter().peekable();
    let mut by_start = requests.to_vec();
    by_start.sort_by_key(|request| request.sent);
    let revision_of = |request: &Request| revisions.get(&written(request)?).copied();
    let may_replace = |write: &Request, revision: u64| match revision_of(write) {
        Some(own) => own > revision,
        None => written(write).is_some() && write.outcome == Outcome::Unknown,
    };
    let mut floor = 0;
    for request in by_start {
        while let Some((_, revision)) = floors.next_if(|(ended, _)| *ended < request.sent) {
            floor = floor.max(revision);
        }
        let is_explained = |revision| {
            requests
                .iter()
                .any(|other| other.sent <= request.ended && may_replace(other, revision))
        };
        let reason = match (request.call, request.outcome) {
            (_, Outcome::NotFound) => "the register has vanished",
            (Call::Read, Outcome::Ok(version)) if version.revision < floor => "a read is stale",
            (Call::Write { value, .. }, Outcome::Ok(version)) if version.value != value => {
                "a write returned another value"
            }
            (Call::Write { expected, .. }, Outcome::Conflict) if !expected.is_some_and(is_explained) => {
                "no other write explains a conflict"
            }
            _ if revision_of(request).is_some_and(|revision| revision <= floor) => {
                "a write is ordered before a request that had already ended"
            }
            _ => continue,
        };
        return Err(Violation::NotLinearizable {
            reason,
            request: *request,
        });
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::history::Time;
    use crate::node::Node;

    pub(in crate::check) fn ok(revision: u64, value: u64) -> Outcome {
        Outcome::Ok(Version { revision, value })
    }

    fn read(sent: Time, outcome: Outcome) -> Request {
        Request {
            server: Node::C1,
            register: 0,
            call: Call::Read,
            outcome,
            sent,
            ended: sent + 5,
        }
    }

    pub(in crate::check) fn write(
        sent: Time,
        value: u64,
        expected: Option<u64>,
        outcome: Outcome,
    ) -> Request {
        Request {
            call: Call::Write { value, expected },
            ..read(sent, outcome)
        }
    }

    /// The verdict on requests that follow the register's creation with value 1 at revision 10.
    fn verdict(requests: &[Request]) -> String {
        let all = [&[write(0, 1, None, ok(10, 1))], requests].concat();
        check(&all, &[])
            .err()
            .map(|violation| violation.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn accepts_concurrency_and_unknown_outcomes() {
        for requests in [
            vec![
                write(10, 2, None, ok(20, 2)),
                read(11, ok(20, 2)),
                read(12, ok(10, 1)),
            ],
            vec![
                write(10, 2, None, Outcome::Unknown),
                read(20, ok(10, 1)),
                read(90, ok(20, 2)),
            ],
            vec![
                write(10, 2, Some(10), ok(20, 2)),
                write(11, 3, Some(10), Outcome::Conflict),
            ],
            vec![
                write(10, 2, None, Outcome::Unknown),
                write(20, 3, Some(10), Outcome::Conflict),
            ],
        ] {
            assert_eq!(verdict(&requests), "");
        }
    }

    #[test]
    fn rejects_each_anomaly() {
        let (second, unknown) = (
            write(10, 2, None, ok(20, 2)),
            write(10, 2, None, Outcome::Unknown),
        );
        let refused = write(20, 3, Some(10), Outcome::Conflict);
        for (requests, expected) in [
            (vec![second, read(20, ok(10, 1))], "stale"),
            (vec![unknown, read(20, ok(20, 2)), read(30, ok(10, 1))], "stale"),
            (vec![unknown, refused, read(30, ok(10, 1))], "stale"),
            (
                vec![read(10, ok(20, 2)), write(20, 2, None, Outcome::Unknown)],
                "ordered before",
            ),
            (vec![second, write(20, 3, None, ok(15, 3))], "ordered before"),
            (vec![second, write(20, 3, None, ok(20, 3))], "same revision"),
            (vec![second, read(20, ok(30, 2))], "twice"),
            (vec![read(10, ok(20, 9))], "nobody wrote"),
            (vec![second, refused, read(30, ok(30, 3))], "refused"),
            (
                vec![second, write(11, 3, Some(10), ok(30, 3))],
                "expected another",
            ),
            (
                vec![refused, write(40, 4, None, ok(40, 4))],
                "explains a conflict",
            ),
            (vec![write(10, 2, None, ok(10, 1))], "returned another value"),
            (vec![read(10, Outcome::NotFound)], "vanished"),
        ] {
            let verdict = verdict(&requests);
            assert!(verdict.contains(expected), "{expected}: {verdict}");
        }
    }
}
