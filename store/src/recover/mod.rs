//! `kube-store recover DIR`: rebuilds a data directory as a single-member cluster from whatever in it is intact.
//!
//! `salvage` builds the new state in a staging directory and `install` swaps it in; the old files are kept. Clients may
//! have seen revisions that are lost, so the revision jumps and history is compacted, which makes watchers list again.
//! A member that was alone keeps its IDs. One that leaves others behind gets new ones, so that those cannot return.

mod install;
mod salvage;

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::lock::DirLock;
use keelson_store_disk::sled_engine::SledEngine;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::{RealDisk, wal};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::backend::Backend;
use keelson_store_mvcc::command::{Command, MemberChange, MemberChangeKind, Op};
use keelson_store_mvcc::image::Snapshot;

use crate::flags::Recover;
use crate::id_file::IdFile;
use crate::member::open::{Layout, OpenError};
use crate::member::{Genesis, data_loss};
use crate::service::cluster::is_url;
use crate::{advice, from_etcd, run};
use install::Plan;
use salvage::Intact;

/// The least by which the revision and the Raft index are raised.
const JUMP: u64 = 1_000_000_000;

/// Recovers a data directory, or finishes an interrupted recovery.
pub(crate) fn recover(asked: &Recover, wal_dir: Option<&Path>) -> anyhow::Result<()> {
    if let Some(url) = asked.peer_urls.iter().find(|url| !is_url(url)) {
        bail!("--peer-urls: {url} is not a peer URL");
    }
    let dir = run::data_dir(&asked.dir);
    let layout = run::layout(&dir, wal_dir);
    from_etcd::refuse(&RealDisk, &dir, &layout)?;
    let _lock = DirLock::take(&dir)?;
    let id_file = IdFile::from_environment();
    if let Some(plan) = Plan::read(&dir)? {
        if asked.dry_run {
            println!("would finish the interrupted recovery");
            return Ok(());
        }
        return plan.install(&dir, &layout, &id_file);
    }
    let staging = install::staging(&dir);
    SledEngine::discard(&staging)?;
    match stage(asked, &layout, &staging, &id_file) {
        Ok(Some(plan)) => {
            plan.write(&dir)?;
            plan.install(&dir, &layout, &id_file)
        }
        outcome => {
            SledEngine::discard(&staging)?;
            outcome.map(drop).context("nothing was changed")
        }
    }
}

/// Builds the new state and its snapshot in `staging`; `None` if there is nothing to install.
fn stage(asked: &Recover, layout: &Layout, staging: &Path, id_file: &IdFile) -> anyhow::Result<Option<Plan>> {
    let staged = Layout::new(staging);
    let mut intact = salvage::salvage(layout, &staged, id_file)?;
    if let Some(cluster_id) = intact.cluster_id {
        id_file.check_cluster(cluster_id)?;
    }
    let genesis = plan_identity(asked, &intact)?;
    let is_same = genesis.members == intact.state.members().list();
    match find_damage(layout, &intact, id_file)? {
        Some(damage) => println!("found: {damage:#}"),
        None if is_same => {
            println!("the data directory is intact; nothing to recover");
            return Ok(None);
        }
        None => {}
    }
    let applied = intact.state.applied().0;
    let now_ms = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis() as u64;
    // The clock keeps a second recovery of the same files ahead of the first.
    let raise = |known: u64| (known + JUMP).max(now_ms);
    let revision = raise(intact.state.revision().cast_unsigned()).cast_signed();
    let plan = Plan {
        index: raise(intact.last_known),
        term: intact.term + 1,
        kept: format!("member.replaced-{now_ms}"),
        genesis,
    };
    println!("intact: {}, and the log up to entry {applied}", intact.source);
    if intact.last_known > applied {
        println!("lost: entries {} to {}", applied + 1, intact.last_known);
    }
    convert(&mut intact.state, &plan, revision)?;
    println!(
        "{} {} keys as the only member {:x} of cluster {:x}, at revision {revision}",
        if asked.dry_run {
            "would recover"
        } else {
            "recovering"
        },
        intact.state.keys(),
        plan.genesis.member_id,
        plan.genesis.cluster_id,
    );
    if asked.dry_run {
        return Ok(None);
    }
    persist(
        &mut intact.state,
        &snapshot::path(&staged.snap, plan.term, plan.index),
    )?;
    Ok(Some(plan))
}

