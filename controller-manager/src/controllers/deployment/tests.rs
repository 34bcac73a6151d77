//! Table tests of the deployment's pure steps.

use super::*;
use crate::testing::{accepted, merged};
use k8s_openapi::api::apps::v1::{
    DeploymentStrategy, ReplicaSetSpec, ReplicaSetStatus, RollingUpdateDeployment,
};
use k8s_openapi::api::core::v1::{Container, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_controller::Verb;
use serde_json::Value;

fn template(image: &str) -> PodTemplateSpec {
    PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some([("app".to_owned(), "web".to_owned())].into()),
            ..ObjectMeta::default()
        }),
        spec: Some(PodSpec {
            containers: vec![Container {
                name: "c".into(),
                image: Some(image.into()),
                ..Container::default()
            }],
            ..PodSpec::default()
        }),
    }
}

fn deployment(replicas: i32, image: &str, strategy: &str) -> Deployment {
    Deployment {
        metadata: ObjectMeta {
            name: Some("web".into()),
            namespace: Some("ns".into()),
            uid: Some("d".into()),
            generation: Some(1),
            ..ObjectMeta::default()
        },
        spec: Field::of(DeploymentSpec {
            replicas: Some(replicas),
            template: template(image),
            selector: LabelSelector {
                match_labels: Some([("app".to_owned(), "web".to_owned())].into()),
                match_expressions: None,
            },
            progress_deadline_seconds: Some(600),
            revision_history_limit: Some(10),
            strategy: Some(DeploymentStrategy {
                type_: Some(strategy.into()),
                rolling_update: Some(RollingUpdateDeployment {
                    max_surge: Some(IntOrString::String("25%".into())),
                    max_unavailable: Some(IntOrString::String("25%".into())),
                }),
            }),
            ..DeploymentSpec::default()
        }),
        status: None,
    }
}

fn set(name: &str, image: &str, size: i32, available: i32, desired: i32, max: i32) -> Arc<ReplicaSet> {
    let mut template = template(image);
    template
        .metadata
        .get_or_insert_default()
        .labels
        .get_or_insert_default()
        .insert(find::HASH_LABEL.into(), name.into());
    Arc::new(ReplicaSet {
        metadata: ObjectMeta {
            name: Some(name.into()),
            creation_timestamp: Some(Time(Timestamp::UNIX_EPOCH)),
            annotations: Some(
                [
                    (find::DESIRED.to_owned(), desired.to_string()),
                    (find::MAX.to_owned(), max.to_string()),
                    (
                        find::REVISION.to_owned(),
                        if image == "new" { "2" } else { "1" }.to_owned(),
                    ),
                ]
                .into(),
            ),
            ..ObjectMeta::default()
        },
        spec: Field::of(ReplicaSetSpec {
            replicas: Some(size),
            template: Some(template),
            ..ReplicaSetSpec::default()
        }),
        status: Some(ReplicaSetStatus {
            replicas: size,
            ready_replicas: Some(available),
            available_replicas: Some(available),
            ..ReplicaSetStatus::default()
        }),
    })
}

fn decide(deployment: &Deployment, sets: &[Arc<ReplicaSet>], old_pods: bool) -> Plan {
    merged(plans(deployment, sets, old_pods, &[]))
}

fn plans(
    deployment: &Deployment,
    sets: &[Arc<ReplicaSet>],
    old_pods: bool,
    failures: &[Failure],
) -> Vec<Plan> {
    let seen = Observed {
        deployment,
        sets,
        hash: "hash".into(),
        name_taken: sets.iter().any(|s| name_of(s) == "web-hash"),
        old_pods: &|_| old_pods,
        awaits_claims: false,
        failures,
    };
    reconcile(&seen, Timestamp::from_second(1000).unwrap())
}

/// "verb name size" of each action on a ReplicaSet.
fn writes(plan: &Plan) -> Vec<String> {
    let on_sets = plan.actions.iter().filter(|a| a.target.kind == "ReplicaSet");
    on_sets
        .map(|a| format!("{:?} {} {}", a.verb, a.target.name, a.body["spec"]["replicas"]))
        .collect()
}

fn recorded(mut deployment: Deployment) -> Deployment {
    deployment.metadata.annotations = Some([(find::REVISION.to_owned(), "2".to_owned())].into());
    let progressing = status::condition(
        status::PROGRESSING,
        "True",
        "ReplicaSetUpdated",
        String::new(),
        Timestamp::from_second(990).unwrap(),
    );
    status::set(deployment.status.get_or_insert_default(), progressing);
    deployment
}

