//! Opens files written by the released binaries. `released/record.sh` shows their content.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use keelson_store_tests::cluster::Cluster;
use keelson_store_tests::programs::{etcdctl, kube_store, run};

const ALL_KEYS: &str = "in-log\nfour\nin-snapshot\none\nleased\nthree\n";

/// With the number of compressed values in its data directory. The saved snapshot has the first.
const RELEASES: [(&str, usize); 5] = [
    ("0.1.0", 0),
    ("0.2.0", 0),
    ("0.3.0", 2),
    ("0.4.0", 2),
    ("0.5.0", 2),
];

fn unpack(release: &str) -> Result<tempfile::TempDir> {
    let dir = tempfile::tempdir()?;
    let archive = format!("{}/released/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    run(Command::new("tar")
        .args(["--no-same-owner", "-xf", &archive])
        .current_dir(&dir))?;
    Ok(dir)
}

/// Starts a member on `data`, checks keys, history, leases and users, and returns its log.
fn check(dir: &Path, data: &str, keys: &str, compressed: usize) -> Result<String> {
    let mut cluster = Cluster::local(&kube_store()?, dir, 1, &[])?;
    cluster.members[0].data = dir.join(data);
    cluster.start(0)?;
    let ask = |line: &str| {
        let arguments: Vec<_> = line.split(' ').chain(["--command-timeout=60s"]).collect();
        etcdctl(&cluster.members[0].client_url, &arguments)
    };
    assert_eq!(ask("get a z").with_context(|| cluster.tails())?, keys);
    assert_eq!(
        ask("get /compressed --prefix --print-value-only")?,
        format!("{:04096}\n", 0).repeat(compressed)
    );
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
    for (release, compressed) in RELEASES {
        let log = check(unpack(release)?.path(), "data", ALL_KEYS, compressed).context(release)?;
        assert!(!log.contains("rebuilt"), "{release}: {log}");
    }
    Ok(())
}

#[test]
fn rebuilds_state_from_a_released_log_and_snapshot() -> Result<()> {
    for (release, compressed) in RELEASES {
        let dir = unpack(release)?;
        std::fs::remove_dir_all(dir.path().join("data/member/state"))?;
        let log = check(dir.path(), "data", ALL_KEYS, compressed).context(release)?;
        assert!(log.contains("rebuilt"), "{release}: {log}");
    }
    Ok(())
}

#[test]
fn restores_a_released_snapshot() -> Result<()> {
    for (release, compressed) in RELEASES {
        let dir = unpack(release)?;
        run(Command::new(kube_store()?)
            .args(["restore", "saved.db", "--data-dir=restored"])
            .current_dir(&dir))?;
        check(
            dir.path(),
            "restored",
            "in-snapshot\none\nleased\nthree\n",
            compressed.min(1),
        )
        .context(release)?;
    }
    Ok(())
}
