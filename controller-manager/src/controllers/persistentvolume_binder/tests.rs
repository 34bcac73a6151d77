//! Tables of claims and volumes, and what is decided on them.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_controller::Verb;
use serde_json::{Value, json};

use super::volume::{MIGRATED_TO, PROVISIONED_BY, release};
use super::*;

fn volume(name: &str, size: &str, rest: Value) -> Arc<PersistentVolume> {
    let mut volume = json!({
        "metadata": {"name": name, "uid": format!("uid-{name}")},
        "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]},
        "status": {"phase": "Available"},
    });
    merge(&mut volume, rest);
    Arc::new(serde_json::from_value(volume).unwrap())
}

fn claim(rest: Value) -> PersistentVolumeClaim {
    let mut claim = json!({
        "metadata": {"name": "data", "namespace": "ns", "uid": "uid-data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "5Gi"}}},
        "status": {"phase": "Pending"},
    });
    merge(&mut claim, rest);
    serde_json::from_value(claim).unwrap()
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}

fn reference(name: &str, uid: &str) -> Value {
    json!({"spec": {"claimRef": {"namespace": "ns", "name": name, "uid": uid}}})
}

fn class(provisioner: &str, mode: &str) -> StorageClass {
    serde_json::from_value(
        json!({"metadata": {"name": "c"}, "provisioner": provisioner, "volumeBindingMode": mode}),
    )
    .unwrap()
}

/// What a plan writes, and the reasons of its events.
fn writes(plan: &Plan) -> String {
    let write = |action: &Action| {
        let phase = action.body["status"]["phase"].as_str().unwrap_or_default();
        match action.target.subresource {
            Some(_) => format!("{} is {phase}", action.target.name),
            None => format!("{:?} {}", action.verb, action.target.name),
        }
    };
    let actions = plan.actions.iter().chain(&plan.status);
    let notes = actions.clone().filter_map(|action| action.on_success.as_ref());
    let notes = notes.chain(&plan.report.notes).map(|note| note.reason.to_owned());
    actions.map(write).chain(notes).collect::<Vec<_>>().join(", ")
}

#[test]
fn binds_the_smallest_matching_volume() {
    let volumes = [
        volume("small", "1Gi", json!({})),
        volume("large", "100Gi", json!({})),
        volume("right", "8Gi", json!({})),
        volume(
            "shared",
            "5Gi",
            json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}}),
        ),
        volume("classy", "5Gi", json!({"spec": {"storageClassName": "c"}})),
        volume("block", "5Gi", json!({"spec": {"volumeMode": "Block"}})),
        volume("taken", "5Gi", reference("other", "u")),
        volume("new", "5Gi", json!({"status": {"phase": "Pending"}})),
    ];
    let best = |claim: &PersistentVolumeClaim| {
        let found = matching::best(claim, &volumes, false);
        found
            .map_or("", |v| v.metadata.name.as_deref().unwrap())
            .to_owned()
    };
    assert_eq!(best(&claim(json!({}))), "right");
    let spec = |spec: Value| claim(json!({"spec": spec}));
    assert_eq!(best(&spec(json!({"accessModes": ["ReadWriteMany"]}))), "shared");
    assert_eq!(best(&spec(json!({"storageClassName": "c"}))), "classy");
    assert_eq!(best(&spec(json!({"volumeMode": "Block"}))), "block");
    assert_eq!(best(&spec(json!({"selector": {"matchLabels": {"a": "b"}}}))), "");
    assert!(matching::best(&claim(json!({})), &volumes, true).is_none());
}

