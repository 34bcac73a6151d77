//! `kubeadm repair member`: replaces this node's store member from the others, or recovers it if it is the only one.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail, ensure};

use super::{API_SERVER, PHASE, STORE};
use crate::host::store_client::Probe;
use crate::io::files;
use crate::io::output::{say, warn};
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store::{self, Store};
use crate::operations::{api, cluster, encryption};

#[derive(Debug, PartialEq)]
enum Repair {
    /// The member works.
    Nothing,
    /// Rebuild it from its own files.
    Recover,
    /// Copy the data from the members at these endpoints.
    Replace(Vec<String>),
}

/// Repairs the member. `from` names a control node to copy from; `force` replaces a member that works.
pub(crate) async fn run(
    mut settings: Settings,
    from: Option<IpAddr>,
    force: bool,
    dry_run: bool,
) -> anyhow::Result<()> {
    super::require_store(&settings)?;
    ensure!(
        from != Some(settings.node.address),
        "--from must name another control node"
    );
    let others = match from {
        Some(address) => vec![SocketAddr::new(address, settings.node.bind_port)],
        None => Servers::other_control_nodes(&settings),
    };
    let mut own = super::probe_own_member(&settings)?;
    if own.cluster_id.is_empty() {
        let recorded = files::read(&store::id_file(&settings.layout));
        own.cluster_id = recorded.unwrap_or_default().trim().to_owned();
    }
    let repair = plan(
        &own,
        &Store::on(&settings, &others).probe()?,
        force,
        from.is_some(),
    )?;
    let dir = settings.store_dir();
    let step = match &repair {
        Repair::Nothing => "leave the store member as it is, because it works".to_owned(),
        Repair::Recover => format!(
            "rebuild the cluster's only store member from what is intact in {}, keeping the old files there",
            dir.display()
        ),
        Repair::Replace(endpoints) => format!(
            "replace this node's store member with a new one that copies the data from {}, keeping the old files in {}",
            endpoints.join(", "),
            dir.display()
        ),
    };
    let steps = [
        step,
        "start the API server and list this node as a control node".to_owned(),
    ];
    if !super::announce(&settings, dry_run, &steps)? {
        if repair == Repair::Recover
            && let Err(error) = super::recover(&settings, &["--dry-run"])
        {
            warn(format!("cannot preview the recovery: {error:#}"));
        }
        return Ok(());
    }
    crate::model::settings::require_address(&settings)?;
    match repair {
        Repair::Nothing => {}
        Repair::Recover => recover(&settings)?,
        Repair::Replace(endpoints) => {
            let peers = Store {
                endpoints,
                ..Store::of(&settings)
            };
            replace(&mut settings, &peers).await?;
        }
    }
    fetch_encryption_keys(&settings, &others).await;
    super::start(&settings, &[STORE, API_SERVER])?;
    super::publish(&settings, false).await?;
    say(PHASE, "This node's store member and API server are healthy");
    Ok(())
}

