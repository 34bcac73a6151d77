//! Classification, isolation and queuing under the default FlowSchemas and priority levels.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use keelson_auth::bootstrap::flow_control::{flow_schemas, priority_levels};
use keelson_base::metrics::Registry;
use keelson_flowcontrol::{Dispatcher, Rejection, Request, Seat, with_dangling_condition};
use keelson_identity::UserInfo;
use serde_json::Value;

/// Seats of `global-default` on a server with 600.
const SEATS: usize = 49;
const LONG: Duration = Duration::from_secs(600);

type Arrival<'a> = BoxFuture<'a, Result<Seat, Rejection>>;

fn shared(objects: Vec<Value>) -> Vec<Arc<Value>> {
    objects.into_iter().map(Arc::new).collect()
}

fn dispatcher() -> (Dispatcher, Registry) {
    let registry = Registry::default();
    let dispatcher = Dispatcher::new(600, &registry);
    dispatcher.configure(&shared(flow_schemas()), &shared(priority_levels()));
    (dispatcher, registry)
}

fn user(name: &str, group: &str) -> UserInfo {
    UserInfo::new(name, &[group, "system:authenticated"])
}

fn get<'a>(user: &'a UserInfo, target: &'a str) -> Request<'a> {
    let (resource, subresource) = target.split_once('/').unwrap_or((target, ""));
    Request {
        user,
        verb: "get",
        is_resource: !resource.is_empty(),
        group: if resource == "leases" {
            "coordination.k8s.io"
        } else {
            ""
        },
        resource,
        subresource,
        namespace: if resource == "nodes" { "" } else { "default" },
        path: target,
    }
}

fn arrive<'a>(
    dispatcher: &'a Dispatcher,
    user: &'a UserInfo,
    objects: usize,
    timeout: Duration,
) -> Arrival<'a> {
    let request = get(user, "leases");
    let class = dispatcher.classify(&request).unwrap();
    tokio::task::unconstrained(async move { dispatcher.admit(&class, &request, objects, timeout).await })
        .boxed()
}

/// Sends requests until one is rejected. Returns those that execute and those that wait.
fn flood<'a>(
    dispatcher: &'a Dispatcher,
    user: &'a UserInfo,
    objects: usize,
) -> (Vec<Seat>, Vec<Arrival<'a>>) {
    let (mut executing, mut waiting) = (Vec::new(), Vec::new());
    loop {
        let mut arrival = arrive(dispatcher, user, objects, LONG);
        match (&mut arrival).now_or_never() {
            Some(Ok(seat)) => executing.push(seat),
            Some(Err(_)) => return (executing, waiting),
            None => waiting.push(arrival),
        }
    }
}

#[test]
fn requests_match_the_expected_schema() {
    let (dispatcher, _) = dispatcher();
    for (name, group, target, schema) in [
        ("root", "system:masters", "pods", "exempt"),
        ("ann", "dev", "/readyz/etcd", "probes"),
        ("ann", "dev", "/readyzz", "global-default"),
        (
            "system:node:a",
            "system:nodes",
            "nodes/status",
            "system-node-high",
        ),
        ("system:node:a", "system:nodes", "nodes/proxy", "system-nodes"),
        ("system:kube-scheduler", "", "leases", "system-leader-election"),
        ("system:kube-scheduler", "", "pods", "kube-scheduler"),
        (
            "system:serviceaccount:kube-system:x",
            "",
            "pods",
            "kube-system-service-accounts",
        ),
        (
            "system:serviceaccount:dev:x",
            "system:serviceaccounts",
            "leases",
            "service-accounts",
        ),
    ] {
        assert_eq!(
            dispatcher
                .classify(&get(&user(name, group), target))
                .unwrap()
                .name(),
            schema
        );
    }
}

