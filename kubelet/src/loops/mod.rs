//! Background tasks for the node as a whole. Each receives an `Inputs` with the parts of the node that it uses.

pub(crate) mod device_health;
pub mod eviction;
pub mod garbage;
pub mod image_gc;
pub mod lease;
pub mod log_rotation;
pub mod node_status;
pub mod plugins;
pub(crate) mod resource_slices;
pub mod shutdown;
pub(crate) mod system_oom;
pub(crate) mod unit_pods;
pub mod volume_expansion;

use crate::settings::limits;
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use keelson_client::Informer;

/// The subject of this node's events.
pub(crate) fn this_node(node: &Informer<Node>, name: &str) -> ObjectReference {
    crate::rules::node::object::event_subject(name, node.get("", name).as_deref())
}

/// Fails a request for the Node or its Lease that takes too long.
async fn with_deadline<T>(request: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
    tokio::time::timeout(limits::HEARTBEAT_TIMEOUT, request)
        .await
        .map_err(|elapsed| kube::Error::Service(elapsed.into()))?
}
