//! Generates bad days. Amounts are in units of the day's resource (`Resource::unit`).
//!
//! Requests and shortages end in half a unit, and no two pods have the same rank, so noise decides nothing.

use rand::prelude::*;
use serde::Serialize;
use serde_json::{Value, json};

use super::pool::Resource;

/// The eviction threshold. No day takes all of it.
pub const THRESHOLD: u64 = 16;
/// Each has a PriorityClass.
pub const PRIORITIES: [i32; 8] = [-10, 0, 1, 10, 100, 1000, 10_000, 1_000_000];
/// The priority of `system-node-critical`.
pub const CRITICAL: i32 = 2_000_001_000;

#[derive(Clone, Debug, Serialize)]
pub struct Day {
    pub resource: Resource,
    /// Images and writable layers have a file system of their own, which is the one that runs short.
    pub has_image_fs: bool,
    pub is_soft: bool,
    pub pods: Vec<Pod>,
    pub unused_image: u64,
    /// Freeing this much ends the shortage.
    pub missing: u64,
    /// The API is unreachable from just before the shortage, for at least this long.
    pub outage_s: Option<u64>,
    pub kill: Option<Moment>,
    pub deletion: Option<Deletion>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Role {
    #[default]
    Running,
    /// Exits before the shortage, and leaves its writable layer.
    Finished,
    /// Is deleted before the shortage, and uses its long grace period.
    Terminating,
    /// Waits for its image.
    Pulling,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Pod {
    pub name: String,
    pub role: Role,
    pub priority: i32,
    pub uses: u64,
    /// It uses an `emptyDir` instead of its writable layer.
    pub in_volume: bool,
    /// Half a unit is added.
    pub request: Option<u64>,
    /// The pod stays within its limit.
    pub has_limit: bool,
    /// What an init container leaves in its writable layer.
    pub init: Option<u64>,
    pub restarts: bool,
    /// 137 if SIGTERM is ignored.
    pub exit_code: i32,
}

/// A delay after the shortage began, or after the kubelet has since stopped or removed this many things.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Moment {
    pub calls: usize,
    pub delay_ms: u64,
}

#[derive(Clone, Debug, Serialize)]
pub struct Deletion {
    pub pod: String,
    pub is_forced: bool,
    /// None means during its eviction. At other times, what a pod frees would race with the choice of a victim.
    pub at: Option<Moment>,
}

impl Day {
    pub fn generate(seed: u64, number: u16) -> Self {
        use Resource::{Disk, Inodes, Memory, Pids};
        let random = &mut StdRng::seed_from_u64(seed.rotate_left(16) ^ u64::from(number));
        let resource = pick(random, &[Disk, Disk, Disk, Inodes, Memory, Memory, Pids]);
        let has_image_fs = resource.is_files() && random.random_bool(0.5);
        let mut roles = vec![Role::Running; random.random_range(3..=5)];
        for (role, chance) in [
            (Role::Finished, 0.4),
            (Role::Terminating, 0.4),
            (Role::Pulling, 0.2),
        ] {
            roles.extend(random.random_bool(chance).then_some(role));
        }
        let mut pods = Vec::<Pod>::new();
        while let Some(role) = roles.get(pods.len()) {
            let mut pod = Pod::generate(random, *role, resource);
            pod.name = format!("{role:?}-{}", pods.len()).to_lowercase();
            pod.in_volume &= !has_image_fs;
            if pods
                .iter()
                .all(|other| other.rank(resource) != pod.rank(resource))
            {
                pods.push(pod);
            }
        }
        let mut deletable = pods.clone();
        deletable.retain(|pod| matches!(pod.role, Role::Running | Role::Pulling));
        let deleted = pick(random, &deletable);
        let most = pick(random, &[3, 6, 6, THRESHOLD - 2]);
        Self {
            resource,
            has_image_fs,
            // Soft thresholds do not apply to the pods' cgroup.
            is_soft: resource != Memory && random.random_bool(0.25),
            unused_image: u64::from(resource.is_files()) * pick(random, &[0, 0, 1, 3]),
            missing: random.random_range(1..=most),
            outage_s: random.random_bool(0.25).then(|| random.random_range(5..30)),
            kill: random.random_bool(0.3).then(|| Moment::generate(random)),
            deletion: random.random_bool(0.4).then(|| Deletion {
                is_forced: random.random(),
                at: (deleted.uses + deleted.init.unwrap_or(0) == 0).then(|| Moment::generate(random)),
                pod: deleted.name,
            }),
            pods,
        }
    }

