//! Every list has all objects whose creation was acknowledged before it began.

use super::Violation;
use crate::history::{Audit, Time};

pub(super) fn check(created: &[(Time, String)], audits: &[Audit]) -> Result<(), Violation> {
    for audit in audits {
        let mut lost = created
            .iter()
            .filter(|(at, name)| *at < audit.sent && !audit.names.contains(name));
        if let Some((_, first)) = lost.next() {
            return Err(Violation::LostWrites {
                server: audit.server,
                at: audit.sent,
                count: 1 + lost.count(),
                first: first.clone(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;

    #[test]
    fn rejects_a_list_without_an_earlier_write() {
        let created = [(1, "a".to_owned()), (5, "b".to_owned())];
        let audit = |sent, names: &str| Audit {
            server: Node::C2,
            sent,
            names: names.split(' ').map(str::to_owned).collect(),
        };
        assert_eq!(
            check(&created, &[audit(3, "a"), audit(9, "a b unacknowledged")]),
            Ok(())
        );
        let verdict = check(&created, &[audit(7, "a b"), audit(9, "b")]);
        assert!(matches!(verdict, Err(Violation::LostWrites { count: 1, first, .. }) if first == "a"));
    }
}
