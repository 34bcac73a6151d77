//! Bits that flip in the log, in the applied state and in snapshots.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_store_tests::cluster::{Cluster, eventually};
use keelson_store_tests::programs;
use keelson_store_tests::traffic::connect;

use super::{
    SERVE, cluster, cluster_of_snapshot, copy, count, files, id_of, join_anew, refused, run, save, write,
};

pub(super) fn log_segment(cluster: &Cluster, place: usize) -> anyhow::Result<PathBuf> {
    files(&cluster.members[place].data.join("member/wal"))?
        .pop()
        .context("a member has a log")
}

pub(super) fn flip(file: &Path, place: u64) -> anyhow::Result<()> {
    let open = std::fs::File::options().read(true).write(true).open(file)?;
    let mut byte = [0];
    open.read_exact_at(&mut byte, place)?;
    open.write_all_at(&[byte[0] ^ 0x10], place)?;
    Ok(())
}

/// What of a segment is written: behind it there may be room for more.
pub(super) fn written(segment: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = std::fs::read(segment)?;
    let last = bytes.iter().rposition(|byte| *byte != 0);
    bytes.truncate(last.map_or(0, |last| last + 1));
    Ok(bytes)
}

#[test]
fn truncates_a_torn_tail_and_reports_log_corruption() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(1, dir.path(), &[])?;
    write(&cluster, 0, 30)?;
    let segment = log_segment(&cluster, 0)?;
    let whole = written(&segment)?.len();
    write(&cluster, 0, 1)?;
    cluster.kill(0)?;
    // An append that did not come to its end: a header and some of its records.
    std::fs::write(&segment, &written(&segment)?[..whole + 40])?;
    cluster.start(0)?;
    ensure!(count(&cluster, 0)? == 30);
    ensure!(
        cluster.members[0]
            .log_text()
            .contains("truncated an incomplete write")
    );
    cluster.kill(0)?;
    // A flipped bit is not a torn tail: nothing is cut, nothing served.
    let place = written(&segment)?.len() as u64 / 2;
    flip(&segment, place)?;
    cluster.start(0)?;
    let name = segment
        .file_name()
        .context("a name")?
        .to_string_lossy()
        .into_owned();
    refused(&mut cluster, 0, &[&name, "is damaged at offset"])?;
    let verified = programs::run(
        Command::new(programs::kube_store()?)
            .arg("verify")
            .arg(&cluster.members[0].data),
    );
    let text = format!("{:#}", verified.err().context("damage was not found")?);
    ensure!(text.contains("is damaged at offset"), "{text}");
    flip(&segment, place)?;
    cluster.start(0)?;
    ensure!(count(&cluster, 0)? == 30, "nothing was changed");
    cluster.stop_all()
}

#[test]
fn suggested_commands_recover_a_member_with_a_corrupt_log() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 20)?;
    count(&cluster, 2)?;
    cluster.kill(2)?;
    let segment = log_segment(&cluster, 2)?;
    flip(&segment, written(&segment)?.len() as u64 / 2)?;
    cluster.start(2)?;
    let name = cluster.members[2].name.clone();
    refused(
        &mut cluster,
        2,
        &[
            "is damaged at offset",
            "`kubeadm repair member`",
            "`kube-store member list`",
            "`kube-store member remove ID`",
            "`kube-store member add NAME --peer-urls=URLS`",
            "--initial-cluster-state=existing",
        ],
    )?;
    // Just that.
    let id = id_of(&cluster, 0, &name)?;
    join_anew(&mut cluster, 2, &id)?;
    ensure!(count(&cluster, 2)? == 20);
    cluster.stop_all()
}

