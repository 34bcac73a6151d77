//! `kubeadm repair member`: replaces this node's store member from the others, or recovers it if it is the only one.

use std::net::IpAddr;

use anyhow::{bail, ensure};

use super::{Facts, Step, with_stopped_store};
use crate::engine::Plan;
use crate::host::store_client::Probe;
use crate::model::settings::Settings;

#[derive(Debug, PartialEq)]
enum Repair {
    /// The member works.
    Nothing,
    /// Rebuild it from its own files.
    Recover,
    /// Copy the data from the members at these endpoints.
    Replace(Vec<String>),
}

pub(super) fn plan(
    settings: &Settings,
    facts: &Facts,
    from: Option<IpAddr>,
    force: bool,
) -> anyhow::Result<Plan<Step>> {
    ensure!(
        from != Some(settings.node.address),
        "--from must name another control node"
    );
    let mut plan = Plan::new();
    match choose(&facts.own, &facts.peers, force, from.is_some())? {
        Repair::Nothing => plan.prepare(Step::KeepMember),
        Repair::Recover => {
            plan.prepare(Step::CopyConfiguration("member".to_owned()));
            with_stopped_store(
                &mut plan,
                Step::Recover(settings.store_dir()),
                "Recovering the store's data",
            );
        }
        Repair::Replace(peers) => {
            // The quorum of a cluster that this node is leaving does not matter.
            let stays = facts
                .peers
                .iter()
                .any(|peer| peer.has_quorum() && peer.cluster_id == facts.own.cluster_id);
            if let Some(membership) = facts.membership.filter(|_| stays) {
                membership.require_quorum_without_own()?;
            }
            plan.prepare(Step::CopyConfiguration("member".to_owned()));
            plan.prepare(Step::CheckDiskSpace);
            // This fails if the others had their quorum only together with this member.
            let remove = Step::RemoveMember(peers.clone());
            with_stopped_store(&mut plan, remove, "Removing the old member and adding a learner");
            plan.then(Step::SetDataAside(settings.store_dir()));
            plan.then(Step::AddMember(peers));
        }
    }
    if !facts.others.is_empty() {
        plan.then(Step::FetchKeys(facts.others.clone()));
    }
    plan.then(Step::StartStore);
    plan.then(Step::Register);
    Ok(plan)
}

/// Chooses the repair. `chosen` means that the operator has named the cluster that is right.
fn choose(own: &Probe, others: &[Probe], force: bool, chosen: bool) -> anyhow::Result<Repair> {
    let works = own.has_quorum() && !own.is_learner && !force;
    let sources: Vec<&Probe> = others
        .iter()
        .filter(|other| other.has_quorum() && !other.is_learner)
        .collect();
    let Some(first) = sources.first() else {
        return match (works && !chosen, others.is_empty()) {
            (true, _) => Ok(Repair::Nothing),
            (false, true) => Ok(Repair::Recover),
            (false, false) if chosen => bail!(
                "no other store member has quorum at the address of --from. Start that node, name another one, or \
                 run 'kubeadm repair member' to ask all known control nodes"
            ),
            (false, false) => bail!(
                "no other store member has quorum. Start the other control nodes, or name one with --from. If a \
                 majority is lost for good, run 'kubeadm repair quorum' on the node with the best data, then this \
                 command on the others"
            ),
        };
    };
    let agree = sources.iter().all(|other| other.cluster_id == first.cluster_id);
    if works && agree && own.cluster_id == first.cluster_id {
        return Ok(Repair::Nothing);
    }
    let is_disputed = |member: &Probe| !member.cluster_id.is_empty() && member.cluster_id != first.cluster_id;
    // Two members that agree outweigh a third. One alone may be a second, empty cluster.
    if !agree || (!chosen && sources.len() < 2 && others.iter().chain([own]).any(is_disputed)) {
        bail!(
            "the control nodes belong to different store clusters. On each node with the wrong data, run 'systemctl \
             stop kube-store', which lets the other members start, and then 'kubeadm repair member --from ADDRESS' \
             with the address of a node that has the right data"
        );
    }
    Ok(Repair::Replace(
        sources.iter().map(|other| other.endpoint.clone()).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member of a cluster named by a letter. A capital has no quorum, and `-` does not answer.
    fn probe(cluster: char) -> Probe {
        Probe {
            endpoint: cluster.into(),
            cluster_id: cluster.to_ascii_lowercase().to_string().replace('-', ""),
            leader: if cluster.is_lowercase() { "1" } else { "" }.to_owned(),
            ..Probe::default()
        }
    }

    #[test]
    fn replaces_only_from_an_unambiguous_cluster() {
        let replace = |from: &str| Some(Repair::Replace(from.chars().map(String::from).collect()));
        for (own, others, force, chosen, expected) in [
            ('a', "", false, false, Some(Repair::Nothing)),
            ('a', "a-", false, false, Some(Repair::Nothing)),
            ('-', "", false, false, Some(Repair::Recover)),
            ('-', "a-", false, false, replace("a")),
            ('a', "aa", true, false, replace("aa")),
            ('-', "--", false, false, None),
            ('-', "ab", false, false, None),
            ('a', "ab", false, false, None),
            ('a', "b-", false, false, None),
            ('b', "aa", false, false, replace("aa")),
            ('b', "a", false, true, replace("a")),
            ('b', "-", false, true, None),
            ('A', "a-", false, false, replace("a")),
            ('A', "b-", false, false, None),
            ('-', "bA", false, false, None),
            ('A', "b", false, true, replace("b")),
        ] {
            let probes: Vec<Probe> = others.chars().map(probe).collect();
            assert_eq!(
                choose(&probe(own), &probes, force, chosen).ok(),
                expected,
                "{own} {others}"
            );
        }
    }
}
