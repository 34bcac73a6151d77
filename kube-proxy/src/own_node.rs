//! Decides when a change of the Node ends the process. Its service manager restarts it, and the rules stay meanwhile.

use std::net::IpAddr;

use crate::model::{NodeInfo, primary_addresses};

#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum NodeChanged {
    #[error("the Node was deleted")]
    Deleted,
    #[error("the Node's addresses changed from {0:?} to {1:?}")]
    Addresses(Vec<IpAddr>, Vec<IpAddr>),
}

/// Returns the Node to continue with. A new Node gets its first addresses without a restart.
pub(crate) fn next_node(old: &NodeInfo, new: Option<NodeInfo>) -> Result<NodeInfo, NodeChanged> {
    let new = new.ok_or(NodeChanged::Deleted)?;
    let [before, after] = [old, &new].map(|node| primary_addresses(node.addresses.iter()));
    if before.is_empty() || before == after {
        Ok(new)
    } else {
        Err(NodeChanged::Addresses(before, after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continues_while_the_primary_addresses_stay() {
        let node = |addresses: &str| NodeInfo {
            addresses: addresses
                .split_whitespace()
                .map(|ip| ip.parse().unwrap())
                .collect(),
            ..NodeInfo::default()
        };
        for (old, new, continues) in [
            ("", "192.0.2.1", true),
            ("192.0.2.1", "192.0.2.1 192.0.2.2", true),
            ("192.0.2.1", "192.0.2.2 192.0.2.1", false),
            ("192.0.2.1", "192.0.2.1 2001:db8::1", false),
            ("192.0.2.1", "", false),
        ] {
            assert_eq!(
                next_node(&node(old), Some(node(new))).is_ok(),
                continues,
                "{old} to {new}"
            );
        }
        assert_eq!(next_node(&node(""), None), Err(NodeChanged::Deleted));
    }
}
