//! Watched state for which the released `Observed` and `Objects` have no place.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_rules::kinds::DeviceTaintRule;

use super::objects::Objects;
use super::set;
use crate::model::ObjectKey;
use crate::model::hint::Change;
use crate::model::pod::Uid;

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
}

#[derive(Debug, Default)]
pub(crate) struct Details {
    /// The CSI drivers whose volumes may be used only on nodes that have the driver.
    pub required_drivers: HashMap<Box<str>, ()>,
    pub free_storage_bytes: HashMap<ObjectKey, i64>,
    pub claim_controllers: HashMap<ObjectKey, Box<str>>,
    /// The victims of preemption. Those of this scheduler count from the decision on, unless their deletion fails.
    pub preempted: HashSet<Uid>,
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
            Self::FreeStorage(key, bytes) => {
                set(&mut details.free_storage_bytes, key, bytes);
                None
            }
        }
    }
}
