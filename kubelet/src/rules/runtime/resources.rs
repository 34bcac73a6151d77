//! Converts requests and limits into cgroup values and OOM scores, with upstream's formulas.
//!
//! OOM scores are clamped to the kubelet's own: without CAP_SYS_RESOURCE a process cannot lower its score.

use crate::quantity;
use crate::rules::pod;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_proto::cri::v1::{HugepageLimit, LinuxContainerResources};
use keelson_rules::resources::PodResources;
use std::collections::HashMap;

pub use keelson_rules::resources::Qos;

const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;
pub(crate) const CPU_PERIOD_US: i64 = 100_000;
const MIN_QUOTA_US: i64 = 1000;

/// The node's inputs to the formulas.
#[derive(Clone, Debug, Default)]
pub struct NodeLimits {
    /// Whether an OOM kill takes all processes of a container (cgroup v2).
    pub oom_group: bool,
    /// Swap that containers may share; `None` if the kernel cannot limit it.
    pub swap_bytes: Option<i64>,
    /// The huge page sizes that the kernel supports, in bytes.
    pub huge_page_sizes: Vec<i64>,
    pub memory_bytes: i64,
    /// The kubelet's own score: the lowest it can give where lowering is forbidden.
    pub oom_score_adj_min: i64,
    pub cpu_cfs_quota: bool,
    /// Whether the static CPU policy is on. Containers with exclusive CPUs need no quota.
    pub exclusive_cpus: bool,
}

/// The pod's requests and limits, for totals.
pub fn totals(pod: &Pod) -> PodResources {
    PodResources::from_spec(pod::spec(pod))
}

/// The pod's QoS class.
pub fn qos(pod: &Pod) -> Qos {
    totals(pod).qos()
}

/// cgroup v1 cpu shares for a request in thousandths of a CPU.
pub fn shares(milli_cpu: i64) -> i64 {
    if milli_cpu == 0 {
        MIN_SHARES
    } else {
        (milli_cpu.saturating_mul(1024) / 1000).clamp(MIN_SHARES, MAX_SHARES)
    }
}

/// A pod's shares without those of its overhead. Shares are rounded, so the requests behind them are subtracted.
pub(crate) fn shares_without(total: i64, overhead: i64) -> i64 {
    let milli_cpu = |shares: i64| (shares * 1000 + 1023) / 1024;
    shares(milli_cpu(total) - milli_cpu(overhead))
}

/// cgroup v2 weight for the same shares.
pub fn weight(shares: i64) -> i64 {
    1 + ((shares - 2) * 9999) / 262_142
}

/// CFS quota in microseconds per 100 ms for a limit in thousandths; 0 means none.
pub fn quota(milli_cpu: i64) -> i64 {
    if milli_cpu == 0 {
        0
    } else {
        milli_cpu.saturating_mul(CPU_PERIOD_US / 1000).max(MIN_QUOTA_US)
    }
}

/// Converts a quota per 100 ms to another period.
pub(crate) fn quota_per(period_us: i64, quota_us: i64) -> i64 {
    if quota_us == 0 {
        0
    } else {
        (quota_us.saturating_mul(period_us) / CPU_PERIOD_US).max(MIN_QUOTA_US)
    }
}

/// oom_score_adj of a container before clamping.
pub fn oom_score_adj(pod: &Pod, container: &Container, memory_capacity: i64) -> i64 {
    if pod::spec(pod).priority_class_name.as_deref() == Some("system-node-critical") {
        return -997;
    }
    match qos(pod) {
        Qos::Guaranteed => -997,
        Qos::BestEffort => 1000,
        Qos::Burstable => {
            let mut request = memory_request(container);
            if pod::init_containers(pod)
                .iter()
                .any(|c| c.name == container.name && pod::is_sidecar(c))
            {
                // A sidecar must not be killed before the containers that depend on it.
                request = request.max(pod::containers(pod).iter().map(memory_request).min().unwrap_or(0));
            }
            request += unassigned_memory(pod) / pod::workload_containers(pod).count().max(1) as i64;
            let adjust = 1000 - (1000 * i128::from(request) / i128::from(memory_capacity.max(1))) as i64;
            // Above guaranteed (-997) and below best effort (1000).
            adjust.clamp(3, 999)
        }
    }
}

/// The container's own limit, otherwise the pod-level limit.
pub fn effective_limit<'a>(pod: &'a Pod, container: &'a Container, name: &str) -> Option<&'a Quantity> {
    let levels = container.resources.iter().chain(&pod::spec(pod).resources);
    levels
        .filter_map(|level| quantity::get(&level.limits, name))
        .find(|limit| quantity::milli(limit) > 0)
}

