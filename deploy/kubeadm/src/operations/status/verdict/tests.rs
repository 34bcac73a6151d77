//! The verdict on a cluster of three control nodes and a worker, with one fault at a time.

use serde_json::{Value, json};

use super::super::ANNOTATION;
use super::*;
use crate::operations::status::heartbeat;

const NOW: &str = "2030-01-01T00:00:00Z";

fn report() -> Value {
    json!({
        "version": "v1", "hostname": "host", "validUntil": "2030-01-01T00:05:00Z", "settingsHash": "a",
        "components": {"kubelet": "Healthy", "keelson-agent": "Healthy", "keelson-ingress": "Healthy"},
    })
}

fn node(name: &str, report: &Value, conditions: Value) -> Node {
    let metadata = json!({"name": name, "annotations": {ANNOTATION: report.to_string()}});
    serde_json::from_value(json!({"metadata": metadata, "status": {"conditions": conditions}})).unwrap()
}

fn ready(name: &str, report: &Value) -> Node {
    node(name, report, json!([{"type": "Ready", "status": "True"}]))
}

fn cluster() -> Observations {
    let member = Member {
        healthy: true,
        cluster_id: Some("aa".into()),
        has_quorum: Some(true),
        db_size_in_use: 1,
        db_size_quota: 100,
        ..Member::default()
    };
    let control = ControlNode {
        api_error: None,
        member: Some(member),
    };
    Observations {
        own: Some(("c1".into(), serde_json::from_value(report()).unwrap())),
        nodes: ["c1", "c2", "c3", "w"].map(|name| ready(name, &report())).into(),
        control_nodes: ["c1", "c2", "c3"]
            .map(|name| (name.to_owned(), control.clone()))
            .into(),
        settings_hash: Some("a".into()),
        ..Observations::at(NOW.parse().unwrap())
    }
}

fn member<'a>(seen: &'a mut Observations, name: &str) -> &'a mut Member {
    seen.control_nodes.get_mut(name).unwrap().member.as_mut().unwrap()
}

/// Checks which rows are bad, and that the first one's explanation contains the given texts.
#[track_caller]
fn assert_bad(seen: &Observations, rows: &[&str], texts: &[&str]) {
    let verdict = Verdict::of(seen);
    let mut problems = BTreeMap::new();
    for (name, node) in &verdict.nodes {
        for (unit, health) in &node.report.components {
            assert_eq!(
                *health != Health::Healthy,
                node.report.problems.contains_key(unit),
                "{name} {unit}"
            );
        }
        problems.extend(
            node.report
                .problems
                .iter()
                .map(|(row, text)| (format!("{name} {row}"), text)),
        );
    }
    let mut expected = rows.to_vec();
    expected.sort_unstable();
    assert_eq!(Vec::from_iter(problems.keys()), expected);
    assert_eq!(verdict.is_healthy(), rows.is_empty());
    for text in texts {
        assert!(problems[rows[0]].contains(text), "{}", problems[rows[0]]);
    }
}

#[test]
fn intact_cluster_is_healthy() {
    assert_bad(&cluster(), &[], &[]);
    assert!(!Verdict::of(&Observations::default()).is_healthy());
}

#[test]
fn lost_quorum_shows_without_the_api() {
    for has_quorum in [Some(false), None] {
        let mut seen = Observations {
            api_error: Some("timeout".into()),
            nodes: Vec::new(),
            ..cluster()
        };
        for name in ["c2", "c3"] {
            *member(&mut seen, name) = Member {
                errors: vec!["no route".into()],
                ..Member::default()
            };
        }
        member(&mut seen, "c1").has_quorum = has_quorum;
        seen.control_nodes
            .values_mut()
            .for_each(|node| node.api_error = Some("etcd".into()));
        let rows = [
            "c1 kube-store",
            "c2 kube-store",
            "c3 kube-store",
            "c1 kube-apiserver",
            "c2 kube-apiserver",
            "c3 kube-apiserver",
            "c1 API",
        ];
        assert_bad(&seen, &rows, &["no quorum, 1 of 3", "kubeadm repair quorum"]);
    }
}

