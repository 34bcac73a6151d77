//! Compression: the setting, what it leaves unchanged, snapshots, and the way back.

use std::path::Path;
use std::process::Command as Process;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::bbolt::Reader;
use keelson_store_disk::memory_engine::MemoryEngine;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::{Disk, Engine, RealDisk, wal};
use keelson_store_mvcc::backend::{self, Backend};
use keelson_store_mvcc::command::{Command, Op};
use keelson_store_mvcc::compression::Compression;
use keelson_store_mvcc::image::{Snapshot, Source};
use keelson_store_mvcc::{Mvcc, Revision, rows};
use keelson_store_tests::cluster::{Cluster, eventually};
use keelson_store_tests::programs::{etcdctl, kube_store, run};
use kube_store::member::open::{self, Layout};
use kube_store::run::SledEngines;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

fn admin(url: &str, arguments: &[&str]) -> Result<Value> {
    let flags = ["--endpoints", url, "--command-timeout=60s"];
    Ok(serde_json::from_str(&run(Process::new(kube_store()?)
        .args(arguments)
        .args(flags))?)?)
}

/// Runs `kube-store compression` and returns the setting.
pub fn compression(url: &str, setting: &[&str]) -> Result<Value> {
    Ok(admin(url, &[&["compression"], setting].concat())?["compression"].clone())
}

fn value(number: usize, fields: usize) -> String {
    (0..fields)
        .map(|field| format!(r#""field-{field}":{number},"#))
        .collect()
}

fn apply(state: &mut Mvcc, op: Op) {
    let command = Command {
        op: Some(op),
        ..Default::default()
    };
    let outcome = state.apply(state.applied().0 + 1, 1, command);
    outcome
        .expect("memory can be read")
        .expect("the command is valid");
}

/// A compacted state with long and short values, overwritten ones, deletions and stored lists of dead records.
pub fn state(setting: Compression, keys: usize) -> Mvcc {
    let engine = Arc::new(MemoryEngine::default());
    let mut backend = Backend::new(engine.clone()).expect("memory can be written");
    let mut state = Mvcc::open(engine).expect("memory can be written");
    apply(&mut state, setting.command("3.6.0"));
    for number in (0..keys).chain((0..keys).step_by(5)) {
        let fields = if number >= keys / 2 && number % 2 == 0 {
            900
        } else {
            20
        };
        let put = pb::PutRequest {
            key: format!("key-{number}").into(),
            value: value(number, fields).into(),
            ..Default::default()
        };
        apply(&mut state, Op::Put(put));
    }
    let (revision, physical) = (state.revision(), false);
    let delete = pb::DeleteRangeRequest {
        key: "key-1".into(),
        ..Default::default()
    };
    apply(&mut state, Op::DeleteRange(delete));
    state.flush_all(&mut backend).expect("memory can be written");
    apply(
        &mut state,
        Op::Compact(pb::CompactionRequest { revision, physical }),
    );
    while state.compact_step() {}
    state.flush_all(&mut backend).expect("memory can be written");
    while let Some(job) = state.reclaim_job() {
        let rewritten = backend.rewrite(&job, &mut |key, revision| state.holds(key, revision));
        let blocks = backend
            .replace(rewritten.expect("memory can be written"))
            .expect("memory can be written");
        state.reclaimed(&job, &blocks);
    }
    state
}

/// Writes a member's own snapshot.
pub fn write_local(state: &Mvcc, path: &Path) -> Result<u64> {
    let engine = state.engine().as_ref();
    let image = Snapshot::take(engine)?;
    Ok(snapshot::write(&RealDisk, path, Seal::Crc32, |writer| {
        image.write_local(engine, writer)
    })?)
}

fn source(reader: &Reader) -> Source<'_> {
    Source { reader, fresh: false }
}

/// Whether etcd and 0.2.0 can read the keys of a snapshot.
fn is_plain(path: &Path) -> Result<bool> {
    let mut plain = true;
    Reader::open(&RealDisk, path)?.scan(b"key", &mut |key, _| {
        plain &= Revision::from_etcd_bytes(key).is_some();
        Ok(())
    })?;
    Ok(plain)
}

fn compressed_blocks(engine: &dyn Engine) -> Result<usize> {
    let mut count = 0;
    engine.scan(&[rows::BLOCK], &[rows::BLOCK + 1], &mut |_, block| {
        count += usize::from(block.starts_with(&[0; 4]));
        true
    })?;
    Ok(count)
}

/// Whether a stopped member has compressed data in its log, its state and a snapshot.
fn compressed_parts(data: &Path) -> Result<[bool; 3]> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let layout = Layout::new(data);
    let opened = open::open(&disk, &SledEngines, &layout)?;
    let mut packed = false;
    for file in snapshot::list(&RealDisk, &layout.snap)? {
        packed |= !is_plain(&file.path)?;
    }
    let blocks = compressed_blocks(opened.state.engine().as_ref())?;
    Ok([opened.wal.plain_bytes() > opened.wal.bytes(), blocks > 0, packed])
}

