//! Keeps the ServiceCIDR `kubernetes`, which has the ranges of `--service-cluster-ip-range`.

use keelson_machinery::{GroupResource, Status, Value};
use serde_json::json;

use crate::registry::Backend;
use crate::registry::changes::Changes;

const RESOURCE: GroupResource = GroupResource::new("networking.k8s.io", "servicecidrs");
const NAME: &str = "kubernetes";

/// Creates it, or adds a second family. Other ranges stay: an administrator replaces them by deleting the object.
pub(super) async fn write(backend: &Backend) -> Result<(), Status> {
    let cidrs: Value = backend
        .allocators
        .ips
        .ranges()
        .iter()
        .map(ToString::to_string)
        .collect();
    let wanted = |stored: Option<&Value>| match stored {
        None => Some(new(&cidrs)),
        Some(stored) if stored["spec"]["cidrs"] == json!([cidrs[0]]) && stored["spec"]["cidrs"] != cidrs => {
            let mut dual_stack = stored.clone();
            dual_stack["spec"]["cidrs"] = cidrs.clone();
            Some(dual_stack)
        }
        Some(_) => None,
    };
    backend.update_own(&RESOURCE, "", NAME, wanted).await
}

/// Creates it again after a deletion, until shutdown.
pub(super) async fn keep(backend: &Backend) {
    let follow = async {
        let mut changes = Changes::new(backend, vec![RESOURCE], None);
        loop {
            changes
                .next_look(write(backend).await, "the default ServiceCIDR")
                .await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = backend.shutdown.wait() => {}
    }
}

fn new(cidrs: &Value) -> Value {
    let now = keelson_machinery::time::format_rfc3339(jiff::Timestamp::now());
    json!({
        "metadata": {"name": NAME},
        "spec": {"cidrs": cidrs},
        "status": {"conditions": [{
            "type": "Ready", "status": "True", "reason": "", "lastTransitionTime": now,
            "message": "Kubernetes default Service CIDR is ready",
        }]},
    })
}
