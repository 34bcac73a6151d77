//! The state of a volume, as both the controller and the agents read it from its PersistentVolume.

use k8s_openapi::api::core::v1::{Event, PersistentVolume};
use keelson_machinery::quantity::Quantity;
use kube::ResourceExt;

pub const PROVISIONER: &str = "keelson.io/local-path";
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Annotation: the node that holds the directory.
pub const NODE: &str = "local-path.keelson.io/node";
/// Annotation: the directory was created. If it is missing later, as with an unmounted disk, pods fail to start rather
/// than get an empty one.
pub const CREATED: &str = "local-path.keelson.io/created";
/// Annotation: the size to which the volume is being expanded.
pub(crate) const EXPAND_TO: &str = "local-path.keelson.io/expand-to";
/// Applies the reclaim policy even if the volume is deleted before its claim.
pub const FINALIZER: &str = "local-path.keelson.io/reclaim";

/// What an agent does with a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    Create,
    /// Raise its quota, if it has one, to this many bytes.
    Expand(u64),
    Delete,
}

impl Task {
    /// The task that is due for a volume.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        match phase(volume) {
            "Released" => has_delete_policy(volume).then_some(Self::Delete),
            _ if !volume.annotations().contains_key(CREATED) => Some(Self::Create),
            _ => expansion(volume)?.value().try_into().ok().map(Self::Expand),
        }
    }

    /// The reason of the Event that confirms the task.
    pub fn confirmation(self) -> &'static str {
        match self {
            Self::Create => "DirectoryCreated",
            Self::Expand(_) => "DirectoryExpanded",
            Self::Delete => "DirectoryDeleted",
        }
    }

    /// How that Event's message ends. The size keeps the Event of one expansion from confirming the next.
    pub(crate) fn message_suffix(self) -> String {
        match self {
            Self::Expand(bytes) => format!(" may hold {bytes} bytes"),
            Self::Create | Self::Delete => String::new(),
        }
    }

    /// Whether `event` confirms this task for a volume on `node`. Admission lets only a node's agent name that node.
    pub fn is_confirmed_by(self, event: &Event, node: &str) -> bool {
        let host = event.source.as_ref().and_then(|source| source.host.as_deref());
        let message = event.message.as_deref().unwrap_or_default();
        event.reason.as_deref() == Some(self.confirmation())
            && host == Some(node)
            && message.ends_with(&self.message_suffix())
    }
}

/// The volume's node; `None` for the volumes of other provisioners.
pub fn node(volume: &PersistentVolume) -> Option<&str> {
    let annotations = volume.annotations();
    (annotations.get(PROVISIONED_BY)? == PROVISIONER).then_some(annotations.get(NODE)?)
}

pub fn path(volume: &PersistentVolume) -> Option<&str> {
    Some(&volume.spec.as_ref()?.local.as_ref()?.path)
}

pub fn capacity_bytes(volume: &PersistentVolume) -> Option<u64> {
    let text = &volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?.0;
    Quantity::parse(text).ok()?.value().try_into().ok()
}

/// The size to which the volume is being expanded.
pub(crate) fn expansion(volume: &PersistentVolume) -> Option<Quantity> {
    Quantity::parse(volume.annotations().get(EXPAND_TO)?).ok()
}

pub fn phase(volume: &PersistentVolume) -> &str {
    volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        .unwrap_or("Pending")
}

pub fn has_delete_policy(volume: &PersistentVolume) -> bool {
    volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref())
        == Some("Delete")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn expansion_is_confirmed_only_for_its_size_and_by_its_node() {
        let message = format!("/data/a on node one{}", Task::Expand(12).message_suffix());
        let event = json!({"reason": "DirectoryExpanded", "message": message, "source": {"host": "one"}});
        let event: Event = serde_json::from_value(event).unwrap();
        assert!(Task::Expand(12).is_confirmed_by(&event, "one"));
        assert!(!Task::Expand(12).is_confirmed_by(&event, "two"));
        assert!(!Task::Expand(2).is_confirmed_by(&event, "one"));
    }
}
