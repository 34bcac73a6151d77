//! Distribution of endpoints over slices.

use super::*;
use crate::testing::{cached, merged};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodIP, PodSpec, PodStatus, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_controller::Verb;

fn pod(number: usize, ready: bool) -> Arc<CachedPod> {
    cached(Pod {
        metadata: ObjectMeta {
            name: Some(format!("p{number}")),
            uid: Some(format!("u{number}")),
            labels: Some([("app".to_owned(), "web".to_owned())].into()),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            node_name: Some("n1".into()),
            ..PodSpec::default()
        }),
        status: Some(PodStatus {
            phase: Some("Running".into()),
            pod_ips: Some(vec![PodIP {
                ip: format!("10.0.{}.{}", number / 250, number % 250),
            }]),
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

fn service() -> Service {
    Service {
        metadata: ObjectMeta {
            name: Some("web".into()),
            ..ObjectMeta::default()
        },
        spec: Some(ServiceSpec {
            selector: Some([("app".to_owned(), "web".to_owned())].into()),
            cluster_ip: Some("10.96.0.5".into()),
            ports: Some(vec![ServicePort {
                port: 80,
                target_port: Some(IntOrString::Int(8080)),
                ..ServicePort::default()
            }]),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

fn decide(service: &Service, pods: Vec<Arc<CachedPod>>, slices: Vec<Arc<EndpointSlice>>) -> Plan {
    merged(reconcile(&Observed {
        service,
        pods,
        slices,
        capacity: None,
        zone: &|_| Some("z1".into()),
    }))
}

fn made(plan: &Plan) -> Vec<Arc<EndpointSlice>> {
    let bodies = plan.actions.iter().filter(|a| a.verb != Verb::Delete);
    bodies
        .map(|a| Arc::new(serde_json::from_value(a.body.clone()).unwrap()))
        .collect()
}

#[test]
fn slices_hold_a_hundred() {
    let plan = decide(&service(), (0..250).map(|n| pod(n, true)).collect(), vec![]);
    let sizes: Vec<usize> = made(&plan)
        .iter()
        .map(|s| s.endpoints.as_ref().unwrap().len())
        .collect();
    assert_eq!(sizes, [100, 100, 50]);
    let first = &made(&plan)[0];
    assert_eq!(first.ports.as_ref().unwrap()[0].port, Some(8080));
    assert_eq!(first.metadata.labels.as_ref().unwrap()[SERVICE_NAME], "web");
}

#[test]
fn updates_only_the_slices_that_change() {
    let pods: Vec<_> = (0..150).map(|n| pod(n, true)).collect();
    let slices = made(&decide(&service(), pods.clone(), vec![]));
    assert!(
        decide(&service(), pods.clone(), slices.clone())
            .actions
            .is_empty()
    );
    let mut fewer = pods.clone();
    fewer[0] = pod(0, false);
    let plan = decide(&service(), fewer, slices.clone());
    assert_eq!(plan.actions.len(), 1, "only the slice of the pod that changed");
    let mut more = pods;
    more.push(pod(900, true));
    let plan = decide(&service(), more, slices);
    assert_eq!(plan.actions.len(), 1);
    assert_eq!(plan.actions[0].body["endpoints"].as_array().unwrap().len(), 51);
}

#[test]
fn endpoint_conditions_follow_the_pod() {
    let mut leaving = pod(1, true).to_pod();
    leaving.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(
        Timestamp::UNIX_EPOCH,
    ));
    let plan = decide(&service(), vec![cached(leaving)], vec![]);
    let conditions = &plan.actions[0].body["endpoints"][0]["conditions"];
    assert_eq!(
        *conditions,
        serde_json::json!({"ready": false, "serving": true, "terminating": true})
    );
}

#[test]
fn a_service_without_pods_keeps_one_empty_slice() {
    let plan = decide(&service(), vec![], vec![]);
    let slices = made(&plan);
    assert_eq!(slices.len(), 1);
    assert!(decide(&service(), vec![], slices).actions.is_empty());
    let mut none = service();
    none.spec.as_mut().unwrap().selector = None;
    assert!(decide(&none, vec![], vec![]).actions.is_empty());
}

#[test]
fn slice_is_reused_when_its_ports_change() {
    let slices = made(&decide(&service(), vec![pod(1, true)], vec![]));
    let plan = decide(&service(), vec![], slices);
    assert_eq!(
        Vec::from_iter(plan.actions.iter().map(|action| action.verb)),
        [Verb::Update]
    );
    assert!(decide(&service(), vec![], made(&plan)).actions.is_empty());
}

#[test]
fn lists_only_addresses_that_an_endpoint_may_have() {
    for (reported, family, expected) in [
        ("10.0.0.1", "IPv4", Some("10.0.0.1")),
        ("FD00:0::1", "IPv6", Some("fd00::1")),
        ("127.0.0.1", "IPv4", None),
        ("0.0.0.0", "IPv4", None),
        ("169.254.0.1", "IPv4", None),
        ("224.0.0.1", "IPv4", None),
        ("::1", "IPv6", None),
        ("fe80::1", "IPv6", None),
    ] {
        let mut pod = pod(1, true).to_pod();
        pod.status.as_mut().unwrap().pod_ips = Some(vec![PodIP { ip: reported.into() }]);
        assert_eq!(
            backend::address(&pod.into(), family).as_deref(),
            expected,
            "{reported}"
        );
    }
}
