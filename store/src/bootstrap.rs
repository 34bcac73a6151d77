//! Bootstraps a new cluster, joins an existing one, and checks at restart that the data directory belongs to it.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use keelson_proto::etcd::etcdserverpb as pb;

use crate::advice::{REPLACE_MEMBER, unusable_data};
use crate::config::Config;
use crate::config::initial::{Members, are_same, look_up};
use crate::member::genesis::cluster_id;
use crate::member::{Fatal, Genesis};
use crate::peer::{Dialer, Identity, Welcome, introduce, is_absent};

/// Time a joining member looks for the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time a member that listens has to answer one that has nothing on its disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before it is asked again.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Refuses a disk of another cluster, as what it holds would be served under this member's address, and one that has
/// less than this member has told others to be on it: its vote could lose what was acknowledged. `known` are the members
/// by what is on the disk, `last` is the last entry there. Neighbours that do not answer do not matter: streams between
/// members are refused later as well, and a leader tells what it knows.
pub async fn check_neighbours(
    config: &Config,
    dialer: &Dialer,
    own: Identity,
    known: &[pb::Member],
    last: u64,
) -> anyhow::Result<()> {
    let initial = config.initial.members().ok();
    let others = neighbours(own.member_id, known, initial.as_ref()).map(|other| async move {
        let welcome = introduce(dialer, &other.peer_ur_ls, Some(own)).await.ok()?;
        Some((&other.peer_ur_ls, welcome))
    });
    for (urls, welcome) in join_all(others).await.into_iter().flatten() {
        if welcome.cluster_id != own.cluster_id {
            bail!(unusable_data(&format!(
                "{} belongs to cluster {:x}, but the member at {urls:?} to cluster {:x}: give this member its own data \
                 directory, or correct --initial-cluster. {REPLACE_MEMBER}",
                config.data_dir.display(),
                own.cluster_id,
                welcome.cluster_id
            )));
        }
        if welcome.acknowledged > last {
            let acknowledged = welcome.acknowledged;
            return Err(Fatal::OldDisk { last, acknowledged }.into());
        }
    }
    Ok(())
}

/// Whom a member with data asks: the others it knows. The flags may be older than what it knows; but when they name none of
/// the members, this may be another cluster's disk, and those they name are asked too.
fn neighbours<'a>(
    own: u64,
    known: &'a [pb::Member],
    initial: Option<&'a Members>,
) -> impl Iterator<Item = &'a pb::Member> {
    let is_known = |url: &String| known.iter().any(|member| member.peer_ur_ls.contains(url));
    let is_strange = |initial: &&Members| {
        !initial
            .all
            .iter()
            .flat_map(|member| &member.peer_ur_ls)
            .any(is_known)
    };
    let strangers = initial.filter(is_strange).into_iter().flat_map(Members::others);
    known
        .iter()
        .filter(move |member| member.id != own)
        .chain(strangers)
}

/// `are_same`, which looks names up, beside what else runs.
async fn are_same_places(ours: &[String], theirs: &[String]) -> bool {
    let (ours, theirs) = (ours.to_vec(), theirs.to_vec());
    let compared = tokio::task::spawn_blocking(move || are_same(&ours, &theirs, look_up));
    compared.await.unwrap_or(false)
}

/// What a member knows of the cluster; `None` when nobody is there, as while a cluster starts. One that is there and does
/// not answer is asked again: it may know that this member has been in the cluster.
async fn ask(dialer: &Dialer, other: &pb::Member) -> Option<Welcome> {
    let deadline = tokio::time::Instant::now() + ANSWER_TIMEOUT;
    loop {
        match introduce(dialer, &other.peer_ur_ls, None).await {
            Ok(welcome) => return Some(welcome),
            Err(error) if is_absent(&error) => return None,
            // Another certificate, or none: asking again does not help.
            Err(error)
                if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied)
                    || tokio::time::Instant::now() >= deadline =>
            {
                let urls = &other.peer_ur_ls;
                tracing::warn!(?urls, %error, "cannot ask a peer whether this member was already bootstrapped");
                return None;
            }
            Err(_) => tokio::time::sleep(ASK_AGAIN).await,
        }
    }
}

