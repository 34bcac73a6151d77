//! Tests of command lines, environment variables and config files.

use super::*;

/// A command line and an environment, both of words.
fn read(line: &str, environment: &str) -> Result<(CommandLine, PassedOver), FlagError> {
    let arguments = std::iter::once("kube-store").chain(line.split_whitespace());
    let variables = environment.split_whitespace();
    let variables = variables.map(|variable| variable.split_once('=').unwrap());
    let (all, passed_over) = merge_sources(
        arguments.map(str::to_owned),
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())),
    )?;
    Ok((CommandLine::try_parse_from(all)?, passed_over))
}

/// A config file that stays until the test ends.
fn file(text: &str) -> tempfile::TempPath {
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    std::fs::write(&file, text).unwrap();
    file
}

fn read_file(text: &str) -> Result<(CommandLine, PassedOver), FlagError> {
    let file = file(text);
    read(&format!("--config-file={}", file.display()), "")
}

#[test]
fn parses_flags_like_go() {
    let line = "-name a --data-dir=/d --client-cert-auth --peer-client-cert-auth=True --pre-vote=0 --logger zap \
                --max-wals=3 --snapshot-count 5 --quota-backend-bytes -10 --wal-dir= --cert-file=";
    let (cli, passed_over) = read(line, "").unwrap();
    let flags = cli.flags;
    assert_eq!(flags.name, "a");
    assert_eq!(flags.data_dir, Some("/d".into()));
    assert!(flags.security.client_cert_auth && flags.security.peer_client_cert_auth && !flags.pre_vote);
    assert_eq!((flags.snapshot_count, flags.quota_backend_bytes), (5, -10));
    assert_eq!((flags.wal_dir, flags.security.cert_file), (None, None));
    assert_eq!(passed_over.flags, ["logger", "max-wals"]);
    for wrong in [
        "--snapshot-count=",
        "--client-cert-auth=",
        "--client-cert-auth=yes",
    ] {
        assert!(read(wrong, "").is_err(), "{wrong}");
    }
}

#[test]
fn rejects_flags_that_are_unsafe_to_ignore() {
    for line in ["--host-whitelist=a.example", "--proxy on", "-discovery=http://d"] {
        let refused = read(line, "").unwrap_err().to_string();
        assert!(refused.contains("is not supported: "), "{line}: {refused}");
    }
    for line in ["--discovery-srv=", "--proxy off --name a", "--host-whitelist=*"] {
        assert!(read(line, "").is_ok(), "{line}");
    }
    assert!(read("", "ETCD_DISCOVERY=http://d").is_err() && read_file("discovery: http://d").is_err());
    let unknown = read("--no-such-flag", "").unwrap_err().to_string();
    assert!(
        unknown.contains("unexpected argument '--no-such-flag'"),
        "{unknown}"
    );
}

/// Such as Kubespray writes it.
#[test]
fn the_environment_is_read_as_etcd_reads_it() {
    let environment = "ETCD_NAME=etcd1 ETCD_DATA_DIR=/var/lib/etcd ETCD_WAL_DIR= ETCD_CERT_FILE= ETCD_SNAPSHOT_COUNT= \
                       ETCD_CLIENT_CERT_AUTH=1 ETCD_PEER_CLIENT_CERT_AUTH=True ETCD_PROXY=off ETCD_ENABLE_V2=true \
                       ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME=1h ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s \
                       ETCD_SERVICE_HOST=10.0.0.1 ETCD_VERSION=3.5 ETCDCTL_API=3 HOME=/root";
    let (cli, passed_over) = read("--name=line", environment).unwrap();
    let flags = cli.flags;
    assert_eq!(flags.name, "line", "the command line counts");
    assert_eq!(flags.data_dir, Some("/var/lib/etcd".into()));
    assert_eq!((flags.wal_dir, flags.security.cert_file), (None, None));
    assert!(flags.security.client_cert_auth && flags.security.peer_client_cert_auth);
    assert_eq!(flags.corrupt_check_time, "1h");
    assert_eq!(flags.watch_progress_notify_interval, "5s");
    assert_eq!(passed_over.flags, ["enable-v2", "proxy"]);
    assert_eq!(passed_over.variables, ["ETCD_SERVICE_HOST", "ETCD_VERSION"]);
    let refused = read("", "ETCD_SNAPSHOT_COUNT=x").unwrap_err().to_string();
    assert!(
        refused.starts_with("ETCD_SNAPSHOT_COUNT=x: invalid value 'x'"),
        "{refused}"
    );
}

