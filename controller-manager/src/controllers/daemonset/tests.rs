//! Table tests of the DaemonSet's decisions.

use super::*;
use crate::testing::cached;
use k8s_openapi::api::apps::v1::{DaemonSetUpdateStrategy, RollingUpdateDaemonSet};
use k8s_openapi::api::core::v1::{NodeSpec, Pod, PodCondition, PodSpec, PodStatus, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_rules::taints::{NO_EXECUTE, NO_SCHEDULE, taint};

fn set(surge: i32) -> DaemonSet {
    let labels = Some([("app".to_owned(), "d".to_owned())].into());
    DaemonSet {
        metadata: ObjectMeta {
            name: Some("d".into()),
            uid: Some("u".into()),
            ..ObjectMeta::default()
        },
        spec: Some(DaemonSetSpec {
            selector: LabelSelector {
                match_labels: labels.clone(),
                match_expressions: None,
            },
            template: PodTemplateSpec {
                metadata: Some(ObjectMeta {
                    labels,
                    ..ObjectMeta::default()
                }),
                spec: Some(PodSpec::default()),
            },
            update_strategy: Some(DaemonSetUpdateStrategy {
                type_: Some("RollingUpdate".into()),
                rolling_update: Some(RollingUpdateDaemonSet {
                    max_surge: Some(IntOrString::Int(surge)),
                    max_unavailable: Some(IntOrString::Int(i32::from(surge == 0))),
                }),
            }),
            ..DaemonSetSpec::default()
        }),
        status: None,
    }
}

fn node(name: &str, taints: &[(&str, &str)]) -> Arc<Node> {
    Arc::new(Node {
        metadata: ObjectMeta {
            name: Some(name.into()),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec {
            taints: Some(taints.iter().map(|(k, e)| taint(k, e, None)).collect()),
            ..NodeSpec::default()
        }),
        status: None,
    })
}

fn pod(name: &str, node: &str, hash: &str, phase: &str, ready: bool) -> Arc<CachedPod> {
    cached(Pod {
        metadata: ObjectMeta {
            name: Some(name.into()),
            labels: Some([(HASH_LABEL.to_owned(), hash.to_owned())].into()),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            node_name: Some(node.into()),
            ..PodSpec::default()
        }),
        status: Some(PodStatus {
            phase: Some(phase.into()),
            conditions: ready.then(|| {
                vec![PodCondition {
                    type_: "Ready".into(),
                    status: "True".into(),
                    ..PodCondition::default()
                }]
            }),
            ..PodStatus::default()
        }),
    })
}

/// The set's current revision, made by the code under test.
fn revision(set: &DaemonSet) -> Arc<ControllerRevision> {
    let plan = decide(set, &[], &[], &[]);
    Arc::new(serde_json::from_value(plan.actions[0].body.clone()).unwrap())
}

fn decide(
    set: &DaemonSet,
    nodes: &[Arc<Node>],
    pods: &[Arc<CachedPod>],
    revisions: &[Arc<ControllerRevision>],
) -> Plan {
    let seen = Observed {
        set,
        pods,
        nodes,
        revisions,
        name_taken: &|_| false,
        backoff: &Mutex::default(),
    };
    reconcile(&seen, crate::testing::both_clocks(1000))
}

fn writes(plan: &Plan) -> Vec<String> {
    plan.actions
        .iter()
        .map(|action| match action.verb {
            Verb::Create => {
                let pod: CachedPod = serde_json::from_value(action.body.clone()).unwrap();
                format!("+{}", placement::target(&pod))
            }
            _ => format!("-{}", action.target.name),
        })
        .collect()
}

#[test]
fn each_eligible_node_gets_one_pod() {
    let set = set(0);
    let revisions = [revision(&set)];
    let nodes = [
        node("n1", &[]),
        node("cordoned", &[("node.kubernetes.io/unschedulable", NO_SCHEDULE)]),
        node("reserved", &[("own", NO_SCHEDULE)]),
        node("lost", &[("node.kubernetes.io/unreachable", NO_EXECUTE)]),
    ];
    let plan = decide(&set, &nodes, &[], &revisions);
    assert_eq!(writes(&plan), ["+n1", "+cordoned", "+lost"]);
    assert_eq!(plan.status.unwrap().body["status"]["desiredNumberScheduled"], 3);
}

