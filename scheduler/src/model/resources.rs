//! Amounts of resources: what a node has, what a pod asks for.
//!
//! cpu is in thousandths of a core, memory and ephemeral storage in bytes, everything else in units. All sums are
//! saturating, so that absurd requests cannot wrap round.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use keelson_rules::quantity::Quantity;
use keelson_rules::resources::{self, PodResources};

/// What scoring assumes a container without a cpu request uses, in thousandths of a core.
pub const DEFAULT_MILLI_CPU: i64 = 100;
/// What scoring assumes a container without a memory request uses, in bytes.
pub const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;

/// Amounts per resource. `scalars` is sorted by name and holds everything that has no field of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resources {
    pub milli_cpu: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    pub scalars: Vec<(Box<str>, i64)>,
}

/// A `ResourceList` of the API.
pub type ResourceList = BTreeMap<String, ApiQuantity>;

impl Resources {
    /// Reads a list; `pods` is left out (see `pods_allowed`), amounts that cannot be read count as zero.
    pub fn new(list: Option<&ResourceList>) -> Self {
        Self::from_parsed(resources::list_from_typed(list))
    }

    fn from_parsed(list: resources::ResourceList) -> Self {
        let mut result = Self::default();
        for (name, quantity) in list {
            match name.as_str() {
                "cpu" => result.milli_cpu = quantity.milli_value(),
                "memory" => result.memory = quantity.value(),
                "ephemeral-storage" => result.ephemeral_storage = quantity.value(),
                "pods" => {}
                _ => result.scalars.push((name.as_str().into(), quantity.value())),
            }
        }
        result
    }

    /// The amount of a resource by name; 0 when absent.
    pub fn get(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.milli_cpu,
            "memory" => self.memory,
            "ephemeral-storage" => self.ephemeral_storage,
            _ => self
                .scalars
                .binary_search_by(|(n, _)| (**n).cmp(name))
                .map_or(0, |at| self.scalars[at].1),
        }
    }

    /// Adds another list, `times` over; a negative `times` takes it away.
    pub fn add(&mut self, other: &Self, times: i64) {
        let sum = |a: i64, b: i64| a.saturating_add(b.saturating_mul(times));
        self.milli_cpu = sum(self.milli_cpu, other.milli_cpu);
        self.memory = sum(self.memory, other.memory);
        self.ephemeral_storage = sum(self.ephemeral_storage, other.ephemeral_storage);
        let mut new = Vec::new();
        for (name, amount) in &other.scalars {
            match self.scalars.binary_search_by(|(n, _)| n.cmp(name)) {
                Ok(at) => self.scalars[at].1 = sum(self.scalars[at].1, *amount),
                Err(_) => new.push((name.clone(), sum(0, *amount))),
            }
        }
        if !new.is_empty() {
            self.scalars.append(&mut new);
            self.scalars.sort();
        }
        // Pods can invent names, which must not outlive them.
        if times < 0 && !other.scalars.is_empty() {
            self.scalars.retain(|(_, amount)| *amount != 0);
        }
    }
}

/// How many pods a node takes.
pub fn pods_allowed(list: Option<&ResourceList>) -> i64 {
    let pods = list
        .and_then(|l| l.get("pods"))
        .and_then(|q| Quantity::parse(&q.0).ok());
    pods.map_or(0, |q| q.value())
}

/// What a pod asks for, twice: as filters count it, and as scores do, with defaults for containers that name no cpu
/// or memory.
pub fn pod_requests(pod: &PodResources) -> (Resources, Resources) {
    let defaults = [
        ("cpu", Quantity::from_milli(DEFAULT_MILLI_CPU)),
        ("memory", Quantity::from_bytes(DEFAULT_MEMORY)),
    ];
    (
        Resources::from_parsed(pod.requests()),
        Resources::from_parsed(pod.requests_with_defaults(&defaults)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(json: &str) -> PodResources {
        PodResources::from_spec(&serde_json::from_str(json).unwrap())
    }

    #[test]
    fn init_containers_count_by_their_peak_and_sidecars_always() {
        let spec = spec(
            r#"{"containers":[{"name":"a","resources":{"requests":{"cpu":"100m","memory":"1Mi"}}}],
            "initContainers":[
              {"name":"s","restartPolicy":"Always","resources":{"requests":{"cpu":"50m"}}},
              {"name":"i","resources":{"requests":{"cpu":"1","example.com/gpu":"2"}}}],
            "overhead":{"cpu":"10m"}}"#,
        );
        let (request, scored) = pod_requests(&spec);
        assert_eq!(request.milli_cpu, 1050 + 10);
        assert_eq!(request.memory, 1 << 20);
        assert_eq!(request.get("example.com/gpu"), 2);
        assert_eq!(
            scored.memory,
            DEFAULT_MEMORY * 2,
            "sidecar and init container have none"
        );
    }

    #[test]
    fn scores_assume_a_little_where_nothing_is_requested() {
        let (request, scored) = pod_requests(&spec(r#"{"containers":[{"name":"a"},{"name":"b"}]}"#));
        assert_eq!((request.milli_cpu, request.memory), (0, 0));
        assert_eq!((scored.milli_cpu, scored.memory), (200, 2 * DEFAULT_MEMORY));
    }

    #[test]
    fn sums_do_not_wrap() {
        let mut a = Resources {
            memory: i64::MAX,
            ..Default::default()
        };
        a.add(
            &Resources {
                memory: 10,
                ..Default::default()
            },
            1,
        );
        assert_eq!(a.memory, i64::MAX);
    }
}
