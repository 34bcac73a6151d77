//! `--force-new-cluster`: turns a member into a single-member cluster after permanent loss of quorum.
//!
//! Its whole log counts as committed; entries that only other members had are lost. The others are removed, so they
//! are rejected if they return. The result is written as a snapshot: a crash before that changes nothing, and after
//! that `open` completes the work.

use std::sync::Arc;

use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::wal::Wal;
use keelson_store_disk::{Disk, DiskError};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::backend::Backend;
use keelson_store_mvcc::command::{Command, MemberChange, MemberChangeKind};
use keelson_store_mvcc::image::Snapshot;
use keelson_store_raft::{ConfState, Entry, EntryType, HardState};

use super::Fatal;
use super::open::{Engines, Layout, OpenError, Opened, open, unless_damaged};

/// Bytes of the log read at once.
const READ_BYTES: u64 = 1 << 20;

/// Makes the member of a directory the only one of its cluster.
pub fn force_new_cluster(
    disk: &Arc<dyn Disk>,
    engines: &dyn Engines,
    layout: &Layout,
) -> Result<(), OpenError> {
    let mut opened = open(disk, engines, layout)?;
    // All of it goes into a snapshot, so all of it must be there.
    if unless_damaged(opened.state.check_records(usize::MAX))?.is_none() {
        drop(opened);
        layout.distrust(disk.as_ref())?;
        opened = open(disk, engines, layout)?;
    }
    let Opened {
        genesis,
        mut wal,
        mut state,
        ..
    } = opened;
    let own = genesis.member_id;
    let mut backend = Backend::new(state.engine().clone())?;
    replay(&wal, &mut state, &mut backend)?;
    if state.members().get(own).is_none() {
        return Err(OpenError::Removed {
            path: layout.wal.clone(),
        });
    }
    let Some(change) = leave_only(own, &state.members().list()) else {
        return Ok(());
    };
    let mut hard_state: HardState =
        keelson_store_raft::decode(wal.state()).map_err(|error| wrong(0, &error))?;
    let index = state.applied().0 + 1;
    hard_state.commit = index;
    let conf_state = ConfState {
        voters: vec![own],
        ..Default::default()
    };
    let encoded = keelson_store_raft::encode(&conf_state);
    // The state is about to run ahead of the log. After a crash it must be rebuilt, not taken for evidence of loss.
    let mark = layout.damaged();
    let dir = mark.parent().unwrap_or(&layout.state);
    layout.distrust(disk.as_ref())?;
    disk.sync_dir(dir).map_err(DiskError::io("sync", dir))?;
    state.apply_member_change(index, hard_state.term, Some(change), encoded.into());
    state.flush_all(&mut backend)?;
    backend.sync()?;
    let image = Snapshot::take(backend.engine().as_ref())?;
    let path = snapshot::path(&layout.snap, hard_state.term, index);
    snapshot::write(disk.as_ref(), &path, Seal::Crc32, |writer| {
        image.write(backend.engine().as_ref(), writer)
    })?;
    wal.reset(keelson_store_raft::encode(&hard_state).into(), index)?;
    disk.remove(&mark).map_err(DiskError::io("remove", &mark))?;
    tracing::warn!(
        member = format!("{own:x}"),
        "forced a new single-member cluster: remove --force-new-cluster before the next start, then add \
         members"
    );
    Ok(())
}

fn wrong(index: u64, error: &impl ToString) -> Fatal {
    Fatal::Command {
        index,
        what: error.to_string(),
    }
}

/// The change that removes everybody else; `None` if nobody else is there.
fn leave_only(own: u64, members: &[pb::Member]) -> Option<MemberChange> {
    let step = |kind: MemberChangeKind, member: &pb::Member| MemberChange {
        kind: kind as i32,
        member: Some(member.clone()),
        ..Default::default()
    };
    let mut steps: Vec<MemberChange> = members
        .iter()
        .filter(|member| member.id != own || member.is_learner)
        .map(|member| {
            let kind = match member.id {
                id if id == own => MemberChangeKind::Promote,
                _ => MemberChangeKind::Remove,
            };
            step(kind, member)
        })
        .collect();
    let mut first = steps.pop()?;
    first.with = steps;
    Some(first)
}

/// Applies what is in the log beyond the state.
fn replay(wal: &Wal, state: &mut Mvcc, backend: &mut Backend) -> Result<(), OpenError> {
    while state.applied().0 < wal.last_index() {
        let next = state.applied().0 + 1;
        for (index, data) in wal.read(next, wal.last_index() + 1, READ_BYTES)? {
            let entry: Entry = keelson_store_raft::decode(&data).map_err(|error| wrong(index, &error))?;
            replay_one(state, entry)?;
        }
        if state.flush_is_due() {
            state.flush_all(backend)?;
        }
    }
    Ok(())
}

/// Applies one entry as if it were committed.
pub(crate) fn replay_one(state: &mut Mvcc, entry: Entry) -> Result<(), OpenError> {
    let (index, term) = (entry.index, entry.term);
    let changes_members = entry.get_entry_type() == EntryType::EntryConfChangeV2;
    if changes_members && !entry.context.is_empty() {
        let change = MemberChange::from_entry(&entry.context).map_err(|error| wrong(index, &error))?;
        if state.members().check(&change).is_ok() {
            // Who votes is decided at the end.
            let conf_state = bytes::Bytes::copy_from_slice(state.conf_state());
            state.apply_member_change(index, term, Some(change), conf_state);
            return Ok(());
        }
    }
    if changes_members || entry.data.is_empty() {
        state.advance(index, term);
        return Ok(());
    }
    let command =
        Command::from_entry(bytes::Bytes::from(entry.data)).map_err(|error| wrong(index, &error))?;
    // A command that was refused is refused again.
    let _ = state.apply(index, term, command)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_other_members_and_promotes_a_learner() {
        let member = |id: u64, is_learner: bool| pb::Member {
            id,
            is_learner,
            ..Default::default()
        };
        let kinds = |members: &[pb::Member]| {
            let change = leave_only(2, members)?;
            let mut kinds: Vec<(u64, MemberChangeKind)> = change
                .steps()
                .map(|step| (step.member.as_ref().map_or(0, |member| member.id), step.kind()))
                .collect();
            kinds.sort_by_key(|(id, _)| *id);
            Some(kinds)
        };
        let (remove, promote) = (MemberChangeKind::Remove, MemberChangeKind::Promote);
        let three = [member(1, false), member(2, false), member(3, true)];
        assert_eq!(kinds(&three), Some(vec![(1, remove), (3, remove)]));
        let learner = [member(1, false), member(2, true)];
        assert_eq!(kinds(&learner), Some(vec![(1, remove), (2, promote)]));
        assert_eq!(kinds(&[member(2, false)]), None);
    }
}
