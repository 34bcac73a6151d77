//! The quota alarm, a full disk and lost quorum, as the subcommands, the probes and the service manager see them.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_store_tests::cluster::{Cluster, eventually};
use keelson_store_tests::disk::SmallDisk;
use keelson_store_tests::programs;
use keelson_store_tests::requests::put;
use keelson_store_tests::traffic::connect;
use serde_json::{Value, json};

const SERVE: Duration = Duration::from_secs(30);

fn admin(url: &str, arguments: &[&str]) -> Result<Value> {
    let mut command = Command::new(programs::kube_store()?);
    command
        .args(arguments)
        .args(["--endpoints", url, "--command-timeout=30s"]);
    Ok(serde_json::from_str(&programs::run(&mut command)?)?)
}

/// Overwrites one key until the quota refuses it.
async fn exceed_quota(url: &str) -> Result<()> {
    let mut kv = KvClient::new(connect(url).await?);
    for _ in 0..100 {
        let request = pb::PutRequest {
            key: "large".into(),
            value: vec![1; 100 << 10].into(),
            ..Default::default()
        };
        if let Err(error) = kv.put(request).await {
            ensure!(error.message().contains("database space exceeded"), "{error}");
            return Ok(());
        }
    }
    anyhow::bail!("the quota was not enforced")
}

#[test]
fn quota_alarm_clears_after_compaction_or_a_higher_quota() -> Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, tokio::runtime::Runtime::new()?);
    let mut cluster = Cluster::local(
        &programs::kube_store()?,
        dir.path(),
        1,
        &["--quota-backend-bytes=1000000"],
    )?;
    let url = cluster.members[0].client_url.clone();
    let writable = || eventually(SERVE, || runtime.block_on(put(&url, "small")));
    cluster.start(0)?;
    writable()?;
    runtime.block_on(exceed_quota(&url))?;
    let status = &admin(&url, &["status"])?[0];
    assert_eq!(
        (&status["alarms"], &status["healthy"]),
        (&json!(["NOSPACE"]), &json!(false))
    );
    ensure!(status["dbSizeInUse"].as_i64() >= Some(1_000_000) && status["dbSizeQuota"] == 1_000_000);
    assert_eq!(
        admin(&url, &["alarm", "disarm"])?["alarms"][0]["alarm"],
        "NOSPACE"
    );
    assert_eq!(admin(&url, &["alarm", "list"])?["alarms"], json!([]));
    runtime.block_on(exceed_quota(&url))?;
    assert_eq!(admin(&url, &["defragment"])?[0]["endpoint"], url);
    assert_eq!(admin(&url, &["hash"])?[0]["revision"], status["revision"]);
    for _ in 0..2 {
        assert_eq!(admin(&url, &["compact"])?["compacted"], status["revision"]);
    }
    writable()?;
    runtime.block_on(exceed_quota(&url))?;
    cluster.stop(0)?;
    cluster.start_with(0, &["--quota-backend-bytes=2000000"])?;
    writable()?;
    cluster.stop_all()
}

#[test]
fn leader_clears_the_quota_alarm_of_an_unreachable_member() -> Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, tokio::runtime::Runtime::new()?);
    let mut cluster = Cluster::local(&programs::kube_store()?, dir.path(), 3, &[])?;
    let urls = cluster.client_urls();
    cluster.start(0)?;
    cluster.start(1)?;
    eventually(SERVE, || runtime.block_on(put(&urls[0], "small")))?;
    cluster.start_with(2, &["--quota-backend-bytes=300000"])?;
    eventually(SERVE, || runtime.block_on(exceed_quota(&urls[2])))?;
    cluster.kill(2)?;
    eventually(SERVE, || runtime.block_on(put(&urls[0], "small")))?;
    cluster.stop_all()
}

#[test]
fn probes_and_status_report_a_full_disk() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::mount(dir.path(), 32)?;
    let mut cluster = Cluster::local(&programs::kube_store()?, dir.path(), 1, &[])?;
    cluster.members[0].data = disk.path().join("data");
    cluster.start(0)?;
    let url = cluster.members[0].client_url.clone();
    let expect = |full: bool| {
        eventually(SERVE, || {
            let status = &admin(&url, &["status"])?[0];
            ensure!(
                status["diskFull"] == full && status["healthy"] == !full,
                "{status}"
            );
            for path in ["health", "readyz"] {
                let asking = ["--silent", "--max-time", "5", "--write-out", "%{http_code}"];
                let page = programs::run(Command::new("curl").args(asking).arg(format!("{url}/{path}")))?;
                ensure!(
                    page.contains("the disk is full") == full && page.ends_with("503") == full,
                    "{page}"
                );
            }
            Ok(())
        })
    };
    expect(false)?;
    disk.fill(2 << 20)?;
    expect(true)?;
    disk.relieve()?;
    expect(false)?;
    cluster.stop_all()
}

#[test]
fn reports_readiness_without_quorum() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(SERVE))?;
    let mut cluster = Cluster::local(&programs::kube_store()?, dir.path(), 3, &[])?;
    cluster.set_variable("NOTIFY_SOCKET", &path);
    cluster.start(0)?;
    let mut message = [0; 64];
    socket.recv(&mut message).context("no notification")?;
    ensure!(message.starts_with(b"READY=1"));
    assert_eq!(
        admin(&cluster.members[0].client_url, &["status"])?[0]["hasQuorum"],
        false
    );
    cluster.stop_all()
}