#[test]
fn first_replica_set_starts_at_full_size() {
    let plan = decide(&deployment(3, "new", "RollingUpdate"), &[], false);
    assert_eq!(writes(&plan), ["Create web-hash 3"]);
    let create = &plan.actions[0];
    assert_eq!(create.body["metadata"]["annotations"][find::REVISION], "1");
    assert_eq!(
        create.body["spec"]["selector"]["matchLabels"][find::HASH_LABEL],
        "hash"
    );
    assert_eq!(
        create.on_success.as_ref().unwrap().message,
        "Scaled up replica set web-hash from 0 to 3"
    );
    let status = &plan.actions[1];
    assert_eq!(
        (status.verb, status.target.subresource),
        (Verb::Update, Some("status"))
    );
    assert_eq!(
        status.body["status"]["conditions"][0]["reason"],
        "NewReplicaSetCreated"
    );
}

#[test]
fn rolling_update_respects_surge_and_unavailability() {
    let wanted = recorded(deployment(10, "new", "RollingUpdate"));
    // Surge 3 (25 % up), unavailable 2 (25 % down).
    let table: [(i32, i32, i32, i32, &[&str]); 6] = [
        (10, 10, 0, 0, &["Update new 3"]),
        (10, 10, 3, 0, &["Update old 8"]),
        (8, 8, 3, 0, &["Update new 5"]),
        (8, 8, 5, 0, &[]),
        (8, 8, 5, 5, &["Update old 3"]),
        (0, 0, 10, 10, &[]),
    ];
    for (old, old_available, new, new_available, expected) in table {
        let sets = [
            set("old", "old", old, old_available, 10, 13),
            set("new", "new", new, new_available, 10, 13),
        ];
        assert_eq!(
            writes(&decide(&wanted, &sets, false)),
            expected,
            "old {old} new {new}/{new_available}"
        );
    }
}

#[test]
fn unhealthy_old_pods_go_first() {
    let wanted = recorded(deployment(10, "new", "RollingUpdate"));
    let sets = [set("old", "old", 8, 3, 10, 13), set("new", "new", 5, 5, 10, 13)];
    assert_eq!(writes(&decide(&wanted, &sets, false)), ["Update old 3"]);
}

#[test]
fn recreate_waits_for_the_last_old_pod() {
    let wanted = recorded(deployment(2, "new", "Recreate"));
    let running = [set("old", "old", 2, 2, 2, 2)];
    assert_eq!(writes(&decide(&wanted, &running, true)), ["Update old 0"]);
    let ended = [set("old", "old", 0, 0, 2, 2)];
    assert!(writes(&decide(&wanted, &ended, true)).is_empty());
    assert_eq!(writes(&decide(&wanted, &ended, false)), ["Create web-hash 2"]);
}

#[test]
fn scaling_keeps_proportions() {
    let wanted = recorded(deployment(20, "new", "RollingUpdate"));
    // 10 -> 20 in the middle of a rollout, surge 25 % of 20 = 5: 25 allowed, 13 there.
    let sets = [set("old", "old", 8, 8, 10, 13), set("new", "new", 5, 5, 10, 13)];
    assert_eq!(
        writes(&decide(&wanted, &sets, false)),
        ["Update old 15", "Update new 10"]
    );
}

#[test]
fn paused_deployment_creates_no_replica_set() {
    let mut wanted = recorded(deployment(3, "new", "RollingUpdate"));
    wanted.spec.or_default_mut().paused = Some(true);
    let plan = decide(&wanted, &[set("old", "old", 3, 3, 3, 4)], false);
    assert_eq!(
        plan.actions[0].body["status"]["conditions"][0]["reason"],
        "DeploymentPaused"
    );
    let wanted = status::paused_condition(&wanted, Timestamp::UNIX_EPOCH).unwrap();
    assert!(writes(&decide(&wanted, &[set("old", "old", 3, 3, 3, 4)], false)).is_empty());
}

#[test]
fn name_in_use_counts_as_a_collision() {
    let plan = decide(
        &deployment(1, "new", "RollingUpdate"),
        &[set("web-hash", "other", 1, 1, 1, 2)],
        false,
    );
    assert_eq!(plan.actions[0].body["status"]["collisionCount"], 1);
}

#[test]
fn history_is_truncated() {
    let mut wanted = recorded(deployment(1, "new", "RollingUpdate"));
    wanted.spec.or_default_mut().revision_history_limit = Some(1);
    let sets = [
        set("a", "a", 0, 0, 1, 2),
        set("b", "b", 0, 0, 1, 2),
        set("new", "new", 1, 1, 1, 2),
    ];
    let sets_told = find::split_new_and_old(&wanted, &sets);
    wanted.status = Some(serde_json::from_value(status_of(&wanted, &sets_told)).unwrap());
    let plan = decide(&wanted, &sets, false);
    let deleted: Vec<_> = plan
        .actions
        .iter()
        .map(|a| (a.verb, a.target.name.as_str()))
        .collect();
    assert_eq!(deleted, [(Verb::Delete, "a")]);
}

