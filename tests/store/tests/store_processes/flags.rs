//! etcd's flags on real processes: TLS, tokens, limits, logs and `--force-new-cluster`.
//!
//! Flags that the other suites already use (addresses, TLS files, timings, quotas) are not repeated here.

use std::fs::Permissions;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use keelson_store_tests::certificates::{Authority, Pair};
use keelson_store_tests::cluster::{Cluster, eventually};
use keelson_store_tests::programs::{self, etcdctl};

const SERVE: Duration = Duration::from_secs(30);
/// How long something that must not happen is waited for.
const NEVER: Duration = Duration::from_secs(2);
/// How etcdctl takes a certificate that nobody has signed.
const UNVERIFIED: [&str; 2] = ["--insecure-transport=false", "--insecure-skip-tls-verify"];
/// First bytes of an HTTP/2 client: its preface, and empty settings.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn plan(dir: &Path, members: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    Cluster::local(&programs::kube_store()?, dir, members, flags)
}

fn serves(cluster: &Cluster, place: usize, arguments: &[&str]) -> anyhow::Result<()> {
    let url = &cluster.members[place].client_url;
    let put = [arguments, &["put", "serves", "yes"]].concat();
    eventually(SERVE, || etcdctl(url, &put).map(drop)).with_context(|| cluster.tails())
}

fn curl(arguments: &[&str]) -> anyhow::Result<String> {
    programs::run(
        Command::new("curl")
            .args(["--silent", "--show-error", "--max-time", "5"])
            .args(arguments),
    )
}

/// The same lines at both servers, with tokens signed by one key.
fn signed_tokens(program: &Path, dir: &Path) -> anyhow::Result<Vec<String>> {
    std::fs::create_dir_all(dir)?;
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let (private, public) = (dir.join("private.pem"), dir.join("public.pem"));
    std::fs::write(&private, pair.serialize_pem())?;
    std::fs::write(&public, pair.public_key_pem())?;
    let method = format!("jwt,pub-key={},sign-method=ES256", public.display());
    let signs = format!("--auth-token={method},priv-key={},ttl=10m", private.display());
    let reads = format!("--auth-token={method}");
    let mut cluster = Cluster::local(program, dir, 1, &[])?;
    cluster.start_with(0, &[&signs])?;
    serves(&cluster, 0, &[])?;
    let url = cluster.members[0].client_url.clone();
    for line in [
        "user add root:pw",
        "role add root",
        "user grant-role root root",
        "auth enable",
    ] {
        etcdctl(&url, &line.split(' ').collect::<Vec<_>>())?;
    }
    let mut seen = Vec::new();
    let mut say = |line: &str| {
        let outcome = etcdctl(&url, &line.split(' ').collect::<Vec<_>>());
        let shown = outcome.unwrap_or_else(|error| {
            // What the server said; the client adds times and addresses.
            let text = format!("{error:#}");
            let said = text.lines().rev().find(|line| line.contains("rror"));
            let said = said.and_then(|line| line.split("desc = ").last().or(Some(line)));
            said.unwrap_or(&text).to_owned()
        });
        seen.push(format!("{line}: {shown}"));
    };
    say("--user root:pw put a 1");
    say("--user root:pw get a");
    say("--user root:no get a");
    say("get a");
    say("--user root:pw role add reader");
    say("--user root:pw get a");
    // A member that has the public key alone gives out no tokens.
    cluster.stop(0)?;
    cluster.start_with(0, &[&reads])?;
    eventually(SERVE, || curl(&[&format!("{url}/health")]).map(drop))?;
    say("--user root:pw get a");
    cluster.stop_all()?;
    Ok(seen)
}

#[test]
fn tokens_may_be_signed_as_etcds_are() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let ours = signed_tokens(&programs::kube_store()?, &dir.path().join("ours"))?;
    let theirs = signed_tokens(&programs::reference()?.join("etcd"), &dir.path().join("theirs"))?;
    ensure!(ours == theirs, "etcd: {theirs:#?}\nkube-store: {ours:#?}");
    ensure!(ours[1].contains("a\n1"), "{ours:#?}");
    ensure!(
        ours.last().is_some_and(|last| last.contains("verify-only")),
        "{ours:#?}"
    );
    Ok(())
}