#[test]
fn corrupt_applied_state_is_rebuilt_or_rejected() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(1, dir.path(), &[])?;
    write(&cluster, 0, 200)?;
    cluster.stop(0)?;
    let data = cluster.members[0].data.clone();
    let (good, state) = (dir.path().join("good"), data.join("member/state"));
    copy(&state, &good)?;
    let longest = files(&state)?
        .into_iter()
        .max_by_key(|file| std::fs::metadata(file).map_or(0, |meta| meta.len()))
        .context("there is a state")?;
    let length = std::fs::metadata(&longest)?.len();
    for part in 0..8 {
        flip(&longest, length * part / 8 + 100)?;
        cluster.start(0)?;
        ensure!(count(&cluster, 0)? == 200, "after damage in part {part}");
        cluster.stop(0)?;
        std::fs::remove_dir_all(&state)?;
        copy(&good, &state)?;
    }
    // All of it gone.
    std::fs::remove_dir_all(&state)?;
    std::fs::create_dir(&state)?;
    cluster.start(0)?;
    ensure!(count(&cluster, 0)? == 200);
    cluster.stop_all()
}

/// More than a start looks at: what is damaged behind that is found by whoever reads it.
#[test]
fn repairs_corruption_found_after_startup() -> anyhow::Result<()> {
    const KEYS: u8 = 60;
    /// Behind what is checked at once, and not so late that the engine takes it for a write a crash has torn.
    const DAMAGED: u8 = 40;
    let value = |key: u8| vec![key; 1 << 20];
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(1, dir.path(), &[])?;
    write(&cluster, 0, 1)?;
    let url = cluster.members[0].client_url.clone();
    for key in 1..=KEYS {
        let put = pb::PutRequest {
            key: vec![key].into(),
            value: value(key).into(),
            ..Default::default()
        };
        run(async { Ok(KvClient::new(connect(&url).await?).put(put).await?) })?;
    }
    let read = |key: u8| {
        let get = pb::RangeRequest {
            key: vec![key].into(),
            ..Default::default()
        };
        let answer = run(async { Ok(KvClient::new(connect(&url).await?).range(get).await?) })?;
        Ok(answer.into_inner().kvs.first().map(|kv| kv.value.clone()))
    };
    // The engine itself reads what was written since it was last opened.
    cluster.stop(0)?;
    cluster.start(0)?;
    eventually(SERVE, || read(1))?;
    cluster.stop(0)?;
    let engines = files(&cluster.members[0].data.join("member/state"))?;
    let db = engines.iter().find(|file| file.ends_with("db"));
    let db = db.context("there is a state")?;
    // Each copy of the value: which of them count only the engine knows.
    let bytes = std::fs::read(db)?;
    let inside = |place: &usize| bytes[*place..].iter().take(1000).all(|byte| *byte == DAMAGED);
    for place in (0..bytes.len() - 1000).step_by(4000).filter(inside) {
        flip(db, place as u64)?;
    }
    cluster.start(0)?;
    for key in 1..=KEYS {
        let found = eventually(SERVE, || read(key)).with_context(|| cluster.tails())?;
        ensure!(found.is_some_and(|found| found == value(key)), "key {key}");
    }
    let text = cluster.members[0].log_text();
    ensure!(text.contains("the applied state is damaged"), "{text}");
    cluster.stop_all()
}

#[test]
fn a_damaged_snapshot_is_not_served() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut source = cluster(1, &dir.path().join("source"), &[])?;
    write(&source, 0, 100)?;
    let file = dir.path().join("saved.db");
    save(&source, &file)?;
    source.stop_all()?;
    // Restored, so that only the snapshot has the beginning.
    let mut cluster = cluster_of_snapshot(&file, &dir.path().join("restored"))?;
    let data = cluster.members[0].data.clone();
    let snapshot = files(&data.join("member/snap"))?
        .pop()
        .context("there is a snapshot")?;
    flip(&snapshot, std::fs::metadata(&snapshot)?.len() / 2)?;
    let verified = programs::run(Command::new(programs::kube_store()?).arg("verify").arg(&data));
    let text = format!("{:#}", verified.err().context("damage was not found")?);
    ensure!(text.contains("CRC-32 does not match"), "{text}");
    // The state is whole, so it is served without the snapshot.
    cluster.start(0)?;
    ensure!(count(&cluster, 0)? == 100);
    cluster.stop(0)?;
    // Nothing is left to make the state from.
    std::fs::remove_dir_all(data.join("member/state"))?;
    std::fs::create_dir(data.join("member/state"))?;
    cluster.start(0)?;
    refused(
        &mut cluster,
        0,
        &["CRC-32 does not match", "restore the directory from a copy"],
    )
}
