//! The periodic requests of a simulated kubelet and agent.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use serde_json::{Value, json};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout, timeout_at};

use super::link::{Failure, Link, collect, parse};
use crate::api::connection::{JSON, MERGE, STRATEGIC};
use crate::api::objects;

pub const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
pub const LEASE_DURATION: Duration = Duration::from_secs(40);
const LEASE_PERIOD: Duration = Duration::from_secs(10);
const STATUS_PERIOD: Duration = Duration::from_secs(300);
/// How long a kubelet remembers that a request was allowed.
const REVIEW_PERIOD: Duration = Duration::from_secs(300);
/// A real agent takes 60 to 75 s.
const REPORT_PERIOD: Duration = Duration::from_secs(67);
const PROBE_PERIOD: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const REPORT_LIFETIME: SignedDuration = SignedDuration::from_mins(2);
const VALID_UNTIL: &str = "keelson.io/status-valid-until";

fn every(period: Duration, link: &Link) -> Interval {
    let mut ticks = interval_at(Instant::now() + period.mul_f64(link.phase), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// A Lease counts as lost when its duration passes without a renewal.
pub async fn keep_lease(link: Arc<Link>) {
    let (mut ticks, mut held, mut renewed) = (every(LEASE_PERIOD, &link), None, Instant::now());
    loop {
        ticks.tick().await;
        let mut renewal = pin!(async {
            while let Err(failure) = renew(&link, &mut held).await {
                if failure != Failure::Status(http::StatusCode::CONFLICT) {
                    link.pause().await;
                }
            }
        });
        if timeout_at(renewed + LEASE_DURATION, &mut renewal).await.is_err() {
            link.tally.incidents.lock().lost_leases += 1;
            renewal.await;
        }
        renewed = Instant::now();
    }
}

/// After a failure nothing is held, so the next attempt reads the Lease first.
async fn renew(link: &Link, held: &mut Option<Value>) -> Result<(), Failure> {
    let path = format!("{LEASES}/{}", link.node);
    let mut lease = match held.take() {
        Some(lease) => lease,
        None => link.get(&path, JSON).await?,
    };
    if let Some(metadata) = lease["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    lease["spec"]["renewTime"] = json!(MicroTime(Timestamp::now()));
    *held = Some(parse(&link.write(Method::PUT, &path, JSON, &lease).await?)?);
    Ok(())
}

/// Only the heartbeat times are written, so a wrong verdict of the node controller stays visible.
pub async fn report_status(link: Arc<Link>) {
    let (mut ticks, path) = (
        every(STATUS_PERIOD, &link),
        format!("/api/v1/nodes/{}/status", link.node),
    );
    loop {
        ticks.tick().await;
        let conditions = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"]
            .map(|kind| json!({"type": kind, "lastHeartbeatTime": Time(Timestamp::now())}));
        let patch = json!({"status": {"conditions": conditions}});
        _ = link.write(Method::PATCH, &path, STRATEGIC, &patch).await;
    }
}

/// The metrics add-on scrapes each kubelet, which asks whether it may.
pub async fn review_scrapes(link: Arc<Link>) {
    let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    let wanted = json!({"verb": "get", "resource": "nodes", "subresource": "metrics", "name": link.node});
    let review = objects::bytes(&json!({"spec": {"user": "keelson:metrics", "resourceAttributes": wanted}}));
    let (mut ticks, headers) = (every(REVIEW_PERIOD, &link), [("content-type", JSON)]);
    loop {
        ticks.tick().await;
        if let Ok(answer) = link.send(Method::POST, path, &headers, review.clone()).await {
            _ = collect(answer).await;
        }
    }
}

/// The agent checks its node's balancer with a request that the balancer passes on.
pub async fn probe_balancer(link: Arc<Link>) {
    let mut ticks = every(PROBE_PERIOD, &link);
    loop {
        ticks.tick().await;
        _ = timeout(PROBE_TIMEOUT, link.probe("/livez/ping")).await;
    }
}

/// The agent extends the life of its report in the node's Lease, if the control nodes' agents do so too.
pub async fn extend_report(link: Arc<Link>, control_node: String) {
    let (mut ticks, own) = (every(REPORT_PERIOD, &link), format!("{LEASES}/{}", link.node));
    let control = format!("{LEASES}/{control_node}");
    let managed = format!("{own}?fieldManager=keelson-agent");
    loop {
        ticks.tick().await;
        _ = link.get(&own, JSON).await;
        _ = link.get(&control, JSON).await;
        let patch =
            json!({"metadata": {"annotations": {VALID_UNTIL: Time(Timestamp::now() + REPORT_LIFETIME)}}});
        _ = link.write(Method::PATCH, &managed, MERGE, &patch).await;
    }
}