#[test]
fn binding_takes_one_write_per_plan() {
    let (mut one, mut other) = (claim(json!({})), volume("v", "5Gi", json!({})));
    let mut steps = Vec::new();
    for _ in 0..5 {
        let plan = reconcile_claim(&one, std::slice::from_ref(&other), None, None, &[]);
        steps.push(writes(&plan));
        for action in plan.actions.iter().chain(&plan.status) {
            match action.target.kind.as_str() {
                "PersistentVolume" => other = Arc::new(serde_json::from_value(action.body.clone()).unwrap()),
                _ => one = serde_json::from_value(action.body.clone()).unwrap(),
            }
        }
    }
    assert_eq!(
        steps,
        ["Update v", "v is Bound", "Update data", "data is Bound", ""]
    );
    assert_eq!(writes(&reconcile_volume(&other, Some(&one))), "");
    assert_eq!(
        one.status.as_ref().unwrap().capacity.as_ref().unwrap()["storage"].0,
        "5Gi"
    );
    assert!(has(&other.metadata.annotations, BOUND_BY_CONTROLLER));

    let mut grown = other.as_ref().clone();
    let capacity = [("storage".to_owned(), Quantity("9Gi".to_owned()))].into();
    grown.spec.as_mut().unwrap().capacity = Some(capacity);
    assert_eq!(
        writes(&reconcile_claim(&one, &[Arc::new(grown)], None, None, &[])),
        ""
    );
}

#[test]
fn unbound_claim_gets_an_event() {
    let external = class("example.com/disks", "Immediate");
    let table = [
        (json!({}), None, "FailedBinding"),
        (
            json!({"spec": {"storageClassName": "c"}}),
            None,
            "ProvisioningFailed",
        ),
        (
            json!({"spec": {"storageClassName": "c"}}),
            Some(class("kubernetes.io/no-provisioner", "WaitForFirstConsumer")),
            "WaitForFirstConsumer",
        ),
        (
            json!({"spec": {"storageClassName": "c"}}),
            Some(external.clone()),
            "Update data",
        ),
        (json!({"spec": {"volumeName": "v"}}), None, ""),
    ];
    for (rest, class, expected) in table {
        assert_eq!(
            writes(&reconcile_claim(
                &claim(rest.clone()),
                &[],
                class.as_ref(),
                None,
                &[]
            )),
            expected,
            "{rest}"
        );
    }
    let waits = class("example.com/disks", "WaitForFirstConsumer");
    let mut asked = claim(json!({"spec": {"storageClassName": "c"}}));
    assert_eq!(
        writes(&reconcile_claim(&asked, &[], Some(&waits), None, &[])),
        "WaitForFirstConsumer"
    );
    annotate(&mut asked.metadata.annotations, SELECTED_NODE, "n");
    assert_eq!(
        writes(&reconcile_claim(&asked, &[], Some(&waits), None, &[])),
        "Update data"
    );
    for name in PROVISIONERS {
        annotate(&mut asked.metadata.annotations, name, "example.com/disks");
    }
    assert_eq!(
        writes(&reconcile_claim(&asked, &[], Some(&external), None, &[])),
        "ExternalProvisioning"
    );
}

#[test]
fn requested_volume_must_match_and_be_available() {
    let asked = claim(json!({"spec": {"volumeName": "v"}}));
    let table = [
        (volume("v", "5Gi", json!({})), "Update v"),
        (volume("v", "1Gi", json!({})), "VolumeMismatch"),
        (volume("v", "1Gi", reference("data", "")), "Update v"),
        (volume("v", "5Gi", reference("other", "u")), "FailedBinding"),
    ];
    for (volume, expected) in table {
        assert_eq!(
            writes(&reconcile_claim(&asked, &[volume], None, None, &[])),
            expected
        );
    }
}

#[test]
fn lost_claim_gets_one_event() {
    let bound = json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}, "spec": {"volumeName": "v"}});
    let mut one = claim(bound);
    assert_eq!(
        writes(&reconcile_claim(&one, &[], None, None, &[])),
        "data is Lost, ClaimLost"
    );
    let stolen = volume("v", "5Gi", reference("data", "another"));
    assert_eq!(
        writes(&reconcile_claim(&one, &[stolen], None, None, &[])),
        "data is Lost, ClaimMisbound"
    );
    one.status.as_mut().unwrap().phase = Some("Lost".to_owned());
    assert_eq!(writes(&reconcile_claim(&one, &[], None, None, &[])), "");
}