#[test]
fn hash_and_quota_do_not_depend_on_the_format() -> Result<()> {
    let (plain, compressed) = (state(Compression::Off, 200), state(Compression::On, 200));
    assert_eq!(compressed_blocks(plain.engine().as_ref())?, 0);
    assert!(compressed.engine().size_on_disk() < plain.engine().size_on_disk() / 3);
    assert_eq!(compressed.hash_all()?, plain.hash_all()?);
    assert!(compressed.bytes_in_use().abs_diff(plain.bytes_in_use()) < plain.bytes_in_use() / 100);
    assert_eq!(
        Mvcc::open(compressed.engine().clone())?.hash_all()?,
        plain.hash_all()?
    );
    Ok(())
}

#[test]
fn a_late_version_command_keeps_the_setting() {
    let mut state = state(Compression::On, 2);
    apply(&mut state, Compression::Unset.command("3.6.0"));
    assert_eq!(state.members().compression(), Compression::On);
    assert_eq!(state.members().version(), "3.6.0");
}

#[test]
fn a_packed_snapshot_loads_and_unpacks_to_the_plain_one() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [packed, plain, unpacked] = ["packed", "plain", "unpacked"].map(|name| dir.path().join(name));
    let state = state(Compression::On, 1_000);
    let engine = state.engine().as_ref();
    assert!(!backend::read_dead(engine, &mut 0)?.is_empty());
    let image = Snapshot::take(engine)?;
    let plain_bytes = snapshot::write(&RealDisk, &plain, Seal::Crc32, |writer| {
        image.write(engine, writer)
    })?;
    assert!(write_local(&state, &packed)? < plain_bytes / 3);
    assert!(is_plain(&plain)? && !is_plain(&packed)?);

    let reader = Reader::open(&RealDisk, &packed)?;
    snapshot::write(&RealDisk, &unpacked, Seal::Crc32, |writer| {
        source(&reader).unpack(writer)
    })?;
    let load = |path: &Path| -> Result<_> {
        let engine = Arc::new(MemoryEngine::default());
        backend::fill(engine.as_ref(), &source(&Reader::open(&RealDisk, path)?))?;
        let is_compressed = compressed_blocks(engine.as_ref())? > 0;
        let loaded = Mvcc::open(engine)?;
        Ok((loaded.applied(), loaded.hash_all()?, is_compressed))
    };
    let (applied, hash) = (state.applied(), state.hash_all()?);
    assert_eq!(load(&plain)?, (applied, hash, true));
    assert_eq!(load(&packed)?, (applied, hash, true));
    assert_eq!(load(&unpacked)?, (applied, hash, false));
    assert!(is_plain(&unpacked)?);
    Ok(())
}