#[test]
fn member_that_is_only_cut_off_gets_no_advice_to_repair_the_quorum() {
    let evidence: [fn(&mut Observations); 3] = [
        |seen| seen.control_nodes.get_mut("c2").unwrap().api_error = None,
        |seen| member(seen, "c2").has_quorum = Some(true),
        |seen| seen.runs_elsewhere = true,
    ];
    for add in evidence {
        let mut seen = Observations {
            api_error: Some("timeout".into()),
            ..cluster()
        };
        for node in seen.control_nodes.values_mut() {
            node.api_error = Some("etcd".into());
            node.member.as_mut().unwrap().has_quorum = Some(false);
        }
        let problem = |seen: &Observations| Verdict::of(seen).nodes["c1"].report.problems[STORE].clone();
        assert!(problem(&seen).contains("repair quorum"));
        add(&mut seen);
        let problem = problem(&seen);
        assert!(
            problem.contains("cut off") && !problem.contains("repair"),
            "{problem}"
        );
    }
}

#[test]
fn member_of_another_cluster_is_unhealthy() {
    let mut seen = cluster();
    member(&mut seen, "c2").cluster_id = Some("bb".into());
    assert_bad(
        &seen,
        &["c2 kube-store"],
        &["cluster bb", "kubeadm repair member"],
    );
    seen.control_nodes.remove("c3");
    assert_bad(
        &seen,
        &["c1 kube-store", "c2 kube-store"],
        &["the node that lost its data"],
    );
}

#[test]
fn quota_alarm_and_full_disk_name_their_cure() {
    let mut seen = cluster();
    let alarmed = member(&mut seen, "c2");
    (alarmed.healthy, alarmed.errors) = (false, vec!["memberID:1 alarm:NOSPACE".into()]);
    assert_bad(&seen, &["c2 kube-store"], &["NOSPACE", "kube-store compact"]);

    let mut seen = cluster();
    seen.own.as_mut().unwrap().1.facts.store_disk = Some(Disk {
        free_percent: 0,
        full: true,
    });
    assert_bad(&seen, &["c1 kube-store"], &["disk is full", "free disk space"]);
}

#[test]
fn failing_writes_are_unhealthy() {
    let seen = Observations {
        write_error: Some("mvcc: database space exceeded".into()),
        ..cluster()
    };
    let rows = ["c1 kube-apiserver", "c2 kube-apiserver", "c3 kube-apiserver"];
    assert_bad(&seen, &rows, &["writes fail", "kube-store compact"]);
}

#[test]
fn ready_node_from_a_backup_is_not_trusted() {
    let mut seen = cluster();
    seen.unreachable_kubelets.insert("w".into(), "no route".into());
    assert_bad(
        &seen,
        &["w kubelet", "w keelson-agent", "w keelson-ingress"],
        &["no route", "kubeadm repair address"],
    );

    let mut seen = cluster();
    let mut lease = json!({"spec": {"renewTime": "2029-12-31T23:58:00.000000Z"}});
    seen.heartbeats
        .insert("w".into(), serde_json::from_value(lease.clone()).unwrap());
    assert_bad(
        &seen,
        &["w kubelet", "w keelson-agent", "w keelson-ingress"],
        &["no heartbeat for 2m"],
    );
    assert!(!Verdict::of(&seen).nodes["w"].ready);

    // The same Lease, just written by a node with a slow clock.
    let renewal = json!({"f:spec": {"f:renewTime": {}}});
    lease["metadata"] = json!({"managedFields": [{"time": NOW, "fieldsV1": renewal}]});
    seen.heartbeats
        .insert("w".into(), serde_json::from_value(lease).unwrap());
    assert_bad(&seen, &[], &[]);
}

#[test]
fn worker_faults_show_with_their_cause() {
    let with = |worker: Node| {
        let mut seen = cluster();
        seen.nodes[3] = worker;
        seen
    };
    let changed = |changes: Value| {
        let mut report = report();
        crate::model::configuration::overlay(&mut report, &changes);
        with(ready("w", &report))
    };
    let ingress = json!({"problems": {"keelson-ingress": "cannot listen"}});
    assert_bad(&changed(ingress), &["w keelson-ingress"], &["cannot listen"]);
    let expired = json!({"certificatesExpire": "2029-01-01T00:00:00Z"});
    assert_bad(
        &changed(expired),
        &["w certificates"],
        &["kubeadm repair certificates"],
    );
    let stale = json!({"validUntil": "2029-01-01T00:00:00Z"});
    assert_bad(
        &changed(stale),
        &["w keelson-agent", "w keelson-ingress"],
        &["does not report"],
    );
    assert_bad(
        &with(ready("w", &json!({}))),
        &["w kubelet", "w keelson-agent"],
        &[],
    );
    let no_network = json!([{"type": "Ready", "status": "False", "message": "cni plugin not initialized"}]);
    assert_bad(
        &with(node("w", &report(), no_network)),
        &["w kubelet"],
        &["cni plugin"],
    );
}

