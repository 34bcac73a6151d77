//! `kubeadm repair quorum`: continues with this node's store data after a majority of the members is lost for good.

use std::net::{IpAddr, SocketAddr};

use anyhow::bail;

use super::{API_SERVER, PHASE, STORE};
use crate::host::services;
use crate::host::store_client::Probe;
use crate::io::output::{say, warn};
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store::{self, Store};
use crate::render::units;

/// Makes this node the only control node. `force` accepts that another survivor has newer data.
pub(crate) async fn run(mut settings: Settings, force: bool, dry_run: bool) -> anyhow::Result<()> {
    super::require_store(&settings)?;
    let others = Servers::other_control_nodes(&settings);
    let own = super::probe_own_member(&settings)?;
    let members = own
        .has_quorum()
        .then(|| Store::of(&settings).members().ok())
        .flatten();
    if members.as_ref().is_some_and(|members| members.len() > 1) {
        bail!("the store has quorum; remove a lost control node with 'kubeadm remove-control-node NAME'");
    }
    // An interrupted run has come this far.
    let is_alone = members.is_some();
    check_survivors(&own, &Store::on(&settings, &others).probe()?, force || is_alone)?;
    let mut steps = Vec::from_iter((!is_alone).then(|| {
        format!(
            "make this node's data a single-member store with a new cluster ID, keeping the old files in {}; writes \
             that only other members had are lost",
            settings.store_dir().display()
        )
    }));
    let lost: Vec<IpAddr> = others.iter().map(SocketAddr::ip).collect();
    steps.push(format!(
        "take all other control nodes off the cluster's list: {lost:?}"
    ));
    if !super::announce(&settings, dry_run, &steps)? {
        return Ok(());
    }
    crate::model::settings::require_address(&settings)?;
    super::keep_configuration(&settings, "quorum");
    if !is_alone {
        super::stop_store(&settings)?;
        let peer_url = store::peer_url(settings.node.address);
        if let Err(error) = super::recover(&settings, &["--drop-other-members", "--peer-urls", &peer_url]) {
            super::start(&settings, &[STORE, API_SERVER])?;
            return Err(error.context("cannot recover this node's store data"));
        }
    }
    super::forget_endpoint(&mut settings, &lost);
    settings.save()?;
    super::retarget_kubeconfigs(&settings)?;
    super::start(&settings, &[STORE, API_SERVER])?;
    super::publish(&settings, true).await?;
    // The agent has the old endpoint in memory.
    let agent = services::present(&settings.layout, &[units::AGENT]);
    services::restart(settings.manager, &settings.layout, &agent)?;
    Servers::new(&settings, &Default::default()).write(&settings.layout)?;
    say(PHASE, "This node is now the only control node");
    super::advise_reconnect(&settings);
    if !lost.is_empty() {
        warn(format!(
            "keep the other control nodes off: together they would serve the old cluster. To bring one back, start it \
             alone and run 'kubeadm repair member --from {}' on it",
            settings.node.address
        ));
    }
    Ok(())
}

/// Refuses if the other members that still answer make this repair unnecessary or lossy.
fn check_survivors(own: &Probe, others: &[Probe], force: bool) -> anyhow::Result<()> {
    if let Some(other) = others.iter().find(|other| other.has_quorum()) {
        bail!(
            "the member at {} has quorum; run 'kubeadm repair member' here instead",
            other.endpoint
        );
    }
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
    fn refuses_when_another_member_has_quorum_or_newer_data() {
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
            (probe("a1", 1), true, false),
        ] {
            let checked = check_survivors(&probe("0", 5), &[Probe::default(), other], force);
            assert_eq!(checked.is_ok(), allowed, "{checked:?}");
        }
        let silent = check_survivors(&Probe::default(), &[probe("0", 5)], false).unwrap_err();
        assert!(silent.to_string().contains("does not answer"), "{silent}");
    }
}
