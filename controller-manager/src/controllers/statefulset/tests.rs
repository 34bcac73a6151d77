//! Table tests of the StatefulSet's walk.

mod parallel;
mod replacement;

use super::*;
use crate::testing::{accepted, cached, merged, object};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use serde_json::json;

fn set(replicas: i32, policy: &str) -> StatefulSet {
    let labels = Some([("app".to_owned(), "db".to_owned())].into());
    StatefulSet {
        metadata: ObjectMeta {
            name: Some("db".into()),
            uid: Some("u".into()),
            ..ObjectMeta::default()
        },
        spec: Field::of(StatefulSetSpec {
            replicas: Some(replicas),
            pod_management_policy: Some(policy.into()),
            service_name: Some("db-svc".into()),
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
            volume_claim_templates: Some(vec![PersistentVolumeClaim {
                metadata: ObjectMeta {
                    name: Some("data".into()),
                    ..ObjectMeta::default()
                },
                ..PersistentVolumeClaim::default()
            }]),
            ..StatefulSetSpec::default()
        }),
        status: None,
    }
}

fn pod(ordinal: i32, revision: &str, phase: &str, ready: bool) -> Arc<CachedPod> {
    cached(Pod {
        metadata: ObjectMeta {
            name: Some(format!("db-{ordinal}")),
            uid: Some(format!("u{ordinal}")),
            labels: object(
                json!({HASH_LABEL: revision, "statefulset.kubernetes.io/pod-name": format!("db-{ordinal}")}),
            ),
            ..ObjectMeta::default()
        },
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
        spec: None,
    })
}

fn decide(set: &StatefulSet, pods: &[Arc<CachedPod>], revisions: &[Arc<ControllerRevision>]) -> Plan {
    plan_for(&observed(set, pods, revisions))
}

fn observed<'a>(
    set: &'a StatefulSet,
    pods: &'a [Arc<CachedPod>],
    revisions: &'a [Arc<ControllerRevision>],
) -> Observed<'a> {
    Observed {
        set,
        pods,
        revisions,
        any_revision: &|_| None,
        claim: &|_| None,
        any_pod: &|_| None,
        refusals: Refusals::default(),
    }
}

fn plan_for(seen: &Observed) -> Plan {
    merged(reconcile(seen, crate::testing::at(1000)))
}

fn revision(set: &StatefulSet) -> Arc<ControllerRevision> {
    Arc::new(serde_json::from_value(decide(set, &[], &[]).actions[0].body.clone()).unwrap())
}

fn writes(plan: &Plan) -> Vec<String> {
    let sign = |verb| if verb == Verb::Create { '+' } else { '-' };
    plan.actions
        .iter()
        .map(|a| format!("{}{}", sign(a.verb), a.target.name))
        .collect()
}