/// Why the directory cannot be used as it is.
fn find_damage(layout: &Layout, intact: &Intact, id_file: &IdFile) -> anyhow::Result<Option<anyhow::Error>> {
    let check = || {
        data_loss::check_log_exists(&RealDisk, layout)?;
        let log = wal::verify(&RealDisk, &layout.wal)?;
        for file in snapshot::list(&RealDisk, &layout.snap)? {
            snapshot::check_own(&RealDisk, &file.path)?;
        }
        let last = data_loss::check(&RealDisk, layout, &log, intact.state.applied().0)?;
        Ok::<_, OpenError>((data_loss::genesis_of(layout, &log)?, last))
    };
    match check() {
        Ok((genesis, last)) => Ok(id_file
            .check(genesis.cluster_id, genesis.member_id, last)
            .err()
            .map(Into::into)),
        Err(OpenError::Disk(error)) if !error.is_damage() => Err(error.into()),
        Err(error) => Ok(Some(error.into())),
    }
}

/// The identity of the recovered member.
fn plan_identity(asked: &Recover, intact: &Intact) -> anyhow::Result<Genesis> {
    let members = intact.state.members().list();
    let own = match intact.member_id {
        Some(id) => members.iter().find(|member| member.id == id),
        None => members.first().filter(|_| members.len() == 1),
    };
    let was_alone = own.is_some() && members.len() == 1 && !intact.had_peers_later;
    ensure!(
        was_alone || asked.drop_other_members,
        "this is not the cluster's only member, and the others may have newer data. {}. If a majority is lost for \
         good, run `kubeadm repair quorum`, or pass --drop-other-members",
        advice::REPLACE_MEMBER
    );
    let mut member = own.cloned().unwrap_or_default();
    if !asked.peer_urls.is_empty() {
        member.peer_ur_ls.clone_from(&asked.peer_urls);
    }
    ensure!(
        !member.peer_ur_ls.is_empty(),
        "this member's peer URLs are not in the intact data: pass --peer-urls"
    );
    let new_id = || rand::random::<u64>().max(1);
    member.is_learner = false;
    if !was_alone {
        member.id = new_id();
    }
    Ok(Genesis {
        cluster_id: intact.cluster_id.filter(|_| was_alone).unwrap_or_else(new_id),
        member_id: member.id,
        members: vec![member],
        peers: Vec::new(),
        restored: true,
    })
}

/// Removes the other members and all alarms, and moves the state to its new index and revision.
fn convert(state: &mut Mvcc, plan: &Plan, revision: i64) -> anyhow::Result<()> {
    let conf_state = bytes::Bytes::from(keelson_store_raft::encode(&plan.genesis.conf_state()));
    for member in state.members().list() {
        let change = MemberChange {
            kind: MemberChangeKind::Remove as i32,
            member: Some(member.clone()),
            ..Default::default()
        };
        if member.id != plan.genesis.member_id {
            state.apply_member_change(state.applied().0 + 1, plan.term, Some(change), conf_state.clone());
        }
    }
    for alarm in state.alarms().list(0) {
        let disarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Deactivate as i32,
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let command = Command {
            op: Some(Op::Alarm(disarm)),
            ..Default::default()
        };
        state.apply(state.applied().0 + 1, plan.term, command)??;
    }
    state.bootstrap(plan.index, plan.term, conf_state, &plan.genesis.members);
    state.bump_revision(revision - state.revision());
    Ok(())
}

/// Writes the state to its engine and to a snapshot.
fn persist(state: &mut Mvcc, path: &Path) -> anyhow::Result<()> {
    let engine = state.engine().clone();
    let mut backend = Backend::new(engine.clone())?;
    state.flush_all(&mut backend)?;
    backend.sync()?;
    let image = Snapshot::take(engine.as_ref())?;
    snapshot::write(&RealDisk, path, Seal::Crc32, |writer| {
        image.write(engine.as_ref(), writer)
    })?;
    Ok(())
}
