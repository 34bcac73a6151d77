//! What Services hold, node ports and addresses: nobody else gets it, and nobody keeps it for nothing.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{Server, Store};
use crate::hook::Hook;
use crate::webhooks::{configuration, register};

const SERVICES: &str = "/api/v1/namespaces/default/services";
/// Where upstream's servers keep the node ports too.
const PORTS: &str = "/registry/ranges/servicenodeports";
const FIRST_PORT: usize = 30_000;

/// How long the server may take to do what a test waits for.
const DONE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// The node ports that count as taken.
async fn taken(store: &Store) -> Vec<usize> {
    let Some(stored) = store.get(PORTS).await else {
        return Vec::new();
    };
    let stored: Value = serde_json::from_slice(&stored).unwrap();
    let bytes = STANDARD.decode(stored["data"].as_str().unwrap()).unwrap();
    let is_set = |bit: &usize| {
        let byte = bytes[bytes.len() - 1 - bit / 8];
        byte & (1 << (bit % 8)) != 0
    };
    let bits = (0..8 * bytes.len()).filter(is_set);
    bits.map(|bit| FIRST_PORT + bit).collect()
}

async fn until_taken(store: &Store, is_right: impl Fn(&[usize]) -> bool) {
    let deadline = Instant::now() + DONE;
    loop {
        let taken = taken(store).await;
        if is_right(&taken) {
            return;
        }
        assert!(Instant::now() < deadline, "{taken:?} are taken");
        tokio::time::sleep(POLL).await;
    }
}

fn node_ports(service: &Value) -> Vec<usize> {
    let ports = service["spec"]["ports"].as_array().unwrap().iter();
    let mut ports: Vec<usize> = ports
        .map(|port| usize::try_from(port["nodePort"].as_u64().unwrap()).unwrap())
        .collect();
    ports.sort_unstable();
    ports
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_another_one_overtook_gets_its_ports_and_leaves_none_behind() {
    let store = Store::start().await;
    let (server, hook) = (Server::start(&store).await, Hook::start().await);
    let client = server.client().await;
    let service = json!({"metadata": {"name": "a"},
        "spec": {"type": "NodePort", "ports": [{"name": "a", "port": 80, "nodePort": 30_001}]}});
    let (code, made) = client.post(SERVICES, &service).await;
    assert_eq!(code, StatusCode::CREATED, "{made}");
    register(
        &client,
        "validating",
        &configuration("slow", hook.at("slow"), "services", json!({})),
    )
    .await;
    let path = format!("{SERVICES}/a");
    let ports = json!({"spec": {"ports": [
        {"name": "a", "port": 80, "nodePort": 30_002},
        {"name": "b", "port": 81},
    ]}});
    let change = client.patch(&path, "merge-patch", &ports);
    let overtake = async {
        // The webhook is being asked: what the change needs was taken, and nothing is stored.
        until_taken(&store, |taken| taken.contains(&30_002)).await;
        let condition = json!({"type": "Seen", "status": "True", "reason": "Seen", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let status = json!({"status": {"conditions": [condition]}});
        let (code, answer) = client
            .patch(&format!("{path}/status"), "merge-patch", &status)
            .await;
        assert_eq!(code, StatusCode::OK, "{answer}");
        assert_eq!(node_ports(&answer), [30_001], "the change came first");
    };
    let ((code, changed), ()) = tokio::join!(change, overtake);
    assert_eq!(code, StatusCode::OK, "{changed}");
    assert_eq!(changed["spec"]["ports"][0]["nodePort"], 30_002);
    assert_eq!(changed["status"]["conditions"][0]["type"], "Seen");
    assert_eq!(taken(&store).await, node_ports(&changed));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_starts_frees_nothing_that_another_one_has_just_taken() {
    let store = Store::start().await;
    // The first port's bit is the lowest: 30007, for a Service that is about to be written.
    let range = json!({"kind": "RangeAllocation", "apiVersion": "v1", "metadata": {"creationTimestamp": null},
        "range": "30000-32767", "data": STANDARD.encode([0x80])});
    store.put(PORTS, range.to_string().into()).await.unwrap();
    let left = json!({"kind": "Service", "apiVersion": "v1",
        "metadata": {"name": "left", "namespace": "default", "uid": "left",
            "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"type": "NodePort", "clusterIP": "10.96.0.9", "clusterIPs": ["10.96.0.9"],
            "ports": [{"port": 80, "nodePort": 30_008}]}});
    let key = "/registry/services/specs/default/left";
    store.put(key, left.to_string().into()).await.unwrap();
    let server = Server::start(&store).await;
    assert_eq!(taken(&store).await, [30_007, 30_008]);
    let client = server.client().await;
    let address = "/apis/networking.k8s.io/v1/ipaddresses/10.96.0.9";
    assert_eq!(client.get(address).await.1["spec"]["parentRef"]["name"], "left");
    let (_, events) = client.get("/api/v1/namespaces/default/events").await;
    let events = events["items"].as_array().unwrap();
    let mut reasons: Vec<&str> = events
        .iter()
        .map(|event| event["reason"].as_str().unwrap())
        .collect();
    reasons.sort_unstable();
    assert_eq!(reasons, ["ClusterIPNotAllocated", "PortNotAllocated"]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_node_ports_that_are_not_port_numbers() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for number in [-1, 65_536, 300_080] {
        let spec = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": number}]});
        let (code, status) = client
            .post(SERVICES, &json!({"metadata": {"name": "a"}, "spec": spec}))
            .await;
        assert_eq!(code, StatusCode::UNPROCESSABLE_ENTITY, "{status}");
        let expected = format!("{number}: provided port is not in the valid range");
        assert!(status.to_string().contains(&expected), "{status}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reserves_the_address_of_a_service_stored_while_running() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let service = json!({"kind": "Service", "apiVersion": "v1",
        "metadata": {"name": "old", "namespace": "default", "uid": "old"},
        "spec": {"clusterIP": "10.96.0.8", "clusterIPs": ["10.96.0.8"], "ports": [{"port": 80}]}});
    let address = "/apis/networking.k8s.io/v1/ipaddresses/10.96.0.8";
    // Before the first periodic pass.
    let deadline = Instant::now() + Duration::from_secs(90);
    while client.get(address).await.0 != StatusCode::OK {
        assert!(Instant::now() < deadline, "the address is not reserved");
        let key = "/registry/services/specs/default/old";
        store.put(key, service.to_string().into()).await.unwrap();
        tokio::time::sleep(POLL).await;
    }
    server.stop().await;
}
