//! `kubeadm repair quorum`: continues with this node's store data after a majority of the members is lost for good.

use std::net::{IpAddr, SocketAddr};

use anyhow::bail;

use super::{Facts, Step, with_stopped_store};
use crate::engine::Plan;
use crate::host::store_client::Probe;
use crate::model::settings::Settings;

pub(super) fn plan(settings: &Settings, facts: &Facts, force: bool) -> anyhow::Result<Plan<Step>> {
    if facts.membership.is_some_and(|membership| membership.members > 1) {
        bail!("the store has quorum; remove a lost control node with 'kubeadm remove-control-node NAME'");
    }
    // An interrupted run has come this far.
    let is_alone = facts.membership.is_some();
    check_survivors(&facts.own, &facts.peers, force || is_alone)?;
    let lost: Vec<IpAddr> = facts.others.iter().map(SocketAddr::ip).collect();
    let mut plan = Plan::new();
    plan.prepare(Step::CopyConfiguration("quorum".to_owned()));
    if !is_alone {
        with_stopped_store(
            &mut plan,
            Step::DropOtherMembers(settings.store_dir()),
            "Recovering the store's data",
        );
    }
    plan.then(Step::ForgetEndpoint(lost.clone()));
    plan.then(Step::StartStore);
    plan.then(Step::RegisterAlone(lost.clone()));
    plan.then(Step::ForgetServers(lost));
    Ok(plan)
}

/// Refuses if the other members that still answer make this repair lossy.
fn check_survivors(own: &Probe, others: &[Probe], force: bool) -> anyhow::Result<()> {
    let newest = others.iter().max_by_key(|other| other.raft_index);
    match newest {
        Some(other) if own.raft_index == 0 && other.raft_index > 0 && !force => bail!(
            "this node's member does not answer, so its data cannot be compared with that at {}: start it with \
             'systemctl start kube-store' and run this command again, or pass --force",
            other.endpoint
        ),
        Some(other) if other.raft_index > own.raft_index && !force => bail!(
            "the member at {} may have newer data: run this command on that node, or pass --force",
            other.endpoint
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_when_another_member_has_newer_data() {
        let probe = |leader: &str, raft_index| Probe {
            leader: leader.to_owned(),
            raft_index,
            ..Probe::default()
        };
        for (other, force, allowed) in [
            (Probe::default(), false, true),
            (probe("0", 5), false, true),
            (probe("0", 6), false, false),
            (probe("0", 6), true, true),
        ] {
            let checked = check_survivors(&probe("0", 5), &[Probe::default(), other], force);
            assert_eq!(checked.is_ok(), allowed, "{checked:?}");
        }
        let silent = check_survivors(&Probe::default(), &[probe("0", 5)], false).unwrap_err();
        assert!(silent.to_string().contains("does not answer"), "{silent}");
    }
}
