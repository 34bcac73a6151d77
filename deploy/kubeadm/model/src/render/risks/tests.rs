//! Tests of the verdicts on plausible changes.

use serde_json::Value;

use super::*;
use crate::io::yaml;
use crate::model::configuration::{self, Volume, parse_flags};
use crate::model::layout::Layout;
use crate::model::patches::Patch;

fn node() -> Settings {
    let mut settings = crate::testing::sample();
    settings.layout = Layout::default();
    settings
}

/// The node after a change, which is `PROGRAM --flag...`, or the first word of a document's kind and its fields.
fn after(change: &str) -> Settings {
    let mut settings = node();
    let (target, rest) = change.split_once(' ').unwrap();
    let (cluster, flags) = (&mut settings.cluster, parse_flags(rest.split(' ')));
    match target {
        "api" => cluster.config.api_server.extra_args = flags,
        "controllers" => cluster.config.controller_manager.extra_args = flags,
        "store" => cluster.config.etcd.local.extra_args = flags,
        "proxy" => cluster.keelson.proxy.extra_args = flags,
        "network" => cluster.keelson.network.extra_args = flags,
        "kubelet" => settings.node.kubelet_extra_args = flags,
        _ => {
            let fields: Value = yaml::parse(rest).unwrap();
            let document = configuration::document(&format!("{target}Configuration"), &fields);
            *cluster = cluster
                .with(&configuration::from_documents(vec![document]).unwrap())
                .unwrap();
        }
    }
    settings
}

fn judged(old: &Settings, new: &Settings) -> Verdict {
    let host = HostFacts {
        addresses: vec![old.node.address, [198, 51, 100, 7].into()],
        pods: 55,
    };
    of_change(old, new, &host)
}

#[track_caller]
fn expect_each(part: fn(Verdict) -> Vec<String>, cases: &[(&str, &str)]) {
    for (change, expected) in cases {
        let new = after(change);
        let found = part(judged(&node(), &new)).join("\n");
        assert!(found.contains(expected), "{change}: {found}");
        assert_eq!(
            judged(&new, &new),
            Verdict::default(),
            "{change}, once the cluster has it"
        );
    }
}

#[test]
fn harmless_changes_pass_without_a_word() {
    for change in [
        "api --event-ttl=4h --max-mutating-requests-inflight=400 --v=2",
        "api --etcd-prefix=/registry/ --request-timeout=60s",
        "api --enable-admission-plugins=DenyServiceExternalIPs,NodeRestriction",
        "api --audit-policy-file=/etc/audit.yaml --audit-log-path=/var/log/audit/a.log --audit-log-maxage=30",
        "api --service-node-port-range=20000-32767",
        "api --api-audiences=https://kubernetes.default.svc.cluster.local,istio-ca",
        "controllers --terminated-pod-gc-threshold=100 --node-monitor-grace-period=20s --bind-address=0.0.0.0",
        "store --quota-backend-bytes=4294967296 --heartbeat-interval=200 --election-timeout=2000",
        "kubelet --system-reserved=cpu=50m,memory=100Mi --node-labels=a=b",
        "Cluster apiServer: {certSANs: [api.example]}",
        "Cluster scheduler: {extraEnvs: [{name: OWN, value: a}]}",
        "Keelson backup: {keep: 5, interval: 1h}",
        "Kubelet {maxPods: 60, containerLogMaxSize: 20Mi, cpuManagerPolicy: static, syncFrequency: 0s}",
        "Kubelet evictionHard: {nodefs.available: 5%, memory.available: 200Mi}",
        "KubeProxy {nodePortAddresses: [192.0.2.0/24], conntrack: {maxPerCore: 0}}",
    ] {
        assert_eq!(judged(&node(), &after(change)), Verdict::default(), "{change}");
    }
}

