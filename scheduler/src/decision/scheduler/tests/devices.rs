//! Pods with devices, on nodes `a` and `b`. Each has one device, whose attribute `model` is the node's name.

use super::*;
use crate::cache::devices::DeviceChange;
use crate::testing::object;

const GPU: &str = "example.com/gpu";

impl World {
    fn with_devices() -> Self {
        let mut world = Self::new(&[node("a", "{}"), node("b", "{}")]);
        for node in ["a", "b"] {
            let device =
                json!({"name": "gpu", "attributes": {"model": {"string": node}, node: {"bool": true}}});
            let pool = json!({"name": node, "resourceSliceCount": 1});
            let slice =
                object(json!({"spec": {"driver": "d", "nodeName": node, "pool": pool, "devices": [device]}}));
            world.device_change(DeviceChange::Slice(node.into(), Some(Arc::new(slice))));
        }
        world.class(Value::Null);
        (0..3).for_each(|_| world.device_change(DeviceChange::Synced));
        world
    }

    fn device_change(&mut self, change: DeviceChange) {
        self.see(Observed::Object(ObjectChange::Devices(change)));
    }

    fn class(&mut self, resource: Value) {
        let class = object(json!({"metadata": {"name": "c"}, "spec": {"extendedResourceName": resource}}));
        self.device_change(DeviceChange::Class("c".into(), Some(Arc::new(class))));
    }

    fn schedule_request(&mut self, request: Value) -> String {
        let meta = json!({"name": "claim", "namespace": "default"});
        let claim = object(json!({"metadata": meta, "spec": {"devices": {"requests": [request]}}}));
        self.device_change(DeviceChange::Claim(
            ("default".into(), "claim".into()),
            Some(Arc::new(claim)),
        ));
        self.pod(
            "p",
            json!({}),
            json!({"resourceClaims": [{"resourceClaimName": "claim"}]}),
        );
        self.decide().unwrap()
    }

    fn schedule_gpu_user(&mut self, name: &str) -> String {
        self.pod(
            name,
            json!({}),
            json!({"containers": [{"resources": {"requests": {GPU: "1"}}}]}),
        );
        self.decide().unwrap()
    }
}

fn selecting(condition: &str) -> Value {
    let expression = format!("device.attributes['d'].{condition}");
    json!({"deviceClassName": "c", "selectors": [{"cel": {"expression": expression}}]})
}

#[test]
fn prefers_the_node_with_the_earlier_alternative() {
    for order in [["a", "b"], ["b", "a"]] {
        let alternatives = order.map(|model| selecting(&format!("model == '{model}'")));
        assert_eq!(
            World::with_devices().schedule_request(json!({"firstAvailable": alternatives})),
            order[0]
        );
    }
}

#[test]
fn selector_error_on_one_node_keeps_the_pod_pending() {
    let message = World::with_devices().schedule_request(json!({"exactly": selecting("a")}));
    assert!(message.contains("CEL runtime error: no such key: a"), "{message}");
}

#[test]
fn pod_takes_a_fitting_node_when_its_selectors_use_up_their_allowance() {
    let mut world = World::with_devices();
    // Each domain that a selector names is charged for each device, and node b has many.
    let devices = Vec::from_iter((0..20_000).map(|number| json!({"name": format!("d{number}")})));
    let pool = json!({"name": "large", "resourceSliceCount": 1});
    let slice = object(json!({"spec": {"driver": "d", "nodeName": "b", "pool": pool, "devices": devices}}));
    world.device_change(DeviceChange::Slice("large".into(), Some(Arc::new(slice))));
    let condition = format!("size() >= 0 // {}", "['d']".repeat(2_000));
    assert_eq!(
        world.schedule_request(json!({"exactly": selecting(&condition)})),
        "a"
    );
}