/// Arguments of etcdctl for a certificate.
fn with_certificate(ca: &Path, pair: &Pair) -> [String; 3] {
    [
        format!("--cacert={}", ca.display()),
        format!("--cert={}", pair.cert.display()),
        format!("--key={}", pair.key.display()),
    ]
}

#[test]
fn clients_certificates_may_be_revoked_and_must_have_an_allowed_name() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut authority = Authority::new(&dir.path().join("tls"))?;
    let server = authority.sign("server", "member", &["127.0.0.1"])?;
    let ann = authority.sign("ann", "ann", &["ann.example"])?;
    let bob = authority.sign("bob", "bob", &["bob.example"])?;
    let eve = authority.sign("eve", "eve", &["eve.other"])?;
    let list = authority.revoke(&[])?;
    let flags = [
        format!("--cert-file={}", server.cert.display()),
        format!("--key-file={}", server.key.display()),
        format!("--trusted-ca-file={}", authority.ca.display()),
        format!("--client-crl-file={}", list.display()),
        "--client-cert-allowed-hostname=ann.example,bob.example".to_owned(),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut cluster = plan(dir.path(), 1, &flags)?;
    let member = &mut cluster.members[0];
    member.client_url = member.client_url.replace("http:", "https:");
    cluster.start_all()?;
    let url = cluster.members[0].client_url.clone();
    let get = |pair: &Pair| {
        let arguments = with_certificate(&authority.ca, pair);
        let mut arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        arguments.extend(["get", "a"]);
        etcdctl(&url, &arguments).map(drop)
    };
    eventually(SERVE, || get(&ann)).with_context(|| cluster.tails())?;
    get(&bob)?;
    ensure!(get(&eve).is_err(), "another name was let in");
    ensure!(
        cluster.members[0]
            .log_text()
            .contains("no allowed CN or hostname")
    );
    // A new list counts at once.
    authority.revoke(&[bob.serial])?;
    ensure!(get(&bob).is_err(), "a revoked certificate was let in");
    ensure!(cluster.members[0].log_text().contains("is revoked by"));
    get(&ann)?;
    std::fs::remove_file(&list)?;
    ensure!(get(&ann).is_err(), "let in without the list");
    cluster.stop_all()
}

#[test]
fn a_peer_needs_an_allowed_name_and_its_own_address() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut authority = Authority::new(&dir.path().join("tls"))?;
    let good = authority.sign("good", "member", &["127.0.0.1"])?;
    let named = authority.sign("named", "stranger", &["127.0.0.1"])?;
    let elsewhere = authority.sign("elsewhere", "member", &["10.255.255.1"])?;
    let ca = format!("--peer-trusted-ca-file={}", authority.ca.display());
    let mut cluster = plan(dir.path(), 3, &[&ca, "--peer-cert-allowed-cn=other,member"])?;
    for member in &mut cluster.members {
        member.peer_url = member.peer_url.replace("http:", "https:");
    }
    let files = |pair: &Pair| {
        [
            format!("--peer-cert-file={}", pair.cert.display()),
            format!("--peer-key-file={}", pair.key.display()),
        ]
    };
    // What a member serves with is not what it shows others.
    let shows = |pair: &Pair| {
        [
            format!("--peer-client-cert-file={}", pair.cert.display()),
            format!("--peer-client-key-file={}", pair.key.display()),
        ]
    };
    let good = files(&good);
    let start = |cluster: &mut Cluster, place: usize, more: &[String]| {
        let flags: Vec<&str> = good.iter().chain(more).map(String::as_str).collect();
        cluster.start_with(place, &flags)
    };
    start(&mut cluster, 0, &[])?;
    start(&mut cluster, 1, &[])?;
    serves(&cluster, 0, &[])?;
    for (pair, said) in [
        (&named, "no allowed CN or hostname"),
        (&elsewhere, "no SAN for peer address"),
    ] {
        start(&mut cluster, 2, &shows(pair))?;
        eventually(SERVE, || {
            ensure!(
                cluster.members[0].log_text().contains(said),
                "{}",
                cluster.tails()
            );
            Ok(())
        })?;
        cluster.kill(2)?;
    }
    start(&mut cluster, 2, &[])?;
    serves(&cluster, 2, &[])?;
    cluster.stop_all()
}

