//! The static CPU policy: which containers get exclusive CPUs, and which ones. Pure.

use crate::quantity;
use crate::rules::admission::Refusal;
use crate::rules::allocation::{self, Pending};
use crate::rules::pod;
use crate::rules::runtime::resources::{self, Qos};
use crate::settings::cpu_policy::Policy;
use crate::system::topology::CpuSet;
use k8s_openapi::api::core::v1::{Container, Pod};
use std::collections::BTreeMap;

/// The exclusive CPUs of a pod, by container name.
pub type Assignment = BTreeMap<String, CpuSet>;

/// The number of exclusive CPUs that a container qualifies for.
pub fn exclusive_count(pod: &Pod, container: &Container) -> usize {
    let limit = container
        .resources
        .as_ref()
        .and_then(|own| quantity::get(&own.limits, "cpu"));
    let milli = limit.map_or(0, quantity::milli);
    let has_pod_level = pod::spec(pod)
        .resources
        .as_ref()
        .is_some_and(|all| *all != Default::default());
    let qualifies = milli % 1000 == 0 && !has_pod_level && resources::qos(pod) == Qos::Guaranteed;
    if qualifies {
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
        &self.topology.all() - &self.reserved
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
        let mut free = &self.allocatable() - assigned;
        if self.whole_cores_only {
            free = self.topology.whole_cores(&free);
        }
        let (mut assignment, mut reusable) = (Assignment::new(), CpuSet::new());
        for (index, container) in pod::workload_containers(pod).enumerate() {
            let count = exclusive_count(pod, container);
            let mut cpus = self.topology.take(&reusable, count);
            cpus.extend(self.topology.take(&free, count - cpus.len()));
            if cpus.len() < count {
                return None;
            }
            free = &free - &cpus;
            let completes = index < pod::init_containers(pod).len() && !pod::is_sidecar(container);
            reusable = if completes {
                &reusable | &cpus
            } else {
                &reusable - &cpus
            };
            assignment.extend((count > 0).then(|| (container.name.clone(), cpus)));
        }
        Some(assignment)
    }

    /// With `full-pcpus-only`, refuses a pod that asks for part of a core.
    pub fn admit(&self, pod: &Pod) -> Result<(), Refusal> {
        let threads = self.topology.threads_per_core();
        let mut counts = pod::workload_containers(pod).map(|container| exclusive_count(pod, container));
        match counts.find(|count| self.whole_cores_only && !count.is_multiple_of(threads)) {
            None => Ok(()),
            Some(count) => Err(Refusal {
                reason: "SMTAlignmentError".into(),
                message: format!(
                    "SMT Alignment Error: requested {count} cpus not multiple cpus per core = {threads}"
                ),
            }),
        }
    }
}

/// Refuses a resize of a Guaranteed pod's CPUs.
pub fn check_resize(old: &Pod, new: &Pod) -> Result<(), Pending> {
    let of = |container: &Container| container.resources.clone().unwrap_or_default();
    let mut pairs = pod::workload_containers(old).zip(pod::workload_containers(new));
    if resources::qos(old) == Qos::Guaranteed
        && pairs.any(|(a, b)| allocation::differs_in(&of(a), &of(b), "cpu"))
    {
        return Err(Pending {
            reason: "Infeasible",
            message: "Resize is infeasible for Guaranteed Pods alongside CPU Manager policy \"static\""
                .into(),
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
        Policy::new(&file, 500, topology::tests::two_sockets())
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
        let strict = policy(json!({"full-pcpus-only": "true", "strict-cpu-reservation": "true"})).unwrap();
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