#[test]
fn deletes_misplaced_surplus_and_failed_pods() {
    let set = set(0);
    let revision = revision(&set);
    let hash = history::hash(&revision).to_owned();
    let nodes = [
        node("n1", &[]),
        node("n2", &[("own", NO_EXECUTE)]),
        node("n3", &[]),
    ];
    let pods = [
        pod("a", "n1", &hash, "Running", true),
        pod("b", "n1", &hash, "Running", true),
        pod("c", "n2", &hash, "Running", true),
        pod("d", "n3", &hash, "Failed", false),
    ];
    let plan = decide(&set, &nodes, &pods, &[revision]);
    assert_eq!(writes(&plan), ["-b", "-c", "-d"]);
    assert_eq!(plan.report.notes[0].reason, "FailedDaemonPod");
}

#[test]
fn rolling_update_replaces_one_pod_at_a_time() {
    let set = set(0);
    let revision = revision(&set);
    let hash = history::hash(&revision).to_owned();
    let nodes = [node("n1", &[]), node("n2", &[]), node("n3", &[])];
    let all_old = [
        pod("a", "n1", "old", "Running", true),
        pod("b", "n2", "old", "Running", true),
        pod("c", "n3", "old", "Running", true),
    ];
    assert_eq!(
        writes(&decide(&set, &nodes, &all_old, std::slice::from_ref(&revision))),
        ["-a"]
    );
    let mut one_starting = all_old.to_vec();
    one_starting[0] = pod("a2", "n1", &hash, "Running", false);
    assert!(
        writes(&decide(
            &set,
            &nodes,
            &one_starting,
            std::slice::from_ref(&revision)
        ))
        .is_empty()
    );
    one_starting[1] = pod("b", "n2", "old", "Running", false);
    assert_eq!(
        writes(&decide(&set, &nodes, &one_starting, &[revision])),
        ["-b"],
        "a broken old one costs nothing"
    );
}

#[test]
fn surge_creates_the_new_pod_before_deleting_the_old() {
    let set = set(1);
    let revision = revision(&set);
    let hash = history::hash(&revision).to_owned();
    let nodes = [node("n1", &[]), node("n2", &[])];
    let mut pods = vec![
        pod("a", "n1", "old", "Running", true),
        pod("b", "n2", "old", "Running", true),
    ];
    assert_eq!(
        writes(&decide(&set, &nodes, &pods, std::slice::from_ref(&revision))),
        ["+n1"]
    );
    pods.push(pod("a2", "n1", &hash, "Running", false));
    assert!(writes(&decide(&set, &nodes, &pods, std::slice::from_ref(&revision))).is_empty());
    pods[2] = pod("a2", "n1", &hash, "Running", true);
    assert_eq!(writes(&decide(&set, &nodes, &pods, &[revision])), ["-a", "+n2"]);
}

#[test]
fn pod_is_pinned_by_name_alone() {
    let mut set = set(0);
    let term = serde_json::json!({"matchExpressions": [{"key": "disk", "operator": "DoesNotExist"}]});
    let required = serde_json::json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term,
        term]}});
    set.spec.as_mut().unwrap().template.spec =
        crate::testing::object(serde_json::json!({"affinity": {"nodeAffinity": required}}));
    let plan = decide(&set, &[node("n1", &[])], &[], &[revision(&set)]);
    let required = &plan.actions[0].body["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let by_name = serde_json::json!({"key": "metadata.name", "operator": "In", "values": ["n1"]});
    assert_eq!(
        required["nodeSelectorTerms"],
        serde_json::json!([{"matchFields": [by_name]}])
    );
}

