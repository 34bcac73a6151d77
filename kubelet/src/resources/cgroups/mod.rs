//! The cgroups above the containers: `kubepods`, the QoS classes and one per pod, on cgroup v1 and v2.
//!
//! The runtime creates the containers' cgroups below the pod's. Functions that change cgroups block.

pub(crate) mod contention;
pub(crate) mod details;
mod driver;
mod limits;
mod memory_qos;
pub mod systemd;
pub mod usage;

pub use crate::settings::values::Driver;

use crate::rules::pod;
use crate::rules::runtime::memory_qos::MemoryQos;
use crate::rules::runtime::resources::{self, Qos};
use crate::settings::Config;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_proto::cri::v1::LinuxContainerResources;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";
/// v1 controllers the kubelet makes pod cgroups in, where they are mounted.
const V1: [&str; 10] = [
    "cpu",
    "cpuacct",
    "cpu,cpuacct",
    "memory",
    "pids",
    "cpuset",
    "devices",
    "freezer",
    "blkio",
    "hugetlb",
];

/// The node's cgroup layout.
#[derive(Clone, Debug, Default)]
pub struct Cgroups {
    driver: Driver,
    /// `cpuCFSQuota`.
    enforces_cpu_limits: bool,
    /// `cpuCFSQuotaPeriod`, unless it is the default.
    period_us: Option<i64>,
    /// Whether the static CPU policy is on. Pods with exclusive CPUs need no quota.
    exclusive_cpus: bool,
    v2: bool,
    /// Roots to make directories under: one on v2, one per controller on v1.
    trees: Vec<PathBuf>,
    /// Roots that only the runtime makes directories under, on v1: the named hierarchies (`systemd`, `unified`). What it
    /// leaves above its containers is ours to remove.
    others: Vec<PathBuf>,
    /// `--cgroup-root`, `/` by default.
    root: String,
    enabled: bool,
    /// Most processes of one pod (`podPidsLimit`).
    pids_max: Option<i64>,
    memory_qos: MemoryQos,
    /// The memory that all pods together may use; zero if that is not enforced.
    share_bytes: u64,
}

impl Cgroups {
    /// Detects the mounted hierarchies.
    pub fn detect(config: &Config, driver: Driver) -> Self {
        let v2 = Path::new(ROOT).join("cgroup.controllers").exists();
        let trees = if v2 {
            vec![PathBuf::from(ROOT)]
        } else {
            V1.iter()
                .map(|c| Path::new(ROOT).join(c))
                .filter(|p| p.join("cgroup.procs").exists() || p.join("tasks").exists())
                .collect()
        };
        let others = if v2 {
            Vec::new()
        } else {
            others(Path::new(ROOT), &trees)
        };
        let period = config.cpu_period().ok().flatten();
        Cgroups {
            period_us: period
                .map(|period| period.as_micros() as i64)
                .filter(|us| *us != resources::CPU_PERIOD_US),
            v2,
            trees,
            others,
            driver,
            enforces_cpu_limits: config.cpu_cfs_quota,
            exclusive_cpus: config.cpu_policy.is_some(),
            root: config
                .cgroup_root
                .split('/')
                .filter(|name| !name.is_empty())
                .fold(String::new(), |parent, name| driver.child(&parent, name)),
            enabled: config.cgroups_per_qos,
            pids_max: config.pod_pids_max,
            memory_qos: memory_qos::configured(config, v2),
            share_bytes: 0,
        }
    }

    pub fn is_v2(&self) -> bool {
        self.v2
    }