/// The birth record of a member without a log.
pub async fn genesis(config: &Config, dialer: &Dialer) -> anyhow::Result<Genesis> {
    let initial = config.initial.members()?;
    if config.joining {
        return join(config, dialer, &initial).await;
    }
    let (flags, members) = (config.initial.clone(), initial.clone());
    tokio::task::spawn_blocking(move || flags.check_own_urls(&members)).await??;
    let own = initial.own;
    // Several founders must derive the same ID. A single one need not, so a cluster that it founds again gets another.
    let salt = Vec::from_iter(
        (initial.all.len() == 1)
            .then(rand::random::<[u8; 16]>)
            .into_iter()
            .flatten(),
    );
    let genesis = Genesis {
        cluster_id: cluster_id(&initial.all, &config.initial.token, &salt),
        member_id: own,
        members: initial.all.clone(),
        peers: Vec::new(),
        restored: false,
    };
    for other in initial.others() {
        let Some(welcome) = ask(dialer, other).await else {
            continue;
        };
        if welcome.cluster_id != genesis.cluster_id {
            bail!(
                "the member at {:?} belongs to cluster {:x}, but --initial-cluster and --initial-cluster-token \
                 describe cluster {:x}: use the same values as the other members, or add this member with `kube-store \
                 member add` and start it with --initial-cluster-state=existing",
                other.peer_ur_ls,
                welcome.cluster_id,
                genesis.cluster_id
            );
        }
        let me = welcome.members.iter().find(|member| member.id == own);
        if me.is_some_and(|me| !me.name.is_empty()) {
            bail!(unusable_data(&format!(
                "member {own:x} has already been bootstrapped, but {} is empty. {REPLACE_MEMBER}",
                config.data_dir.display()
            )));
        }
    }
    Ok(genesis)
}

/// Finds the cluster and this member in it.
async fn join(config: &Config, dialer: &Dialer, initial: &Members) -> anyhow::Result<Genesis> {
    let my_urls = initial.own_urls();
    let deadline = tokio::time::Instant::now() + JOIN_TIMEOUT;
    loop {
        let mut last = "--initial-cluster names no other member".to_owned();
        for other in initial.others() {
            let welcome = match introduce(dialer, &other.peer_ur_ls, None).await {
                Ok(welcome) => welcome,
                Err(error) => {
                    last = format!("{:?}: {error}", other.peer_ur_ls);
                    continue;
                }
            };
            match find(&welcome.members, my_urls).await {
                Some(me) if me.name.is_empty() => {
                    return Ok(Genesis {
                        cluster_id: welcome.cluster_id,
                        member_id: me.id,
                        members: Vec::new(),
                        peers: welcome.members.clone(),
                        restored: false,
                    });
                }
                Some(me) => bail!(unusable_data(&format!(
                    "member {:x} has started before, but {} is empty. {REPLACE_MEMBER}",
                    me.id,
                    config.data_dir.display()
                ))),
                None => {
                    last = format!(
                        "the cluster has no member with the peer URLs {my_urls:?}: add it first with \
                         `kube-store member add`"
                    );
                }
            }
        }
        if tokio::time::Instant::now() >= deadline {
            bail!("cannot join the cluster: {last}");
        }
        tracing::info!(last, "looking for the cluster to join");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The member that is reached at these URLs.
async fn find<'a>(members: &'a [pb::Member], urls: &[String]) -> Option<&'a pb::Member> {
    for member in members {
        if are_same_places(&member.peer_ur_ls, urls).await {
            return Some(member);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> pb::Member {
        pb::Member {
            id,
            peer_ur_ls: vec![url.to_owned()],
            ..Default::default()
        }
    }

    #[test]
    fn asks_stored_peers_and_flag_peers_if_the_data_may_be_foreign() {
        let known = [member(1, "http://a:1"), member(2, "http://b:1")];
        let asked = |initial: &[pb::Member]| -> Vec<u64> {
            let initial = Members {
                all: initial.to_vec(),
                own: 7,
            };
            let asked = neighbours(1, &known, Some(&initial));
            asked.map(|member| member.id).collect()
        };
        // This one has moved since the flags were written, or the other one was replaced.
        assert_eq!(asked(&[member(7, "http://old:1"), member(8, "http://b:1")]), [2]);
        assert_eq!(asked(&[member(7, "http://a:1"), member(8, "http://old:1")]), [2]);
        assert_eq!(asked(&[member(7, "http://c:1"), member(8, "http://d:1")]), [2, 8]);
        assert_eq!(neighbours(1, &known, None).count(), 1);
    }
}