pub(super) fn memory_request(container: &Container) -> i64 {
    container
        .resources
        .as_ref()
        .and_then(|r| quantity::get(&r.requests, "memory"))
        .map_or(0, quantity::value)
}

/// The part of a pod-level memory request that no container requests.
fn unassigned_memory(pod: &Pod) -> i64 {
    let totals = totals(pod).without_overhead();
    let [whole, assigned] = [totals.requests(), totals.container_requests()]
        .map(|list| list.get("memory").map_or(0, |q| q.value()));
    whole - assigned
}

/// The CRI resources of a container.
pub fn of_container(pod: &Pod, container: &Container, node: &NodeLimits) -> LinuxContainerResources {
    let own = container.resources.clone().unwrap_or_default();
    let cpu_limit = effective_limit(pod, container, "cpu").map_or(0, quantity::milli);
    let cpu_request = quantity::get(&own.requests, "cpu").or(effective_limit(pod, container, "cpu"));
    let memory_limit = effective_limit(pod, container, "memory").map_or(0, quantity::value);
    let mut unified = HashMap::new();
    if node.oom_group {
        unified.insert("memory.oom.group".into(), "1".into());
    }
    if let Some(swap) = node.swap_bytes {
        let request = memory_request(container);
        let may_swap = qos(pod) == Qos::Burstable && request != memory_limit && !pod::is_critical(pod);
        let share = i128::from(swap) * i128::from(request) / i128::from(node.memory_bytes.max(1));
        unified.insert(
            "memory.swap.max".into(),
            if may_swap { share } else { 0 }.to_string(),
        );
    }
    let huge_pages = node.huge_page_sizes.iter().map(|size| HugepageLimit {
        page_size: huge_page_cgroup_name(*size),
        limit: effective_limit(pod, container, &huge_page_resource(*size))
            .map_or(0, quantity::value)
            .unsigned_abs(),
    });
    let is_pinned = node.exclusive_cpus && crate::rules::cpu_policy::exclusive_count(pod, container) > 0;
    LinuxContainerResources {
        cpu_shares: shares(cpu_request.map_or(0, quantity::milli)),
        cpu_quota: if node.cpu_cfs_quota && !is_pinned {
            quota(cpu_limit)
        } else {
            0
        },
        cpu_period: CPU_PERIOD_US,
        memory_limit_in_bytes: memory_limit,
        oom_score_adj: oom_score_adj(pod, container, node.memory_bytes).max(node.oom_score_adj_min),
        hugepage_limits: huge_pages.collect(),
        unified,
        ..LinuxContainerResources::default()
    }
}

/// Sums for the pod's own cgroup: shares of all requests, quota and memory limit where every container has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodLimits {
    pub cpu_shares: i64,
    pub cpu_quota_us: Option<i64>,
    pub memory_bytes: Option<i64>,
}

pub fn of_pod(pod: &Pod) -> PodLimits {
    let limits = totals(pod).limits();
    let bound = |name: &str| {
        limits
            .get(name)
            .filter(|_| pod::workload_containers(pod).all(|c| effective_limit(pod, c, name).is_some()))
    };
    PodLimits {
        // A RuntimeClass's overhead gives a best-effort pod no weight.
        cpu_shares: if qos(pod) == Qos::BestEffort {
            MIN_SHARES
        } else {
            shares(pod_request_milli(pod, "cpu"))
        },
        cpu_quota_us: bound("cpu").map(|limit| quota(limit.milli_value())),
        memory_bytes: bound("memory").map(|limit| limit.value()),
    }
}

/// The pod's request in thousandths, as the scheduler counts it.
pub fn pod_request_milli(pod: &Pod, resource: &str) -> i64 {
    totals(pod)
        .requests()
        .get(resource)
        .map_or(0, |request| request.milli_value())
}

/// The page size of a resource such as `hugepages-2Mi`.
pub fn huge_page_bytes(resource: &str) -> Option<i64> {
    Some(quantity::value(&Quantity(
        resource.strip_prefix("hugepages-")?.into(),
    )))
}

/// The resource name of a page size.
pub fn huge_page_resource(page_bytes: i64) -> String {
    format!(
        "hugepages-{}",
        keelson_machinery::quantity::Quantity::from_bytes(page_bytes)
    )
}

