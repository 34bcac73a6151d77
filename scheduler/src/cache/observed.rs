//! Watch events in the scheduler's own types.

use k8s_openapi::api::core::v1 as api;

use super::set;
use crate::cache::devices::DeviceChange;
use crate::cache::objects::{Budget, ObjectKey, Objects, SelectorKind};
use crate::model::hint::Change;
use crate::model::labels::{Labels, Selector};
use crate::model::node::Node;
use crate::model::pod::Uid;
use crate::model::volume::{BoundVolume, Capacity, Claim, Class, VolumeLimits};

/// Something the watches saw.
#[derive(Debug)]
pub enum Observed {
    Pod(Box<api::Pod>),
    PodGone(Uid),
    Node(Box<Node>),
    NodeGone(Box<str>),
    Object(ObjectChange),
}

/// An object of a lesser kind, or `None` when it is gone.
#[derive(Debug)]
pub enum ObjectChange {
    Selector(SelectorKind, ObjectKey, Option<Selector>),
    Namespace(Box<str>, Option<Labels>),
    Budget(ObjectKey, Option<Budget>),
    Claim(ObjectKey, Option<Claim>),
    Volume(Box<str>, Option<BoundVolume>),
    StorageClass(Box<str>, Option<Class>),
    VolumeLimits(Box<str>, Option<VolumeLimits>),
    ReportsCapacity(Box<str>, Option<bool>),
    Capacity(ObjectKey, Option<Capacity>),
    Devices(DeviceChange),
}

impl ObjectChange {
    /// Takes it over. Returns what refused pods should hear of, if anything changed.
    pub fn apply(self, objects: &mut Objects) -> Option<Change<'static>> {
        match self {
            Self::Selector(kind, key, value) => {
                set(objects.selectors.entry(kind).or_default(), key, value);
                None
            }
            Self::Namespace(name, value) => {
                set(&mut objects.namespaces, name, value).then_some(Change::NamespaceLabels)
            }
            Self::Budget(key, value) => {
                set(&mut objects.budgets, key, value);
                None
            }
            Self::Claim(key, value) => set(&mut objects.claims, key, value).then_some(Change::Storage),
            Self::Volume(name, value) => set(&mut objects.volumes, name, value).then_some(Change::Storage),
            Self::StorageClass(name, value) => {
                set(&mut objects.storage_classes, name, value).then_some(Change::Storage)
            }
            Self::ReportsCapacity(name, value) => {
                set(&mut objects.reports_capacity, name, value).then_some(Change::Storage)
            }
            Self::Capacity(key, value) => set(&mut objects.capacities, key, value).then_some(Change::Storage),
            Self::Devices(change) => objects.devices.apply(change).then_some(Change::Devices),
            Self::VolumeLimits(name, value) => {
                set(&mut objects.volume_limits, name, value).then_some(Change::Storage)
            }
        }
    }
}
