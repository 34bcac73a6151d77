//! Opens files written by the 0.1.0 binary. `released/record.sh` shows their content.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use keelson_store_tests::cluster::Cluster;
use keelson_store_tests::programs::{etcdctl, kube_store, run};

const ALL_KEYS: &str = "in-log\nfour\nin-snapshot\none\nleased\nthree\n";

fn unpack() -> Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/released/0.1.0.tar.gz");
    run(Command::new("tar")
        .args(["--no-same-owner", "-xf", archive])
        .current_dir(&dir))?;
    Ok(dir)
}

/// Starts a member on `data`, checks keys, history, leases and users, and returns its log.
fn check(dir: &Path, data: &str, keys: &str) -> Result<String> {
    let mut cluster = Cluster::local(&kube_store()?, dir, 1, &[])?;
    cluster.members[0].data = dir.join(data);
    cluster.start(0)?;
    let ask = |line: &str| {
        let arguments: Vec<_> = line.split(' ').chain(["--command-timeout=60s"]).collect();
        etcdctl(&cluster.members[0].client_url, &arguments)
    };
    assert_eq!(ask("get a z").with_context(|| cluster.tails())?, keys);
    assert_eq!(ask("get deleted --rev=3")?, "deleted\ntwo\n");
    assert!(ask("get deleted --rev=2").is_err_and(|error| error.to_string().contains("compacted")));
    assert!(ask("user get app")?.contains("reader"));
    assert!(ask("role get reader")?.contains("leased"));
    let leases = ask("lease list")?;
    ask(&format!(
        "lease revoke {}",
        leases.lines().nth(1).context("no lease")?
    ))?;
    assert_eq!(ask("get leased")?, "");
    Ok(cluster.members[0].log_text())
}

#[test]
fn opens_a_released_data_directory_in_place() -> Result<()> {
    let log = check(unpack()?.path(), "data", ALL_KEYS)?;
    assert!(!log.contains("rebuilt"), "{log}");
    Ok(())
}

#[test]
fn rebuilds_state_from_a_released_log_and_snapshot() -> Result<()> {
    let dir = unpack()?;
    std::fs::remove_dir_all(dir.path().join("data/member/state"))?;
    let log = check(dir.path(), "data", ALL_KEYS)?;
    assert!(log.contains("rebuilt"), "{log}");
    Ok(())
}

#[test]
fn restores_a_released_snapshot() -> Result<()> {
    let dir = unpack()?;
    run(Command::new(kube_store()?)
        .args(["restore", "saved.db", "--data-dir=restored"])
        .current_dir(&dir))?;
    check(dir.path(), "restored", "in-snapshot\none\nleased\nthree\n").map(drop)
}