#[test]
fn config_file_replaces_flags_and_environment_but_not_the_subcommand() {
    let file = file("name: file\ndata-dir: /file\n");
    let (flag, variable) = (
        format!("--config-file={} --snapshot-count=7", file.display()),
        format!("ETCD_CONFIG_FILE={} ETCD_SNAPSHOT_COUNT=8", file.display()),
    );
    for (line, environment) in [
        (flag.as_str(), "ETCD_SNAPSHOT_COUNT=8"),
        ("--snapshot-count=7", &variable),
    ] {
        let flags = read(line, environment).unwrap().0.flags;
        assert_eq!((flags.name.as_str(), flags.snapshot_count), ("file", 10_000));
        let verify = read(&format!("{line} verify /d"), environment).unwrap().0;
        assert!(matches!(verify.command, Some(Action::Verify { dir }) if dir.ends_with("d")));
        assert!(
            read(&format!("{line} --version"), environment)
                .unwrap()
                .0
                .flags
                .version
        );
        let restore = format!("{line} restore saved.db --data-dir=/new");
        let flags = read(&restore, environment).unwrap().0.flags;
        assert_eq!(
            (flags.name.as_str(), flags.data_dir),
            ("file", Some("/new".into()))
        );
    }
}

#[test]
fn revision_bump_is_limited_to_half_the_range() {
    let takes = |bump: i64| {
        let line = format!("restore f --mark-compacted --bump-revision {bump}");
        read(&line, "").is_ok()
    };
    assert!(takes(REVISION_BUMP_MAX) && !takes(REVISION_BUMP_MAX + 1));
}

#[test]
fn keys_of_a_config_file_are_flags() {
    let text = "name: b\nquota-backend-bytes: 100\nclient-transport-security:\n  cert-file: /c\n  \
        client-cert-auth: true\n  crl-file: /crl\npeer-transport-security:\n  trusted-ca-file: /ca\n  \
        allowed-cn: [a, b]\n  auto-tls: true\nlog-outputs: [stdout, /log]\nlogger: zap\n";
    let (cli, passed_over) = read_file(text).unwrap();
    assert_eq!(
        (cli.flags.name.as_str(), cli.flags.quota_backend_bytes),
        ("b", 100)
    );
    let security = cli.flags.security;
    assert_eq!(security.cert_file, Some("/c".into()));
    assert_eq!(security.client_crl_file, Some("/crl".into()));
    assert_eq!(security.peer_trusted_ca_file, Some("/ca".into()));
    assert_eq!(security.peer_cert_allowed_cn, "a,b");
    assert_eq!(cli.flags.log_outputs, "stdout,/log");
    assert!(security.client_cert_auth && security.peer_auto_tls && !security.auto_tls);
    assert_eq!(passed_over.flags, ["logger"]);
}

#[test]
fn config_files_of_every_version_are_taken() {
    let text = "data-dir:\nwal-dir: ''\nSnapshot-Count: 5\ndebug: false\nlog-package-levels:\nno-such-key: 1\n\
                pre-vote: no\nexperimental-watch-progress-notify-interval: 5000000000\nelection-timeout: null\n\
                socket-options: {reuse-port: true}\nclient-transport-security:\n  ca-file: /old\n\
                peer-transport-security:\n";
    let (cli, passed_over) = read_file(text).unwrap();
    assert_eq!((cli.flags.data_dir, cli.flags.wal_dir), (None, None));
    assert_eq!((cli.flags.snapshot_count, cli.flags.pre_vote), (5, false));
    assert_eq!(cli.flags.watch_progress_notify_interval, "5000000000ns");
    assert_eq!(passed_over.flags, ["socket-options"]);
    assert_eq!(passed_over.keys, ["debug", "no-such-key", "ca-file"]);
    assert!(read_file("").is_ok());
    for wrong in ["snapshot-count: many", "name: {a: b}", "- a", "1: 2"] {
        let refused = read_file(wrong).unwrap_err().to_string();
        assert!(refused.starts_with("the config file "), "{wrong}: {refused}");
    }
}