/// Chooses the repair. `chosen` means that the operator has named the cluster that is right.
fn plan(own: &Probe, others: &[Probe], force: bool, chosen: bool) -> anyhow::Result<Repair> {
    let works = own.has_quorum() && !own.is_learner && !force;
    let sources: Vec<&Probe> = others
        .iter()
        .filter(|other| other.has_quorum() && !other.is_learner)
        .collect();
    let Some(first) = sources.first() else {
        return match (works && !chosen, others.is_empty()) {
            (true, _) => Ok(Repair::Nothing),
            (false, true) => Ok(Repair::Recover),
            (false, false) => bail!(
                "no other store member has quorum. Start the other control nodes, or name one with --from. If a majority \
                 is lost for good, run 'kubeadm repair quorum' on the node with the best data, then this command on \
                 the others"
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
             stop kube-store', which lets the other members start, and then 'kubeadm repair member --from ADDRESS' with \
             the address of a node that has the right data"
        );
    }
    Ok(Repair::Replace(
        sources.iter().map(|other| other.endpoint.clone()).collect(),
    ))
}

fn recover(settings: &Settings) -> anyhow::Result<()> {
    super::keep_configuration(settings, "member");
    super::stop_store(settings)?;
    let peer_url = store::peer_url(settings.node.address);
    let dir = settings.store_dir();
    files::create_dirs(&dir)?;
    let Err(error) = super::recover(settings, &["--peer-urls", &peer_url]) else {
        return Ok(());
    };
    super::start(settings, &[STORE, API_SERVER])?;
    let backups = settings.cluster.keelson.backup.directory.clone();
    Err(error.context(format!(
        "cannot recover the only known member (name another control node with --from; backups are in {})",
        backups.unwrap_or_else(|| settings.layout.backups()).display()
    )))
}

/// The new member starts as a learner, so it cannot cost the others their quorum.
async fn replace(settings: &mut Settings, peers: &Store) -> anyhow::Result<()> {
    let (node, limit) = (settings.node.clone(), settings.node.timeouts.store());
    super::keep_configuration(settings, "member");
    // The settings are needed again after the old member is gone.
    settings
        .save()
        .context("cannot write the node's settings, so nothing was changed; free disk space")?;
    super::stop_store(settings)?;
    say(PHASE, "Removing the old member and adding a learner");
    if let Err(error) = api::retry(limit, async || peers.remove_node(&node.name, node.address)).await {
        // The others may have had their quorum only together with this member.
        super::start(settings, &[STORE, API_SERVER])?;
        return Err(
            error.context("cannot remove the old member, so it is kept; start the other control nodes")
        );
    }
    set_data_aside(settings)?;
    let added = api::retry(limit, async || peers.add_learner(&node.name, node.address)).await?;
    settings.node.initial_cluster = Some(added.initial_cluster);
    settings.save()?;
    // The unit must say "existing" before the proof of an earlier run goes.
    super::write_units(settings, &[STORE])?;
    files::remove_file(&store::id_file(&settings.layout))?;
    super::start(settings, &[STORE])?;
    let promoted = api::retry(limit, async || peers.promote(&added.member.id)).await;
    promoted.with_context(|| format!("the new member did not catch up; see {}", settings.log_of(STORE)))?;
    say(PHASE, "Promoted the learner to a voting member");
    Ok(())
}

/// Renames the member's files within their file system, which needs no free space.
fn set_data_aside(settings: &Settings) -> anyhow::Result<()> {
    let (data_dir, wal_dir) = super::store_dirs(settings);
    let stamp = jiff::Timestamp::now().as_millisecond();
    if let Some(dir) = wal_dir {
        let kept = dir.join(format!("member.replaced-{stamp}"));
        for segment in files::entries(&dir)
            .iter()
            .filter(|path| files::name(path).ends_with(".wal"))
        {
            files::create_dirs(&kept)?;
            files::rename(segment, &kept.join(files::name(segment)))?;
        }
    }
    for name in ["member", "recovering"] {
        let (dir, kept) = (
            data_dir.join(name),
            data_dir.join(format!("{name}.replaced-{stamp}")),
        );
        if dir.exists() {
            files::rename(&dir, &kept)?;
            say(PHASE, format!("The old files are in {}", kept.display()));
        }
    }
    Ok(())
}

/// The key may have been rotated while this node was not a control node.
async fn fetch_encryption_keys(settings: &Settings, others: &[SocketAddr]) {
    for other in others {
        let fetch = async || {
            let client = api::admin_at(settings, *other).await?;
            api::probe(&client).await?;
            Servers::record(settings, &cluster::control_nodes(&client).await?)?;
            encryption::fetch(&client, settings).await
        };
        match fetch().await {
            Ok(()) => return,
            Err(error) => warn(format!(
                "cannot fetch the encryption keys from {other}: {error:#}"
            )),
        }
    }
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
                plan(&probe(own), &probes, force, chosen).ok(),
                expected,
                "{own} {others}"
            );
        }
    }
}
