//! A pod's total requests and limits, and its QoS class.
//!
//! [`PodResources`] is read from a typed pod or from JSON. Constructors that take only a spec yield what the pod asks
//! for. Constructors that take a whole pod also count what it still holds during an in-place resize.

mod from_json;
mod from_typed;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use from_json::list_from_json;
pub use from_typed::list_from_typed;
use keelson_machinery::quantity::Quantity;

/// Quantities by resource name.
pub type ResourceList = BTreeMap<String, Quantity>;

/// Whether a resource's name has no domain, or one of kubernetes.io.
pub fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Adds `more` to `total`.
pub fn add(total: &mut ResourceList, more: &ResourceList) {
    merge(total, more, |own, other| own.add(&other));
}

/// Raises each quantity of `total` to at least that of `other`.
pub fn raise_to(total: &mut ResourceList, other: &ResourceList) {
    merge(total, other, |own, other| if other > own { other } else { own });
}

fn merge(total: &mut ResourceList, other: &ResourceList, combine: fn(Quantity, Quantity) -> Quantity) {
    for (name, quantity) in other {
        if let Some(own) = total.get_mut(name) {
            *own = combine(*own, *quantity);
        } else {
            total.insert(name.clone(), *quantity);
        }
    }
}

/// The most in use at one time: an init container runs beside the sidecars that started before it.
///
/// `containers` has, in start order, each container's amounts and whether it is a regular container or a sidecar.
pub fn peak(containers: impl IntoIterator<Item = (ResourceList, bool)>) -> ResourceList {
    let (mut running, mut init_peak) = (ResourceList::new(), ResourceList::new());
    for (mut amount, long_running) in containers {
        if long_running {
            add(&mut running, &amount);
        } else {
            // What only the sidecars use is no more now than at the end.
            for (name, quantity) in &mut amount {
                if let Some(used) = running.get(name) {
                    *quantity = quantity.add(used);
                }
            }
            raise_to(&mut init_peak, &amount);
        }
    }
    raise_to(&mut running, &init_peak);
    running
}

/// Whether `spec.resources` of a pod can set this resource.
pub fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// A pod's quality of service class, ordered from first evicted to last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Qos {
    BestEffort,
    Burstable,
    Guaranteed,
}

impl Qos {
    /// The value of `status.qosClass`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::BestEffort => "BestEffort",
            Self::Burstable => "Burstable",
            Self::Guaranteed => "Guaranteed",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Amounts {
    requests: ResourceList,
    limits: ResourceList,
}

#[derive(Clone, Debug, PartialEq)]
struct Container {
    /// A regular container or a sidecar; otherwise an init container that runs to completion.
    long_running: bool,
    desired: Amounts,
    /// `resources` of the container's status.
    applied: Option<Amounts>,
    /// `allocatedResources` of the container's status.
    allocated: ResourceList,
}

/// The resource fields of one pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodResources {
    /// In start order: init containers first.
    containers: Vec<Container>,
    pod_level: Amounts,
    /// `status.resources`, which includes the overhead.
    pod_level_applied: Amounts,
    overhead: ResourceList,
    /// The kubelet rejected the spec's values, so only the status counts.
    resize_infeasible: bool,
}

impl PodResources {
    /// Total requests: pod-level values where set, otherwise the containers' peak, plus overhead.
    pub fn requests(&self) -> ResourceList {
        self.requests_with_defaults(&[])
    }

    /// Total requests, assuming `defaults` for every container that does not request those resources.
    pub fn requests_with_defaults(&self, defaults: &[(&str, Quantity)]) -> ResourceList {
        let mut total = self.peak(|container| {
            let mut requests = self.effective_requests(container);
            for (name, quantity) in defaults {
                requests.entry((*name).to_owned()).or_insert(*quantity);
            }
            requests
        });
        self.apply_pod_level(&mut total, |amounts| &amounts.requests);
        add(&mut total, &self.overhead);
        total
    }

    /// Total limits. Overhead is added only to resources that have a non-zero limit.
    pub fn limits(&self) -> ResourceList {
        let mut total = self.container_limits();
        self.apply_pod_level(&mut total, |amounts| &amounts.limits);
        for (name, overhead) in &self.overhead {
            if let Some(limit) = total.get_mut(name).filter(|limit| !limit.is_zero()) {
                *limit = limit.add(overhead);
            }
        }
        total
    }

    /// The containers' peak requests, without pod-level resources and overhead.
    pub fn container_requests(&self) -> ResourceList {
        self.peak(|container| self.effective_requests(container))
    }

    /// The containers' peak limits, without pod-level resources and overhead.
    pub fn container_limits(&self) -> ResourceList {
        self.peak(|container| self.effective(container, |amounts| &amounts.limits))
    }

    /// The same pod with `spec.overhead` left out.
    #[must_use]
    pub fn without_overhead(mut self) -> Self {
        self.overhead.clear();
        self
    }

    /// Whether `spec.resources` sets any supported resource.
    pub fn has_pod_level(&self) -> bool {
        let Amounts { requests, limits } = &self.pod_level;
        requests
            .keys()
            .chain(limits.keys())
            .any(|name| is_pod_level(name))
    }

    /// The QoS class. Pod-level resources, if set, decide it alone. A quantity of zero counts as unset.
    pub fn qos(&self) -> Qos {
        let deciding: Vec<&Amounts> = if self.has_pod_level() {
            vec![&self.pod_level]
        } else {
            self.containers
                .iter()
                .map(|container| &container.desired)
                .collect()
        };
        let (mut any_set, mut all_equal) = (false, true);
        for amounts in deciding {
            for name in ["cpu", "memory"] {
                let [request, limit] = [&amounts.requests, &amounts.limits]
                    .map(|list| list.get(name).filter(|quantity| quantity.sign() > 0));
                any_set |= request.is_some() || limit.is_some();
                all_equal &= limit.is_some() && request == limit;
            }
        }
        match (any_set, all_equal) {
            (false, _) => Qos::BestEffort,
            (true, true) => Qos::Guaranteed,
            (true, false) => Qos::Burstable,
        }
    }

    fn peak(&self, amount_of: impl Fn(&Container) -> ResourceList) -> ResourceList {
        let containers = self.containers.iter();
        peak(containers.map(|container| (amount_of(container), container.long_running)))
    }

    fn effective_requests(&self, container: &Container) -> ResourceList {
        let mut requests = self.effective(container, |amounts| &amounts.requests);
        raise_to(&mut requests, &container.allocated);
        requests
    }

    fn effective(&self, container: &Container, field: fn(&Amounts) -> &ResourceList) -> ResourceList {
        let Some(applied) = &container.applied else {
            return field(&container.desired).clone();
        };
        let mut amount = field(applied).clone();
        if !self.resize_infeasible {
            raise_to(&mut amount, field(&container.desired));
        }
        amount
    }

    fn apply_pod_level(&self, total: &mut ResourceList, field: fn(&Amounts) -> &ResourceList) {
        for (name, desired) in field(&self.pod_level)
            .iter()
            .filter(|(name, _)| is_pod_level(name))
        {
            let overhead = self.overhead.get(name).unwrap_or(&Quantity::ZERO);
            let applied = field(&self.pod_level_applied)
                .get(name)
                .map(|applied| applied.sub(overhead));
            let held = applied.filter(|applied| self.resize_infeasible || applied > desired);
            total.insert(name.clone(), held.unwrap_or(*desired));
        }
    }
}
