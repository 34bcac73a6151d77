//! Members that must not join, and corrupt data directories: each is rejected with recovery instructions, repaired, or
//! left unchanged. None serves wrong data.

mod damage;
mod data_loss;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_tests::cluster::{Cluster, Plan, eventually};
use keelson_store_tests::programs;
use keelson_store_tests::traffic::connect;

const SERVE: Duration = Duration::from_secs(30);
/// How long a member that is to be refused may run.
const REFUSED: Duration = Duration::from_secs(20);

fn cluster(members: usize, dir: &Path, flags: &[&str]) -> anyhow::Result<Cluster> {
    std::fs::create_dir_all(dir)?;
    let mut cluster = Cluster::new(Plan {
        program: programs::kube_store()?,
        members,
        dir,
        network: None,
        tls: None,
        flags: [&["--heartbeat-interval=50", "--election-timeout=500"], flags]
            .concat()
            .iter()
            .map(|flag| (*flag).to_owned())
            .collect(),
    })?;
    cluster.start_all()?;
    Ok(cluster)
}

fn run<T>(request: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(5), request).await? })
}

/// Writes so many keys at a member, as soon as it serves.
fn write(cluster: &Cluster, place: usize, keys: usize) -> anyhow::Result<()> {
    let url = &cluster.members[place].client_url;
    eventually(SERVE, || run(ask(url, None)).map(drop)).with_context(|| cluster.tails())?;
    for key in 0..keys {
        run(ask(url, Some(key)))?;
    }
    Ok(())
}

/// Puts a key, or counts all.
async fn ask(url: &str, put: Option<usize>) -> anyhow::Result<i64> {
    let mut kv = KvClient::new(connect(url).await?);
    if let Some(key) = put {
        let put = pb::PutRequest {
            key: format!("key{key:04}").into(),
            value: vec![b'v'; 100].into(),
            ..Default::default()
        };
        kv.put(put).await?;
        return Ok(0);
    }
    let all = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let answer = kv.range(all).await?.into_inner();
    for kv in &answer.kvs {
        ensure!(kv.value[..] == vec![b'v'; 100][..], "a wrong value: {kv:?}");
    }
    Ok(answer.count)
}

fn count(cluster: &Cluster, place: usize) -> anyhow::Result<i64> {
    let url = &cluster.members[place].client_url;
    eventually(SERVE, || run(ask(url, None))).with_context(|| cluster.tails())
}

/// The member ends by itself, and its log says what and what to do.
fn refused(cluster: &mut Cluster, place: usize, parts: &[&str]) -> anyhow::Result<()> {
    let ended = cluster.members[place].wait(REFUSED)?;
    let text = cluster.members[place].log_text();
    let status = ended.with_context(|| format!("it runs on: {}", cluster.tails()))?;
    ensure!(!status.success(), "it ended well: {text}");
    for part in parts {
        ensure!(text.contains(part), "{part:?} is not said in {text}");
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    programs::run(Command::new("cp").arg("-a").arg(from).arg(to)).map(drop)
}

/// Files below a directory, sorted.
fn files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Makes a member the leader, and waits until it says so.
fn lead(cluster: &Cluster, place: usize) -> anyhow::Result<()> {
    let urls = cluster.client_urls();
    let status = async |url: &str| {
        let mut members = MaintenanceClient::new(connect(url).await?);
        let status = members.status(pb::StatusRequest {}).await?.into_inner();
        anyhow::Ok((status.header.context("no header")?.member_id, status.leader))
    };
    eventually(SERVE, || {
        run(async {
            let (target_id, leader) = status(&urls[place]).await?;
            for url in urls.iter().filter(|_| leader != target_id) {
                if status(url).await?.0 == leader {
                    let request = pb::MoveLeaderRequest { target_id };
                    MaintenanceClient::new(connect(url).await?)
                        .move_leader(request)
                        .await?;
                }
            }
            ensure!(leader == target_id, "{leader:x} leads");
            Ok(())
        })
    })
}

/// Whoever leads while it is away: a leader knows what its followers have acknowledged, the next one must be told.
#[test]
fn an_old_copy_of_a_disk_is_refused() -> anyhow::Result<()> {
    for leader in [0, 2] {
        old_copy(leader).with_context(|| format!("member {leader} led"))?;
    }
    Ok(())
}

fn old_copy(leader: usize) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 20)?;
    count(&cluster, 2)?;
    let old = dir.path().join("old");
    cluster.kill(2)?;
    copy(&cluster.members[2].data, &old)?;
    cluster.start(2)?;
    lead(&cluster, leader)?;
    write(&cluster, 2, 60)?;
    cluster.kill(2)?;
    let data = cluster.members[2].data.clone();
    std::fs::remove_dir_all(&data)?;
    keelson_base::durable::rename_unsynced(&old, &data)?;
    cluster.start(2)?;
    refused(
        &mut cluster,
        2,
        &[
            "its disk is an old copy",
            "kube-store member remove",
            "--initial-cluster-state=existing",
        ],
    )?;
    ensure!(count(&cluster, 0)? == 60, "the others go on");
    Ok(())
}

