//! Migration from etcd: its flags, its data directories and its rules for membership changes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_store_tests::cluster::{Cluster, eventually};
use keelson_store_tests::programs::{self, etcdctl};
use kube_store::config::logging::Logging;
use kube_store::config::{Config, go_duration};
use kube_store::flags::parse_with;
use regex::Regex;

const SERVE: Duration = Duration::from_secs(30);

/// Waits until a member has a key.
fn holds(cluster: &Cluster, place: usize, key: &str) -> anyhow::Result<()> {
    let url = &cluster.members[place].client_url;
    eventually(SERVE, || {
        let got = etcdctl(url, &["get", key])?;
        ensure!(got.starts_with(key), "there is no {key}: {got:?}");
        Ok(())
    })
    .with_context(|| cluster.tails())
}

fn puts(cluster: &Cluster, place: usize, key: &str) -> anyhow::Result<()> {
    let url = &cluster.members[place].client_url;
    eventually(SERVE, || etcdctl(url, &["put", key, "v"]).map(drop)).with_context(|| cluster.tails())
}

/// Both servers: what is told of one is tried with the other.
fn both() -> anyhow::Result<[(&'static str, PathBuf); 2]> {
    Ok([
        ("ours", programs::kube_store()?),
        ("theirs", programs::reference()?.join("etcd")),
    ])
}

/// Whether a start would get past its flags.
fn takes(argument: Option<String>, variable: Option<(String, String)>) -> Result<(), String> {
    // It goes with --listen-client-urls, which is one of those that are tried.
    let advertised = (
        "ETCD_ADVERTISE_CLIENT_URLS".to_owned(),
        "http://localhost:2379".to_owned(),
    );
    let arguments = std::iter::once("kube-store".to_owned()).chain(argument);
    let variables = std::iter::once(advertised).chain(variable);
    let (cli, _) = parse_with(arguments, variables).map_err(|error| error.to_string())?;
    Logging::try_from(&cli.flags).map_err(|error| error.to_string())?;
    Config::try_from(cli.flags).map_err(|error| error.to_string())?;
    Ok(())
}

/// A flag's value as etcd's config file has it: numbers and booleans bare, durations in nanoseconds.
fn in_yaml(value: &str) -> String {
    let is_bare = value.parse::<f64>().is_ok() || value.parse::<bool>().is_ok();
    match go_duration(value) {
        _ if is_bare => value.to_owned(),
        Some(duration) => duration.as_nanos().to_string(),
        None => format!("'{value}'"),
    }
}

/// Every flag that etcd's help shows, with its default, by all ways that lead into the program.
#[test]
fn every_flag_of_etcd_is_taken_with_its_default_and_refused_alike_everywhere() -> anyhow::Result<()> {
    let help = Command::new(programs::reference()?.join("etcd"))
        .arg("--help")
        .output()?;
    let help = String::from_utf8([help.stdout, help.stderr].concat())?;
    let pattern = Regex::new(r"(?m)^  --([a-z0-9-]+)(?: '(.*)'| (\S+))?$")?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("etcd.yaml");
    let (mut flags, mut refusing) = (0, 0);
    for found in pattern.captures_iter(&help) {
        let name = &found[1];
        let default = found.get(2).or(found.get(3)).map(|value| value.as_str());
        let default = default.map(|value| value.replace("math.MaxUint32", "4294967295"));
        let in_file = |value: &str| {
            std::fs::write(&file, format!("{name}: {value}\n")).map_err(|error| error.to_string())?;
            takes(Some(format!("--config-file={}", file.display())), None)
        };
        let variable = format!("ETCD_{}", name.replace('-', "_").to_uppercase());
        let as_variable = |value: &str| takes(None, Some((variable.clone(), value.to_owned())));
        // Go's help shows no default for some switches and empty numbers: those are tried bare.
        let given = match default.as_deref() {
            Some("") | None => takes(default.is_none().then(|| format!("--{name}")), None),
            Some(value) => takes(Some(format!("--{name}={value}")), None),
        };
        let value = default.unwrap_or_default();
        for (way, taken) in [
            ("as a flag", given),
            ("as a variable", as_variable(&value)),
            ("in a file", in_file(&in_yaml(&value))),
        ] {
            taken.map_err(|what| anyhow::anyhow!("--{name} {value:?} {way}: {what}"))?;
        }
        let refused = takes(Some(format!("--{name}=?")), None).is_err();
        for (way, taken) in [("a variable", as_variable("?")), ("a file", in_file("'?'"))] {
            ensure!(taken.is_err() == refused, "--{name}=? in {way}: {taken:?}");
        }
        flags += 1;
        refusing += usize::from(refused);
    }
    ensure!(
        flags > 100 && refusing > 30,
        "{flags} flags, {refusing} refuse, in {help}"
    );
    // By the program itself.
    for (argument, variable, said) in [
        ("--no-such-flag=1", "", "--no-such-flag"),
        ("--name=a", "x", "ETCD_SNAPSHOT_COUNT=x: "),
    ] {
        let ended = Command::new(programs::kube_store()?)
            .arg(argument)
            .env("ETCD_SNAPSHOT_COUNT", variable)
            .output()?;
        let text = String::from_utf8(ended.stderr)?;
        ensure!(!ended.status.success() && text.contains(said), "{text}");
    }
    Ok(())
}

/// What lies below a directory, with the length of each file.
fn listing(dir: &Path) -> anyhow::Result<String> {
    programs::run(Command::new("find").arg(dir).args(["-printf", "%P %s %T@\n"]))
}

#[test]
fn etcd_directory_is_unchanged_and_the_suggested_migration_works() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut etcd = Cluster::local(&programs::reference()?.join("etcd"), dir.path(), 1, &[])?;
    etcd.start_all()?;
    puts(&etcd, 0, "kept")?;
    let saved = dir.path().join("saved.db");
    etcdctl(
        &etcd.members[0].client_url,
        &["snapshot", "save", &saved.display().to_string()],
    )?;
    etcd.stop_all()?;
    let mut ours = Cluster::local(&programs::kube_store()?, dir.path(), 1, &[])?;
    let data = ours.members[0].data.clone();
    let before = listing(&data)?;
    std::fs::remove_file(&ours.members[0].log)?;
    ours.start(0)?;
    let ended = ours.members[0].wait(SERVE)?.context("it runs on")?;
    let text = ours.members[0].log_text();
    for part in [
        "is a data directory of etcd, which",
        "`etcdctl snapshot save FILE`",
        "`kube-store restore FILE --data-dir NEW`",
        "--skip-hash-check",
    ] {
        ensure!(
            !ended.success() && text.contains(part),
            "{part:?} is not in {text}"
        );
    }
    let verified = programs::run(Command::new(programs::kube_store()?).arg("verify").arg(&data));
    ensure!(
        format!("{verified:?}").contains("is a data directory of etcd"),
        "{verified:?}"
    );
    ensure!(listing(&data)? == before, "something was changed");
    // Just that, with either file.
    let database = data.join("member/snap/db");
    for (name, file, more) in [
        ("of-saved", &saved, None),
        ("of-database", &database, Some("--skip-hash-check")),
    ] {
        let new = format!("--data-dir={}", dir.path().join(name).display());
        let member = &ours.members[0];
        programs::run(
            Command::new(programs::kube_store()?)
                .arg("restore")
                .arg(file)
                .args([
                    "--name",
                    &member.name,
                    "--initial-cluster",
                    &ours.initial_cluster(),
                ])
                .args(["--initial-advertise-peer-urls", &member.peer_url, &new])
                .args(more),
        )?;
        ours.start_with(0, &[&new])?;
        holds(&ours, 0, "kept")?;
        ours.stop(0)?;
    }
    Ok(())
}