/// Node w has a report that is valid `until`. Its Lease was last written by the kubelet and the agent at these times.
/// A third party has just labelled it.
fn with_heartbeat(until: &str, kubelet: &str, agent: &str) -> Observations {
    let (mut seen, mut report) = (cluster(), report());
    report["validUntil"] = until.into();
    seen.nodes[3] = ready("w", &report);
    let fields = json!({"f:metadata": {"f:annotations": {format!("f:{}", heartbeat::ANNOTATION): {}}}});
    let lease = json!({"spec": {}, "metadata": {
        "annotations": {(heartbeat::ANNOTATION): "2040-01-01T00:00:00Z"},
        "managedFields": [
            {"manager": "kubelet", "time": kubelet, "fieldsV1": {"f:spec": {"f:renewTime": {}}}},
            {"manager": "kubectl", "time": NOW, "fieldsV1": {"f:metadata": {"f:labels": {}}}},
            {"manager": heartbeat::MANAGER, "time": agent, "fieldsV1": fields},
        ],
    }});
    seen.heartbeats
        .insert("w".into(), serde_json::from_value(lease).unwrap());
    seen
}

#[test]
fn heartbeat_extends_a_report_unless_that_is_withdrawn() {
    let (old, silent) = ("2029-12-31T23:57:59Z", ["w keelson-agent", "w keelson-ingress"]);
    assert_bad(&with_heartbeat(old, NOW, "2029-12-31T23:58:01Z"), &[], &[]);
    assert_bad(&with_heartbeat(old, NOW, old), &silent, &["does not report"]);
    assert_bad(&with_heartbeat("1970-01-01T00:00:00Z", NOW, NOW), &silent, &[]);
    // After a rollback, the agent renews its report and leaves the heartbeat behind.
    assert_bad(&with_heartbeat("2030-01-01T00:01:00Z", NOW, old), &[], &[]);
}

#[test]
fn other_writers_of_the_lease_do_not_count_for_the_kubelet() {
    let seen = with_heartbeat(NOW, "2029-12-31T23:58:00Z", NOW);
    assert!(!Verdict::of(&seen).nodes["w"].ready);
}

#[test]
fn old_settings_and_low_headroom_are_notices() {
    let mut seen = Observations {
        settings_hash: Some("b".into()),
        ..cluster()
    };
    member(&mut seen, "c2").db_size_in_use = 71;
    assert_bad(&seen, &[], &[]);
    let verdict = Verdict::of(&seen);
    assert_eq!(verdict.details["w"].settings_are_current, Some(false));
    let text = verdict.render(seen.now);
    assert!(
        text.contains("kubeadm upgrade node") && text.contains("71% of its quota"),
        "{text}"
    );
}

#[test]
fn worker_text_cannot_forge_or_break_the_output() {
    let long = "x".repeat(70_000);
    let inputs = [
        b"v1".as_slice(),
        b"\x1b[2J\nc9   kube-store   Healthy",
        long.as_bytes(),
    ];
    let pieces = [
        "\n", "\r", "\x1b]0;", "\u{9b}", "\u{202e}", "\t", "   ", "\\", "\0",
    ];
    keelson_testkit::mutations::feed(&inputs, &pieces, 100, |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let key: &str = &text;
        let report = json!({
            "version": text, "hostname": text, "certificatesExpire": text, "lastBackup": text, "settingsHash": text,
            "components": {key: "Down", "kubelet": "Healthy", "keelson-agent": "Healthy"},
            "problems": {key: text}, "notices": {"kubelet": text},
        });
        let conditions = json!([
            {"type": "Ready", "status": "False", "message": text},
            {"type": "DiskPressure", "status": "True", "message": text},
        ]);
        let mut seen = cluster();
        seen.nodes[3] = node("w", &report, conditions);
        let mut without_agent = ready("x", &json!(text));
        without_agent
            .status
            .as_mut()
            .unwrap()
            .node_info
            .get_or_insert_default()
            .kubelet_version = text.to_string();
        seen.nodes.push(without_agent);

        let verdict = Verdict::of(&seen);
        for line in verdict.render(seen.now).lines() {
            assert!(
                line.len() < 1000 && line.bytes().all(|byte| (b' '..=b'~').contains(&byte)),
                "{line:?}"
            );
            let first = line.split(' ').next().unwrap();
            assert!(
                ["", "NODE", "c1", "c2", "c3", "w", "x"].contains(&first),
                "{line:?}"
            );
        }
        let json = verdict.to_json().to_string();
        assert!(json.is_ascii() && json.len() < 10_000);
    });
}

