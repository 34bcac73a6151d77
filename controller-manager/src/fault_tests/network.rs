//! EndpointSlices, Endpoints and the pod CIDRs of nodes.

use serde_json::{Value, json};

use super::mock::{Mock, count, failure, refusing};
use super::{cluster_object, controlled_by, object, pod, terminating};
use crate::controllers::{endpoints, endpointslice, endpointslice_mirroring, node_ipam, ttl};

const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/n/endpointslices";

fn service(name: &str) -> Value {
    let spec = json!({"selector": {"app": "web"}, "clusterIP": "10.96.0.5", "ports": [{"port": 80}]});
    object("v1", "Service", name, json!({"spec": spec}))
}

/// A slice of the Service `web`, with the endpoints of these pods and addresses.
fn slice(name: &str, pods: &[(&str, &str)]) -> Value {
    let labels = json!({endpointslice::SERVICE_NAME: "web",
        endpointslice::MANAGED_BY: "endpointslice-controller.k8s.io"});
    let endpoints = pods
        .iter()
        .map(|(pod, ip)| json!({"addresses": [ip], "targetRef": {"uid": pod}}));
    let fields = json!({"metadata": {"labels": labels}, "addressType": "IPv4",
        "ports": [{"name": "", "port": 80, "protocol": "TCP"}], "endpoints": Vec::from_iter(endpoints)});
    controlled_by(
        object("discovery.k8s.io/v1", "EndpointSlice", name, fields),
        &service("web"),
    )
}

fn node(name: &str) -> Value {
    cluster_object("v1", "Node", name, json!({}))
}

#[tokio::test]
async fn slice_with_a_finalizer_loses_its_dead_address() {
    let mut held = slice("s", &[("dead", "10.0.0.1")]);
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    for held in [held.clone(), terminating(held, &["example.com/hold"])] {
        let mut api = Mock::new(&[service("web"), held], &[], |_| None).running(endpointslice::start);
        assert_eq!(api.next(&format!("PUT {SLICES}/s")).await["endpoints"], json!([]));
    }
}

#[tokio::test]
async fn service_with_an_addons_slice_gets_endpoints() {
    let mut unselected = service("web");
    unselected["spec"]["selector"] = Value::Null;
    for manager in ["cluster-dns.keelson", "keelson-ingress", "keelson-metrics"] {
        let mut published = slice("s", &[("p", "10.0.0.1")]);
        published["metadata"]["labels"][endpointslice::MANAGED_BY] = manager.into();
        let mut api = Mock::new(&[unselected.clone(), published], &[], |_| None).running(endpoints::start);
        let created = api.next("POST /api/v1/namespaces/n/endpoints").await;
        assert_eq!(created["subsets"][0]["addresses"], json!([{"ip": "10.0.0.1"}]));
    }
}

#[tokio::test]
async fn terminating_service_gets_no_new_slice() {
    let objects = [terminating(service("a"), &["foregroundDeletion"]), service("b")];
    let api = Mock::new(&objects, &["--concurrent-service-endpoint-syncs=1"], |_| None);
    let created = api
        .running(endpointslice::start)
        .next(&format!("POST {SLICES}"))
        .await;
    assert_eq!(created["metadata"]["generateName"], "b-");
}

#[tokio::test]
async fn foreign_slice_is_deleted_only_after_its_replacement_exists() {
    let mut foreign = slice("s", &[("p", "10.0.0.1")]);
    foreign["metadata"]["ownerReferences"] = Value::Null;
    let objects = [service("web"), pod("p", "10.0.0.1"), foreign];
    let mut api = Mock::new(&objects, &[], refusing("POST /apis/discovery")).running(endpointslice::start);
    for _ in 0..2 {
        let seen = api
            .until(|request| request.line == format!("POST {SLICES}"))
            .await;
        assert_eq!(count(&seen, "DELETE"), 0);
    }
    api.set(&slice("own", &[("p", "10.0.0.1")]));
    api.next(&format!("DELETE {SLICES}/s")).await;
}

#[tokio::test]
async fn refused_slice_does_not_hold_back_the_others() {
    let (a, b) = (("a", "10.0.0.1"), ("b", "10.0.0.2"));
    let objects = [
        service("web"),
        pod(a.0, a.1),
        pod(b.0, b.1),
        slice("a", &[a]),
        slice("b", &[b]),
    ];
    let api = Mock::new(&objects, &[], refusing("endpointslices/a"));
    api.running(endpointslice::start)
        .next(&format!("PUT {SLICES}/b"))
        .await;
}

