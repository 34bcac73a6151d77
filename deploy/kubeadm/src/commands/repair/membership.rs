//! Whether the store keeps its quorum while a repair stops this node's working member.

use crate::engine::Host;
use crate::host::store_client::{Probe, Store};
use crate::model::settings::Settings;

#[derive(Clone, Copy)]
pub(super) struct Membership {
    pub members: usize,
    pub voters: usize,
    /// The voters on other nodes that have a leader.
    other_voters_up: usize,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the store would lose its quorum while this node's member is stopped, so nothing was changed: start, repair or \
     join another control node first"
)]
pub(super) struct QuorumAtRisk;

impl Membership {
    pub fn observe(host: &impl Host, settings: &Settings, own: &Probe) -> Option<Self> {
        let store = Store::of(settings);
        let members = own.has_quorum().then(|| host.members(&store))?.ok()?;
        let voters = members.iter().filter(|member| !member.is_learner);
        let others = voters.clone().filter(|member| member.name != settings.node.name);
        let endpoints = others
            .filter_map(|member| member.client_urls.first().cloned())
            .collect();
        let probes = host.probe(&Store { endpoints, ..store }).unwrap_or_default();
        let is_up = |other: &&Probe| other.has_quorum() && other.cluster_id == own.cluster_id;
        Some(Self {
            members: members.len(),
            voters: voters.count(),
            other_voters_up: probes.iter().filter(is_up).count(),
        })
    }

    pub fn require_quorum_without_own(self) -> Result<(), QuorumAtRisk> {
        if 2 * self.other_voters_up > self.voters {
            Ok(())
        } else {
            Err(QuorumAtRisk)
        }
    }
}