#[test]
fn taint_rule_keeps_a_pod_off_a_device_until_it_is_deleted() {
    let mut world = World::with_devices();
    let rule = object(json!({"spec": {"deviceSelector": {"pool": "a"}, "taint": {"effect": "NoSchedule"}}}));
    world
        .scheduler
        .observe_detail(Detail::TaintRule("r".into(), Some(Arc::new(rule))), 0);
    let message = world.schedule_request(json!({"exactly": selecting("model == 'a'")}));
    assert!(message.contains("2 cannot allocate all claims"), "{message}");
    world
        .scheduler
        .observe_detail(Detail::TaintRule("r".into(), None), 0);
    assert_eq!(world.decide().unwrap(), "a");
}

#[test]
fn pod_waits_silently_for_its_generated_claim() {
    let mut world = World::with_devices();
    world.pod(
        "p",
        json!({}),
        json!({"resourceClaims": [{"resourceClaimTemplateName": "t"}]}),
    );
    assert_eq!(world.decide(), None);
}

#[test]
fn class_provides_an_extended_resource_where_no_device_plugin_does() {
    let mut world = World::with_devices();
    assert!(
        world
            .schedule_gpu_user("first")
            .contains("2 Insufficient example.com/gpu")
    );
    world.class(GPU.into());
    let first = world.decide().unwrap();
    assert_ne!(world.schedule_gpu_user("second"), first);
    world.scheduler.bound(&Uid("first".into()), false, 0);
    world.now = 60_000;
    assert_eq!(
        world.decide().unwrap(),
        first,
        "a retry may use the devices of its failed attempt"
    );
    assert!(
        world
            .schedule_gpu_user("third")
            .contains("2 cannot allocate all claims")
    );
    let plugin = node_with("plugin", json!({"status": {"allocatable": {GPU: "1"}}}));
    world.see(Observed::Node(Box::new(plugin)));
    let decision = world.scheduler.decide(world.now);
    assert!(matches!(decision, Some(Decision::Bind { reservation: None, node, .. }) if &*node == "plugin"));
}

#[test]
fn claim_of_a_failed_attempt_is_deleted_first() {
    let mut world = World::with_devices();
    world.class(GPU.into());
    let annotations = json!({keelson_rules::extended_resources::CLAIM_ANNOTATION: "true"});
    let owners = json!([{"kind": "Pod", "uid": "p", "controller": true}]);
    let claim = object(json!({"metadata": {"annotations": annotations, "ownerReferences": owners}}));
    let key = || ("default".into(), "left".into());
    world.device_change(DeviceChange::Claim(key(), Some(Arc::new(claim))));
    assert!(
        world
            .schedule_gpu_user("p")
            .contains("deleting the ResourceClaim")
    );
    world.device_change(DeviceChange::Claim(key(), None));
    world.now = 60_000;
    assert!(matches!(
        world.scheduler.decide(world.now),
        Some(Decision::Bind { .. })
    ));
}

#[test]
fn pending_pods_release_a_shared_claim_that_ties_them_to_a_lost_node() {
    let mut world = World::with_devices();
    let lost = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["lost"]}]}]);
    let claim = object(json!({
        "metadata": {"name": "claim", "namespace": "default", "finalizers": [keelson_rules::devices::FINALIZER]},
        "spec": {"devices": {"requests": [{"exactly": selecting("model == 'b'")}]}},
        "status": {"allocation": {"nodeSelector": {"nodeSelectorTerms": lost}},
            "reservedFor": [{"uid": "p1"}, {"uid": "p2"}]},
    }));
    let store = |world: &mut World, claim| {
        let key = ("default".into(), "claim".into());
        world.device_change(DeviceChange::Claim(key, Some(Arc::new(claim))));
    };
    store(&mut world, claim);
    for pod in ["p1", "p2"] {
        world.pod(
            pod,
            json!({}),
            json!({"resourceClaims": [{"resourceClaimName": "claim"}]}),
        );
    }
    for _ in 0..2 {
        let Some(Decision::Refuse { deallocation, .. }) = world.scheduler.decide(0) else {
            panic!("no pod was refused");
        };
        store(&mut world, *deallocation.unwrap());
    }
    assert_eq!(world.decide().unwrap(), "b");
}
