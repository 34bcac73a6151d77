//! Lost data stops the start and fails `verify`; `recover` keeps what is intact.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use keelson_store_tests::cluster::{Cluster, eventually};
use keelson_store_tests::programs;
use keelson_store_tests::requests::status;

use super::damage::{flip, log_segment, written};
use super::{SERVE, cluster, cluster_of_snapshot, copy, count, files, refused, run, save, write};

const KEYS: usize = 20;

/// Runs `verify` or `recover` on a member's directory.
fn offline(cluster: &Cluster, place: usize, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(programs::kube_store()?);
    programs::run(command.args(arguments).arg(&cluster.members[place].data))
}

/// The cluster ID and revision that a member reports.
fn header(cluster: &Cluster, place: usize) -> anyhow::Result<(u64, i64)> {
    let header = run(status(&cluster.members[place].client_url))?.header;
    let header = header.context("no header")?;
    Ok((header.cluster_id, header.revision))
}

/// The content of the logs and snapshots below a directory.
fn contents(dir: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let is_data = |file: &PathBuf| file.extension().is_some_and(|end| end == "wal" || end == "db");
    let files = files(dir)?.into_iter().filter(is_data);
    files.map(|file| written(&file)).collect()
}

fn halve_log(cluster: &Cluster) -> anyhow::Result<()> {
    let segment = log_segment(cluster, 0)?;
    let bytes = written(&segment)?;
    Ok(std::fs::write(&segment, &bytes[..bytes.len() / 2])?)
}

fn remove(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let path = cluster.members[0].data.join("member").join(name);
    if path.is_dir() {
        return Ok(std::fs::remove_dir_all(path)?);
    }
    // Releases up to 0.2.0 write no progress record.
    _ = std::fs::remove_file(path);
    Ok(())
}

/// Checks the refusal, recovers, and returns the number of keys that are served afterwards.
fn refuse_and_recover(cluster: &mut Cluster, cause: &str, seen: (u64, i64)) -> anyhow::Result<i64> {
    let data = cluster.members[0].data.clone();
    let evidence = contents(&data)?;
    cluster.start(0)?;
    refused(
        cluster,
        0,
        &[cause, "kube-store recover", "kubeadm repair member"],
    )?;
    let verified = offline(cluster, 0, &["verify"]).err().context("verify passed")?;
    ensure!(verified.to_string().contains(cause), "{verified}");
    let planned = offline(cluster, 0, &["recover", "--dry-run"])?;
    ensure!(planned.contains("would recover"), "{planned}");
    ensure!(contents(&data)? == evidence, "the evidence was changed");
    let report = offline(cluster, 0, &["recover"])?;
    let (_, kept) = report.split_once("the old files are in ").context("no copy")?;
    ensure!(contents(Path::new(kept.trim()))? == evidence, "the copy differs");
    ensure!(offline(cluster, 0, &["recover"])?.contains("nothing to recover"));
    offline(cluster, 0, &["verify"])?;
    cluster.start(0)?;
    let keys = count(cluster, 0)?;
    ensure!(header(cluster, 0)?.1 > seen.1 + 1_000_000, "revisions are reused");
    write(cluster, 0, 1)?;
    cluster.stop(0)?;
    Ok(keys)
}

#[test]
fn recovers_the_applied_state_after_loss_of_the_log() -> anyhow::Result<()> {
    type Damage = fn(&Cluster) -> anyhow::Result<()>;
    let damages: [(Damage, &str); 4] = [
        (halve_log, "acknowledged writes are missing"),
        (|cluster| remove(cluster, "wal"), "the log is missing"),
        (
            |cluster| Ok(std::fs::remove_file(log_segment(cluster, 0)?)?),
            "the log is missing",
        ),
        (
            |cluster| Ok(std::fs::write(log_segment(cluster, 0)?, "")?),
            "is damaged at offset 0",
        ),
    ];
    for (damage, cause) in damages {
        let dir = tempfile::tempdir()?;
        let mut cluster = cluster(1, dir.path(), &[])?;
        write(&cluster, 0, KEYS)?;
        let seen = header(&cluster, 0)?;
        cluster.stop(0)?;
        // The applied state alone is enough evidence.
        remove(&cluster, "progress")?;
        damage(&cluster)?;
        assert_eq!(
            refuse_and_recover(&mut cluster, cause, seen)?,
            KEYS as i64,
            "{cause}"
        );
    }
    Ok(())
}

#[test]
fn detects_a_truncated_log_without_the_applied_state() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(1, dir.path(), &[])?;
    write(&cluster, 0, KEYS)?;
    let seen = header(&cluster, 0)?;
    let url = cluster.members[0].client_url.clone();
    let applied = format!(" {:016x} ", run(status(&url))?.raft_applied_index);
    eventually(SERVE, || {
        let record = std::fs::read_to_string(cluster.members[0].data.join("member/progress"))?;
        ensure!(record.contains(&applied), "{record}");
        Ok(())
    })?;
    // Killed before the state was ever flushed.
    cluster.kill(0)?;
    halve_log(&cluster)?;
    let keys = refuse_and_recover(&mut cluster, "acknowledged writes are missing", seen)?;
    ensure!((1..KEYS as i64).contains(&keys), "{keys} keys");
    cluster.start(0)?;
    count(&cluster, 0)?;
    ensure!(
        header(&cluster, 0)?.0 == seen.0,
        "a single member keeps its cluster ID"
    );
    cluster.stop_all()
}

