//! Pods with claims, on node `a` in zone `a` and node `b` in zone `b`.

use super::*;
use crate::cache::details::Attachment;
use crate::framework::plugins::pod_topology_spread::ZONE;
use crate::model::volume::{BoundVolume, Capacity, Claim, Class};
use crate::testing::object;

impl World {
    fn with_class(class: Value) -> Self {
        let mut world = Self::new(&[zoned("a", "a"), zoned("b", "b")]);
        let class = Class::new(&object(with(
            class,
            "volumeBindingMode",
            json!("WaitForFirstConsumer"),
        )));
        world.see(Observed::Object(ObjectChange::StorageClass(
            "s".into(),
            Some(class),
        )));
        world
    }

    fn volume(&mut self, name: &str, volume: Value) {
        self.see(Observed::Object(ObjectChange::Volume(
            name.into(),
            Some(BoundVolume::new(&object(volume))),
        )));
    }

    fn claim(&mut self, name: &str, annotations: Value, volume: &str) {
        let spec = json!({"storageClassName": "s", "volumeName": volume,
            "resources": {"requests": {"storage": "2Gi"}}});
        let claim = object(
            json!({"metadata": {"name": name, "uid": name, "annotations": annotations}, "spec": spec}),
        );
        self.see(Observed::Object(ObjectChange::Claim(
            ("default".into(), name.into()),
            Some(Claim::new(&claim)),
        )));
    }

    fn schedule_user(&mut self, pod: &str, claim: &str) -> String {
        self.pod(
            pod,
            json!({}),
            with(
                cpu("1"),
                "volumes",
                json!([{"persistentVolumeClaim": {"claimName": claim}}]),
            ),
        );
        self.decide().unwrap()
    }
}