#[test]
fn refuses_to_change_what_is_fixed() {
    let external = "Cluster etcd: {external: {endpoints: ['http://192.0.2.9:2379']}}";
    expect_each(
        |verdict| verdict.fixed,
        &[
            (
                "api --etcd-prefix=/other",
                "--etcd-prefix cannot change from /registry to /other",
            ),
            ("store --data-dir=/data", "kube-store --data-dir cannot change"),
            (
                "Cluster etcd: {local: {dataDir: /data}}",
                "kube-store --data-dir cannot change",
            ),
            (external, "etcd cannot change from local to external"),
            (
                "Cluster networking: {dnsDomain: a.example}",
                "from cluster.local to a.example",
            ),
            (
                "Cluster networking: {podSubnet: 10.9.0.0/16}",
                "from 10.244.0.0/16 to 10.9.0.0/16",
            ),
            (
                "kubelet --root-dir=/srv/kubelet",
                "kubelet --root-dir cannot change",
            ),
        ],
    );
}

#[test]
fn a_conflict_names_both_sides() {
    let domain = "clusterDomain is a.example, but networking.dnsDomain is cluster.local";
    let addresses = "nodePortAddresses is 10.1.0.0/24, but this node's address is 192.0.2.7";
    expect_each(
        |verdict| verdict.conflicts,
        &[
            ("Kubelet clusterDomain: a.example", domain),
            ("kubelet --cluster-domain=a.example", domain),
            ("KubeProxy nodePortAddresses: [10.1.0.0/24]", addresses),
            ("proxy --nodeport-addresses=10.1.0.0/24", addresses),
            (
                "controllers --node-monitor-grace-period=10s",
                "is 10s, but with nodeLeaseDurationSeconds 40",
            ),
            (
                "Kubelet nodeLeaseDurationSeconds: 400",
                "is 50s, but with nodeLeaseDurationSeconds 400",
            ),
            (
                "controllers --controllers=tokencleaner",
                "is tokencleaner, but was *,",
            ),
            (
                "controllers --cluster-cidr=10.0.0.0/8",
                "but networking.podSubnet has 10.244.0.0/16",
            ),
            (
                "network --cluster-cidr=fd00::/56",
                "but networking.podSubnet has 10.244.0.0/16",
            ),
            (
                "api --service-cluster-ip-range=10.43.0.0/16",
                "serviceSubnet has 10.96.0.0/12",
            ),
            (
                "api --secure-port=443",
                "is 443, but the other components connect to this node's bindPort, 6443",
            ),
            (
                "api --bind-address=127.0.0.1",
                "but this node is reached at 192.0.2.7",
            ),
            ("proxy --hostname-override=two", "is two, but this node is one"),
            ("store --force-new-cluster=true", "would remove its other members"),
        ],
    );
    let added = after("controllers --controllers=*,tokencleaner");
    assert_eq!(judged(&node(), &added).conflicts, Vec::<String>::new());
}

#[test]
fn warns_about_the_api_server() {
    expect_each(
        |verdict| verdict.warnings,
        &[
            (
                "api --enable-admission-plugins=NodeRestriction,AlwaysPullImages",
                "image that was imported",
            ),
            (
                "api --enable-admission-plugins=X",
                "plugin:NodeRestriction: without this plugin",
            ),
            (
                "api --disable-admission-plugins=NodeRestriction",
                "plugin:NodeRestriction: without this plugin",
            ),
            (
                "api --service-account-issuer=https://a.example",
                "give the flag twice",
            ),
            (
                "api --api-audiences=api,istio-ca",
                "is api,istio-ca, but running pods",
            ),
            (
                "api --service-node-port-range=6000-32767",
                "but the nodes themselves use 6443,",
            ),
            (
                "api --service-node-port-range=31000+100",
                "is 31000-31100, but Services have node ports",
            ),
            ("api --audit-log-path=/var/log/a.log", "would fill the disk"),
            (
                "api --max-requests-inflight=5",
                "To go back, restore the former value",
            ),
            (
                "api --etcd-servers=https://192.0.2.9:2379",
                "but this node's store listens on",
            ),
        ],
    );
    let former = "--service-account-issuer=https://kubernetes.default.svc.cluster.local";
    let both = after(&format!(
        "api --service-account-issuer=https://a.example {former}"
    ));
    assert_eq!(judged(&node(), &both), Verdict::default());
}