/// The name of a page size in cgroup files, such as `2MB`.
pub fn huge_page_cgroup_name(page_bytes: i64) -> String {
    keelson_machinery::quantity::Quantity::from_bytes(page_bytes)
        .to_string()
        .replace('i', "B")
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::PodSpec;
    use serde_json::json;

    #[test]
    fn largest_cpu_amounts_do_not_become_small() {
        assert_eq!((shares(i64::MAX), quota(i64::MAX)), (MAX_SHARES, i64::MAX));
    }

    #[test]
    fn shares_without_overhead_keep_the_minimum() {
        assert_eq!([3, 4, 10].map(|total| shares_without(total, 3)), [2, 2, 7]);
        assert_eq!(shares_without(shares(250), 0), shares(250));
    }

    fn pod(resources: serde_json::Value) -> Pod {
        let mut container = serde_json::from_value(json!({"name": "c", "resources": resources})).unwrap();
        crate::pods::manifests::default_container(&mut container);
        Pod {
            spec: Some(PodSpec {
                containers: vec![container],
                ..PodSpec::default()
            }),
            ..Pod::default()
        }
    }

    #[test]
    fn classes_follow_requests_and_limits() {
        for (resources, class) in [
            (json!({}), Qos::BestEffort),
            (json!({"requests": {"cpu": "100m"}}), Qos::Burstable),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), Qos::Guaranteed),
            (
                json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}),
                Qos::Burstable,
            ),
            (json!({"limits": {"cpu": "1"}}), Qos::Burstable),
        ] {
            assert_eq!(qos(&pod(resources.clone())), class, "{resources}");
        }
    }

    #[test]
    fn kernel_numbers() {
        assert_eq!(
            (shares(0), shares(100), shares(1000), shares(1_000_000)),
            (2, 102, 1024, 262_144)
        );
        assert_eq!((quota(0), quota(5), quota(500)), (0, 1000, 50_000));
        assert_eq!(
            [0, 1000, 50_000].map(|quota| quota_per(10_000, quota)),
            [0, 1000, 5000]
        );
        assert_eq!(weight(1024), 39);
        let p = pod(json!({"requests": {"memory": "1Gi"}}));
        assert_eq!(
            oom_score_adj(&p, &p.spec.as_ref().unwrap().containers[0], 4 << 30),
            750
        );
        let limits = NodeLimits {
            memory_bytes: 4 << 30,
            oom_score_adj_min: 800,
            cpu_cfs_quota: true,
            ..NodeLimits::default()
        };
        assert_eq!(
            of_container(&p, &p.spec.as_ref().unwrap().containers[0], &limits).oom_score_adj,
            800
        );
    }

    #[test]
    fn pod_level_limits_bound_the_pod_and_its_containers() {
        let mut pod = pod(json!({}));
        let amounts = json!({"cpu": "500m", "memory": "1Mi"});
        pod.spec.as_mut().unwrap().resources =
            serde_json::from_value(json!({"requests": amounts, "limits": amounts})).unwrap();
        assert_eq!(qos(&pod), Qos::Guaranteed);
        assert_eq!(
            of_container(&pod, &pod::containers(&pod)[0], &NodeLimits::default()).cpu_shares,
            512
        );
        assert_eq!(
            of_pod(&pod),
            PodLimits {
                cpu_shares: 512,
                cpu_quota_us: Some(50_000),
                memory_bytes: Some(1 << 20)
            }
        );
        assert_eq!(
            of_container(&pod, &pod::containers(&pod)[0], &NodeLimits::default()).memory_limit_in_bytes,
            1 << 20
        );
    }

    #[test]
    fn cgroup_v2_containers_get_oom_group_swap_and_huge_page_limits() {
        let node = NodeLimits {
            memory_bytes: 4 << 30,
            oom_group: true,
            swap_bytes: Some(4096),
            huge_page_sizes: vec![2 << 20],
            ..NodeLimits::default()
        };
        for (resources, swap, huge) in [
            (json!({"requests": {"memory": "1Gi"}}), "1024", 0),
            (
                json!({"limits": {"memory": "1Gi", "hugepages-2Mi": "4Mi"}}),
                "0",
                4 << 20,
            ),
            (json!({}), "0", 0),
        ] {
            let pod = pod(resources);
            let found = of_container(&pod, &pod::containers(&pod)[0], &node);
            assert_eq!(
                [
                    &found.unified["memory.oom.group"],
                    &found.unified["memory.swap.max"]
                ],
                ["1", swap]
            );
            assert_eq!(
                found.hugepage_limits,
                [HugepageLimit {
                    page_size: "2MB".into(),
                    limit: huge
                }]
            );
        }
    }
}