#[test]
fn verifies_peers_with_system_roots_by_default() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut authority = Authority::new(&dir.path().join("tls"))?;
    let pair = authority.sign("peer", "member", &["127.0.0.1"])?;
    let flags = [
        format!("--peer-cert-file={}", pair.cert.display()),
        format!("--peer-key-file={}", pair.key.display()),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    // Where a machine's authorities are may be said in the environment.
    let program = dir.path().join("kube-store");
    let store = programs::kube_store()?;
    let (ca, store) = (authority.ca.display(), store.display());
    std::fs::write(
        &program,
        format!("#!/bin/sh\nSSL_CERT_FILE={ca} exec {store} \"$@\"\n"),
    )?;
    std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    let mut cluster = Cluster::local(&program, dir.path(), 3, &flags)?;
    for member in &mut cluster.members {
        member.peer_url = member.peer_url.replace("http:", "https:");
    }
    cluster.start_all()?;
    serves(&cluster, 0, &[])?;
    cluster.stop_all()
}

#[test]
fn auto_tls_generates_missing_certificates() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = plan(
        dir.path(),
        3,
        &["--auto-tls", "--peer-auto-tls", "--self-signed-cert-validity=2"],
    )?;
    for member in &mut cluster.members {
        member.client_url = member.client_url.replace("http:", "https:");
        member.peer_url = member.peer_url.replace("http:", "https:");
    }
    cluster.start_all()?;
    serves(&cluster, 0, &UNVERIFIED)?;
    let url = cluster.members[2].client_url.clone();
    eventually(SERVE, || {
        let got = etcdctl(&url, &[&UNVERIFIED[..], &["get", "serves"]].concat())?;
        ensure!(got.contains("yes"), "{got}");
        Ok(())
    })?;
    ensure!(
        etcdctl(&url, &["get", "serves"]).is_err(),
        "nobody can verify the certificate"
    );
    let made = cluster.members[0].data.join("fixtures/client/cert.pem");
    let first = std::fs::read(&made)?;
    cluster.stop(0)?;
    cluster.start(0)?;
    serves(&cluster, 0, &UNVERIFIED)?;
    ensure!(
        std::fs::read(&made)? == first,
        "another certificate after a restart"
    );
    cluster.stop_all()
}

#[test]
fn versions_and_suites_of_tls_are_those_of_the_flags() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let cases = [
        (
            "--tls-min-version=TLS1.3",
            &["--tls-max", "1.2"][..],
            &["--tlsv1.3"][..],
        ),
        (
            "--tls-max-version=TLS1.2",
            &["--tlsv1.3"][..],
            &["--tls-max", "1.2"][..],
        ),
        (
            "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
            &["--tls-max", "1.2", "--ciphers", "ECDHE-ECDSA-AES128-GCM-SHA256"][..],
            &["--tls-max", "1.2", "--ciphers", "ECDHE-ECDSA-AES256-GCM-SHA384"][..],
        ),
    ];
    for (number, (flag, refused, taken)) in cases.into_iter().enumerate() {
        let mut cluster = plan(&dir.path().join(number.to_string()), 1, &["--auto-tls", flag])?;
        let member = &mut cluster.members[0];
        member.client_url = member.client_url.replace("http:", "https:");
        cluster.start_all()?;
        let health = format!("{}/health", cluster.members[0].client_url);
        let ask = |arguments: &[&str]| curl(&[arguments, &["--insecure", &health]].concat());
        eventually(SERVE, || ask(taken)).with_context(|| format!("{flag}: {}", cluster.tails()))?;
        ensure!(ask(refused).is_err(), "{flag} lets {refused:?} in");
        cluster.stop_all()?;
    }
    Ok(())
}

#[test]
fn metrics_have_an_address_of_their_own_and_the_gateway_can_be_off() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    // A third member of which nothing is started lends its address.
    let addresses = plan(&dir.path().join("addresses"), 1, &[])?;
    let metrics = addresses.members[0].client_url.clone();
    let flag = format!("--listen-metrics-urls={metrics}");
    let mut cluster = plan(dir.path(), 1, &[&flag, "--enable-grpc-gateway=false"])?;
    cluster.start_all()?;
    serves(&cluster, 0, &[])?;
    let url = cluster.members[0].client_url.clone();
    ensure!(curl(&[&format!("{metrics}/health")])?.contains("true"));
    ensure!(curl(&[&format!("{metrics}/metrics")])?.contains("etcd_server_has_leader 1"));
    for base in [&metrics, &url] {
        let code = [
            "--output",
            "/dev/null",
            "--write-out",
            "%{http_code}",
            "--data",
            "{}",
        ];
        let code = curl(&[&code[..], &[&format!("{base}/v3/kv/range")]].concat())?;
        ensure!(code == "404", "{base} answers the gateway with {code}");
    }
    let put = etcdctl(&metrics, &["--command-timeout=2s", "put", "a", "1"]);
    ensure!(put.is_err(), "keys are served at the address for metrics");
    cluster.stop_all()
}