#[test]
fn warns_about_other_components_and_variables() {
    expect_each(
        |verdict| verdict.warnings,
        &[
            (
                "Kubelet clusterDNS: [10.43.0.10]",
                "but the Service kube-dns has 10.96.0.10",
            ),
            (
                "Kubelet evictionHard: {memory.available: 200Mi}",
                "lacks nodefs.available",
            ),
            ("Kubelet enforceNodeAllocatable: []", "enforceNodeAllocatable:"),
            (
                "controllers --bind-address=192.0.2.7",
                "every node gets this value",
            ),
            (
                "store --listen-client-http-urls=http://0.0.0.0:2390",
                "without a certificate",
            ),
            ("Kubelet maxPods: 50", "is 50, but this node has 55 pods"),
            (
                "Kubelet evictionSoft: {nodefs.available: 85%}",
                "the amount that must stay free",
            ),
            (
                "kubelet --eviction-hard=memory.available<8Gi",
                "evictionHard.memory.available:",
            ),
            ("Kubelet kubeReserved: {cpu: '2'}", "less is left for pods"),
            (
                "KubeProxy nodePortAddresses: [198.51.100.0/24]",
                "would not answer there",
            ),
            (
                "Cluster apiServer: {extraEnvs: [{name: https_proxy, value: a}]}",
                "$HTTPS_PROXY:",
            ),
            (
                "Cluster etcd: {local: {extraEnvs: [{name: ETCD_MAX_TXN_OPS, value: '1'}]}}",
                "--max-txn-ops:",
            ),
        ],
    );
}

#[test]
fn warns_about_a_return_to_the_default_that_takes_something_away() {
    for (former, expected) in [
        ("Keelson network: {disabled: true}", "exactly one provider"),
        (
            "api --disable-admission-plugins=PodSecurity",
            "a plugin that returns",
        ),
        ("Cluster apiServer: {certSANs: [api.example]}", "had api.example"),
        ("KubeProxy nodePortAddresses: [0.0.0.0/0]", "covered 198.51.100.7"),
    ] {
        let found = judged(&after(former), &node()).warnings.concat();
        assert!(found.contains(expected), "{former}: {found}");
    }
    assert_eq!(
        judged(&after("api --max-requests-inflight=5"), &node()),
        Verdict::default()
    );
}

#[test]
fn a_known_mismatch_does_not_block_another_change() {
    let old = after("Kubelet clusterDomain: a.example");
    let new = after("Kubelet {clusterDomain: a.example, maxPods: 60}");
    assert_eq!(judged(&old, &new), Verdict::default());
    assert_eq!(judged(&old, &node()), Verdict::default());
    assert_eq!(of_new_node(&old, &HostFacts::default()).len(), 1);
}

#[test]
fn a_patch_gets_the_verdict_of_its_flag() {
    let mut new = node();
    new.node.patches = vec![Patch::adding_arguments(
        "kube-apiserver",
        &["--etcd-prefix=/other".to_owned()],
    )];
    assert_eq!(
        judged(&node(), &new),
        judged(&node(), &after("api --etcd-prefix=/other"))
    );
}

#[test]
fn the_schedulers_file_counts_by_its_fields() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut new = node();
    new.cluster.config.scheduler.extra_args = parse_flags([format!("--config={}", file.path().display())]);
    let warnings = |fields: &str| {
        std::fs::write(file.path(), fields).unwrap();
        judged(&node(), &new).warnings.concat()
    };
    assert_eq!(
        warnings("clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}"),
        ""
    );
    assert!(warnings("profiles: [{schedulerName: mine}]").starts_with("kube-scheduler profiles:"));
}

#[test]
fn other_keys_need_a_trial() {
    let mut own = after("api --encryption-provider-config=/keys/all.yaml");
    assert!(needs_trial(&node(), &own));
    assert!(!needs_trial(&node(), &after("api --event-ttl=4h")));
    assert!(needs_trial(&own, &node()));
    let mut mounted = own.clone();
    mounted.cluster.config.api_server.extra_volumes = vec![Volume {
        host_path: "/srv/other".to_owned(),
        mount_path: "/keys".to_owned(),
        ..Volume::default()
    }];
    assert!(needs_trial(&own, &mounted));
    own.node.control_plane = false;
    assert!(!needs_trial(&node(), &own));
}
