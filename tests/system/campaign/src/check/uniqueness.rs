//! No pod name, address or port has two holders at one instant.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::Snapshot;

pub(super) fn check(snapshots: &[Snapshot]) -> Result<(), Violation> {
    for snapshot in snapshots {
        let mut holders = BTreeMap::new();
        for claim in &snapshot.claims {
            if let Some(first) = holders.insert(&claim.resource, &claim.holder) {
                return Err(Violation::HeldTwice {
                    resource: claim.resource.clone(),
                    at: snapshot.at,
                    first: first.clone(),
                    second: claim.holder.clone(),
                });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Claim;

    fn snapshot(claims: &[(&str, &str)]) -> Snapshot {
        let claim = |&(holder, resource): &(&str, &str)| Claim {
            holder: holder.to_owned(),
            resource: resource.to_owned(),
        };
        Snapshot {
            at: 0,
            claims: claims.iter().map(claim).collect(),
        }
    }

    #[test]
    fn accepts_reuse_and_rejects_sharing() {
        let first = || snapshot(&[("w1", "pod 0"), ("w1", "address 1")]);
        assert_eq!(check(&[first(), snapshot(&[("w2", "pod 0")])]), Ok(()));
        let verdict = check(&[
            first(),
            snapshot(&[("w1", "pod 0"), ("w1", "pod 1"), ("w2", "pod 0")]),
        ]);
        assert!(matches!(verdict, Err(Violation::HeldTwice { resource, .. }) if resource == "pod 0"));
    }
}
