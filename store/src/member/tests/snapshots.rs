//! Snapshots of a log of few, large entries.

use keelson_store_disk::snapshot;

use super::*;

/// The log of 1 MiB entries that makes a snapshot due, with a segment to spare.
const ENTRIES: usize = 200;

#[test]
fn bounds_the_log_in_bytes_without_repeating_a_large_snapshot() {
    let (dir, keeper) = (tempfile::tempdir().unwrap(), Idle::default());
    let asked = || keeper.snapshots.load(Ordering::Relaxed);
    let mut member = alone(dir.path(), &keeper);
    (member.settings.snapshot_count, member.settings.catch_up_entries) = (10_000, 5_000);
    member.process().unwrap();
    (0..ENTRIES).for_each(|number| put(&mut member, number));
    assert_eq!(asked(), 1);

    let base = SnapshotBase {
        index: member.applied,
        term: member.node.term(),
        conf_state: member.node.conf_state(),
        has_file: true,
    };
    let path = snapshot::path(&member.snapshot_dir, base.term, base.index);
    std::fs::create_dir_all(&member.snapshot_dir).unwrap();
    std::fs::File::create(path).unwrap().set_len(1 << 30).unwrap();
    member.take(Input::SnapshotDone(Ok(base)));
    let wal = &member.node.log().wal;
    assert!(wal.bytes() <= 130 << 20, "{}", wal.bytes());
    assert!(
        wal.last_index() - wal.first_index() >= 63,
        "followers can still catch up"
    );

    (ENTRIES..2 * ENTRIES).for_each(|number| put(&mut member, number));
    assert_eq!(asked(), 1, "the log is shorter than the snapshot");
}