    /// Has room for all requests and all usage above the threshold.
    pub fn capacity(&self) -> u64 {
        let need = |pod: &Pod| pod.uses.max(pod.request.map_or(0, |it| it + 1)) + pod.init.unwrap_or(0);
        THRESHOLD + self.pods.iter().map(need).sum::<u64>() + self.unused_image + 2
    }
}

impl Moment {
    fn generate(random: &mut StdRng) -> Self {
        let calls = random.random_range(0..=4);
        let delay_ms = random.random_range(0..if calls == 0 { 12_000 } else { 600 });
        Self { calls, delay_ms }
    }
}

impl Pod {
    fn generate(random: &mut StdRng, role: Role, resource: Resource) -> Self {
        let has_requests = matches!(resource, Resource::Disk | Resource::Memory);
        let leaves = u64::from(resource.is_files()) * pick(random, &[0, 0, 1, 2]);
        let classes = if resource == Resource::Pids {
            &PRIORITIES[..]
        } else {
            &[0, 0, 100, 1000, 1_000_000]
        };
        Self {
            name: String::new(),
            role,
            priority: match role {
                Role::Running if random.random_bool(0.08) => CRITICAL,
                Role::Terminating if random.random() => PRIORITIES[0],
                _ => pick(random, classes),
            },
            uses: match role {
                Role::Running => random.random_range(0..=4),
                Role::Finished | Role::Terminating => random.random_range(2..=7),
                Role::Pulling => 0,
            },
            in_volume: resource.is_files() && role != Role::Finished && random.random(),
            request: (has_requests && random.random_bool(0.4)).then(|| random.random_range(0..=4)),
            has_limit: has_requests && random.random_bool(0.4),
            init: (role != Role::Pulling && random.random_bool(0.3)).then_some(leaves),
            restarts: role != Role::Finished && random.random_bool(0.7),
            exit_code: if role == Role::Terminating {
                137
            } else {
                pick(random, &[0, 137, 143])
            },
        }
    }

    /// The priority, and the excess in half units. Upstream cannot count the processes of scripted containers.
    fn rank(&self, resource: Resource) -> (i32, Option<i64>) {
        let excess = 2 * self.uses as i64 - self.request.map_or(0, |it| 2 * it as i64 + 1);
        (self.priority, (resource != Resource::Pids).then_some(excess))
    }

    pub fn manifest(&self, resource: Resource, node: &str) -> Value {
        let name = if resource == Resource::Memory {
            "memory"
        } else {
            "ephemeral-storage"
        };
        let container = |own: &str, request: Option<u64>, uses: u64| {
            let mut container = json!({"name": own, "image": "keelson.local/web:1",
                "volumeMounts": [{"name": "data", "mountPath": "/scratch"}]});
            let (unit, limit) = (resource.unit(), uses.max(request.unwrap_or(0)) + 1);
            if request.is_some() || self.has_limit {
                let amount = request.map_or(0, |it| it * unit + unit / 2);
                container["resources"]["requests"][name] = json!(amount.to_string());
            }
            if self.has_limit {
                container["resources"]["limits"][name] = json!((limit * unit).to_string());
            }
            container
        };
        // The limit of an init container also covers a volume.
        let is_covered = self.in_volume && self.init.is_some();
        let mut app = container("app", self.request, if is_covered { 0 } else { self.uses });
        if self.role == Role::Pulling {
            app["image"] = json!("registry.test/slow:1");
        }
        json!({"kind": "Pod", "metadata": {"name": self.name}, "spec": {
            "nodeName": node,
            "priorityClassName": class_name(self.priority),
            "restartPolicy": if self.restarts { "Always" } else { "Never" },
            "terminationGracePeriodSeconds": if self.role == Role::Terminating { 3600 } else { 4 },
            "initContainers": Vec::from_iter(self.init.map(|leaves| container("init", None, leaves + self.uses))),
            "containers": [app],
            "volumes": [{"name": "data", "emptyDir": {}}],
        }})
    }
}

pub fn class_name(priority: i32) -> String {
    match priority {
        CRITICAL => "system-node-critical".into(),
        _ => format!("priority{priority}"),
    }
}

fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())].clone()
}