fn status_of(deployment: &Deployment, sets: &Sets) -> Value {
    let plan = status::plan_rollout_status(deployment, sets, Timestamp::from_second(1000).unwrap());
    plan.status.unwrap().body["status"].clone()
}

#[test]
fn progress_ends_in_available_or_a_missed_deadline() {
    let wanted = recorded(deployment(1, "new", "RollingUpdate"));
    let done = find::split_new_and_old(&wanted, &[set("new", "new", 1, 1, 1, 2)]);
    let status = status_of(&wanted, &done);
    let reason = |status: &Value, type_: &str| {
        let conditions = status["conditions"].as_array().unwrap().clone();
        conditions.iter().find(|c| c["type"] == type_).unwrap()["reason"].clone()
    };
    assert_eq!(reason(&status, "Progressing"), "NewReplicaSetAvailable");
    assert_eq!(reason(&status, "Available"), "MinimumReplicasAvailable");
    let stuck = find::split_new_and_old(&wanted, &[set("new", "new", 1, 0, 1, 2)]);
    let waiting = status::plan_rollout_status(&wanted, &stuck, Timestamp::from_second(1000).unwrap());
    let mut later = wanted.clone();
    later.status = Some(serde_json::from_value(waiting.status.unwrap().body["status"].clone()).unwrap());
    let waiting = status::plan_rollout_status(&later, &stuck, Timestamp::from_second(1100).unwrap());
    assert!(waiting.status.is_none() && waiting.retry_after.is_some());
    let late = status::plan_rollout_status(&later, &stuck, Timestamp::from_second(1700).unwrap());
    let status = late.status.unwrap().body["status"].clone();
    assert_eq!(reason(&status, "Progressing"), "ProgressDeadlineExceeded");
}

#[test]
fn pods_that_a_replica_set_is_about_to_delete_do_not_count_as_available() {
    let sets = [set("a", "old", 3, 5, 2, 3), set("b", "new", 0, 0, 2, 3)];
    let plan = decide(&recorded(deployment(2, "new", "RollingUpdate")), &sets, true);
    assert_eq!(writes(&plan), ["Update a 2"]);
}

#[test]
fn long_name_is_cut() {
    let mut long = deployment(1, "new", "RollingUpdate");
    for (name, kept) in [("a".repeat(253), 248), ("a".repeat(247) + ".b", 247)] {
        long.metadata.name = Some(name);
        assert_eq!(find::new_set_name(&long, "hash"), "a".repeat(kept) + "-hash");
    }
}

#[test]
fn outdated_size_annotation_does_not_stall_a_rollout() {
    let wanted = recorded(deployment(3, "new", "RollingUpdate"));
    let plan = decide(&wanted, &[set("old", "old", 3, 3, 2, 3)], false);
    assert_eq!(writes(&plan), ["Update old 3"]);
    assert_eq!(
        plan.actions[0].body["metadata"]["annotations"][find::DESIRED],
        "3"
    );
}

#[test]
fn recreate_waits_until_the_old_set_has_seen_its_size() {
    let mut old = set("old", "old", 0, 0, 2, 2);
    Arc::make_mut(&mut old).metadata.generation = Some(2);
    let plan = decide(&recorded(deployment(2, "new", "Recreate")), &[old], false);
    assert_eq!(writes(&plan), [""; 0]);
}

#[test]
fn old_set_is_deleted_only_if_it_is_unchanged() {
    let mut wanted = deployment(1, "new", "RollingUpdate");
    wanted.spec.or_default_mut().revision_history_limit = Some(0);
    let mut old = set("old", "old", 0, 0, 1, 2);
    Arc::make_mut(&mut old).metadata.resource_version = Some("7".into());
    let deletions = strategy::cleanup(&wanted, &[old]);
    assert_eq!(deletions[0].body["preconditions"]["resourceVersion"], "7");
}

#[test]
fn scales_although_its_status_is_refused() {
    let wanted = deployment(5, "new", "RollingUpdate");
    let sets = [set("new", "new", 3, 3, 3, 4)];
    let plan = accepted(
        |failures| plans(&wanted, &sets, false, failures),
        |a| a.target.kind == "Deployment",
    );
    assert_eq!(writes(&plan), ["Update new 5"]);
}