#[tokio::test]
async fn a_flood_delays_neither_other_levels_nor_other_flows() {
    let (dispatcher, _) = dispatcher();
    let (flooder, ann, node) = (
        user("flooder", ""),
        user("ann", ""),
        user("system:node:a", "system:nodes"),
    );
    let (mut executing, waiting) = flood(&dispatcher, &flooder, 1);
    assert_eq!((executing.len(), waiting.len()), (SEATS, 6 * 50));
    assert!(matches!(
        arrive(&dispatcher, &node, 1, LONG).now_or_never(),
        Some(Ok(_))
    ));
    let mut other_flow = arrive(&dispatcher, &ann, 1, LONG);
    assert!((&mut other_flow).now_or_never().is_none());
    // One turn for each of the flooder's six queues, then hers, ahead of 294 earlier requests.
    executing.truncate(SEATS - 7);
    assert!(matches!(other_flow.now_or_never(), Some(Ok(_))));
}

#[tokio::test]
async fn cancelled_and_timed_out_requests_leak_no_seats() {
    let (dispatcher, registry) = dispatcher();
    let (flooder, ann) = (user("flooder", ""), user("ann", ""));
    let (lists, waiting) = flood(&dispatcher, &flooder, 5_000);
    assert_eq!(lists.len(), SEATS / 8, "a large list takes eight seats");
    dispatcher.configure(&shared(flow_schemas()), &shared(priority_levels()));
    assert_eq!(
        arrive(&dispatcher, &ann, 1, Duration::ZERO).await.err(),
        Some(Rejection::TimeOut)
    );
    drop((lists, waiting));
    assert_eq!(flood(&dispatcher, &flooder, 1).0.len(), SEATS);
    let (text, labels) = (
        registry.render_registered(),
        r#"flow_schema="global-default",priority_level="global-default""#,
    );
    for line in [
        format!("current_inqueue_seats{{{labels}}} 0\n"),
        format!("current_executing_seats{{{labels}}} 0\n"),
        format!("rejected_requests_total{{{labels},reason=\"queue-full\"}} 2\n"),
    ] {
        assert!(text.contains(&line), "{line}{text}");
    }
}

#[tokio::test]
async fn lent_seats_return_on_demand() {
    let (dispatcher, _) = dispatcher();
    let (flooder, node) = (user("flooder", ""), user("system:node:a", "system:nodes"));
    drop(flood(&dispatcher, &flooder, 1));
    assert!(dispatcher.rebalance(true));
    assert_eq!(flood(&dispatcher, &flooder, 1).0.len(), SEATS + 301);
    assert_eq!(flood(&dispatcher, &node, 1).0.len(), 98);
    assert!(!dispatcher.rebalance(false));
    assert_eq!(flood(&dispatcher, &flooder, 1).0.len(), SEATS);
}

#[tokio::test]
async fn mutated_objects_never_panic() {
    let (dispatcher, _) = dispatcher();
    let last = |objects: Vec<Value>| {
        objects
            .into_iter()
            .find(|one| one["metadata"]["name"] == "global-default")
    };
    let seed = serde_json::to_vec(&[last(flow_schemas()), last(priority_levels())]).unwrap();
    let ann = user("ann", "");
    keelson_testkit::mutations::feed(
        &[&seed],
        &["0", "-", "99999999999", "null", "*"],
        1_000,
        |bytes| {
            let objects = shared(serde_json::from_slice(bytes).unwrap_or_default());
            dispatcher.configure(&objects, &objects);
            if dispatcher.classify(&get(&ann, "leases")).is_some() {
                assert!(matches!(
                    arrive(&dispatcher, &ann, 900, LONG).now_or_never(),
                    Some(Ok(_))
                ));
            }
            dispatcher.rebalance(true);
            for updated in objects
                .iter()
                .filter_map(|object| with_dangling_condition(object, &objects, "t1"))
            {
                assert_eq!(with_dangling_condition(&updated, &objects, "t2"), None);
            }
        },
    );
}
