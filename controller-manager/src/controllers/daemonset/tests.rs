//! Table tests of the DaemonSet's decisions.

use super::*;
use crate::history::HASH_LABEL;
use crate::testing::{accepted, cached, merged, object};
use k8s_openapi::api::apps::v1::{DaemonSetUpdateStrategy, RollingUpdateDaemonSet};
use k8s_openapi::api::core::v1::{NodeSpec, Pod, PodCondition, PodSpec, PodStatus, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_controller::Verb;
use keelson_rules::taints::{NO_EXECUTE, NO_SCHEDULE, taint};
use serde_json::json;

fn set(surge: i32) -> DaemonSet {
    let labels = Some([("app".to_owned(), "d".to_owned())].into());
    DaemonSet {
        metadata: ObjectMeta {
            name: Some("d".into()),
            uid: Some("u".into()),
            ..ObjectMeta::default()
        },
        spec: Field::of(DaemonSetSpec {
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
    plan_for(&observed(set, nodes, pods, revisions, &Mutex::default()))
}

fn observed<'a>(
    set: &'a DaemonSet,
    nodes: &'a [Arc<Node>],
    pods: &'a [Arc<CachedPod>],
    revisions: &'a [Arc<ControllerRevision>],
    backoff: &'a Mutex<Backoff>,
) -> Observed<'a> {
    Observed {
        set,
        pods,
        nodes,
        revisions,
        any_revision: &|_| None,
        backoff,
        refusals: Refusals::default(),
    }
}

fn plan_for(seen: &Observed) -> Plan {
    merged(reconcile(seen, crate::testing::both_clocks(1000)))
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
    set.spec.or_default_mut().template.spec =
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
    let spec = set.spec.or_default_mut();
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
    *second.revision.or_default_mut() += 1;
    let revisions = [first.clone(), Arc::new(second)];
    let first_name = first.metadata.name.as_deref().unwrap();
    for (hash, verb, target) in [
        (history::hash(&first), Verb::StrategicPatch, "a"),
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
        set.spec.as_option().unwrap(),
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

fn edited(pod: &CachedPod, edit: impl FnOnce(&mut Pod)) -> Arc<CachedPod> {
    let mut pod = pod.to_pod();
    edit(&mut pod);
    cached(pod)
}

#[test]
fn keeps_a_pod_of_the_current_template_generation() {
    let mut set = set(0);
    set.metadata.annotations = object(json!({"deprecated.daemonset.template.generation": "2"}));
    for (generation, expected, updated) in [("2", &[][..], json!(1)), ("1", &["-a"], json!(null))] {
        let pod = edited(&pod("a", "n1", "old", "Running", true), |pod| {
            let labels = pod.metadata.labels.get_or_insert_default();
            labels.insert("pod-template-generation".into(), generation.into());
        });
        let plan = decide(&set, &[node("n1", &[])], &[pod], &[revision(&set)]);
        assert_eq!(writes(&plan), expected);
        assert_eq!(
            plan.status.unwrap().body["status"]["updatedNumberScheduled"],
            updated
        );
    }
}

#[test]
fn limited_toleration_of_node_failures_becomes_unlimited() {
    let mut spec = set(0).spec.or_default_mut().clone();
    let limited = json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": 5});
    spec.template.spec = object(json!({"tolerations": [limited]}));
    let tolerations = placement::spec_with_tolerations(&spec).tolerations.unwrap();
    let limits: Vec<_> = tolerations.iter().map(|t| t.toleration_seconds).collect();
    assert_eq!(limits, [None; 6]);
}

#[test]
fn plans_again_when_a_surge_pod_becomes_available() {
    let mut set = set(1);
    set.spec.or_default_mut().min_ready_seconds = Some(30);
    let revisions = [revision(&set)];
    let pods = [("a", "old", 0), ("b", history::hash(&revisions[0]), 990)].map(|(name, hash, since_s)| {
        edited(&pod(name, "n1", hash, "Running", true), |pod| {
            let ready = &mut pod.status.as_mut().unwrap().conditions.as_mut().unwrap()[0];
            ready.last_transition_time = object(json!(crate::testing::at(since_s)));
        })
    });
    let plan = decide(&set, &[node("n1", &[])], &pods, &revisions);
    assert_eq!(plan.retry_after, Some(Duration::from_secs(20)));
}

#[test]
fn failed_surge_pod_is_not_replaced_during_its_backoff() {
    let set = set(1);
    let revisions = [revision(&set)];
    let pods = [
        pod("a", "n1", "old", "Running", true),
        pod("b", "n1", history::hash(&revisions[0]), "Failed", false),
    ];
    let (nodes, backoff) = ([node("n1", &[])], Mutex::default());
    let seen = observed(&set, &nodes, &pods, &revisions, &backoff);
    assert_eq!(writes(&plan_for(&seen)), ["-b"]);
    assert_eq!(writes(&plan_for(&seen)), [""; 0]);
}

#[test]
fn on_delete_strategy_never_surges() {
    let mut set = set(1);
    let strategy = set.spec.or_default_mut().update_strategy.as_mut().unwrap();
    strategy.type_ = Some("OnDelete".into());
    let terminating = edited(&pod("a", "n1", "old", "Running", true), |pod| {
        pod.metadata.deletion_timestamp = object(json!("2026-01-01T00:00:00Z"));
    });
    let plan = decide(&set, &[node("n1", &[])], &[terminating], &[revision(&set)]);
    assert_eq!(writes(&plan), [""; 0]);
}

#[test]
fn percentage_of_no_eligible_nodes_replaces_no_pod() {
    for rolling in [
        json!({"maxUnavailable": "10%"}),
        json!({"maxUnavailable": 0, "maxSurge": "10%"}),
    ] {
        let mut set = set(0);
        set.spec.or_default_mut().update_strategy = object(json!({"rollingUpdate": rolling}));
        let (nodes, pods) = (
            [node("n1", &[("own", NO_SCHEDULE)])],
            [pod("a", "n1", "old", "Running", true)],
        );
        assert_eq!(writes(&decide(&set, &nodes, &pods, &[revision(&set)])), [""; 0]);
    }
}

#[test]
fn duplicate_revision_with_a_finalizer_holds_back_nothing() {
    let set = set(0);
    let current = revision(&set);
    let mut held = current.as_ref().clone();
    (held.metadata.name, held.revision) = (Some("held".into()), Field::of(0));
    held.metadata.deletion_timestamp = object(json!("2026-01-01T00:00:00Z"));
    let plan = decide(&set, &[node("n1", &[])], &[], &[Arc::new(held), current]);
    assert_eq!(writes(&plan), ["+n1"]);
}

#[test]
fn pod_that_avoids_a_missing_node_is_not_pinned_to_it() {
    let set = set(0);
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["gone"]}]});
    let required = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
    let pod = object(json!({"metadata": {"name": "a"}, "spec": {"affinity": {"nodeAffinity": required}}}));
    assert_eq!(
        writes(&decide(&set, &[], &[cached(pod)], &[revision(&set)])),
        [""; 0]
    );
}