#[test]
fn store_that_refuses_to_start_shows_its_own_reason() {
    let mut seen = cluster();
    let own = &mut seen.own.as_mut().unwrap().1.report;
    own.fail(STORE, Health::Down, "does not start: the log is missing".into());
    assert_bad(&seen, &[], &[]);
    *member(&mut seen, "c1") = Member {
        errors: vec!["connection refused".into()],
        ..Member::default()
    };
    assert_bad(&seen, &["c1 kube-store"], &["the log is missing"]);
}

#[test]
fn corruption_alarm_names_a_command_that_replaces_a_running_member() {
    let mut seen = cluster();
    let alarmed = member(&mut seen, "c2");
    (alarmed.healthy, alarmed.errors) = (false, vec!["memberID:1 alarm:CORRUPT".into()]);
    assert_bad(
        &seen,
        &["c2 kube-store"],
        &["repair member --force", "alarm disarm"],
    );
}

fn with_checks(checks: Value) -> Value {
    let mut report = report();
    report["checks"] = checks;
    report
}

#[test]
fn only_a_failed_check_is_a_problem() {
    let mut seen = cluster();
    let report = with_checks(json!({
        "dns": {"state": "Failed", "detail": "open port 53"},
        "service": {"state": "Pending"},
        "pods": {"state": "NotMeasured", "detail": "no probe"},
    }));
    (seen.nodes[0], seen.nodes[3]) = (ready("c1", &report), ready("w", &report));
    assert_bad(&seen, &["c1 check/dns", "w check/dns"], &["open port 53"]);
    let text = Verdict::of(&seen).summarize(seen.now);
    assert!(
        text.contains("Not measured: pods on c1 and 1 more: no probe"),
        "{text}"
    );
    assert!(text.contains("on c2 and 1 more: the agent is too old"), "{text}");
}

#[test]
fn healthy_cluster_fits_on_one_screen() {
    for workers in [4, 500] {
        let mut seen = cluster();
        let report = with_checks(json!({"dns": {"state": "Passed"}}));
        seen.nodes
            .extend((0..workers).map(|number| ready(&format!("w{number}"), &report)));
        let text = Verdict::of(&seen).summarize(seen.now);
        assert!(
            text.lines().count() < 24 && text.contains(&format!("dns {workers}/{workers}")),
            "{text}"
        );
    }
}

#[test]
fn dead_control_node_takes_one_row() {
    let mut seen = cluster();
    seen.nodes[1] = node("c2", &report(), json!([{"type": "Ready", "status": "Unknown"}]));
    seen.nodes[3] = ready(
        "w",
        &with_checks(json!({"pods": {"state": "Failed", "detail": "lost", "peers": ["c2"]}})),
    );
    *member(&mut seen, "c2") = Member::default();
    seen.control_nodes.get_mut("c2").unwrap().api_error = Some("no route".into());
    let rows = |seen: &Observations| {
        let text = Verdict::of(seen).summarize(seen.now);
        Vec::from_iter(
            text.lines()
                .filter(|line| line.contains(" Un"))
                .map(str::to_owned),
        )
    };
    assert!(matches!(&rows(&seen)[..], [row] if row.starts_with("c2") && row.contains("no heartbeat")));
    member(&mut seen, "c2").cluster_id = Some("bb".into());
    assert!(rows(&seen).concat().contains("belongs to cluster bb"));
}

#[test]
fn advisories_are_shown_and_leave_the_cluster_healthy() {
    let (mut seen, mut report) = (cluster(), report());
    let expiring = json!({"count": 1, "earliest": [{"secret": "shop/site\u{1b}", "expiresS": i64::MIN}]});
    report["advisories"] = json!({"unsignedImageOffer": true, "expiringCertificates": expiring});
    seen.nodes[0] = ready("c1", &report);
    let verdict = Verdict::of(&seen);
    assert!(verdict.is_healthy());
    for text in [verdict.summarize(seen.now), verdict.render(seen.now)] {
        assert!(text.contains("Secret shop/site") && text.contains("unsigned offer"));
        assert!(!text.contains('\u{1b}'));
    }
}

#[test]
fn unreached_kubelet_names_its_pending_request() {
    let mut seen = cluster();
    seen.pending_requests.insert("w".into(), "approve csr-1".into());
    let verdict = Verdict::of(&seen);
    assert!(verdict.is_healthy() && verdict.details["w"].facts.notices["kubelet"] == "approve csr-1");
    seen.unreached_by_api
        .insert("w".into(), "handshake failed".into());
    let verdict = Verdict::of(&seen);
    assert_eq!(
        verdict.nodes["w"].report.problems["kubelet"],
        "handshake failed; approve csr-1"
    );
}
