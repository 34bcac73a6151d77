//! The administrative subcommands against real members, over mutual TLS.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, Result};
use keelson_store_tests::cluster::{Cluster, Plan};
use keelson_store_tests::{certificates, programs};
use serde_json::Value;

/// Starts the first of two planned members as a cluster of one.
fn start(dir: &std::path::Path) -> Result<Cluster> {
    let mut cluster = Cluster::new(Plan {
        program: programs::kube_store()?,
        members: 2,
        dir,
        network: None,
        tls: Some(certificates::make(dir, "root")?),
        flags: Vec::new(),
    })?;
    let initial = format!("--initial-cluster=m0={}", cluster.members[0].peer_url);
    cluster.start_with(0, &[&initial])?;
    Ok(cluster)
}

/// Lists the second member first, so that commands must fail over while it is down or a learner.
fn admin(cluster: &Cluster, arguments: &[&str]) -> Result<Value> {
    let (tls, urls) = (cluster.tls.as_ref().context("no TLS")?, cluster.client_urls());
    let mut command = Command::new(programs::kube_store()?);
    command.args(arguments).arg("--command-timeout=60s");
    command.arg(format!("--endpoints={},{}", urls[1], urls[0]));
    command.arg("--cacert").arg(&tls.ca);
    command.arg("--cert").arg(&tls.client_cert);
    command.arg("--key").arg(&tls.client_key);
    Ok(serde_json::from_str(&programs::run(&mut command)?)?)
}

#[test]
fn membership_changes_are_idempotent() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = start(dir.path())?;
    let url = cluster.members[1].peer_url.clone();
    let add = ["member", "add", "m1", "--learner", "--peer-urls", &url];
    let added = admin(&cluster, &add)?;
    assert_eq!(added["member"]["isLearner"], true);
    assert_eq!(admin(&cluster, &add)?["member"], added["member"]);
    let id = added["member"]["id"].as_str().context("no id")?;
    let moved = cluster.move_peer(1).to_owned();
    admin(&cluster, &["member", "update", id, "--peer-urls", &moved])?;
    let initial = added["initialCluster"]
        .as_str()
        .context("no initialCluster")?
        .replace(&url, &moved);
    cluster.start_with(
        1,
        &["--initial-cluster", &initial, "--initial-cluster-state=existing"],
    )?;
    for (action, voters) in [("promote", 2), ("promote", 2), ("remove", 1), ("remove", 1)] {
        let output = admin(&cluster, &["member", action, id])?;
        let members = output["members"].as_array().context("no members")?;
        assert_eq!(members.len(), voters, "{action}");
        assert!(members.iter().all(|member| member["isLearner"] == false));
    }
    let error = admin(&cluster, &["member", "promote", id]).unwrap_err();
    assert!(error.to_string().contains("member not found"), "{error}");
    Ok(())
}

#[test]
fn reports_status_and_saves_a_private_verified_snapshot() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = start(dir.path())?;
    let listed = admin(&cluster, &["member", "list"])?;
    let status = admin(&cluster, &["status"])?;
    assert_eq!([&status[0]["healthy"], &status[1]["healthy"]], [false, true]);
    assert_eq!(status[1]["leader"], listed["members"][0]["id"]);

    let file = dir.path().join("saved.db").display().to_string();
    let saved = admin(&cluster, &["snapshot", "save", &file])?;
    assert_eq!(std::fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    assert_eq!(admin(&cluster, &["snapshot", "verify", &file])?, saved);
    let mut bytes = std::fs::read(&file)?;
    bytes[5000] ^= 1;
    for (content, expected) in [(&bytes[..], "SHA-256"), (&bytes[..4096], "truncated")] {
        std::fs::write(&file, content)?;
        let error = admin(&cluster, &["snapshot", "verify", &file]).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    Ok(())
}
