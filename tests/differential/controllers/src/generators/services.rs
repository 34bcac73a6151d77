//! Services with their Endpoints and EndpointSlices.

use serde_json::{Value, json};

use super::Script;
use super::objects::{node_name, one_pod, patch_spec, pod, pod_incident, prepare_zoned_nodes};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState};

pub fn selected(script: &mut Script) {
    prepare_zoned_nodes(script, |_, _| {});
    let case = script.case.name.clone();
    let pods = (0..3)
        .flat_map(|index| backend(&case, index, &mut script.random))
        .collect();
    script.step(pods);
    let random = &mut script.random;
    let headless = random.chance(30);
    let spec = json!({
        "selector": {"app": "web"},
        "clusterIP": if headless { json!("None") } else { Value::Null },
        "ports": if headless && random.chance(40) { Value::Null } else { ports(random) },
        "ipFamilyPolicy": random.maybe(30, json!("RequireDualStack")),
        "ipFamilies": random.maybe(20, json!(["IPv6"])),
        "publishNotReadyAddresses": random.chance(20),
        "trafficDistribution": distribution(random),
    });
    let metadata = json!({"name": "web", "labels": random.maybe(50, json!({"tier": "front"}))});
    script.step(vec![Operation::create(
        "Service",
        json!({"metadata": metadata, "spec": spec}),
    )]);
    let mut count = 2;
    script.fill(1, |random| match random.below(14) {
        0..=1 => {
            count += 1;
            backend(&case, count, random)
        }
        // A last status would set the trigger time only if a sync came before the removal.
        2 => one_pod(random, PodState::Terminating, PodAction::ForceDelete),
        3 => one_pod(
            random,
            PodState::Active,
            PodAction::Patch(json!({"metadata": {"labels": {"app": "other"}}})),
        ),
        4..=5 => patch_spec("Service", json!({"ports": ports(random)})),
        6 => patch_spec("Service", json!({"publishNotReadyAddresses": random.chance(50)})),
        7 => patch_spec("Service", json!({"trafficDistribution": distribution(random)})),
        8 => {
            let metadata = random.one_of(json!([
                {"labels": {"tier": "back"}},
                {"labels": null},
                {"annotations": {"service.kubernetes.io/topology-mode": "Disabled"}},
            ]));
            vec![Operation::patch("Service", "web", json!({"metadata": metadata}))]
        }
        // Upstream keeps the address of a pod that ends while it is not ready, until something else causes a sync.
        _ => match pod_incident(random).as_slice() {
            [Operation::Pods(_, exit @ PodAction::Exit { .. })] => {
                one_pod(random, PodState::Ready, exit.clone())
            }
            other => other.to_vec(),
        },
    });
    let last = match script.random.below(3) {
        0 => vec![Operation::delete("Service", "web", "Background")],
        1 => patch_spec("Service", json!({"selector": {"app": "other"}})),
        _ => patch_spec("Service", json!({"selector": null})),
    };
    script.step(last);
}

fn distribution(random: &mut Random) -> Value {
    random.one_of(json!([
        null,
        null,
        "PreferClose",
        "PreferSameZone",
        "PreferSameNode"
    ]))
}

fn ports(random: &mut Random) -> Value {
    random.one_of(json!([
        [{"port": 80}],
        [{"port": 80, "targetPort": "http"}],
        [{"name": "a", "port": 80, "targetPort": "http", "appProtocol": "http"},
            {"name": "b", "port": 53, "protocol": "UDP"}],
        [{"name": "a", "port": 80, "targetPort": 8080}, {"name": "b", "port": 81, "targetPort": "admin"}],
    ]))
}

