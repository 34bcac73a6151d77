//! Cached objects other than pods and nodes: selectors, namespaces, disruption budgets, storage and devices.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::cache::devices::Devices;
use crate::cache::reservation::Reservation;
pub use crate::model::ObjectKey;
use crate::model::class::Requirements;
use crate::model::labels::{Labels, Selector};
use crate::model::pod::{Pod, Uid};
use crate::model::volume::{BoundVolume, Capacity, Claim, Class, VolumeLimits};

/// Something that selects the pods it belongs with: Service, ReplicationController, ReplicaSet, StatefulSet.
pub type SelectorKind = &'static str;

/// A PodDisruptionBudget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Budget {
    pub selector: Selector,
    /// Pods that may still be disrupted.
    pub allowed: i32,
    /// Pods whose disruption is already counted.
    pub disrupted: Vec<Box<str>>,
}

/// All of them.
#[derive(Debug, Default)]
pub struct Objects {
    /// By kind, then namespace and name.
    pub selectors: BTreeMap<SelectorKind, HashMap<ObjectKey, Selector>>,
    pub namespaces: HashMap<Box<str>, Labels>,
    pub budgets: HashMap<ObjectKey, Budget>,
    pub claims: HashMap<ObjectKey, Claim>,
    pub volumes: HashMap<Box<str>, BoundVolume>,
    pub storage_classes: HashMap<Box<str>, Class>,
    /// By node, where a driver has limits.
    pub volume_limits: HashMap<Box<str>, VolumeLimits>,
    /// `storageCapacity` of each CSIDriver.
    pub reports_capacity: HashMap<Box<str>, bool>,
    pub capacities: HashMap<ObjectKey, Capacity>,
    pub devices: Devices,
    /// Of the pods whose binding is under way.
    pub reservations: HashMap<Uid, Arc<Reservation>>,
}

static NO_LABELS: std::sync::LazyLock<Labels> = std::sync::LazyLock::new(Labels::default);

impl Objects {
    /// The labels of a namespace; none while it is not known.
    pub fn namespace_labels(&self, name: &str) -> &Labels {
        self.namespaces.get(name).unwrap_or(&NO_LABELS)
    }

    /// What default spreading goes by: every Service and the controller that select the pod; `None` when none does.
    pub fn default_selector(&self, pod: &Requirements) -> Option<Selector> {
        let services = self.selectors.get("Service").into_iter().flatten();
        let services = services.filter(|((ns, _), s)| *ns == pod.namespace && s.matches(&pod.labels));
        let controller = pod.controller.as_ref().and_then(|(kind, name)| {
            let kind = self.selectors.get(&**kind)?;
            kind.get(&(pod.namespace.clone(), name.clone()))
        });
        let all = services
            .map(|(_, s)| s)
            .chain(controller.filter(|s| s.matches(&pod.labels)));
        let all = Vec::from_iter(all);
        (!all.is_empty()).then(|| Selector::all_of(&all))
    }

    /// The names of a pod's claims, each with the claim if it is known.
    pub(crate) fn claims_of<'a, 'p>(
        &'a self,
        pod: &'p Requirements,
    ) -> impl Iterator<Item = (&'p str, Option<&'a Claim>)> {
        pod.claim_names()
            .map(move |name| (name, self.claims.get(&(pod.namespace.clone(), name.into()))))
    }

    /// The disruption budgets that cover a pod.
    pub fn budgets_of(&self, pod: &Pod) -> impl Iterator<Item = (&ObjectKey, &Budget)> {
        let class = &pod.class;
        self.budgets
            .iter()
            .filter(move |((ns, _), budget)| *ns == class.namespace && budget.selector.matches(&class.labels))
    }
}