#[test]
fn volumes_follow_their_claims() {
    let held = |rest: Value| {
        let mut all = reference("data", "uid-data");
        merge(&mut all, rest);
        volume("v", "5Gi", all)
    };
    let policy = |policy: &str| {
        json!({"spec": {"persistentVolumeReclaimPolicy": policy},
            "status": {"phase": "Released"}})
    };
    let (elsewhere, again) = (
        claim(json!({"spec": {"volumeName": "w"}})),
        claim(json!({"metadata": {"uid": "later"}})),
    );
    let table = [
        (
            volume("v", "5Gi", json!({"status": {"phase": "Pending"}})),
            None,
            "v is Available",
        ),
        (held(json!({})), None, "v is Released"),
        (held(json!({"spec": {"claimRef": {"name": null}}})), None, ""),
        (held(json!({})), Some(&again), "v is Released"),
        (held(policy("Retain")), None, ""),
        (held(policy("Delete")), None, "v is Failed, VolumeFailedDelete"),
        (held(policy("Recycle")), None, "v is Failed, VolumeFailedRecycle"),
        (held(json!({})), Some(&elsewhere), "Update v"),
    ];
    for (volume, claim, expected) in table {
        assert_eq!(writes(&reconcile_volume(&volume, claim)), expected);
    }
    let mut made = held(policy("Delete")).as_ref().clone();
    annotate(
        &mut made.metadata.annotations,
        PROVISIONED_BY,
        "example.com/disks",
    );
    assert_eq!(writes(&reconcile_volume(&made, None)), "", "its maker deletes it");
    let freed = reconcile_volume(&held(json!({})), Some(&elsewhere));
    assert_eq!(freed.actions[0].verb, Verb::Update);
    assert!(freed.actions[0].body["spec"]["claimRef"]["uid"].is_null());
}

#[test]
fn waiting_claim_names_its_unscheduled_pods() {
    let waits = class("example.com/disks", "WaitForFirstConsumer");
    let pod = |name: &str, node: &str| {
        Arc::new(crate::testing::object(
            json!({"metadata": {"name": name}, "spec": {"nodeName": node}}),
        ))
    };
    let pods = [pod("b", ""), pod("a", ""), pod("c", "node")];
    let note = reconcile_claim(&claim(json!({})), &[], Some(&waits), None, &pods)
        .report
        .notes
        .remove(0);
    assert_eq!(
        (note.reason, note.message.as_str()),
        ("WaitForPodScheduled", "waiting for pods a,b to be scheduled")
    );
}

#[test]
fn assigns_the_default_class_to_a_classless_claim_that_no_volume_matches() {
    let assigned = |claim: Value, volumes: &[_]| {
        let plan = reconcile_claim(&self::claim(claim), volumes, None, Some("standard"), &[]);
        let mut classes = plan
            .actions
            .iter()
            .map(|action| &action.body["spec"]["storageClassName"]);
        classes.any(|class| class == "standard")
    };
    assert!(assigned(json!({}), &[]));
    assert!(!assigned(json!({}), &[volume("v", "5Gi", json!({}))]));
    for chosen in [
        json!({"spec": {"storageClassName": ""}}),
        json!({"spec": {"volumeName": "v"}}),
        json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": ""}}}),
    ] {
        assert!(!assigned(chosen.clone(), &[]), "{chosen}");
    }
}

#[test]
fn the_newest_marked_class_is_the_default() {
    let classes = [
        ("d", 2030, "false"),
        ("c", 2021, "true"),
        ("b", 2021, "true"),
        ("a", 2020, "true"),
    ];
    let classes = classes.map(|(name, year, mark)| {
        let metadata = json!({"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z"),
            "annotations": {"storageclass.kubernetes.io/is-default-class": mark}});
        Arc::new(serde_json::from_value(json!({"metadata": metadata, "provisioner": "p"})).unwrap())
    });
    assert_eq!(default_class::among(&classes), Some("b"));
    assert_eq!(default_class::among(&classes[..1]), None);
}