#[test]
fn local_volume_decides_the_node_and_goes_to_one_claim() {
    let mut world = World::with_class(json!({"provisioner": "kubernetes.io/no-provisioner"}));
    for (zone, size) in [("a", "1Gi"), ("b", "2Gi")] {
        let terms = json!([{"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}]);
        let affinity = json!({"required": {"nodeSelectorTerms": terms}});
        let spec = json!({"storageClassName": "s", "capacity": {"storage": size}, "nodeAffinity": affinity});
        world.volume(zone, json!({"spec": spec, "status": {"phase": "Available"}}));
    }
    world.claim("first", json!({}), "");
    world.claim("second", json!({}), "");
    assert_eq!(world.schedule_user("p1", "first"), "b");
    assert!(
        world
            .schedule_user("p2", "second")
            .contains("2 node(s) didn't find available persistent volumes")
    );
    world.scheduler.bound(&Uid("p1".into()), false, 0);
    assert_eq!(world.decide().unwrap(), "b", "a failed binding frees the volume");
}

#[test]
fn later_pods_follow_the_selected_node() {
    let mut world = World::with_class(json!({"provisioner": "csi"}));
    world.claim("shared", json!({}), "");
    let first = world.schedule_user("p1", "shared");
    assert_eq!(world.schedule_user("p2", "shared"), first);
    world.claim(
        "annotated",
        json!({"volume.kubernetes.io/selected-node": first}),
        "",
    );
    assert_eq!(world.schedule_user("p3", "annotated"), first);
}

#[test]
fn pods_that_share_a_chosen_volume_can_take_different_nodes() {
    let mut world = World::with_class(json!({"provisioner": "csi"}));
    let spec = json!({"storageClassName": "s", "capacity": {"storage": "2Gi"}});
    world.volume("v", json!({"spec": spec, "status": {"phase": "Available"}}));
    world.claim("shared", json!({}), "");
    let first = world.schedule_user("p1", "shared");
    world.pod("filler", json!({}), with(cpu("3"), "nodeName", json!(first)));
    let volumes = json!([{"persistentVolumeClaim": {"claimName": "shared"}}]);
    let spec = with(with(cpu("1"), "volumes", volumes), "priority", json!(9));
    world.pod("p2", json!({}), spec);
    assert_eq!(world.decide().unwrap(), if first == "a" { "b" } else { "a" });
}

#[test]
fn claim_gets_no_second_volume_while_its_own_update_is_late() {
    let mut world = World::with_class(json!({"provisioner": "csi"}));
    let volume = |size, phase| {
        let spec = json!({"storageClassName": "s", "capacity": {"storage": size}});
        json!({"spec": spec, "status": {"phase": phase}})
    };
    world.volume("small", volume("2Gi", "Available"));
    world.volume("large", volume("3Gi", "Available"));
    world.claim("shared", json!({}), "");
    let first = world.schedule_user("p1", "shared");
    assert!(["a", "b"].contains(&&*first), "{first}");
    let mut bound = volume("2Gi", "Bound");
    bound["spec"]["claimRef"] = json!({"name": "shared", "uid": "shared"});
    world.volume("small", bound);
    let message = world.schedule_user("p2", "shared");
    assert!(message.contains("2 node(s) didn't find available"), "{message}");
    world.claim(
        "shared",
        json!({"pv.kubernetes.io/bind-completed": "yes"}),
        "small",
    );
    assert!(["a", "b"].contains(&&*world.decide().unwrap()));
}

#[test]
fn provisioning_needs_an_allowed_topology_with_capacity() {
    let allowed = json!([{"matchLabelExpressions": [{"key": ZONE, "values": ["b"]}]}]);
    let mut world = World::with_class(json!({"provisioner": "csi", "allowedTopologies": allowed}));
    world.see(Observed::Object(ObjectChange::ReportsCapacity(
        "csi".into(),
        Some(true),
    )));
    world.claim("data", json!({}), "");
    assert!(
        world
            .schedule_user("p", "data")
            .contains("1 node(s) did not have enough free storage")
    );
    let capacity = Capacity::new(&object(
        json!({"storageClassName": "s", "capacity": "2Gi", "nodeTopology": {}}),
    ));
    world.see(Observed::Object(ObjectChange::Capacity(
        Default::default(),
        Some(capacity),
    )));
    assert_eq!(world.decide().unwrap(), "b");
}

#[test]
fn zone_labels_of_a_volume_restrict_the_node() {
    let mut world = World::with_class(json!({}));
    world.claim("data", json!({"pv.kubernetes.io/bind-completed": "yes"}), "v");
    world.volume("v", json!({"metadata": {"labels": {ZONE: "c"}}}));
    assert!(
        world
            .schedule_user("p", "data")
            .contains("2 node(s) had no available volume zone")
    );
    world.volume("v", json!({"metadata": {"labels": {ZONE: "c__b"}}}));
    assert_eq!(world.decide().unwrap(), "b");
}

#[test]
fn zone_label_with_an_empty_part_is_ignored() {
    for zones in ["", "c____d"] {
        let mut world = World::with_class(json!({}));
        world.claim("data", json!({"pv.kubernetes.io/bind-completed": "yes"}), "v");
        world.volume("v", json!({"metadata": {"labels": {ZONE: zones}}}));
        let decided = world.schedule_user("p", "data");
        assert!(["a", "b"].contains(&&*decided), "{zones}: {decided}");
    }
}

#[test]
fn prefers_the_node_with_more_free_storage() {
    for (roomy, tight) in [("a", "b"), ("b", "a")] {
        let mut world = World::with_class(json!({"provisioner": "d"}));
        world.see(Observed::Object(ObjectChange::ReportsCapacity(
            "d".into(),
            Some(true),
        )));
        for (zone, free_gib) in [(roomy, 100), (tight, 4)] {
            let topology = json!({"matchLabels": {ZONE: zone}});
            let capacity =
                json!({"storageClassName": "s", "maximumVolumeSize": "3Gi", "nodeTopology": topology});
            let key = || ("n".into(), zone.into());
            world.see(Observed::Object(ObjectChange::Capacity(
                key(),
                Some(Capacity::new(&object(capacity))),
            )));
            world
                .scheduler
                .observe_detail(Detail::FreeStorage(key(), Some(free_gib << 30)), 0);
        }
        world.claim("data", json!({}), "");
        assert_eq!(world.schedule_user("p", "data"), roomy);
    }
}

#[test]
fn driver_can_keep_pods_off_the_nodes_that_lack_it() {
    let mut world = World::with_class(json!({"provisioner": "d"}));
    world
        .scheduler
        .observe_detail(Detail::RequiresInstallation("d".into(), true), 0);
    world.claim("data", json!({}), "");
    let message = world.schedule_user("p", "data");
    assert!(
        message.contains("2 d CSI driver is not installed on the node"),
        "{message}"
    );
    let drivers =
        crate::model::volume::installed_drivers(&object(json!({"spec": {"drivers": [{"name": "d"}]}})));
    world.see(Observed::Object(ObjectChange::VolumeLimits(
        "b".into(),
        Some(drivers),
    )));
    assert_eq!(world.decide().unwrap(), "b");
}

#[test]
fn ephemeral_volume_needs_the_claim_of_its_own_pod() {
    for (controller, is_refused) in [(None, true), (Some("earlier"), true), (Some("p"), false)] {
        let mut world = World::with_class(json!({"provisioner": "d"}));
        let key = ("default".into(), "p-scratch".into());
        let detail = Detail::ClaimController(key, controller.map(Into::into));
        world.scheduler.observe_detail(detail, 0);
        world.claim("p-scratch", json!({}), "");
        let volumes = json!([{"name": "scratch", "ephemeral": {}}]);
        world.pod("p", json!({}), with(cpu("1"), "volumes", volumes));
        let message = world.decide().unwrap();
        let reason = "PVC default/p-scratch was not created for pod default/p (pod is not owner)";
        assert_eq!(message.contains(reason), is_refused, "{message}");
    }
}

#[test]
fn first_of_a_pods_equal_claims_gets_the_existing_volume() {
    let mut world = World::with_class(json!({"provisioner": "csi"}));
    let spec = json!({"storageClassName": "s", "capacity": {"storage": "2Gi"}});
    world.volume("disk", json!({"spec": spec, "status": {"phase": "Available"}}));
    world.claim("z", json!({}), "");
    world.claim("a", json!({}), "");
    let volumes = ["z", "a", "z"].map(|name| json!({"persistentVolumeClaim": {"claimName": name}}));
    world.pod("p", json!({}), with(cpu("1"), "volumes", json!(volumes)));
    world.decide().unwrap();
    let reservation = &world.scheduler.cluster.objects.reservations[&Uid("p".into())];
    let choices = reservation.volumes.iter();
    let chosen: Vec<_> = choices
        .map(|choice| (choice.claim.metadata.name.as_deref(), choice.volume.as_deref()))
        .collect();
    assert_eq!(chosen, [(Some("z"), Some("disk")), (Some("a"), None)]);
}

#[test]
fn attachment_without_a_pod_takes_a_slot_until_it_is_deleted() {
    let mut world = World::new(&[node("n", "{}")]);
    let limits = Some([("d".into(), 1)].into());
    world.see(Observed::Object(ObjectChange::VolumeLimits("n".into(), limits)));
    for name in ["old", "new"] {
        world.volume(
            name,
            json!({"spec": {"csi": {"driver": "d", "volumeHandle": name}}}),
        );
        world.claim(name, json!({keelson_rules::volumes::BIND_COMPLETED: "yes"}), name);
    }
    let attach = |world: &mut World, volume: Option<&str>| {
        let attachment = volume.map(|volume| Attachment {
            node: "n".into(),
            volume: volume.into(),
        });
        world
            .scheduler
            .observe_detail(Detail::Attachment("a".into(), attachment), 0);
    };
    attach(&mut world, Some("old"));
    let message = world.schedule_user("other", "new");
    assert!(message.contains("exceed max volume count"), "{message}");
    assert_eq!(world.schedule_user("returning", "old"), "n");
    world.see(Observed::PodGone(Uid("returning".into())));
    assert_eq!(world.decide(), Some(message));
    attach(&mut world, None);
    assert_eq!(world.decide().unwrap(), "n");
}

#[test]
fn claims_of_one_class_take_the_smallest_of_many_volumes_that_are_large_enough() {
    let mut world = World::with_class(json!({"provisioner": "kubernetes.io/no-provisioner"}));
    for number in 0..200 {
        let spec =
            json!({"storageClassName": "s", "capacity": {"storage": format!("{}Mi", 16 * (number + 1))}});
        world.volume(
            &format!("v{number}"),
            json!({"spec": spec, "status": {"phase": "Available"}}),
        );
    }
    let volumes = ["first", "second"].map(|name| {
        world.claim(name, json!({}), "");
        json!({"persistentVolumeClaim": {"claimName": name}})
    });
    world.pod("p", json!({}), with(cpu("1"), "volumes", json!(volumes)));
    world.decide().unwrap();
    let chosen = &world.scheduler.cluster.objects.reservations[&Uid("p".into())].volumes;
    assert!(
        chosen
            .iter()
            .map(|choice| choice.volume.as_deref())
            .eq([Some("v127"), Some("v128")])
    );
}

#[test]
fn refusal_names_the_faults_of_both_bound_and_unbound_claims() {
    let mut world = World::with_class(json!({"provisioner": "kubernetes.io/no-provisioner"}));
    let terms = json!([{"matchExpressions": [{"key": ZONE, "operator": "In", "values": ["c"]}]}]);
    world.volume(
        "v",
        json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}}),
    );
    world.claim("old", json!({"pv.kubernetes.io/bind-completed": "yes"}), "v");
    world.claim("new", json!({}), "");
    let volumes = ["old", "new"].map(|claim| json!({"persistentVolumeClaim": {"claimName": claim}}));
    world.pod("p", json!({}), with(cpu("1"), "volumes", json!(volumes)));
    let message = world.decide().unwrap();
    for reason in [
        "match PersistentVolume's node affinity",
        "find available persistent volumes",
    ] {
        assert!(
            message.contains(&format!("2 node(s) didn't {reason}")),
            "{message}"
        );
    }
}
