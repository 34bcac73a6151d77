//! Watched state for which the released `Observed` and `Objects` have no place.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_rules::kinds::DeviceTaintRule;

use super::objects::Objects;
use super::set;
use crate::model::ObjectKey;
use crate::model::hint::Change;
use crate::model::pod::{Pod, Uid};

/// A watch event; `None` is a deletion.
#[derive(Debug)]
pub(crate) enum Detail {
    TaintRule(Box<str>, Option<Arc<DeviceTaintRule>>),
    /// Whether the cache has all rules. It also has if the API server does not serve them.
    TaintRulesKnown(bool),
    /// `preventPodSchedulingIfMissing` of a CSIDriver.
    RequiresInstallation(Box<str>, bool),
    /// `capacity` of a CSIStorageCapacity, in bytes.
    FreeStorage(ObjectKey, Option<i64>),
    /// The UID of a PersistentVolumeClaim's controller.
    ClaimController(ObjectKey, Option<Box<str>>),
    /// A VolumeAttachment by its name.
    Attachment(Box<str>, Option<Attachment>),
}

/// A PersistentVolume that is attached to a node, or is being attached or detached.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Attachment {
    pub node: Box<str>,
    pub volume: Box<str>,
}

#[derive(Debug, Default)]
pub(crate) struct Attachments {
    by_name: HashMap<Box<str>, Attachment>,
    names_by_node: HashMap<Box<str>, HashSet<Box<str>>>,
}

impl Attachments {
    pub(crate) fn on(&self, node: &str) -> impl Iterator<Item = &Attachment> {
        let names = self.names_by_node.get(node).into_iter().flatten();
        names.map(|name| &self.by_name[name])
    }

    /// Returns whether anything changed.
    fn set(&mut self, name: Box<str>, attachment: Option<Attachment>) -> bool {
        if let Some(old) = self.by_name.get(&name)
            && let Some(names) = self.names_by_node.get_mut(&old.node)
            && names.remove(&name)
            && names.is_empty()
        {
            self.names_by_node.remove(&old.node);
        }
        if let Some(new) = &attachment {
            let names = self.names_by_node.entry(new.node.clone()).or_default();
            names.insert(name.clone());
        }
        set(&mut self.by_name, name, attachment)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Details {
    /// The CSI drivers whose volumes may be used only on nodes that have the driver.
    pub required_drivers: HashMap<Box<str>, ()>,
    pub free_storage_bytes: HashMap<ObjectKey, i64>,
    pub claim_controllers: HashMap<ObjectKey, Box<str>>,
    pub attachments: Attachments,
    /// The victims of preemption. Those of this scheduler count from the decision on, unless their deletion fails.
    pub preempted: HashMap<Uid, Arc<Pod>>,
}

impl Detail {
    /// Returns what refused pods should hear of, if anything.
    pub(crate) fn apply(self, objects: &mut Objects, details: &mut Details) -> Option<Change<'static>> {
        match self {
            Self::TaintRule(name, rule) => objects.devices.set_rule(name, rule).then_some(Change::Devices),
            Self::TaintRulesKnown(known) => {
                objects.devices.awaits_rules = !known;
                known.then_some(Change::Devices)
            }
            Self::RequiresInstallation(name, required) => {
                set(&mut details.required_drivers, name, required.then_some(())).then_some(Change::Storage)
            }
            Self::ClaimController(key, uid) => {
                set(&mut details.claim_controllers, key, uid).then_some(Change::Storage)
            }
            Self::Attachment(name, attachment) => details
                .attachments
                .set(name, attachment)
                .then_some(Change::Storage),
            Self::FreeStorage(key, bytes) => {
                set(&mut details.free_storage_bytes, key, bytes);
                None
            }
        }
    }
}