#[test]
fn max_request_bytes_limits_requests() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = plan(dir.path(), 1, &["--max-request-bytes=2000"])?;
    cluster.start_all()?;
    serves(&cluster, 0, &[])?;
    let url = cluster.members[0].client_url.clone();
    etcdctl(&url, &["put", "a", &"v".repeat(1_900)])?;
    let refused = etcdctl(&url, &["put", "a", &"v".repeat(2_001)])
        .err()
        .context("it was taken")?;
    ensure!(
        format!("{refused:#}").contains("etcdserver: request is too large"),
        "{refused:#}"
    );
    cluster.stop_all()
}

/// The next frame of an HTTP/2 connection: its kind, its flags and its payload.
fn frame(stream: &mut TcpStream) -> anyhow::Result<(u8, u8, Vec<u8>)> {
    let mut head = [0; 9];
    stream.read_exact(&mut head)?;
    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
    let mut payload = vec![0; usize::try_from(length)?];
    stream.read_exact(&mut payload)?;
    Ok((head[3], head[4], payload))
}

#[test]
fn keepalive_drops_silent_clients_and_streams_are_limited() -> anyhow::Result<()> {
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
    let dir = tempfile::tempdir()?;
    let flags = [
        "--grpc-keepalive-interval=1s",
        "--grpc-keepalive-timeout=1s",
        "--max-concurrent-streams=7",
    ];
    let mut cluster = plan(dir.path(), 1, &flags)?;
    cluster.start_all()?;
    serves(&cluster, 0, &[])?;
    let address = cluster.members[0]
        .client_url
        .trim_start_matches("http://")
        .to_owned();
    let mut silent = TcpStream::connect(address)?;
    silent.set_read_timeout(Some(SERVE))?;
    silent.write_all(HTTP2)?;
    let began = Instant::now();
    let mut streams = None;
    loop {
        let (kind, flags, payload) = frame(&mut silent).context("no question came")?;
        if kind == SETTINGS && flags == 0 {
            let wanted = payload
                .chunks(6)
                .find(|setting| setting[..2] == MAX_CONCURRENT_STREAMS);
            streams = wanted.map(|setting| setting[5]);
        }
        if kind == PING && flags == 0 {
            break;
        }
    }
    ensure!(streams == Some(7), "{streams:?} streams are allowed");
    ensure!(
        began.elapsed() >= Duration::from_millis(900),
        "asked after {:?}",
        began.elapsed()
    );
    // No answer: the connection ends.
    let mut rest = Vec::new();
    match silent.read_to_end(&mut rest) {
        Ok(_) => {}
        Err(error) => ensure!(error.kind() == std::io::ErrorKind::ConnectionReset, "{error}"),
    }
    ensure!(began.elapsed() < SERVE, "it was not dropped");
    cluster.stop_all()
}

#[test]
fn progress_comes_at_the_interval_of_the_flag() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = plan(
        dir.path(),
        1,
        &["--experimental-watch-progress-notify-interval=1s"],
    )?;
    cluster.start_all()?;
    serves(&cluster, 0, &[])?;
    let mut watch = Command::new(programs::reference()?.join("etcdctl"))
        .arg(format!("--endpoints={}", cluster.members[0].client_url))
        .args(["watch", "--progress-notify", "nothing"])
        .stdout(Stdio::piped())
        .spawn()?;
    let lines = BufReader::new(watch.stdout.take().context("its output")?).lines();
    let (sender, heard) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            let _ = sender.send(line);
        }
    });
    let line = heard.recv_timeout(SERVE);
    watch.kill()?;
    watch.wait()?;
    let line = line.context("no progress was told")?;
    ensure!(line.contains("progress notify: 2"), "{line}");
    cluster.stop_all()
}

