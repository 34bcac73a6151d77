//! Faults on real members under client load: kills, pauses, partitions, slow links and full disks.
//!
//! Each test injects faults repeatedly, heals the cluster and calls `keelson_store_tests::judge`. That checks
//! linearizability, the guarantees of watches and leases, agreement between members through the API and on disk, and
//! `kube-store verify` of every directory. Needs root, for network namespaces and a loop mount.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_sim::chance::Chance;
use keelson_store_sim::linear::{Call, Outcome};
use keelson_store_sim::watching::Delivery;
use keelson_store_tests::certificates;
use keelson_store_tests::cluster::{Cluster, Plan, eventually};
use keelson_store_tests::disk::SmallDisk;
use keelson_store_tests::judge::{Judged, judge};
use keelson_store_tests::network::Network;
use keelson_store_tests::programs;
use keelson_store_tests::traffic::{Traffic, connect, connect_with};
use nix::sys::signal::Signal;
use tonic::transport::ClientTlsConfig;

/// How long a cluster may take to serve.
const SERVE: Duration = Duration::from_secs(30);
/// How long clients are watched to get answers again after a fault.
const RECOVER: Duration = Duration::from_secs(60);
/// Answers that show that the cluster works.
const SOME_ANSWERS: usize = 40;
/// How long a fault that nobody can notice from outside lasts.
const FAULT: Duration = Duration::from_millis(1_500);

/// What members have between them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Links {
    Loopback,
    Network,
    /// A network where everybody shows certificates.
    Tls,
}

/// A cluster with clients at work.
struct World {
    // Before the directory, so that it is dropped first.
    traffic: Traffic,
    cluster: Cluster,
    chance: Chance,
    /// Whether one of the clients does.
    compacts: bool,
    _dir: tempfile::TempDir,
}

impl World {
    fn new(members: usize, links: Links, seed: u64) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let network = (links != Links::Loopback)
            .then(|| Network::new(members))
            .transpose()?;
        let tls = match &network {
            Some(network) if links == Links::Tls => {
                let hosts: Vec<String> = (0..members).map(|place| network.address(place)).collect();
                let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
                Some(certificates::make_for(&dir.path().join("pki"), "client", &hosts)?)
            }
            _ => None,
        };
        let mut cluster = Cluster::new(Plan {
            program: programs::kube_store()?,
            members,
            dir: dir.path(),
            network,
            tls,
            flags: timing(),
        })?;
        cluster.start_all()?;
        let traffic = Traffic::start(&cluster, seed)?;
        let world = Self {
            traffic,
            cluster,
            chance: Chance::new(seed),
            compacts: false,
            _dir: dir,
        };
        world.works()?;
        Ok(world)
    }

    /// Has clients compact history as well.
    fn compacting(mut self) -> Self {
        let chance = self.chance.fork();
        self.traffic.compact(chance);
        self.compacts = true;
        self
    }

    /// Waits until clients have got answers since now.
    fn works(&self) -> anyhow::Result<()> {
        let before = self.traffic.recorder.answered();
        eventually(RECOVER, || {
            let answers = self.traffic.recorder.answered() - before;
            ensure!(answers >= SOME_ANSWERS, "only {answers} answers");
            Ok(())
        })
        .with_context(|| self.cluster.tails())
    }

    fn network(&self) -> &Network {
        self.cluster.network.as_ref().expect("made with a network")
    }

    /// The place of the leader, as members that serve say.
    fn leader(&self) -> anyhow::Result<usize> {
        let (urls, tls) = (self.cluster.client_urls(), self.cluster.client_tls()?);
        eventually(SERVE, || self.traffic.block_on(leader(&urls, tls.as_ref())))
            .with_context(|| self.cluster.tails())
    }

    /// Judges the history once there is enough of it.
    fn judge(mut self) -> anyhow::Result<Judged> {
        eventually(RECOVER, || {
            let recorder = &self.traffic.recorder;
            let (answers, leases) = (recorder.answered(), recorder.leases());
            let compactions = recorder.compactions.load(Ordering::Relaxed);
            ensure!(
                answers >= 200 && leases >= 3 && (compactions >= 3 || !self.compacts),
                "only {answers} answers, {leases} leases and {compactions} compactions"
            );
            Ok(())
        })
        .with_context(|| self.cluster.tails())?;
        let judged = judge(&mut self.cluster, self.traffic)?;
        println!("{:?}", judged.counts);
        ensure!(judged.counts.delivered >= 200, "{:?}", judged.counts);
        Ok(judged)
    }
}