#[test]
fn an_empty_disk_under_an_old_name_is_refused_until_it_is_added_again() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 20)?;
    for place in 0..3 {
        count(&cluster, place)?;
    }
    // A member tells its name once it serves: by that the others know that it has been in the cluster.
    let url = cluster.members[0].client_url.clone();
    eventually(SERVE, || {
        run(async {
            let mut members = ClusterClient::new(connect(&url).await?);
            let list = members
                .member_list(pb::MemberListRequest::default())
                .await?
                .into_inner();
            ensure!(
                list.members.iter().all(|member| !member.name.is_empty()),
                "{list:?}"
            );
            Ok(())
        })
    })?;
    cluster.kill(2)?;
    std::fs::remove_dir_all(&cluster.members[2].data)?;
    cluster.start(2)?;
    refused(
        &mut cluster,
        2,
        &["has already been bootstrapped", "kube-store member remove"],
    )?;
    // What the text says works.
    let id = id_of(&cluster, 0, "m2")?;
    join_anew(&mut cluster, 2, &id)?;
    ensure!(count(&cluster, 2)? == 20);
    cluster.stop_all()
}

/// All members learn where another one is reached now, not only the one that was told.
#[test]
fn a_member_moves_to_another_peer_address() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 10)?;
    count(&cluster, 2)?;
    let id = id_of(&cluster, 0, "m2")?;
    cluster.stop(2)?;
    // Nobody has to keep the list up to date.
    let old = format!("--initial-cluster={}", cluster.initial_cluster());
    let peer = format!("--peer-urls={}", cluster.move_peer(2));
    etcdctl(&cluster, 0, &["member", "update", &id, &peer])?;
    cluster.start_with(2, &[&old])?;
    count(&cluster, 2)?;
    // The two that are left need each other.
    cluster.kill(0)?;
    write(&cluster, 1, 20)?;
    ensure!(count(&cluster, 2)? == 20);
    cluster.stop_all()
}

#[test]
fn a_disk_of_another_cluster_is_refused() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut home = cluster(3, &dir.path().join("home"), &[])?;
    write(&home, 0, 10)?;
    home.stop(2)?;
    for members in [1, 3] {
        let mut other = cluster(members, &dir.path().join(format!("other{members}")), &[])?;
        write(&other, 0, 5)?;
        other.stop_all()?;
        let data = home.members[2].data.clone();
        std::fs::remove_dir_all(&data)?;
        copy(&other.members[0].data, &data)?;
        home.start(2)?;
        refused(&mut home, 2, &["belongs to cluster", "its own data directory"])?;
    }
    ensure!(count(&home, 0)? == 10, "the others go on");
    Ok(())
}

#[test]
fn a_wrong_list_of_members_is_refused() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 10)?;
    cluster.kill(2)?;
    std::fs::remove_dir_all(&cluster.members[2].data)?;
    // One member is missing in the list: it is another cluster's.
    let some = format!(
        "--initial-cluster=m0={},m2={}",
        cluster.members[0].peer_url, cluster.members[2].peer_url
    );
    cluster.start_with(2, &[&some])?;
    refused(
        &mut cluster,
        2,
        &[
            "--initial-cluster-token describe cluster",
            "kube-store member add",
        ],
    )?;
    // It is not in the list itself.
    let none = format!("--initial-cluster=m0={}", cluster.members[0].peer_url);
    cluster.start_with(2, &[&none])?;
    refused(&mut cluster, 2, &["has no member named m2"])?;
    ensure!(count(&cluster, 0)? == 10, "the others go on");
    Ok(())
}

/// etcdctl of the reference, at one member.
fn etcdctl(cluster: &Cluster, place: usize, arguments: &[&str]) -> anyhow::Result<String> {
    let program = programs::reference()?.join("etcdctl");
    let endpoint = format!("--endpoints={}", cluster.members[place].client_url);
    programs::run(Command::new(program).arg(endpoint).args(arguments))
}

/// The ID that `etcdctl member list` shows beside a name.
fn id_of(cluster: &Cluster, place: usize, name: &str) -> anyhow::Result<String> {
    let list = etcdctl(cluster, place, &["member", "list"])?;
    let line = list.lines().find(|line| line.contains(&format!(", {name}, ")));
    let id = line.and_then(|line| line.split(',').next());
    Ok(id.with_context(|| format!("no {name} in {list}"))?.to_owned())
}

