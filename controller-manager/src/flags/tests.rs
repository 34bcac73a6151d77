//! Flag parsing and validation.

use super::*;

fn parse(args: &[&str]) -> anyhow::Result<Config> {
    let all = ["kube-controller-manager"]
        .into_iter()
        .chain(args.iter().copied());
    Config::try_from(Flags::try_parse_from(all)?)
}

#[test]
fn accepts_kubeadms_flags() {
    let config = parse(&[
        "--allocate-node-cidrs=true",
        "--authentication-kubeconfig=/c",
        "--authorization-kubeconfig=/c",
        "--bind-address=127.0.0.1",
        "--cluster-cidr=10.244.0.0/16",
        "--cluster-name=kubernetes",
        "--controllers=*,bootstrapsigner,tokencleaner",
        "--kubeconfig=/c",
        "--leader-elect=true",
        "--service-cluster-ip-range=10.96.0.0/12",
        "--use-service-account-credentials=true",
    ])
    .unwrap();
    assert_eq!(config.node_ranges, [("10.244.0.0/16".parse().unwrap(), 24)]);
    assert!(config.use_service_account_credentials && config.leader_election.is_some());
}

#[test]
fn bad_flags_are_refused() {
    let table: [(&[&str], &str); 5] = [
        (&["--allocate-node-cidrs"], "--cluster-cidr"),
        (&["--leader-elect-lease-duration=5s"], "must be longer"),
        (&["--controllers=nosuch"], "nosuch"),
        (&["--tls-cert-file=/x"], "--tls-private-key-file"),
        (&["--node-monitor-period=5"], "invalid duration"),
    ];
    for (args, expected) in table {
        let error = format!("{:#}", parse(args).unwrap_err());
        assert!(error.contains(expected), "{args:?}: {error}");
    }
}

#[test]
fn controllers_may_be_empty() {
    assert!(parse(&["--controllers="]).unwrap().controllers.is_empty());
}

#[test]
fn warns_about_values_that_upstream_refuses() {
    let warnings = |flag: &str| {
        let all = std::iter::once("kube-controller-manager").chain(flag.split(' '));
        let given = keelson_base::zpages::flag_values::<Flags>(all.clone().map(Into::into));
        Flags::try_parse_from(all).unwrap().warnings(&given)
    };
    assert!(warnings("--concurrent-job-syncs=1").is_empty());
    assert!(warnings("--concurrent-service-endpoint-syncs=50 --cluster-signing-cert-file=a").is_empty());
    for flag in [
        "--concurrent-job-syncs=0",
        "--mirroring-concurrent-service-endpoint-syncs=0",
        "--service-cluster-ip-range=10.1.0.0/24,10.2.0.0/24,fd00::/112",
        "--cidr-allocator-type=Other",
        "--concurrent-service-endpoint-syncs=51",
        "--mirroring-concurrent-service-endpoint-syncs=51",
        "--cluster-signing-cert-file=a --cluster-signing-legacy-unknown-cert-file=b",
    ] {
        let (name, _) = flag.split_once('=').unwrap();
        assert!(
            matches!(&warnings(flag)[..], [only] if only.starts_with(name)),
            "{flag}"
        );
    }
}