/// Short timings, so that elections fit a test.
fn timing() -> Vec<String> {
    ["--heartbeat-interval=50", "--election-timeout=500"]
        .map(str::to_owned)
        .into()
}

async fn leader(urls: &[String], tls: Option<&ClientTlsConfig>) -> anyhow::Result<usize> {
    for (place, url) in urls.iter().enumerate() {
        let Ok(channel) = connect_with(url, tls).await else {
            continue;
        };
        let asked = MaintenanceClient::new(channel).status(pb::StatusRequest {}).await;
        let Ok(status) = asked.map(tonic::Response::into_inner) else {
            continue;
        };
        let own = status.header.map_or(0, |header| header.member_id);
        if status.leader != 0 && status.leader == own {
            return Ok(place);
        }
    }
    anyhow::bail!("no member says that it leads")
}

/// Lets a fault last: nothing to see tells when it has done its work.
fn endure(time: Duration) {
    std::thread::sleep(time);
}

#[test]
fn members_are_killed() -> anyhow::Result<()> {
    let mut world = World::new(3, Links::Loopback, 1)?.compacting();
    for round in 0..4 {
        let leader = world.leader()?;
        // The leader, then a follower.
        let victim = if round % 2 == 0 { leader } else { (leader + 1) % 3 };
        world.traffic.next_epoch();
        world.cluster.kill(victim)?;
        world.works()?;
        world.cluster.start(victim)?;
        world.works()?;
    }
    // All at once, as when the power goes.
    world.traffic.next_epoch();
    for place in 0..3 {
        world.cluster.kill(place)?;
    }
    world.cluster.start_all()?;
    world.works()?;
    world.judge().map(drop)
}

#[test]
fn members_are_paused() -> anyhow::Result<()> {
    let world = World::new(3, Links::Loopback, 2)?.compacting();
    for round in 0..4 {
        let leader = world.leader()?;
        let victim = if round % 2 == 0 { leader } else { (leader + 1) % 3 };
        world.traffic.next_epoch();
        world.cluster.signal(victim, Signal::SIGSTOP)?;
        world.works()?;
        endure(FAULT);
        world.cluster.signal(victim, Signal::SIGCONT)?;
        world.works()?;
    }
    world.judge().map(drop)
}

#[test]
fn the_network_is_partitioned() -> anyhow::Result<()> {
    let world = World::new(3, Links::Tls, 3)?.compacting();
    type Cut = fn(&Network, usize) -> anyhow::Result<()>;
    let cuts: [(&str, Cut); 4] = [
        ("the leader is alone", |network, leader| network.split(&[leader])),
        ("a follower is alone", |network, leader| {
            network.split(&[(leader + 1) % 3])
        }),
        ("the leader does not hear the others", |network, leader| {
            network.cut((leader + 1) % 3, leader)?;
            network.cut((leader + 2) % 3, leader)
        }),
        ("the others do not hear the leader", |network, leader| {
            network.cut(leader, (leader + 1) % 3)?;
            network.cut(leader, (leader + 2) % 3)
        }),
    ];
    for (what, cut) in cuts {
        let leader = world.leader()?;
        world.traffic.next_epoch();
        cut(world.network(), leader)?;
        world.works().context(what)?;
        endure(FAULT);
        world.network().heal()?;
        world.works().context(what)?;
    }
    world.judge().map(drop)
}

