//! The static CPU policy: which containers get exclusive CPUs, and which ones. Pure.

use crate::quantity;
use crate::rules::admission::Refusal;
use crate::rules::allocation::{self, Pending};
use crate::rules::placement::{self, hints};
use crate::rules::pod;
use crate::rules::runtime::resources::{self, Qos};
use crate::settings::cpu_policy::Policy;
use crate::system::numa::NodeSet;
use crate::system::topology::CpuSet;
use k8s_openapi::api::core::v1::{Container, Pod};
use std::collections::BTreeMap;

/// The exclusive CPUs of a pod, by container name.
pub type Assignment = BTreeMap<String, CpuSet>;

/// Why a container cannot get its CPUs, in upstream's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Shortage {
    #[error("not enough cpus available to satisfy request: requested={count}, available={free}")]
    Cpus { count: usize, free: usize },
    #[error("SMT Alignment Error: requested {count} cpus not multiple cpus per core = {threads}")]
    PartOfCore { count: usize, threads: usize },
    #[error(
        "SMT Alignment Error: not enough free physical CPUs: available physical CPUs = {free}, \
         requested CPUs = {count}, CPUs per core = {threads}"
    )]
    WholeCores {
        count: usize,
        free: usize,
        threads: usize,
    },
}

/// Whether the static CPU and memory policies apply to the pod.
pub(crate) fn can_be_pinned(pod: &Pod) -> bool {
    let totals = resources::totals(pod);
    !totals.has_pod_level() && totals.qos() == Qos::Guaranteed
}

/// The number of exclusive CPUs that a container qualifies for.
pub fn exclusive_count(pod: &Pod, container: &Container) -> usize {
    let limit = container
        .resources
        .as_ref()
        .and_then(|own| quantity::get(&own.limits, "cpu"));
    let milli = limit.map_or(0, quantity::milli);
    if milli % 1000 == 0 && can_be_pinned(pod) {
        usize::try_from(milli / 1000).unwrap_or(0)
    } else {
        0
    }
}

/// Whether any container of the pod qualifies for exclusive CPUs.
pub fn has_exclusive(pod: &Pod) -> bool {
    pod::workload_containers(pod).any(|container| exclusive_count(pod, container) > 0)
}

impl Policy {
    /// The CPUs that can become exclusive.
    pub fn allocatable(&self) -> CpuSet {
        &self.layout.all_cpus() - &self.reserved
    }

    /// The CPUs of all other containers. Never empty, which CRI would read as "all CPUs".
    pub fn shared(&self, assigned: &CpuSet) -> CpuSet {
        let free = &self.allocatable() - assigned;
        if self.strict_reservation && !free.is_empty() {
            free
        } else {
            &free | &self.reserved
        }
    }

    /// `None` if too few CPUs are free. Later containers reuse the CPUs of completed init containers.
    pub fn assign(&self, pod: &Pod, assigned: &CpuSet) -> Option<Assignment> {
        let (mut pool, mut assignment) = (Pool::new(self, assigned), Assignment::new());
        for container in pod::workload_containers(pod) {
            let count = exclusive_count(pod, container);
            if count > 0 {
                let cpus = pool.take(count, None, pod::completes_before_others(pod, container));
                assignment.insert(container.name.clone(), cpus.ok()?);
            }
        }
        Some(assignment)
    }

    /// With `full-pcpus-only`, refuses a pod that asks for part of a core.
    pub fn admit(&self, pod: &Pod) -> Result<(), Refusal> {
        let check = |container| self.check_count(exclusive_count(pod, container));
        let checked = pod::workload_containers(pod).try_for_each(check);
        Ok(checked.map_err(placement::Error::from)?)
    }

    fn check_count(&self, count: usize) -> Result<(), Shortage> {
        let threads = self.layout.threads_per_core();
        if self.whole_cores_only && !count.is_multiple_of(threads) {
            return Err(Shortage::PartOfCore { count, threads });
        }
        Ok(())
    }

    /// The CPUs among `free` that a container may get.
    fn usable(&self, free: &CpuSet) -> CpuSet {
        if self.whole_cores_only {
            self.layout.whole_cores(free)
        } else {
            free.clone()
        }
    }

    /// Up to `count` CPUs.
    fn pack(&self, free: &CpuSet, count: usize) -> CpuSet {
        // As upstream, single threads count when sockets are ranked.
        let cpus = self.layout.pack(free, count, self.aligns_caches);
        if self.usable(&cpus) == cpus {
            return cpus;
        }
        self.layout.pack(&self.usable(free), count, self.aligns_caches)
    }
}

/// The CPUs that one pod's next container can get.
pub(crate) struct Pool<'a> {
    policy: &'a Policy,
    /// Includes `reusable`.
    free: CpuSet,
    /// Those of the pod's init containers that complete.
    reusable: CpuSet,
}

impl<'a> Pool<'a> {
    pub(crate) fn new(policy: &'a Policy, assigned: &CpuSet) -> Self {
        Self {
            policy,
            free: &policy.allocatable() - assigned,
            reusable: CpuSet::new(),
        }
    }

