//! Memory QoS: protects requested memory from reclaim, and throttles containers before they reach their limit.

use super::resources::{self, Qos};
use crate::quantity;
use k8s_openapi::api::core::v1::{Container, Pod};

/// The node's settings. The default does nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryQos {
    /// `memoryThrottlingFactor`: how far from the request to the limit throttling starts.
    pub factor: Option<f64>,
    /// `memoryReservationPolicy: TieredReservation`.
    pub reserves: bool,
    /// Stands in for the limit of a container that has none.
    pub node_bytes: i64,
}

/// The values of one cgroup, in bytes. The default is the kernel's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    pub min: i64,
    pub low: i64,
    pub high: Option<i64>,
}

/// The requests that are protected on a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reserved {
    pub guaranteed: i64,
    pub burstable: i64,
}

impl Memory {
    /// The files of cgroup v2 with their contents.
    pub(crate) fn files(self) -> [(&'static str, String); 3] {
        [
            ("memory.min", self.min.to_string()),
            ("memory.low", self.low.to_string()),
            (
                "memory.high",
                self.high.map_or("max".into(), |high| high.to_string()),
            ),
        ]
    }
}

impl Reserved {
    /// The values for `kubepods` and for the parent of burstable pods. No cgroup is protected beyond its ancestors.
    pub(crate) fn of_classes(self) -> [(Qos, Memory); 2] {
        let burstable = Memory {
            low: self.burstable,
            ..Memory::default()
        };
        let all = Memory {
            min: self.guaranteed.saturating_add(self.burstable),
            ..burstable
        };
        [(Qos::Guaranteed, all), (Qos::Burstable, burstable)]
    }
}

impl MemoryQos {
    pub(crate) fn is_on(self) -> bool {
        self.reserves || self.factor.is_some()
    }

    pub(crate) fn of_container(self, pod: &Pod, container: &Container) -> Memory {
        let own = container.resources.as_ref();
        let limit = own
            .and_then(|own| quantity::get(&own.limits, "memory"))
            .map_or(0, quantity::value);
        let ceiling = match (limit, resources::effective_limit(pod, container, "memory")) {
            (0, None) => Some(self.node_bytes),
            // The pod's cgroup throttles it.
            (0, Some(_)) => None,
            (limit, _) => Some(limit),
        };
        self.memory(pod, resources::memory_request(container), ceiling)
    }

    pub(crate) fn of_pod(self, pod: &Pod) -> Memory {
        if !self.is_on() {
            return Memory::default();
        }
        let totals = resources::totals(pod);
        let request = totals
            .requests()
            .get("memory")
            .map_or(0, |request| request.value());
        let ceiling = resources::of_pod(pod).memory_bytes;
        self.memory(pod, request, ceiling.filter(|_| totals.has_pod_level()))
    }

    pub(crate) fn reserved<'a>(self, pods: impl Iterator<Item = &'a Pod>) -> Reserved {
        let memories = pods.filter(|_| self.reserves).map(|pod| self.of_pod(pod));
        memories.fold(Reserved::default(), |sum, memory| Reserved {
            guaranteed: sum.guaranteed.saturating_add(memory.min),
            burstable: sum.burstable.saturating_add(memory.low),
        })
    }

    /// The kernel rounds `high` down to whole pages.
    fn memory(self, pod: &Pod, request: i64, ceiling: Option<i64>) -> Memory {
        let class = self.reserves.then(|| resources::qos(pod));
        let protected = |wanted| if class == Some(wanted) { request } else { 0 };
        let threshold = |(factor, ceiling): (f64, i64)| {
            request.saturating_add((factor * ceiling.saturating_sub(request) as f64) as i64)
        };
        Memory {
            min: protected(Qos::Guaranteed),
            low: protected(Qos::Burstable),
            high: self
                .factor
                .zip(ceiling)
                .map(threshold)
                .filter(|high| *high > request),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::pod;
    use serde_json::{Value, json};

    const ON: MemoryQos = MemoryQos {
        factor: Some(0.5),
        reserves: true,
        node_bytes: 1000,
    };

    fn amounts(request: i64, limit: i64) -> Value {
        let list = |bytes: i64| match bytes {
            0 => json!({}),
            _ => json!({"cpu": "1", "memory": bytes.to_string()}),
        };
        json!({"requests": list(request), "limits": list(limit)})
    }

    fn pod(container: Value, own: Value) -> Pod {
        let spec = json!({"containers": [{"name": "c", "resources": container}], "resources": own});
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    #[test]
    fn protects_by_class_and_throttles_between_request_and_limit() {
        let none = || amounts(0, 0);
        for (container, own, of_container, of_pod) in [
            (amounts(100, 100), none(), (100, 0, None), (100, 0, None)),
            (amounts(100, 300), none(), (0, 100, Some(200)), (0, 100, None)),
            (amounts(100, 0), none(), (0, 100, Some(550)), (0, 100, None)),
            (amounts(2000, 0), none(), (0, 2000, None), (0, 2000, None)),
            (none(), none(), (0, 0, Some(500)), (0, 0, None)),
            (none(), amounts(200, 400), (0, 0, None), (0, 200, Some(300))),
            (
                amounts(100, 300),
                amounts(200, 400),
                (0, 100, Some(200)),
                (0, 200, Some(300)),
            ),
        ] {
            let pod = pod(container, own);
            let found = |qos: MemoryQos| {
                [
                    qos.of_container(&pod, &pod::containers(&pod)[0]),
                    qos.of_pod(&pod),
                ]
            };
            let expected = [of_container, of_pod].map(|(min, low, high)| Memory { min, low, high });
            assert_eq!(found(ON), expected, "{}", json!(pod.spec));
            assert_eq!(found(MemoryQos::default()), [Memory::default(); 2]);
        }
    }

    #[test]
    fn ancestors_cover_the_protection_of_their_pods() {
        let pods = [amounts(100, 100), amounts(20, 30), amounts(3, 0)].map(|own| pod(own, Value::Null));
        let classes = ON.reserved(pods.iter()).of_classes();
        assert_eq!(
            classes.map(|(_, memory)| (memory.min, memory.low)),
            [(123, 23), (0, 23)]
        );
    }
}