/// Flags of a member's birth may be old when it starts again.
#[test]
fn initial_cluster_is_not_validated_with_existing_data() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    for (server, program) in both()? {
        let mut cluster = Cluster::local(&program, &dir.path().join(server), 1, &[])?;
        cluster.start_all()?;
        puts(&cluster, 0, "kept")?;
        cluster.stop(0)?;
        for old in ["m0=http://127.0.0.1:1", "other=http://127.0.0.1:1", "nonsense"] {
            let list = format!("--initial-cluster={old}");
            cluster.start_with(0, &[&list, "--initial-cluster-state=existing"])?;
            holds(&cluster, 0, "kept").with_context(|| format!("{server} with {list}"))?;
            cluster.stop(0)?;
        }
    }
    Ok(())
}

/// What etcdctl says of changes while one of three members is down.
fn changed(program: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    let mut cluster = Cluster::local(program, dir, 3, &[])?;
    cluster.start_all()?;
    for place in 0..3 {
        puts(&cluster, place, "serves")?;
    }
    let url = cluster.members[0].client_url.clone();
    let id = |name: &str| {
        eventually(SERVE, || {
            let list = etcdctl(&url, &["member", "list"])?;
            let line = list.lines().find(|line| line.contains(&format!(", {name}, ")));
            let id = line.and_then(|line| line.split(',').next());
            Ok(id.with_context(|| format!("no {name} in {list}"))?.to_owned())
        })
    };
    let ids = [id("m1")?, id("m2")?];
    cluster.kill(2)?;
    // If that one led, etcd would lose what it is asked before another does.
    puts(&cluster, 0, "goes on")?;
    let add = ["member", "add", "new", "--peer-urls=http://127.0.0.1:1"];
    let mut seen = Vec::new();
    for (what, arguments) in [
        ("add a voter", add.to_vec()),
        ("add a learner", [&add[..], &["--learner"]].concat()),
        ("remove one that answers", vec!["member", "remove", &ids[0]]),
    ] {
        let refused = etcdctl(&url, &arguments).err();
        let text = format!("{:#}", refused.with_context(|| format!("{what}: it was done"))?);
        let said = text.lines().rev().find(|line| line.starts_with("Error: "));
        seen.push(format!("{what}: {}", said.unwrap_or(&text)));
    }
    etcdctl(&url, &["member", "remove", &ids[1]]).with_context(|| cluster.tails())?;
    // etcd wants to have been connected for a while.
    eventually(SERVE, || etcdctl(&url, &add).map(drop))?;
    Ok(seen)
}

#[test]
fn membership_changes_keep_quorum_unless_the_check_is_off() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    for (server, program) in both()? {
        let seen = changed(&program, &dir.path().join(server))?;
        for line in &seen {
            ensure!(
                line.ends_with("Error: etcdserver: unhealthy cluster"),
                "{server}: {line}"
            );
        }
        let off = ["--strict-reconfig-check=false"];
        let mut cluster = Cluster::local(&program, &dir.path().join(format!("{server}-off")), 3, &off)?;
        cluster.start_all()?;
        puts(&cluster, 0, "serves")?;
        cluster.kill(2)?;
        puts(&cluster, 0, "goes on")?;
        let add = [
            "member",
            "add",
            "new",
            "--learner",
            "--peer-urls=http://127.0.0.1:1",
        ];
        eventually(SERVE, || etcdctl(&cluster.members[0].client_url, &add).map(drop))
            .with_context(|| format!("{server}: {}", cluster.tails()))?;
    }
    Ok(())
}