#[test]
fn update_removes_old_pods_from_nodes_that_admit_no_new_ones() {
    for surge in [0, 1] {
        let set = set(surge);
        let nodes = [node("n1", &[("own", NO_SCHEDULE)])];
        let plan = decide(
            &set,
            &nodes,
            &[pod("a", "n1", "old", "Running", true)],
            &[revision(&set)],
        );
        assert_eq!(writes(&plan), ["-a"], "surge {surge}");
    }
}

#[test]
fn revisions_in_use_count_towards_the_history_limit() {
    let mut set = set(0);
    let spec = set.spec.as_mut().unwrap();
    spec.revision_history_limit = Some(1);
    spec.update_strategy = crate::testing::object(serde_json::json!({"type": "OnDelete"}));
    let old = |hash: &str| {
        let metadata = serde_json::json!({"name": hash, "labels": {HASH_LABEL: hash}});
        Arc::new(crate::testing::object(
            serde_json::json!({"metadata": metadata, "revision": 0}),
        ))
    };
    let pods = [pod("a", "n1", "used", "Running", true)];
    let plan = decide(
        &set,
        &[node("n1", &[])],
        &pods,
        &[old("used"), old("unused"), revision(&set)],
    );
    assert_eq!(writes(&plan), ["-unused"]);
}

#[test]
fn only_a_surging_set_replaces_a_pod_that_is_still_terminating() {
    let mut terminating = pod("a", "n1", "old", "Running", true).to_pod();
    terminating.metadata.deletion_timestamp =
        crate::testing::object(serde_json::json!("2026-01-01T00:00:00Z"));
    let pods = [cached(terminating)];
    for (surge, expected) in [(0, &[][..]), (1, &["+n1"])] {
        let set = set(surge);
        assert_eq!(
            writes(&decide(&set, &[node("n1", &[])], &pods, &[revision(&set)])),
            expected
        );
    }
}

#[test]
fn duplicate_revision_replaces_no_pod() {
    let set = set(0);
    let first = revision(&set);
    let mut second = first.as_ref().clone();
    second.metadata.name = Some("d-second".into());
    second.metadata.labels = Some([(HASH_LABEL.to_owned(), "second".to_owned())].into());
    second.revision += 1;
    let revisions = [first.clone(), Arc::new(second)];
    let first_name = first.metadata.name.as_deref().unwrap();
    for (hash, verb, target) in [
        (history::hash(&first), Verb::MergePatch, "a"),
        ("second", Verb::Delete, first_name),
    ] {
        let pods = [pod("a", "n1", hash, "Running", true)];
        let plan = decide(&set, &[node("n1", &[])], &pods, &revisions);
        let actions: Vec<_> = plan.actions.iter().map(|a| (a.verb, &*a.target.name)).collect();
        assert_eq!(actions, [(verb, target)]);
    }
}

#[test]
fn deletes_an_unscheduled_pod_whose_node_is_gone() {
    let set = set(0);
    let revisions = [revision(&set)];
    let mut waiting = placement::pod_for(
        &set,
        set.spec.as_ref().unwrap(),
        "n1",
        history::hash(&revisions[0]),
    );
    waiting.metadata.name = Some("a".into());
    let pods = [cached(waiting)];
    assert!(writes(&decide(&set, &[node("n1", &[])], &pods, &revisions)).is_empty());
    assert_eq!(writes(&decide(&set, &[], &pods, &revisions)), ["-a"]);
}

#[test]
fn surge_pod_does_not_make_up_for_an_unavailable_node() {
    let set = set(1);
    let revisions = [revision(&set)];
    let hash = history::hash(&revisions[0]);
    let nodes = [
        node("n1", &[]),
        node("n2", &[]),
        node("n3", &[("own", NO_SCHEDULE)]),
    ];
    let pods = [
        pod("a", "n1", "old", "Running", true),
        pod("b", "n1", hash, "Running", true),
        pod("c", "n2", hash, "Running", false),
        pod("d", "n3", "old", "Running", true),
    ];
    assert_eq!(writes(&decide(&set, &nodes, &pods, &revisions)), ["-a"]);
}