/// Creates a pod and reports its addresses.
fn backend(case: &str, index: usize, random: &mut Random) -> Vec<Operation> {
    let name = format!("pod-{index}");
    let mut pod = pod(&name);
    let spec = &mut pod["spec"];
    spec["nodeName"] = node_name(case, random.below(4)).into();
    spec["hostname"] = random.maybe(40, json!(name));
    spec["subdomain"] = random.one_of(json!([null, "web", "web", "other"]));
    spec["containers"][0]["ports"] = random.one_of(json!([
        null,
        [{"name": "http", "containerPort": 8080}],
        [{"name": "http", "containerPort": 8080}],
        [{"name": "http", "containerPort": 9090}, {"name": "admin", "containerPort": 9091}],
    ]));
    let sidecar = json!({"name": "side", "image": "side", "restartPolicy": "Always",
        "ports": [{"name": "admin", "containerPort": 7000}]});
    spec["initContainers"] = random.maybe(20, json!([sidecar]));
    let addresses = [format!("10.1.0.{}", index + 1), format!("fd00:1::{}", index + 1)];
    let addresses = &addresses[..random.pick(&[0, 1, 1, 2, 2, 2, 2])];
    let status = json!({
        "phase": "Running",
        "podIP": addresses.first(),
        "podIPs": addresses.iter().map(|ip| json!({"ip": ip})).collect::<Value>(),
        "conditions": [{"type": "Ready", "status": random.pick(&["True", "True", "False"])}],
    });
    vec![
        Operation::create("Pod", pod),
        Operation::patch("Pod", &format!("{name}/status"), json!({"status": status})),
    ]
}

/// A Service without a selector, whose Endpoints are mirrored into slices.
pub fn mirrored(script: &mut Script) {
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"name": "a", "port": 80}]}});
    script.prepare(Operation::create("Service", service));
    // Upstream can fail to replace a slice by one of another family, so only single-stack addresses change.
    let ipv6_percent = script.random.pick(&[0, 0, 100, 40]);
    let endpoints =
        json!({"metadata": {"name": "web"}, "subsets": subsets(ipv6_percent, &mut script.random)});
    script.step(vec![Operation::create("Endpoints", endpoints)]);
    script.fill(1, |random| {
        let metadata = random.one_of(json!([
            {"labels": {"tier": "back"}},
            {"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
            {"labels": null},
            {"labels": null},
            {"annotations": {"team": "a", "kubectl.kubernetes.io/last-applied-configuration": "{}"}},
            {"annotations": {"control-plane.alpha.kubernetes.io/leader": "x"}},
            {"annotations": null},
            {"annotations": null},
        ]));
        let patch = if ipv6_percent == 40 || random.chance(45) {
            json!({"metadata": metadata})
        } else {
            json!({"subsets": subsets(ipv6_percent, random)})
        };
        vec![Operation::patch("Endpoints", "web", patch)]
    });
    let last = match script.random.below(3) {
        0 => vec![Operation::delete("Service", "web", "Background")],
        1 => vec![Operation::delete("Endpoints", "web", "Background")],
        _ => patch_spec("Service", json!({"selector": {"app": "web"}})),
    };
    script.step(last);
}

fn subsets(ipv6_percent: usize, random: &mut Random) -> Value {
    let subset = |number: i64| {
        let mut subset = json!({"ports": [{"name": "a", "port": random.pick(&[80, 81]),
            "appProtocol": random.maybe(20, json!("http"))}]});
        for host in 1..=random.between(1, 3) {
            let ip = if !random.chance(ipv6_percent) {
                format!("10.2.{number}.{host}")
            } else {
                format!("fd00:2::{number}:{host}")
            };
            let address = json!({
                "ip": ip,
                "hostname": random.maybe(30, json!(format!("host-{host}"))),
                "nodeName": random.maybe(30, json!("shared")),
                "targetRef": random.maybe(30, json!({"kind": "Pod", "name": format!("pod-{host}")})),
            });
            super::objects::push(
                &mut subset[random.pick(&["addresses", "addresses", "notReadyAddresses"])],
                address,
            );
        }
        subset
    };
    (1..=2).map(subset).collect()
}
