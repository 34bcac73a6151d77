//! Records how long each stage from boot to a ready node took.

use crate::resources::activity::ACTIVITY;
use crate::server::stats::procfs;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Informer;
use std::sync::Once;

fn seconds(from: Timestamp, to: Timestamp) -> f64 {
    to.duration_since(from).as_secs_f64().max(0.0)
}

/// Called when the registration that began at `began` has ended.
pub(super) fn record(node: &Informer<Node>, began: Timestamp) {
    let (boot, registered) = (procfs::boot_time(), Timestamp::now());
    let started = procfs::process(std::process::id()).map_or(began, |(started, _)| started);
    ACTIVITY.before_kubelet.set(seconds(boot, started));
    ACTIVITY.before_registration.set(seconds(started, began));
    ACTIVITY.registration.set(seconds(began, registered));
    let once = Once::new();
    node.on(move |event| {
        let status = event.object().status.iter();
        let mut conditions = status.flat_map(|status| status.conditions.iter().flatten());
        if conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True") {
            once.call_once(|| {
                ACTIVITY
                    .after_registration
                    .set(seconds(registered, Timestamp::now()));
                ACTIVITY.node_startup.set(seconds(boot, Timestamp::now()));
            });
        }
    });
}