#[test]
fn links_are_slow_and_lose_packets() -> anyhow::Result<()> {
    let world = World::new(3, Links::Network, 4)?;
    for (loss, kbit) in [(5, 2_000), (20, 1_000)] {
        world.traffic.next_epoch();
        world.network().worsen(loss, kbit)?;
        world.works()?;
        endure(FAULT);
        world.network().heal()?;
        world.works()?;
    }
    world.judge().map(drop)
}

#[test]
fn five_members_survive_all_faults() -> anyhow::Result<()> {
    let mut world = World::new(5, Links::Network, 5)?.compacting();
    for _ in 0..4 {
        let victim = world.chance.place(5);
        let other = (victim + 1 + world.chance.place(4)) % 5;
        world.traffic.next_epoch();
        match world.chance.below(3) {
            0 => world.network().split(&[victim, other])?,
            1 => world.network().cut(victim, other)?,
            _ => world.network().worsen(5, 2_000)?,
        }
        world.cluster.kill(victim)?;
        world.cluster.signal(other, Signal::SIGSTOP)?;
        world.works()?;
        world.cluster.signal(other, Signal::SIGCONT)?;
        world.cluster.start(victim)?;
        world.network().heal()?;
        world.works()?;
    }
    world.judge().map(drop)
}

/// A sole member on a small disk; what it logs is in `logs`, where there is always room.
fn alone_on(disk: &SmallDisk, logs: &Path) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new(Plan {
        program: programs::kube_store()?,
        members: 1,
        dir: disk.path(),
        network: None,
        tls: None,
        flags: timing(),
    })?;
    cluster.members[0].log = logs.join("m0.log");
    cluster.start_all()?;
    Ok(cluster)
}

#[test]
fn a_full_disk_refuses_writes_and_recovers_by_itself() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::mount(dir.path(), 96)?;
    let cluster = alone_on(&disk, dir.path())?;
    let traffic = Traffic::start(&cluster, 6)?;
    let world = World {
        traffic,
        cluster,
        chance: Chance::new(6),
        compacts: false,
        _dir: dir,
    };
    world.works()?;
    // Once with what is refused early, once with nothing at all.
    for spare in [4 << 20, 0] {
        world.traffic.next_epoch();
        let url = world.cluster.members[0].client_url.clone();
        world.traffic.block_on(put(&url))?;
        disk.fill(spare)?;
        eventually(RECOVER, || {
            let refused = world.traffic.block_on(put(&url));
            let text = refused.err().context("a write was taken")?.to_string();
            ensure!(
                text.contains("etcdserver: mvcc: database space exceeded"),
                "{text}"
            );
            Ok(())
        })?;
        world.traffic.block_on(get(&url)).context("reads go on")?;
        disk.relieve()?;
        eventually(RECOVER, || world.traffic.block_on(put(&url)))
            .context("no hand is needed")
            .with_context(|| world.cluster.tails())?;
        world.works()?;
    }
    let judged = world.judge();
    drop(disk);
    judged.map(drop)
}

/// sled takes nothing any more once a write has failed.
#[test]
fn reopens_the_storage_engine_after_a_full_disk() -> anyhow::Result<()> {
    const KEYS: usize = 50;
    let dir = tempfile::tempdir()?;
    let disk = SmallDisk::mount(dir.path(), 96)?;
    let mut cluster = alone_on(&disk, dir.path())?;
    let url = cluster.members[0].client_url.clone();
    let runtime = tokio::runtime::Runtime::new()?;
    eventually(SERVE, || runtime.block_on(put(&url))).with_context(|| cluster.tails())?;
    // Little enough to be in memory and in the log only.
    runtime.block_on(async {
        let mut kv = KvClient::new(connect(&url).await?);
        for key in 0..KEYS {
            let request = pb::PutRequest {
                key: format!("key{key}").into(),
                value: vec![b'v'; 10 << 10].into(),
                ..Default::default()
            };
            kv.put(request).await?;
        }
        anyhow::Ok(())
    })?;
    // A snapshot is taken from the engine, so that is written first.
    let save = || {
        let program = programs::reference()?.join("etcdctl");
        let saving = ["--endpoints", &url, "snapshot", "save"];
        // It would ask for ever.
        let mut command = Command::new("timeout");
        command.arg("5").arg(program).args(saving);
        programs::run(command.arg(dir.path().join("saved.db")))
    };
    disk.fill(0)?;
    ensure!(save().is_err(), "a snapshot without room");
    disk.relieve()?;
    eventually(RECOVER, save).with_context(|| cluster.tails())?;
    let text = cluster.members[0].log_text();
    ensure!(text.contains("restarting to reopen the storage engine"), "{text}");
    let all = pb::RangeRequest {
        key: "key".into(),
        range_end: "kez".into(),
        count_only: true,
        ..Default::default()
    };
    let answer = runtime.block_on(async {
        let mut kv = KvClient::new(connect(&url).await?);
        anyhow::Ok(kv.range(all).await?.into_inner())
    })?;
    ensure!(answer.count == i64::try_from(KEYS)?, "{answer:?}");
    cluster.stop_all()
}