#[test]
fn requested_volume_is_refused_if_deleted_or_reserved_without_a_namespace() {
    let requesting = claim(json!({"spec": {"volumeName": "v"}}));
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let reserved = json!({"spec": {"claimRef": {"name": "other"}}});
    for (state, reason) in [(deleted, "VolumeMismatch"), (reserved, "FailedBinding")] {
        let plan = reconcile_claim(&requesting, &[volume("v", "5Gi", state)], None, None, &[]);
        assert_eq!(writes(&plan), reason);
    }
}

#[test]
fn claim_is_bound_while_it_is_being_deleted() {
    let deleted = claim(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    let plan = reconcile_claim(&deleted, &[volume("v", "5Gi", json!({}))], None, None, &[]);
    assert_eq!(writes(&plan), "Update v");
}

#[test]
fn migrated_volume_is_left_to_its_driver() {
    for (driver, expected) in [("example.com", ""), ("", "v is Failed, VolumeFailedDelete")] {
        let state = json!({"metadata": {"annotations": {MIGRATED_TO: driver}},
            "spec": {"persistentVolumeReclaimPolicy": "Delete"}, "status": {"phase": "Released"}});
        assert_eq!(writes(&release(&volume("v", "5Gi", state))), expected);
    }
}

#[test]
fn reserved_volume_of_another_mode_is_reported() {
    let reserved = volume("v", "5Gi", reference("data", "uid-data"));
    for (mode, expected) in [("Filesystem", ""), ("Block", "VolumeMismatch, VolumeMismatch")] {
        let unbound = claim(json!({"spec": {"volumeMode": mode}}));
        assert_eq!(writes(&reconcile_volume(&reserved, Some(&unbound))), expected);
    }
}

fn bound_claim(status: Value) -> PersistentVolumeClaim {
    let metadata = json!({"annotations": {BIND_COMPLETED: "yes"}});
    claim(json!({"metadata": metadata, "spec": {"volumeName": "v"}, "status": status}))
}

#[test]
fn bound_claim_does_not_take_a_volume_reserved_without_a_namespace() {
    let reserved = volume("v", "5Gi", json!({"spec": {"claimRef": {"name": "other"}}}));
    let plan = reconcile_claim(
        &bound_claim(json!({"phase": "Bound"})),
        &[reserved],
        None,
        None,
        &[],
    );
    assert_eq!(writes(&plan), "data is Lost, ClaimMisbound");
}

#[test]
fn only_the_first_binding_sets_the_attributes_class_and_a_loss_clears_it() {
    let mut held = reference("data", "uid-data");
    merge(
        &mut held,
        json!({"spec": {"volumeAttributesClassName": "fast"}, "status": {"phase": "Bound"}}),
    );
    let class = |status: Value, volumes: &[Arc<PersistentVolume>]| {
        let plan = reconcile_claim(&bound_claim(status), volumes, None, None, &[]);
        plan.status.unwrap().body["status"]["currentVolumeAttributesClassName"].take()
    };
    let volumes = [volume("v", "5Gi", held)];
    assert_eq!(class(json!({"phase": "Pending"}), &volumes), "fast");
    assert_eq!(class(json!({"phase": "Lost"}), &volumes), Value::Null);
    let bound = json!({"phase": "Bound", "currentVolumeAttributesClassName": "fast"});
    assert_eq!(class(bound, &[]), Value::Null);
}

#[test]
fn in_tree_finalizer_stays_only_while_a_plugin_has_to_delete_the_disk() {
    for (provisioner, policy, expected) in [
        ("kubernetes.io/aws-ebs", "Delete", "Update v"),
        ("kubernetes.io/host-path", "Retain", "Update v"),
        ("kubernetes.io/host-path", "Delete", ""),
        ("example.com/disk", "Retain", ""),
    ] {
        let metadata = json!({"annotations": {PROVISIONED_BY: provisioner},
            "finalizers": ["kubernetes.io/pv-controller"]});
        let fields = json!({"metadata": metadata, "spec": {"persistentVolumeReclaimPolicy": policy}});
        let plan = reconcile_volume(&volume("v", "5Gi", fields), None);
        assert_eq!(writes(&plan), expected, "{provisioner} {policy}");
    }
}