#[tokio::test]
async fn endpoints_follow_the_zone_of_their_node() {
    let objects = [service("web"), pod("p", "10.0.0.1"), slice("s", &[]), node("a")];
    let mut api = Mock::new(&objects, &[], |_| None).running(endpointslice::start);
    api.next(&format!("PUT {SLICES}/s")).await;
    let mut moved = node("a");
    moved["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": "z"});
    api.set(&moved);
    api.until(|request| request.body["endpoints"][0]["zone"] == "z")
        .await;
}

#[tokio::test]
async fn mirrored_slice_is_updated_while_another_cannot_be_created() {
    let subset = json!({"addresses": [{"ip": "fd00::1"}, {"ip": "10.0.0.2"}], "ports": [{"port": 80}]});
    let source = object("v1", "Endpoints", "web", json!({"subsets": [subset]}));
    let mut mirrored = controlled_by(slice("s", &[("", "10.0.0.1")]), &source);
    mirrored["metadata"]["labels"][endpointslice::MANAGED_BY] =
        "endpointslicemirroring-controller.k8s.io".into();
    let objects = [
        object("v1", "Service", "web", json!({"spec": {}})),
        source,
        mirrored,
    ];
    let api = Mock::new(&objects, &[], refusing("POST /apis/discovery"));
    let updated = api
        .running(endpointslice_mirroring::start)
        .next(&format!("PUT {SLICES}/s"))
        .await;
    assert_eq!(updated["endpoints"][0]["addresses"], json!(["10.0.0.2"]));
}

/// The cache lacks both Services, but `a` exists.
#[tokio::test]
async fn endpoints_are_deleted_only_if_the_server_lacks_their_service() {
    let metadata = json!({"labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}});
    let objects = ["a", "b"].map(|name| object("v1", "Endpoints", name, json!({"metadata": metadata})));
    let api = Mock::new(&objects, &["--concurrent-endpoint-syncs=1"], |request| {
        let name = request.line.strip_prefix("GET /api/v1/namespaces/n/services/")?;
        Some(if name == "a" {
            (200, service("a"))
        } else {
            failure(404)
        })
    });
    assert_eq!(
        api.running(endpoints::start).next("DELETE").await["preconditions"]["uid"],
        "b"
    );
}

const IPAM_FLAGS: [&str; 2] = ["--allocate-node-cidrs", "--cluster-cidr=10.244.0.0/16"];

async fn next_range(api: &mut Mock, node: &str) -> Value {
    api.next(&format!("PATCH /api/v1/nodes/{node}")).await["spec"]["podCIDR"].take()
}

#[tokio::test]
async fn range_counts_as_taken_while_the_result_of_its_patch_is_unknown() {
    let api = Mock::new(&[node("a"), node("b")], &IPAM_FLAGS, |request| {
        request
            .line
            .starts_with("PATCH /api/v1/nodes/a")
            .then(|| failure(504))
    });
    let mut api = api.running(node_ipam::start);
    assert_eq!(next_range(&mut api, "b").await, "10.244.1.0/24");
    assert_eq!(next_range(&mut api, "a").await, "10.244.0.0/24");
}

/// The machine of a deleted Node may still run pods with these addresses.
#[tokio::test]
async fn range_of_a_deleted_node_is_kept_for_its_return() {
    let mut old = node("a");
    old["spec"] = json!({"podCIDR": "10.244.0.0/24"});
    let mut api = Mock::new(&[old.clone()], &IPAM_FLAGS, |_| None).running(node_ipam::start);
    api.next("GET /api/v1/nodes").await;
    api.remove(&old);
    api.set(&node("b"));
    assert_eq!(next_range(&mut api, "b").await, "10.244.1.0/24");
    api.set(&node("a"));
    assert_eq!(next_range(&mut api, "a").await, "10.244.0.0/24");
}

#[tokio::test]
async fn all_nodes_get_a_new_ttl_when_the_cluster_grows() {
    let mut nodes = Vec::from_iter((0..100).map(|number| node(&format!("n{number}"))));
    for node in &mut nodes[..99] {
        node["metadata"]["annotations"] = json!({"node.alpha.kubernetes.io/ttl": "0"});
    }
    let mut api = Mock::new(&nodes, &[], |_| None).running(ttl::start);
    api.next("PATCH /api/v1/nodes/n99").await;
    api.set(&node("more"));
    let patch = api.next("PATCH /api/v1/nodes/n0").await;
    assert_eq!(
        patch["metadata"]["annotations"]["node.alpha.kubernetes.io/ttl"],
        "15"
    );
}