/// Removes a member, adds it again, and starts it with an empty directory.
fn join_anew(cluster: &mut Cluster, place: usize, id: &str) -> anyhow::Result<()> {
    let member = &cluster.members[place];
    let peers = format!("--peer-urls={}", member.peer_url);
    for arguments in [&["remove", id][..], &["add", &member.name, &peers]] {
        let mut command = Command::new(programs::kube_store()?);
        command.arg("member").args(arguments).arg("--command-timeout=30s");
        programs::run(command.args(["--endpoints", &cluster.members[0].client_url]))?;
    }
    std::fs::remove_dir_all(&member.data)?;
    cluster.start_with(place, &["--initial-cluster-state=existing"])
}

#[test]
fn removed_member_exits_cleanly_and_logs_why() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 5)?;
    count(&cluster, 2)?;
    let id = id_of(&cluster, 0, "m2")?;
    etcdctl(&cluster, 0, &["member", "remove", &id])?;
    let said = "the member has been permanently removed from the cluster";
    // As it happens, and again if it is started after that.
    for start in [false, true] {
        if start {
            std::fs::remove_file(&cluster.members[2].log)?;
            cluster.start(2)?;
        }
        let ended = cluster.members[2].wait(REFUSED)?;
        let text = cluster.members[2].log_text();
        let status = ended.with_context(|| format!("it runs on: {text}"))?;
        ensure!(status.success(), "there is nothing to restart it for: {text}");
        ensure!(
            text.contains(said) && text.contains("kube-store member add"),
            "{text}"
        );
    }
    ensure!(count(&cluster, 0)? == 5, "the others go on");
    cluster.stop_all()
}

fn cluster_of_snapshot(file: &Path, dir: &Path) -> anyhow::Result<Cluster> {
    std::fs::create_dir_all(dir)?;
    let cluster = Cluster::new(Plan {
        program: programs::kube_store()?,
        members: 1,
        dir,
        network: None,
        tls: None,
        flags: Vec::new(),
    })?;
    restore(&cluster, 0, file)?;
    Ok(cluster)
}

/// Makes the directory of a member from a snapshot.
fn restore(cluster: &Cluster, place: usize, file: &Path) -> anyhow::Result<()> {
    let member = &cluster.members[place];
    let mut command = Command::new(programs::kube_store()?);
    command
        .arg("restore")
        .arg(file)
        .args(["--name", &member.name, "--initial-cluster"])
        .arg(cluster.initial_cluster())
        .args(["--initial-advertise-peer-urls", &member.peer_url, "--data-dir"])
        .arg(&member.data);
    programs::run(&mut command).map(drop)
}

/// Saves a snapshot with etcd's own client.
fn save(cluster: &Cluster, file: &Path) -> anyhow::Result<()> {
    let file = file.to_str().context("a path is text")?;
    etcdctl(cluster, 0, &["snapshot", "save", file]).map(drop)
}

/// With the flags of the cluster that the snapshot is from, which go on being the same.
#[test]
fn an_old_disk_does_not_come_back_into_a_restored_cluster() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 20)?;
    let file = dir.path().join("saved.db");
    save(&cluster, &file)?;
    write(&cluster, 0, 40)?;
    count(&cluster, 2)?;
    cluster.stop_all()?;
    for place in [0, 1] {
        std::fs::remove_dir_all(&cluster.members[place].data)?;
        restore(&cluster, place, &file)?;
        cluster.start(place)?;
    }
    ensure!(count(&cluster, 0)? == 20);
    cluster.start(2)?;
    refused(&mut cluster, 2, &["belongs to cluster"])?;
    // It joins with an empty one.
    let peer = cluster.members[2].peer_url.clone();
    let list = etcdctl(&cluster, 0, &["member", "list"])?;
    let line = list.lines().find(|line| line.contains(&peer));
    let id = line
        .and_then(|line| line.split(',').next())
        .context("no member")?;
    join_anew(&mut cluster, 2, id)?;
    ensure!(count(&cluster, 2)? == 20);
    cluster.stop_all()
}

#[test]
fn mistaken_force_new_cluster_does_not_stop_other_members() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    write(&cluster, 0, 20)?;
    lead(&cluster, 1)?;
    cluster.stop(0)?;
    cluster.start_with(0, &["--force-new-cluster"])?;
    for place in [1, 2] {
        eventually(SERVE, || {
            let text = cluster.members[place].log_text();
            ensure!(
                text.contains("had a leader. If the peer was started with --force-new-cluster"),
                "{text}"
            );
            Ok(())
        })?;
    }
    write(&cluster, 1, 30)?;
    ensure!(count(&cluster, 2)? == 30);
    ensure!(count(&cluster, 0)? == 20, "it has gone on alone");
    cluster.stop_all()
}