#[test]
fn scales_down_other_old_sets_although_one_is_refused() {
    let wanted = recorded(deployment(2, "new", "Recreate"));
    let sets = [set("a", "a", 1, 1, 2, 2), set("b", "b", 1, 1, 2, 2)];
    let plan = accepted(
        |failures| plans(&wanted, &sets, true, failures),
        |a| a.target.name == "a",
    );
    assert_eq!(writes(&plan), ["Update b 0"]);
}

#[test]
fn refused_rollback_keeps_the_serving_set() {
    let wanted = deployment(2, "old", "Recreate");
    let sets = [set("old", "old", 0, 0, 2, 2), set("new", "new", 2, 2, 2, 2)];
    let plan = accepted(
        |failures| plans(&wanted, &sets, true, failures),
        |a| a.target.name == "old",
    );
    assert_eq!(writes(&plan), [""; 0]);
}

#[test]
fn pending_adoption_keeps_the_serving_set() {
    let seen = Observed {
        deployment: &recorded(deployment(2, "new", "Recreate")),
        sets: &[set("old", "old", 2, 2, 2, 2)],
        hash: "hash".into(),
        name_taken: false,
        old_pods: &|_| true,
        awaits_claims: true,
        failures: &[],
    };
    assert_eq!(writes(&merged(reconcile(&seen, Timestamp::UNIX_EPOCH))), [""; 0]);
}

#[test]
fn ignores_a_negative_number_of_replicas_in_an_annotation() {
    assert_eq!(
        find::replicas_annotation(&set("a", "a", 1, 1, 1, -1), find::MAX),
        None
    );
}

fn written_status(plans: Vec<Plan>) -> Value {
    merged(plans).status.unwrap().body["status"].take()
}

#[test]
fn time_of_a_pause_does_not_count_while_the_resumed_condition_is_refused() {
    let mut resumed = deployment(4, "new", "RollingUpdate");
    resumed.status = crate::testing::object(serde_json::json!({
        "replicas": 4, "updatedReplicas": 4,
        "conditions": [{"type": "Progressing", "status": "Unknown", "reason": "DeploymentPaused",
            "lastUpdateTime": Timestamp::UNIX_EPOCH}],
    }));
    let refused = [crate::testing::failure(Verb::Update, "Deployment", 500)];
    let status = written_status(plans(&resumed, &[set("b", "new", 4, 0, 4, 5)], false, &refused));
    assert_eq!(status["conditions"][0]["reason"], "DeploymentPaused");
}

#[test]
fn replica_set_without_a_status_has_no_terminating_pods() {
    let mut old = set("a", "old", 4, 4, 4, 5);
    Arc::make_mut(&mut old)
        .status
        .as_mut()
        .unwrap()
        .terminating_replicas = Some(2);
    let mut sets = [old, set("b", "new", 0, 0, 4, 5)];
    let terminating = |sets: &[Arc<ReplicaSet>]| {
        let rolling = deployment(4, "new", "RollingUpdate");
        let plan = status::plan_status(
            &rolling,
            &find::split_new_and_old(&rolling, sets),
            Timestamp::UNIX_EPOCH,
        );
        written_status(vec![plan])["terminatingReplicas"].as_i64()
    };
    assert_eq!(terminating(&sets), Some(2));
    // A controller that does not count them has synced this one.
    Arc::make_mut(&mut sets[1])
        .status
        .as_mut()
        .unwrap()
        .observed_generation = Some(1);
    assert_eq!(terminating(&sets), None);
}

#[test]
fn status_counts_pods_while_the_new_replica_set_is_refused() {
    let refused = [crate::testing::failure(Verb::Create, "ReplicaSet", 403)];
    let (rolling, old) = (
        deployment(4, "new", "RollingUpdate"),
        [set("a", "old", 4, 1, 4, 5)],
    );
    let status = written_status(plans(&rolling, &old, false, &refused));
    assert_eq!(status["availableReplicas"], 1);
    assert_eq!(status["conditions"][1]["reason"], "ReplicaSetCreateError");
}

#[test]
fn recreate_is_progressing_when_all_old_pods_stop_at_once() {
    let mut edited = deployment(4, "new", "Recreate");
    let available =
        serde_json::json!({"type": "Progressing", "status": "True", "reason": "NewReplicaSetAvailable"});
    edited.status = crate::testing::object(serde_json::json!({"replicas": 4, "conditions": [available]}));
    let status = written_status(plans(&edited, &[set("a", "old", 0, 0, 4, 4)], true, &[]));
    assert_eq!(status["conditions"][1]["reason"], "ReplicaSetUpdated");
}