    /// Those of the controllers for pods' limits that the kernel does not offer.
    pub(crate) fn missing_controllers(&self) -> Vec<&'static str> {
        let offered = self.read("", "/", "cgroup.controllers").unwrap_or_default();
        let has = |name: &str| match self.v2 {
            true => offered.split_whitespace().any(|one| one == name),
            false => self.tree(name).is_some(),
        };
        ["cpu", "memory", "pids"]
            .into_iter()
            .filter(|name| !has(name))
            .collect()
    }

    pub fn driver(&self) -> Driver {
        self.driver
    }

    /// Whether the kernel can limit the swap use of containers. Valid after `prepare`.
    pub fn limits_swap(&self) -> bool {
        self.read("memory", &self.class(Qos::Guaranteed), "memory.swap.max")
            .is_some()
    }

    /// Converts a CPU limit from the default period to the configured one.
    pub(crate) fn apply_period(&self, limits: &mut LinuxContainerResources) {
        if let Some(period_us) = self.period_us.filter(|_| limits.cpu_period > 0) {
            limits.cpu_quota = resources::quota_per(period_us, limits.cpu_quota);
            limits.cpu_period = period_us;
        }
    }

    /// Applies the CPU period and memory QoS to a container, and keeps it from swapping beyond its limit on cgroup v1.
    pub(crate) fn adapt(&self, pod: &Pod, container: &Container, resources: &mut LinuxContainerResources) {
        self.apply_period(resources);
        if self.memory_qos.is_on() {
            let files = self.memory_qos.of_container(pod, container).files();
            resources
                .unified
                .extend(files.map(|(file, value)| (file.into(), value)));
        }
        let limit = self.read(
            "memory",
            &self.class(Qos::Guaranteed),
            "memory.memsw.limit_in_bytes",
        );
        if limit.is_some() {
            resources.memory_swap_limit_in_bytes = resources.memory_limit_in_bytes;
        }
    }

    /// The parent of the pods of a QoS class. Guaranteed pods are directly in `kubepods`.
    pub fn class(&self, qos: Qos) -> String {
        let all = self.driver.child(&self.root, "kubepods");
        match qos {
            Qos::Guaranteed => all,
            Qos::Burstable => self.driver.child(&all, "burstable"),
            Qos::BestEffort => self.driver.child(&all, "besteffort"),
        }
    }

    /// The pod's cgroup as CRI wants it; empty when the kubelet manages none.
    pub fn pod_parent(&self, pod: &Pod) -> String {
        if !self.enabled {
            return String::new();
        }
        self.driver
            .child(&self.class(resources::qos(pod)), &format!("pod{}", pod::uid(pod)))
    }

    /// The number of the pod's processes and threads; zero if they are not counted.
    pub fn processes(&self, pod: &Pod) -> u64 {
        self.number("pids", &self.pod_parent(pod), "pids.current")
            .unwrap_or(0)
    }

    fn read(&self, controller: &str, path: &str, file: &str) -> Option<String> {
        std::fs::read_to_string(self.tree(controller)?.join(path.strip_prefix('/')?).join(file)).ok()
    }

    fn number(&self, controller: &str, path: &str, file: &str) -> Option<u64> {
        self.read(controller, path, file)?.trim().parse().ok()
    }

    /// Kills the processes in the cgroup of a stopped pod.
    pub fn kill_leftovers(&self, parent: &str) {
        if let Some(relative) = parent.strip_prefix('/') {
            self.all_trees()
                .for_each(|tree| kill_processes(&tree.join(relative)));
        }
    }

    /// Removes a pod's cgroup and what is left below it; true when nothing is left.
    pub fn remove_pod(&self, parent: &str) -> bool {
        if self.driver == Driver::Systemd
            && self.enabled
            && let Err(error) = systemd::remove(driver::leaf(parent))
        {
            tracing::warn!(%error, "failed to remove a pod's slice");
        }
        let remove = |tree: &PathBuf| remove_tree(&tree.join(parent.trim_start_matches('/')));
        // Every tree is tried, also after one that is still busy.
        parent.is_empty() || self.all_trees().map(remove).fold(true, |all, gone| all & gone)
    }

    fn all_trees(&self) -> impl Iterator<Item = &PathBuf> {
        self.trees.iter().chain(&self.others)
    }

    /// Uids of all pods that have a cgroup, with its path.
    pub fn pods(&self) -> Vec<(String, String)> {
        let mut found = BTreeSet::new();
        for path in [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort].map(|qos| self.class(qos)) {
            let entries = self
                .all_trees()
                .filter_map(|tree| std::fs::read_dir(tree.join(path.trim_start_matches('/'))).ok());
            for entry in entries.flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                found.extend(
                    self.driver
                        .pod_uid(&name)
                        .map(|uid| (uid, format!("{path}/{name}"))),
                );
            }
        }
        found.into_iter().collect()
    }

    fn create(&self, path: &str) -> io::Result<()> {
        let mut made = self.trees.is_empty();
        let mut last = None;
        for tree in &self.trees {
            let dir = tree.join(path.trim_start_matches('/'));
            match std::fs::create_dir_all(&dir) {
                Ok(()) => {
                    made = true;
                    inherit_cpuset(&dir);
                    if self.v2 {
                        enable_controllers(&dir);
                    }
                }
                Err(error) => {
                    tracing::warn!(directory = %dir.display(), %error, "failed to create a cgroup");
                    last = Some(error);
                }
            }
        }
        match last {
            Some(error) if !made => Err(error),
            _ => Ok(()),
        }
    }

    fn tree(&self, controller: &str) -> Option<&PathBuf> {
        let has = |tree: &&PathBuf| {
            tree.file_name()
                .is_some_and(|n| n.to_string_lossy().split(',').any(|c| c == controller))
        };
        if self.v2 {
            self.trees.first()
        } else {
            self.trees.iter().find(has)
        }
    }
}