fn put(url: &str, numbers: std::ops::Range<usize>) -> Result<()> {
    for number in numbers {
        let (key, value) = (format!("key-{number}"), value(number, 900));
        etcdctl(url, &["put", &key, &value, "--command-timeout=60s"])?;
    }
    Ok(())
}

fn hash(url: &str) -> Result<Value> {
    Ok(admin(url, &["hash"])?[0]["hash"].clone())
}

fn offline(command: &str, data: &Path) -> Result<String> {
    run(Process::new(kube_store()?).arg(command).arg(data))
}

#[test]
fn compresses_after_the_switch_and_converts_back() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::local(&kube_store()?, dir.path(), 1, &[])?;
    let (url, data) = (
        cluster.members[0].client_url.clone(),
        cluster.members[0].data.clone(),
    );
    cluster.start(0)?;
    assert_eq!(compression(&url, &[])?, "unset");
    put(&url, 0..2)?;
    cluster.stop(0)?;
    assert_eq!(compressed_parts(&data)?, [false; 3]);

    cluster.start(0)?;
    assert_eq!(compression(&url, &["on"])?, "on");
    put(&url, 2..6)?;
    let backup = dir.path().join("backup.db");
    admin(&url, &["snapshot", "save", &backup.to_string_lossy()])?;
    assert!(is_plain(&backup)?);
    assert_eq!(
        source(&Reader::open(&RealDisk, &backup)?).compression()?,
        Compression::Unset
    );
    let expected = hash(&url)?;
    cluster.stop(0)?;
    assert_eq!(compressed_parts(&data)?, [true, true, false]);
    offline("verify", &data)?;
    assert!(offline("decompress", &data).is_err_and(|error| error.to_string().contains("compression is on")));

    cluster.start(0)?;
    assert_eq!(compression(&url, &["off"])?, "off");
    assert!(offline("decompress", &data).is_err_and(|error| error.to_string().contains("another process")));
    cluster.stop(0)?;
    for _ in 0..2 {
        offline("decompress", &data)?;
        assert_eq!(compressed_parts(&data)?, [false; 3]);
    }
    offline("verify", &data)?;
    cluster.start(0)?;
    assert_eq!(compression(&url, &[])?, "off");
    assert_eq!(hash(&url)?, expected);
    cluster.stop_all()
}

#[test]
fn a_new_member_starts_from_a_packed_snapshot() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::local(&kube_store()?, dir.path(), 2, &[])?;
    let (urls, peer) = (cluster.client_urls(), cluster.members[1].peer_url.clone());
    cluster.start_with(
        0,
        &[&format!("--initial-cluster=m0={}", cluster.members[0].peer_url)],
    )?;
    compression(&urls[0], &["on"])?;
    put(&urls[0], 0..5)?;
    let added = admin(
        &urls[0],
        &["member", "add", "m1", "--learner", "--peer-urls", &peer],
    )?;
    eventually(TIMEOUT, || {
        let refusal = run(Process::new(kube_store()?).args([
            "compression",
            "on",
            "--endpoints",
            &urls[0],
            "--command-timeout=3s",
        ]));
        let refusal = refusal
            .err()
            .context("a member that never started has confirmed")?;
        ensure!(refusal.to_string().contains("does not answer"), refusal);
        Ok(())
    })?;
    cluster.start_with(1, &["--initial-cluster-state=existing"])?;
    let id = added["member"]["id"].as_str().context("no member ID")?;
    admin(&urls[0], &["member", "promote", id]).with_context(|| cluster.tails())?;
    assert_eq!(compression(&urls[1], &["on"])?, "on");
    put(&urls[1], 5..6)?;
    assert_eq!(compression(&urls[0], &[])?, "on");
    assert_eq!(hash(&urls[1])?, hash(&urls[0])?);
    for place in 0..2 {
        cluster.kill(place)?;
    }
    let data = &cluster.members[1].data;
    assert_eq!(compressed_parts(data)?, [true; 3]);
    assert!(wal::verify(&RealDisk, &Layout::new(data).wal)?.first_index > 2);
    Ok(())
}