async fn put(url: &str) -> anyhow::Result<()> {
    let request = pb::PutRequest {
        key: "full".into(),
        value: "disk".into(),
        ..Default::default()
    };
    KvClient::new(connect(url).await?).put(request).await?;
    Ok(())
}

async fn get(url: &str) -> anyhow::Result<()> {
    let request = pb::RangeRequest {
        key: "full".into(),
        ..Default::default()
    };
    let answer = KvClient::new(connect(url).await?)
        .range(request)
        .await?
        .into_inner();
    ensure!(answer.kvs.len() == 1, "{answer:?}");
    Ok(())
}

/// A history that held is refused once it is altered: the harness can fail.
#[test]
fn an_altered_history_is_refused() -> anyhow::Result<()> {
    let mut world = World::new(1, Links::Loopback, 7)?;
    world.traffic.next_epoch();
    world.cluster.kill(0)?;
    world.cluster.start(0)?;
    world.works()?;
    eventually(RECOVER, || {
        let answered = world.traffic.recorder.answered();
        ensure!(answered > 300, "{answered} answers");
        Ok(())
    })?;
    let Judged {
        mut history, truth, ..
    } = world.judge()?;
    // One read that saw something says it saw what was never there.
    let read = history
        .ops
        .iter()
        .position(|op| {
            matches!(
                (&op.call, &op.answer),
                (Call::Get(_), Some((_, Outcome::Was(Some(_)))))
            )
        })
        .context("no read saw anything")?;
    let honest = history.ops[read].answer.clone();
    if let Some((_, Outcome::Was(Some((value, _))))) = &mut history.ops[read].answer {
        *value += 1_000_000;
    }
    let refused = history.check(&truth).err().context("an altered answer passed")?;
    ensure!(refused.contains("is not linearizable"), "{refused}");
    history.ops[read].answer = honest;
    history.check(&truth).map_err(anyhow::Error::msg)?;
    // An answer older than one that was there before.
    let write = history
        .ops
        .iter()
        .rposition(|op| op.revision > 10)
        .context("no late operation")?;
    let revision = std::mem::replace(&mut history.ops[write].revision, 3);
    ensure!(history.check(&truth).is_err(), "an old revision passed");
    history.ops[write].revision = revision;
    // A delivery that is lost, and one that comes twice.
    let place = history.watchers[0]
        .deliveries
        .iter()
        .position(|delivery| matches!(delivery, Delivery::Events(..)))
        .context("no delivery")?;
    let delivery = history.watchers[0].deliveries.remove(place);
    ensure!(history.check(&truth).is_err(), "a lost event passed");
    history.watchers[0].deliveries.insert(place, delivery.clone());
    history.watchers[0].deliveries.insert(place, delivery);
    ensure!(history.check(&truth).is_err(), "a doubled event passed");
    history.watchers[0].deliveries.remove(place);
    // A lease that ends at once.
    history.leases[0].revoked = false;
    history.leases[0].gone_at = Some(history.leases[0].alive_at);
    ensure!(history.check(&truth).is_err(), "a lease that ended early passed");
    Ok(())
}