/// A v1 cpuset without CPUs takes no process: it takes its parent's.
fn inherit_cpuset(dir: &Path) {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let own = dir.join(file);
        let Ok(value) = std::fs::read_to_string(&own) else {
            continue;
        };
        if value.trim().is_empty()
            && let Some(parent) = dir.parent()
            && let Ok(value) = std::fs::read_to_string(parent.join(file))
        {
            // A parent without CPUs would be an error of the mount, shown when the runtime starts a process.
            let _ = std::fs::write(&own, value.trim());
        }
    }
}

/// On v2 a child has only the controllers its parent passes on.
fn enable_controllers(dir: &Path) {
    let Some(parent) = dir.parent() else { return };
    let Ok(controllers) = std::fs::read_to_string(parent.join("cgroup.controllers")) else {
        return;
    };
    for controller in controllers.split_whitespace() {
        let _ = std::fs::write(parent.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

/// The subdirectories of `root` except `trees`. Symbolic links are aliases and are left out.
fn others(root: &Path, trees: &[PathBuf]) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .filter(|path| !trees.contains(path))
        .collect()
}

fn remove_tree(dir: &Path) -> bool {
    for child in others(dir, &[]) {
        remove_tree(&child);
    }
    match std::fs::remove_dir(dir) {
        Ok(()) => true,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Kills what the runtime lost track of, such as the init process of an interrupted container start.
fn kill_processes(dir: &Path) {
    for pid in processes_below(dir) {
        tracing::info!(pid, cgroup = %dir.display(), "killing a process left behind by a stopped pod");
        // It may have exited meanwhile.
        let _ = nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(pid.cast_signed()),
            nix::sys::signal::SIGKILL,
        );
    }
}

/// The processes of a cgroup and its descendants.
fn processes_below(dir: &Path) -> Vec<u32> {
    let mut pids = Vec::from_iter(others(dir, &[]).iter().flat_map(|child| processes_below(child)));
    let listed = std::fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
    // Processes of another PID namespace are listed as 0.
    pids.extend(
        listed
            .lines()
            .filter_map(|line| line.parse::<u32>().ok())
            .filter(|pid| *pid > 1),
    );
    pids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_the_pod_from_all_v1_hierarchies() {
        let root = tempfile::tempdir().unwrap();
        let pod = "kubepods/besteffort/podu1";
        let (own, named) = (root.path().join("cpu"), root.path().join("systemd"));
        std::fs::create_dir_all(own.join(pod)).unwrap();
        std::fs::create_dir_all(named.join(pod).join("container")).unwrap();
        let cgroups = Cgroups {
            v2: false,
            trees: vec![own.clone()],
            others: others(root.path(), std::slice::from_ref(&own)),
            enabled: true,
            ..Cgroups::default()
        };
        let expected = ("u1".to_owned(), format!("/{pod}"));
        assert_eq!(cgroups.pods(), [expected]);
        assert!(cgroups.remove_pod(&format!("/{pod}")));
        assert_eq!(cgroups.pods(), []);
        assert!(!named.join(pod).exists() && named.join("kubepods").exists());
    }

    #[test]
    fn finds_missing_controllers() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("cgroup.controllers"), "cpuset cpu io pids\n").unwrap();
        let missing = |v2, trees| {
            Cgroups {
                v2,
                trees,
                ..Cgroups::default()
            }
            .missing_controllers()
        };
        assert_eq!(missing(true, vec![root.path().into()]), ["memory"]);
        assert_eq!(
            missing(false, vec!["/cpu,cpuacct".into(), "/memory".into()]),
            ["pids"]
        );
    }
}