/// The writes that succeed in the round `turn`, while those in `refused` do not.
fn despite(
    set: &DaemonSet,
    nodes: &[Arc<Node>],
    pods: &[Arc<CachedPod>],
    refused: &[&str],
    turn: i64,
) -> Vec<String> {
    let (revisions, backoff) = ([revision(set)], Mutex::default());
    let plans = |failures: &[Failure]| {
        let seen = Observed {
            refusals: Refusals::new(failures, Timestamp::from_microsecond(turn).unwrap()),
            ..observed(set, nodes, pods, &revisions, &backoff)
        };
        reconcile(&seen, crate::testing::both_clocks(1000))
    };
    writes(&accepted(plans, |action| {
        refused.contains(&&*writes(&Plan::of(vec![action.clone()]))[0])
    }))
}

#[test]
fn new_node_gets_a_pod_although_other_nodes_are_refused() {
    let nodes = [
        node("n1", &[("own", NO_EXECUTE)]),
        node("n2", &[]),
        node("n3", &[]),
    ];
    let pods = [pod("a", "n1", "old", "Running", true)];
    assert_eq!(despite(&set(0), &nodes, &pods, &["-a", "+n2"], 0), ["+n3"]);
}

#[test]
fn update_passes_pods_that_cannot_be_deleted() {
    let nodes = [
        node("n1", &[("own", NO_EXECUTE)]),
        node("n2", &[]),
        node("n3", &[]),
    ];
    let pods = [("a", "n1", false), ("b", "n2", true), ("c", "n3", true)]
        .map(|(name, node, is_ready)| pod(name, node, "old", "Running", is_ready));
    assert_eq!(despite(&set(0), &nodes, &pods, &["-a", "-b"], 1), ["-c"]);
}

#[test]
fn only_a_surge_goes_on_while_a_pod_cannot_be_created() {
    let nodes = [node("n1", &[]), node("n2", &[])];
    let pods = [pod("b", "n2", "old", "Running", true)];
    assert_eq!(despite(&set(1), &nodes, &pods, &["+n1"], 0), ["+n2"]);
    let mut set = set(0);
    set.spec.or_default_mut().update_strategy = object(json!({"rollingUpdate": {"maxUnavailable": 2}}));
    assert_eq!(despite(&set, &nodes, &pods, &["+n1"], 0), [""; 0]);
}