    pub(crate) fn hints(&self, count: usize) -> Vec<hints::Hint> {
        let layout = &self.policy.layout;
        let holds = |cpus: &CpuSet| {
            let per_node = layout
                .nodes
                .iter()
                .map(|(id, node)| (*id, node.cpus.intersection(cpus).count()));
            let per_node: BTreeMap<_, _> = per_node.collect();
            move |nodes: NodeSet| nodes.ids().map(|id| per_node[&id]).sum::<usize>() >= count
        };
        let (all, reused) = (layout.all_cpus(), layout.nodes_of(&self.reusable));
        let has_room = holds(&self.policy.usable(&self.free));
        hints::generate(layout.nodes_of(&all), holds(&all), |nodes| {
            reused.is_subset(nodes) && has_room(nodes)
        })
    }

    /// Takes as many CPUs as possible from `nodes`, and the rest from anywhere.
    pub(crate) fn take(
        &mut self,
        count: usize,
        nodes: Option<NodeSet>,
        completes: bool,
    ) -> Result<CpuSet, Shortage> {
        let (policy, free) = (self.policy, self.policy.usable(&self.free).len());
        policy.check_count(count)?;
        if free < count && policy.whole_cores_only {
            let threads = policy.layout.threads_per_core();
            return Err(Shortage::WholeCores { count, free, threads });
        }
        let aligned = &policy.layout.cpus_in(nodes.unwrap_or_default()) & &self.free;
        let mut cpus = policy.pack(&aligned, count);
        let (rest, missing) = (&self.free - &cpus, count - cpus.len());
        cpus.extend(policy.pack(&rest, missing));
        if cpus.len() < count {
            return Err(Shortage::Cpus {
                count: missing,
                free: rest.len(),
            });
        }
        if completes {
            self.reusable.extend(&cpus);
        } else {
            self.reusable = &self.reusable - &cpus;
            self.free = &self.free - &cpus;
        }
        Ok(cpus)
    }
}

/// Refuses a resize of a Guaranteed pod's CPUs.
pub fn check_resize(old: &Pod, new: &Pod) -> Result<(), Pending> {
    refuse_resize(old, new, "cpu", "CPU Manager policy \"static\"")
}

pub(crate) fn refuse_resize(old: &Pod, new: &Pod, resource: &str, policy: &str) -> Result<(), Pending> {
    let of = |container: &Container| container.resources.clone().unwrap_or_default();
    let mut pairs = pod::workload_containers(old).zip(pod::workload_containers(new));
    if resources::qos(old) == Qos::Guaranteed
        && pairs.any(|(a, b)| allocation::differs_in(&of(a), &of(b), resource))
    {
        return Err(Pending {
            reason: "Infeasible",
            message: format!("Resize is infeasible for Guaranteed Pods alongside {policy}"),
        });
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::settings::file::Error;
    use crate::system::topology;
    use serde_json::{Value, from_value, json};

    /// Reserves CPU 0.
    pub fn policy(options: Value) -> Result<Policy, Error> {
        let file = from_value(json!({"cpuManagerPolicyOptions": options})).unwrap();
        Policy::on(&file, 500, crate::system::numa::tests::machine(2, 2, 3, 2))
    }

    fn container(name: &str, cpu: &str) -> Value {
        let amounts = json!({"cpu": cpu, "memory": "1Gi"});
        json!({"name": name, "resources": {"requests": amounts, "limits": amounts}})
    }

    pub fn guaranteed(uid: &str, cpu: &str) -> Pod {
        from_value(json!({"metadata": {"uid": uid}, "spec": {"containers": [container("c", cpu)]}})).unwrap()
    }

    #[test]
    fn only_whole_cpus_of_guaranteed_pods_are_exclusive() {
        let burstable =
            from_value(json!({"spec": {"containers": [container("a", "1"), {"name": "b"}]}})).unwrap();
        let pods = [guaranteed("u", "2"), guaranteed("u", "1500m"), burstable];
        assert_eq!(pods.each_ref().map(has_exclusive), [true, false, false]);
        assert_eq!(check_resize(&pods[0], &pods[1]).unwrap_err().reason, "Infeasible");
    }

    #[test]
    fn reuses_the_cpus_of_init_containers_but_not_of_sidecars() {
        let mut sidecar = container("sidecar", "1");
        sidecar["restartPolicy"] = "Always".into();
        let spec = json!({"initContainers": [sidecar, container("init", "2")], "containers": [container("main", "4")]});
        let pod = from_value(json!({"spec": spec})).unwrap();
        let assignment = policy(json!({})).unwrap().assign(&pod, &CpuSet::new());
        assert_eq!(
            json!(assignment),
            json!({"sidecar": [6], "init": [1, 7], "main": [1, 2, 7, 8]})
        );
    }

    #[test]
    fn options_take_effect_or_are_refused() {
        let strict = policy(json!({"full-pcpus-only": "true", "strict-cpu-reservation": "1"})).unwrap();
        assert_eq!(
            strict.admit(&guaranteed("u", "3")).unwrap_err().reason,
            "SMTAlignmentError"
        );
        let one_thread_of_each = topology::parse("1-5").unwrap();
        assert_eq!(strict.assign(&guaranteed("u", "2"), &one_thread_of_each), None);
        assert_eq!(Some(strict.shared(&one_thread_of_each)), topology::parse("6-11"));
        assert_eq!(strict.shared(&strict.allocatable()), [0].into());
        assert!(policy(json!({"align-by-socket": "true"})).is_err());
    }
}