#[test]
fn recovers_entries_behind_a_corrupt_frame() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(1, dir.path(), &[])?;
    write(&cluster, 0, KEYS)?;
    cluster.stop(0)?;
    let segment = log_segment(&cluster, 0)?;
    let place = written(&segment)?.len() as u64 / 2;
    cluster.start(0)?;
    write(&cluster, 0, 2 * KEYS)?;
    let seen = header(&cluster, 0)?;
    cluster.kill(0)?;
    flip(&segment, place)?;
    assert_eq!(
        refuse_and_recover(&mut cluster, "is damaged at offset", seen)?,
        2 * KEYS as i64
    );
    Ok(())
}

#[test]
fn recovers_from_a_missing_snapshot() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut source = cluster(1, &dir.path().join("source"), &[])?;
    write(&source, 0, KEYS)?;
    let (file, seen) = (dir.path().join("saved.db"), header(&source, 0)?);
    save(&source, &file)?;
    source.stop_all()?;
    let mut cluster = cluster_of_snapshot(&file, &dir.path().join("restored"))?;
    for snapshot in files(&cluster.members[0].data.join("member/snap"))? {
        std::fs::remove_file(snapshot)?;
    }
    assert_eq!(
        refuse_and_recover(&mut cluster, "no intact snapshot", seen)?,
        KEYS as i64
    );
    Ok(())
}

#[test]
fn survivor_continues_under_a_new_cluster_id_only_when_asked() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, KEYS)?;
    let seen = header(&cluster, 0)?;
    (0..3).try_for_each(|place| cluster.kill(place))?;
    let refusal = offline(&cluster, 0, &["recover"])
        .err()
        .context("it split the cluster")?;
    ensure!(refusal.to_string().contains("--drop-other-members"), "{refusal}");
    offline(&cluster, 0, &["recover", "--drop-other-members"])?;
    cluster.start(0)?;
    ensure!(count(&cluster, 0)? == KEYS as i64 && header(&cluster, 0)?.0 != seen.0);
    cluster.start(1)?;
    refused(&mut cluster, 1, &["belongs to cluster", "kubeadm repair member"])
}

#[test]
fn interrupted_recovery_blocks_the_start_and_resumes() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let wal = dir.path().join("wal");
    let flag = format!("--wal-dir={}", wal.display());
    let mut cluster = cluster(1, dir.path(), &[&flag])?;
    write(&cluster, 0, KEYS)?;
    cluster.stop(0)?;
    std::fs::remove_dir_all(&wal)?;
    // The new log cannot be created, so the command fails after it has swapped the directories.
    let obstacle = wal.join("0000000000000001.wal.tmp");
    std::fs::create_dir_all(&obstacle)?;
    ensure!(offline(&cluster, 0, &["recover", &flag]).is_err());
    cluster.start(0)?;
    refused(&mut cluster, 0, &["a recovery was interrupted"])?;
    std::fs::remove_dir(obstacle)?;
    offline(&cluster, 0, &["recover", &flag])?;
    cluster.start(0)?;
    ensure!(count(&cluster, 0)? == KEYS as i64);
    cluster.stop_all()
}

#[test]
fn member_that_has_run_refuses_an_emptied_or_replaced_directory() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(1, dir.path(), &[])?;
    write(&cluster, 0, 1)?;
    let (id, _) = header(&cluster, 0)?;
    cluster.stop(0)?;
    let data = cluster.members[0].data.clone();
    let [old, foreign, id_file] = ["old", "foreign", "id/cluster-id"].map(|name| dir.path().join(name));
    keelson_base::durable::rename_unsynced(&data, &old)?;
    // Without an ID file it founds a cluster again, with the same flags but another ID.
    cluster.start(0)?;
    write(&cluster, 0, 1)?;
    ensure!(header(&cluster, 0)?.0 != id, "the cluster ID was reused");
    cluster.stop(0)?;
    keelson_base::durable::rename_unsynced(&data, &foreign)?;
    // An existing member gains the file at its next start.
    cluster.set_variable("KEELSON_STORE_ID_FILE", &id_file);
    copy(&old, &data)?;
    cluster.start(0)?;
    write(&cluster, 0, KEYS)?;
    cluster.stop(0)?;
    assert_eq!(std::fs::read_to_string(&id_file)?, format!("{id:x}\n"));
    for (replacement, cause) in [
        (None, "does not found a new cluster"),
        (Some(&foreign), "the data belongs to cluster"),
        (Some(&old), "is an old copy"),
    ] {
        std::fs::remove_dir_all(&data)?;
        replacement.map_or(Ok(()), |from| copy(from, &data))?;
        cluster.start(0)?;
        refused(&mut cluster, 0, &[cause, "kubeadm repair member"])?;
    }
    let mut recover = Command::new(programs::kube_store()?);
    programs::run(
        recover
            .arg("recover")
            .arg(&data)
            .env("KEELSON_STORE_ID_FILE", &id_file),
    )?;
    cluster.start(0)?;
    ensure!(count(&cluster, 0)? == 1 && header(&cluster, 0)?.0 == id);
    cluster.stop_all()
}