#[test]
fn creates_and_deletes_pods_in_order() {
    let two = set(2, "OrderedReady");
    let revision = revision(&two);
    let name = revision.metadata.name.clone().unwrap();
    let up = |n| pod(n, &name, "Running", true);
    type Row = (i32, &'static str, Vec<Arc<CachedPod>>, &'static [&'static str]);
    let table: [Row; 8] = [
        (2, "OrderedReady", vec![], &["+data-db-0", "+db-0"]),
        (
            2,
            "Parallel",
            vec![],
            &["+data-db-0", "+db-0", "+data-db-1", "+db-1"],
        ),
        (2, "OrderedReady", vec![pod(0, &name, "Running", false)], &[]),
        (2, "OrderedReady", vec![up(0)], &["+data-db-1", "+db-1"]),
        (
            2,
            "OrderedReady",
            vec![pod(0, &name, "Failed", false), up(1)],
            &["-db-0"],
        ),
        (0, "OrderedReady", vec![up(0), up(1), up(2)], &["-db-2"]),
        (0, "Parallel", vec![up(0), up(1)], &["-db-1", "-db-0"]),
        (2, "OrderedReady", vec![up(0), up(1)], &[]),
    ];
    for (replicas, policy, pods, expected) in table {
        let plan = decide(&set(replicas, policy), &pods, std::slice::from_ref(&revision));
        assert_eq!(writes(&plan), expected, "{replicas} {policy} {}", pods.len());
    }
}

#[test]
fn updates_one_pod_at_a_time_from_the_highest_ordinal() {
    let set = set(3, "OrderedReady");
    let revision = revision(&set);
    let name = revision.metadata.name.clone().unwrap();
    let old = |n| pod(n, "old", "Running", true);
    let all = std::slice::from_ref(&revision);
    assert_eq!(writes(&decide(&set, &[old(0), old(1), old(2)], all)), ["-db-2"]);
    let top = pod(2, &name, "Running", false);
    assert!(writes(&decide(&set, &[old(0), old(1), top], all)).is_empty());
    let top = pod(2, &name, "Running", true);
    assert_eq!(writes(&decide(&set, &[old(0), old(1), top], all)), ["-db-1"]);
}

#[test]
fn a_pod_has_its_identity() {
    let set = set(1, "OrderedReady");
    let revision = revision(&set);
    let plan = decide(&set, &[], &[revision]);
    let pod: Pod = serde_json::from_value(plan.actions[1].body.clone()).unwrap();
    let spec = pod.spec.unwrap();
    assert_eq!(
        (spec.hostname.as_deref(), spec.subdomain.as_deref()),
        (Some("db-0"), Some("db-svc"))
    );
    let claim = spec.volumes.unwrap()[0].persistent_volume_claim.clone().unwrap();
    assert_eq!(claim.claim_name, "data-db-0");
    assert_eq!(pod.metadata.labels.unwrap()["apps.kubernetes.io/pod-index"], "0");
    let message = plan.actions[1].on_success.as_ref().unwrap().message.clone();
    assert_eq!(message, "create Pod db-0 in StatefulSet db successful");
}

#[test]
fn deleted_claim_of_a_pending_pod_is_recreated() {
    let set = set(1, "OrderedReady");
    assert_eq!(
        writes(&decide(
            &set,
            &[pod(0, "old", "Pending", false)],
            &[revision(&set)]
        )),
        ["+data-db-0"]
    );
}

#[test]
fn max_unavailable_updates_several_pods_at_once() {
    let mut set = set(3, "Parallel");
    set.spec.or_default_mut().update_strategy = object(json!({"rollingUpdate": {"maxUnavailable": 2}}));
    for (first_is_ready, expected) in [(true, &["-db-2", "-db-1"][..]), (false, &["-db-0", "-db-2"])] {
        let pods = [0, 1, 2].map(|n| pod(n, "old", "Running", n > 0 || first_is_ready));
        assert_eq!(writes(&decide(&set, &pods, &[revision(&set)])), expected);
    }
}

#[test]
fn parallel_update_replaces_broken_pods_that_use_up_its_budget() {
    let mut set = set(3, "Parallel");
    set.spec.or_default_mut().update_strategy = object(json!({"rollingUpdate": {"maxUnavailable": 2}}));
    let pods = [0, 1, 2].map(|n| pod(n, "old", "Running", n == 0));
    assert_eq!(
        writes(&decide(&set, &pods, &[revision(&set)])),
        ["-db-2", "-db-1"]
    );
}

#[test]
fn recreates_a_deleted_revision_although_an_older_one_only_lacks_fields() {
    let mut set = set(1, "OrderedReady");
    let older = revision(&set);
    let template = set.spec.or_default_mut().template.metadata.as_mut().unwrap();
    template.annotations = object(json!({"kubectl.kubernetes.io/restartedAt": "now"}));
    let deleted = revision(&set).metadata.name.clone().unwrap();
    set.metadata.generation = Some(2);
    set.status = object(json!({"observedGeneration": 2, "updateRevision": deleted}));
    assert_eq!(writes(&decide(&set, &[], &[older])), [format!("+{deleted}")]);
}

#[test]
fn creates_no_pod_on_a_terminating_claim() {
    let set = set(1, "OrderedReady");
    let revisions = [revision(&set)];
    let seen = Observed {
        claim: &|_| {
            Some(Arc::new(object(
                json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            )))
        },
        ..observed(&set, &[], &revisions)
    };
    assert_eq!(writes(&plan_for(&seen)), [""; 0]);
}

#[test]
fn retention_policy_sets_the_owners_of_claims() {
    let owned_by = |uid: &str| json!([{"uid": uid, "controller": true}]);
    for (when_deleted, when_scaled, before, expected) in [
        ("Retain", "Retain", json!([]), json!([])),
        ("Retain", "Retain", owned_by("u"), json!([null, null])),
        ("Delete", "Retain", json!([]), json!(["db", "db"])),
        ("Retain", "Delete", json!([]), json!(["db-1"])),
        ("Delete", "Delete", json!([]), json!(["db", "db-1"])),
        ("Delete", "Delete", owned_by("operator"), json!([])),
    ] {
        let mut set = set(1, "OrderedReady");
        set.spec.or_default_mut().persistent_volume_claim_retention_policy =
            object(json!({"whenDeleted": when_deleted, "whenScaled": when_scaled}));
        let seen = Observed {
            set: &set,
            pods: &[0, 1].map(|n| pod(n, "r", "Running", true)),
            revisions: &[],
            any_revision: &|_| None,
            claim: &|_| Some(Arc::new(object(json!({"metadata": {"ownerReferences": before}})))),
            any_pod: &|_| None,
            refusals: Refusals::default(),
        };
        let spec = set.spec.as_option().unwrap();
        let updates: Vec<_> = seen
            .pods
            .iter()
            .flat_map(|pod| retention::updates(&seen, spec, pod))
            .collect();
        assert!(updates.iter().all(|update| update.on_success.is_none()));
        let owners: Vec<_> = updates
            .iter()
            .map(|a| &a.body["metadata"]["ownerReferences"][0]["name"])
            .collect();
        assert_eq!(json!(owners), expected, "{when_deleted} {when_scaled} {before}");
    }
}

#[test]
fn status_follows_the_pods_during_a_foreground_deletion() {
    let mut set = set(2, "OrderedReady");
    set.metadata.deletion_timestamp = object(json!("2026-01-01T00:00:00Z"));
    let plan = decide(&set, &[pod(0, "old", "Running", true)], &[]);
    assert!(plan.actions.is_empty());
    assert_eq!(plan.status.unwrap().body["status"]["replicas"], 1);
}

#[test]
fn unready_pod_delays_the_retention_policy_only_in_order() {
    for (policy, updates) in [("OrderedReady", 0), ("Parallel", 1)] {
        let mut set = set(1, policy);
        set.spec.or_default_mut().persistent_volume_claim_retention_policy =
            object(json!({"whenDeleted": "Delete"}));
        let seen = Observed {
            set: &set,
            pods: &[pod(0, "old", "Running", false)],
            revisions: &[revision(&set)],
            any_revision: &|_| None,
            claim: &|_| Some(Arc::default()),
            any_pod: &|_| None,
            refusals: Refusals::default(),
        };
        let actions = plan_for(&seen).actions;
        assert_eq!(
            actions
                .iter()
                .filter(|action| action.verb == Verb::Update)
                .count(),
            updates,
            "{policy}"
        );
    }
}

#[test]
fn waits_for_a_foreign_pod_with_the_same_name() {
    let set = set(1, "OrderedReady");
    let seen = Observed {
        set: &set,
        pods: &[],
        revisions: &[revision(&set)],
        any_revision: &|_| None,
        claim: &|_| None,
        any_pod: &|_| Some(pod(0, "other", "Running", true)),
        refusals: Refusals::default(),
    };
    let plan = plan_for(&seen);
    assert_eq!(writes(&plan), ["+data-db-0"]);
    assert!(
        plan.actions[0]
            .on_success
            .as_ref()
            .unwrap()
            .message
            .ends_with(" success")
    );
}

#[test]
fn changing_the_claim_owners_of_a_started_pod_is_reported() {
    let mut set = set(1, "OrderedReady");
    set.spec.or_default_mut().persistent_volume_claim_retention_policy =
        object(json!({"whenDeleted": "Delete"}));
    for (phase, expected) in [
        ("Pending", None),
        ("Running", Some("update Pod db-0 in StatefulSet db successful")),
    ] {
        let seen = Observed {
            set: &set,
            pods: &[pod(0, "old", phase, phase == "Running")],
            revisions: &[revision(&set)],
            any_revision: &|_| None,
            claim: &|_| Some(Arc::default()),
            any_pod: &|_| None,
            refusals: Refusals::default(),
        };
        let actions = plan_for(&seen).actions;
        assert_eq!(
            actions[0].on_success.as_ref().map(|note| note.message.as_str()),
            expected
        );
    }
}

#[test]
fn parallel_creation_stops_only_after_the_batch_with_a_terminating_foreign_pod() {
    let mut set = set(5, "Parallel");
    set.spec.or_default_mut().volume_claim_templates = None;
    let (pods, revisions) = ([pod(5, "old", "Running", true)], [revision(&set)]);
    let deleted = Some("2026-01-01T00:00:00Z");
    for (taken, deleted, expected) in [
        ("db-0", deleted, ""),
        ("db-1", deleted, "+db-0 +db-2"),
        ("db-3", deleted, "+db-0 +db-1 +db-2 +db-4"),
        ("db-0", None, "+db-1 +db-2 +db-3 +db-4 -db-5"),
    ] {
        let other = json!({"metadata": {"deletionTimestamp": deleted}});
        let seen = Observed {
            any_pod: &|name| (name == taken).then(|| cached(object(other.clone()))),
            ..observed(&set, &pods, &revisions)
        };
        let plan = plan_for(&seen);
        assert_eq!(writes(&plan).join(" "), expected, "{taken}");
    }
}

#[test]
fn on_delete_update_completes_once_all_pods_are_replaced() {
    let mut set = set(1, "OrderedReady");
    set.spec.or_default_mut().update_strategy = object(json!({"type": "OnDelete"}));
    let revisions = Revisions {
        current: "old".to_owned(),
        update: "new".to_owned(),
        current_template: PodTemplateSpec::default(),
    };
    for revision in ["old", "new"] {
        let seen = Observed {
            set: &set,
            pods: &[pod(0, revision, "Running", true)],
            revisions: &[],
            any_revision: &|_| None,
            any_pod: &|_| None,
            refusals: Refusals::default(),
            claim: &|_| None,
        };
        let plan = plan_status(
            &seen,
            set.spec.as_option().unwrap(),
            &revisions,
            &[],
            Timestamp::UNIX_EPOCH,
        );
        assert_eq!(plan.status.unwrap().body["status"]["currentRevision"], revision);
    }
}

#[test]
fn revision_cannot_choose_the_namespace_of_a_pod() {
    let mut set = set(1, "OrderedReady");
    set.metadata.namespace = Some("tenant".into());
    let update = revision(&set);
    let mut forged = ControllerRevision::clone(&update);
    (forged.metadata.name, forged.revision) = (Some("db-forged".into()), Default::default());
    let data = &mut forged.data.or_default_mut().0;
    data["metadata"] = json!({"namespace": "kube-system"});
    data["spec"]["template"]["metadata"]["namespace"] = "kube-system".into();
    data["spec"]["template"]["metadata"]["labels"]["forged"] = "yes".into();
    set.status = Some(object(json!({"replicas": 0, "currentRevision": "db-forged"})));
    set.spec.or_default_mut().update_strategy = Some(object(json!({"rollingUpdate": {"partition": 1}})));
    let plan = decide(&set, &[], &[Arc::new(forged), update]);
    let pod = plan
        .actions
        .iter()
        .find(|action| action.target.name == "db-0")
        .unwrap();
    assert_eq!(pod.body["metadata"]["labels"]["forged"], "yes");
    assert_eq!(pod.body["metadata"]["namespace"], "tenant");
}

#[test]
fn claim_of_an_earlier_set_or_pod_is_not_adopted() {
    let mut set = set(1, "OrderedReady");
    set.spec.or_default_mut().persistent_volume_claim_retention_policy =
        object(json!({"whenDeleted": "Delete", "whenScaled": "Delete"}));
    let spec = set.spec.as_option().unwrap();
    for (api_version, kind, name) in [("apps/v1", "StatefulSet", "db"), ("v1", "Pod", "db-0")] {
        let owners = json!([{"apiVersion": api_version, "kind": kind, "name": name, "uid": "earlier"}]);
        let seen = Observed {
            set: &set,
            pods: &[pod(0, "r", "Pending", false)],
            revisions: &[],
            any_revision: &|_| None,
            claim: &|_| Some(Arc::new(object(json!({"metadata": {"ownerReferences": owners}})))),
            any_pod: &|_| None,
            refusals: Refusals::default(),
        };
        assert!(
            retention::updates(&seen, spec, &seen.pods[0]).is_empty(),
            "{kind}"
        );
        assert_eq!(
            retention::conflicts(&seen, spec, &seen.pods[0]).len(),
            1,
            "{kind}"
        );
        assert_eq!(retention::has_stale_claim(&seen, spec, 0), kind == "Pod");
    }
}

#[test]
fn waits_for_an_earlier_pods_claim_only_if_scaling_deletes_claims() {
    for (when_scaled, waits) in [("Retain", false), ("Delete", true)] {
        let mut set = set(1, "OrderedReady");
        set.spec.or_default_mut().persistent_volume_claim_retention_policy =
            object(json!({"whenScaled": when_scaled}));
        let owner =
            json!({"apiVersion": "v1", "kind": "Pod", "name": "db-0", "uid": "old", "controller": true});
        let seen = Observed {
            set: &set,
            pods: &[],
            revisions: &[],
            any_revision: &|_| None,
            claim: &|_| {
                Some(Arc::new(object(
                    json!({"metadata": {"ownerReferences": [owner]}}),
                )))
            },
            any_pod: &|_| None,
            refusals: Refusals::default(),
        };
        let spec = set.spec.as_option().unwrap();
        assert_eq!(retention::has_stale_claim(&seen, spec, 0), waits, "{when_scaled}");
    }
}

#[test]
fn adopted_pod_gets_its_identity_labels() {
    let set = set(1, "OrderedReady");
    let revisions = [revision(&set)];
    let mut adopted = pod(0, revisions[0].metadata.name.as_ref().unwrap(), "Running", true).to_pod();
    let labels = adopted.metadata.labels.as_mut().unwrap();
    labels.retain(|name, _| name == HASH_LABEL);
    let plan = decide(&set, &[cached(adopted)], &revisions);
    let labels: Vec<_> = plan
        .actions
        .iter()
        .map(|a| &a.body["metadata"]["labels"])
        .collect();
    let expected = json!({"statefulset.kubernetes.io/pod-name": "db-0", "apps.kubernetes.io/pod-index": "0"});
    assert_eq!(labels, [&expected]);
}

/// A set that deletes claims on scale-down, and a claim that a pod with this ordinal and UID owns.
fn set_and_claim(replicas: i32, ordinal: i32, uid: &str) -> (StatefulSet, Arc<PersistentVolumeClaim>) {
    let mut set = set(replicas, "Parallel");
    let spec = set.spec.or_default_mut();
    spec.persistent_volume_claim_retention_policy = object(json!({"whenScaled": "Delete"}));
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": format!("db-{ordinal}"), "uid": uid});
    let metadata = json!({"name": format!("data-db-{ordinal}"), "ownerReferences": [owner]});
    (set, Arc::new(object(json!({"metadata": metadata}))))
}

#[test]
fn parallel_update_waits_for_a_missing_pod() {
    let (set, claim) = set_and_claim(2, 1, "earlier");
    let (pods, revisions) = ([pod(0, "old", "Running", true)], [revision(&set)]);
    let seen = Observed {
        claim: &|name| (name == "data-db-1").then(|| claim.clone()),
        ..observed(&set, &pods, &revisions)
    };
    assert_eq!(writes(&plan_for(&seen)), [""; 0]);
}

/// The set was scaled down and up again, so the claim would be collected with the pod.
#[test]
fn failed_pod_loses_its_claim_before_it_is_deleted() {
    let (set, claim) = set_and_claim(1, 0, "u0");
    let (pods, revisions) = ([pod(0, "old", "Failed", false)], [revision(&set)]);
    let seen = Observed {
        claim: &|_| Some(claim.clone()),
        ..observed(&set, &pods, &revisions)
    };
    let verbs: Vec<_> = plan_for(&seen).actions.iter().map(|a| a.verb).collect();
    assert_eq!(verbs, [Verb::Update, Verb::Delete]);
}

#[test]
fn refused_write_holds_back_only_what_depends_on_it() {
    let old = |ordinal| pod(ordinal, "old", "Running", true);
    for (policy, pods, refused, expected) in [
        ("Parallel", vec![old(2)], "data-db-0", "+data-db-1 +db-1 -db-2"),
        ("Parallel", vec![old(0), old(1), old(2)], "db-2", "-db-1"),
        ("OrderedReady", vec![old(0), old(1), old(2)], "db-2", ""),
    ] {
        let set = set(2, policy);
        let revisions = [revision(&set)];
        let plans = |failures: &[Failure]| {
            let refusals = Refusals::new(failures, Timestamp::UNIX_EPOCH);
            reconcile(
                &Observed {
                    refusals,
                    ..observed(&set, &pods, &revisions)
                },
                Timestamp::UNIX_EPOCH,
            )
        };
        let plan = accepted(plans, |action| action.target.name == refused);
        assert_eq!(writes(&plan).join(" "), expected);
    }
}