#[test]
fn logging_flags_select_output_and_format() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("store.json");
    let outputs = format!("--log-outputs={},stderr", file.display());
    let mut cluster = plan(
        dir.path(),
        1,
        &[&outputs, "--log-format=json", "--log-level=debug"],
    )?;
    cluster.start_all()?;
    serves(&cluster, 0, &[])?;
    cluster.stop_all()?;
    let text = std::fs::read_to_string(&file)?;
    let lines: Result<Vec<serde_json::Value>, _> = text.lines().map(serde_json::from_str).collect();
    let lines = lines.with_context(|| text.clone())?;
    ensure!(lines.iter().any(|line| line["level"] == "INFO"), "{text}");
    ensure!(
        cluster.members[0].log_text().contains("\"level\":\"INFO\""),
        "both places have it"
    );
    // Nothing but errors.
    let mut quiet = plan(&dir.path().join("quiet"), 1, &["--log-level=error"])?;
    quiet.start_all()?;
    serves(&quiet, 0, &[])?;
    quiet.stop_all()?;
    ensure!(
        quiet.members[0].log_text().is_empty(),
        "{}",
        quiet.members[0].log_text()
    );
    Ok(())
}

#[test]
fn force_new_cluster_keeps_the_local_data() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = plan(dir.path(), 3, &[])?;
    cluster.start_all()?;
    serves(&cluster, 0, &[])?;
    let url = cluster.members[0].client_url.clone();
    for number in 0..30 {
        etcdctl(&url, &["put", &format!("k{number}"), "v"])?;
    }
    // The third has all of it.
    let third = cluster.members[2].client_url.clone();
    let keys = |url: &str| {
        let got = etcdctl(url, &["get", "k", "--prefix", "--count-only", "-w", "fields"])?;
        let count = got.lines().find_map(|line| line.strip_prefix("\"Count\" : "));
        Ok::<_, anyhow::Error>(count.context("no count")?.to_owned())
    };
    eventually(SERVE, || {
        let count = keys(&third)?;
        ensure!(count == "30", "{count}");
        Ok(())
    })?;
    for place in 0..3 {
        cluster.kill(place)?;
    }
    // Without the flag it serves, and waits for the others: how much of its log was committed, it does not know.
    cluster.start(2)?;
    eventually(SERVE, || {
        etcdctl(&third, &["get", "serves", "--consistency=s"]).map(drop)
    })?;
    let timeout = format!("--command-timeout={}s", NEVER.as_secs());
    let put = etcdctl(&third, &[&timeout, "put", "k", "v"]);
    ensure!(put.is_err(), "one of three takes writes");
    cluster.kill(2)?;
    cluster.start_with(2, &["--force-new-cluster"])?;
    serves(&cluster, 2, &[])?;
    let list = etcdctl(&third, &["member", "list"])?;
    ensure!(list.lines().count() == 1 && list.contains(", m2, "), "{list}");
    // Again and without the flag, from what it has written.
    cluster.kill(2)?;
    cluster.start(2)?;
    serves(&cluster, 2, &[])?;
    ensure!(keys(&third)? == "30", "keys are lost");
    cluster.stop(2)?;
    let mut verify = Command::new(programs::kube_store()?);
    programs::run(verify.arg("verify").arg(&cluster.members[2].data))?;
    cluster.start(2)?;
    serves(&cluster, 2, &[])?;
    // One of the old members is turned away, and comes back as a new one.
    cluster.start(1)?;
    let ended = cluster.members[1].wait(SERVE)?;
    let text = cluster.members[1].log_text();
    ensure!(
        ended.is_some() && text.contains("removed from the cluster"),
        "{text}"
    );
    std::fs::remove_dir_all(&cluster.members[1].data)?;
    let peers = format!("--peer-urls={}", cluster.members[1].peer_url);
    etcdctl(&third, &["member", "add", "m1", &peers])?;
    let (one, two) = (&cluster.members[1], &cluster.members[2]);
    let members = format!("--initial-cluster=m1={},m2={}", one.peer_url, two.peer_url);
    let second = one.client_url.clone();
    cluster.start_with(1, &["--initial-cluster-state=existing", &members])?;
    eventually(SERVE, || {
        let count = keys(&second)?;
        ensure!(count == "30", "{count}");
        Ok(())
    })
    .with_context(|| cluster.tails())?;
    cluster.stop_all()
}
