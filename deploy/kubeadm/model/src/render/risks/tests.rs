//! Tests that the table is complete, and of the verdicts on plausible changes.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::table::{self, Class, Row, TABLE};
use super::*;
use crate::io::{files, yaml};
use crate::model::addons::{self, optional};
use crate::model::configuration::{self, Volume, parse_flags};
use crate::model::layout::Layout;
use crate::model::patches::Patch;
use crate::render::units;

const PAGE: &str = "docs/reference/setting-classes.md";
const PAGE_HEAD: &str = "\
<!-- Generated from deploy/kubeadm/model/src/render/risks/classes.toml by the tests of kubeadm-model, with UPDATE=1. -->
# Classes of settings

Before anything restarts, kubeadm judges each changed setting
[by its class](../tasks/configure.md#what-kubeadm-checks-first).
A setting that is not listed here cannot break a running cluster.
A flag of the kubelet or of kube-proxy is listed under its field.
The values in parentheses pass without the warning, as does leaving that setting out.
";

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

fn read(path: &str) -> String {
    files::read(&in_repository(path)).unwrap()
}

/// The names in the first column of a page's tables, and their aliases.
fn listed(page: &str) -> Vec<String> {
    let cells = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let cells = cells.map(|cell| cell.trim_start_matches("-v, ").trim_start_matches("-V, "));
    let names = cells.chain(page.split("[alias: ").skip(1));
    names
        .filter_map(|cell| cell.split([' ', '`', '[', ']']).next())
        .map(str::to_owned)
        .collect()
}

/// The flags in a program's reference, which is generated from its help, without those of its subcommands.
fn flags_of(program: &str) -> Vec<String> {
    let page = read(&format!("docs/reference/{program}.md"));
    let mut flags = listed(page.split("\n## ").next().unwrap());
    flags.retain(|name| name.starts_with("--"));
    flags
}

fn without_class(program: &str, names: &[String]) -> Vec<String> {
    assert!(!names.is_empty(), "{program}");
    let lacks = |name: &&String| table::find(program, table::listed_name(program, name)).is_none();
    names
        .iter()
        .filter(lacks)
        .map(|name| format!("{program} {name}"))
        .collect()
}

#[test]
fn every_flag_has_a_class() {
    let mut programs = Vec::from(units::CONTROL_PLANE);
    programs.push("kubelet");
    programs.extend(addons::ALL.map(|addon| addon.unit));
    programs.extend(optional::ALL.map(|addon| addon.unit));
    let missing = programs
        .into_iter()
        .flat_map(|program| without_class(program, &flags_of(program)));
    assert_eq!(Vec::from_iter(missing), Vec::<String>::new());
}

fn leaves(path: &str, value: &Value) -> Vec<String> {
    match value.as_object().filter(|fields| !fields.is_empty()) {
        Some(fields) => fields
            .iter()
            .flat_map(|(key, field)| leaves(format!("{path}.{key}").trim_start_matches('.'), field))
            .collect(),
        None => vec![path.to_owned()],
    }
}

#[test]
fn every_field_of_kubeadm_has_a_class() {
    let file = configuration::Configuration::default();
    let keelson = configuration::KeelsonConfiguration::default();
    let documents = [
        json!(file.init),
        json!(file.join),
        json!(file.cluster),
        json!(keelson),
    ];
    let mut fields = Vec::from_iter(documents.iter().flat_map(|document| leaves("", document)));
    // Later fields are not written while they are unset, but the error about an unknown one names them.
    let error = serde_json::from_value::<configuration::KeelsonConfiguration>(json!({"?": 0})).unwrap_err();
    let error = error.to_string();
    let named = Vec::from_iter(error.split('`').skip(3).step_by(2));
    assert!(named.contains(&"addons"), "{error}");
    let unwritten = named.into_iter().filter(|name| documents[3].get(*name).is_none());
    fields.extend(unwritten.map(str::to_owned));
    assert_eq!(without_class(KUBEADM, &fields), Vec::<String>::new());
}

#[test]
fn every_field_of_the_kubelet_has_a_class() {
    let page = read("docs/reference/node.md");
    let mut fields = listed(page.split_once("## KubeletConfiguration fields").unwrap().1);
    let upstream = read("kubelet/src/settings/file/upstream_fields.txt");
    let is_setting = |line: &&str| !line.starts_with('#') && !matches!(*line, "" | "apiVersion" | "kind");
    fields.extend(upstream.lines().filter(is_setting).map(str::to_owned));
    assert_eq!(without_class("kubelet", &fields), Vec::<String>::new());
}

/// Programs do not depend on each other, so the implemented fields are read from the declaration of each file.
#[test]
fn every_field_of_the_proxy_and_the_scheduler_has_a_class() {
    for (program, source) in [
        ("kube-proxy", "kube-proxy/src/config.rs"),
        ("kube-scheduler", "scheduler/src/config/mod.rs"),
    ] {
        let mut unimplemented = listed(&read(&format!("docs/reference/{program}.md")));
        // The arguments of plugins lie within `profiles`.
        unimplemented.retain(|name| !name.starts_with('-') && !name.starts_with("args."));
        assert_eq!(without_class(program, &unimplemented), Vec::<String>::new());
        let rows = TABLE
            .rows
            .iter()
            .filter(|row| row.of.split_whitespace().any(|name| name == program));
        let sections = rows
            .flat_map(Row::entries)
            .filter_map(|entry| entry.name.split('.').next());
        let mut known = Vec::from_iter(sections.map(str::to_lowercase));
        known.extend(["apiversion", "kind", "warnings"].map(str::to_owned));
        let source = read(source);
        let body = source
            .split_once("struct File {")
            .unwrap()
            .1
            .split_once("\n}")
            .unwrap()
            .0;
        for (head, _) in body.lines().filter_map(|line| line.split_once(": ")) {
            let field = head.rsplit(' ').next().unwrap().replace('_', "");
            assert!(
                head.trim().starts_with("//") || known.contains(&field),
                "{program} {field}"
            );
        }
    }
}

#[test]
fn each_row_says_what_its_class_needs_and_no_setting_has_two() {
    let mut seen = std::collections::BTreeSet::new();
    for row in &TABLE.rows {
        let (has_reason, has_risk) = (row.why.is_some(), row.risk.is_some());
        let is_complete = match row.class {
            Class::Harmless => !has_reason && !has_risk,
            Class::Compared => has_reason,
            Class::Tried => !has_reason,
            Class::Fixed => has_reason && !has_risk,
            Class::Unforeseen => !has_reason && has_risk,
        };
        for entry in row.entries() {
            assert!(is_complete, "{} {}", row.of, entry.name);
            for program in row.of.split_whitespace() {
                assert!(seen.insert((program, entry.name)), "{program} {}", entry.name);
            }
        }
    }
}

fn page_row(row: &'static Row) -> String {
    let settings = row
        .entries()
        .map(|entry| match entry.safe.filter(|_| row.risk.is_some()) {
            Some("") => format!("`{}` (unset)", entry.name),
            Some(safe) => format!("`{}` ({})", entry.name, safe.replace('|', ", ")),
            None => format!("`{}`", entry.name),
        });
    let reason = if row.class == Class::Fixed {
        "Refused, because"
    } else {
        "Compared with"
    };
    let notes = [
        (reason, &row.why),
        ("Warning:", &row.risk),
        ("To go back,", &row.back),
    ];
    let notes = notes
        .into_iter()
        .filter_map(|(head, text)| Some(format!("{head} {}.", text.as_ref()?)));
    format!(
        "| {} | {} | {} |\n",
        Vec::from_iter(row.of.split_whitespace()).join(", "),
        Vec::from_iter(settings).join(", "),
        Vec::from_iter(notes).join(" ")
    )
}

#[test]
fn the_reference_shows_the_table() {
    let mut page = PAGE_HEAD.to_owned();
    for (class, title) in [
        (Class::Fixed, "Fixed for the cluster's life"),
        (Class::Tried, "Tried on the stored data and the credentials"),
        (Class::Compared, "Compared"),
        (Class::Unforeseen, "Harm that cannot be seen beforehand"),
    ] {
        page += &format!("\n## {title}\n\n| Of | Settings | Notes |\n|---|---|---|\n");
        page.extend(TABLE.rows.iter().filter(|row| row.class == class).map(page_row));
    }
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(in_repository(PAGE), &page).unwrap();
    }
    assert!(
        read(PAGE) == page,
        "{PAGE} is out of date: run this test with UPDATE=1"
    );
}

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
        "api --audit-policy-file=/etc/audit.yaml --audit-log-path=/var/log/audit/a.log --profiling=false",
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
            (
                "api --etcd-servers-overrides=/events#https://a:2379",
                "from (unset) to /events",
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
fn warns_about_what_could_break() {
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
            (
                "api --max-requests-inflight=5",
                "To go back, restore the former value",
            ),
            (
                "api --etcd-servers=https://192.0.2.9:2379",
                "but this node's store listens on",
            ),
            (
                "Kubelet clusterDNS: [10.43.0.10]",
                "but the Service kube-dns has 10.96.0.10",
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
    let former = "--service-account-issuer=https://kubernetes.default.svc.cluster.local";
    let both = after(&format!(
        "api --service-account-issuer=https://a.example {former}"
    ));
    assert_eq!(judged(&node(), &both), Verdict::default());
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
