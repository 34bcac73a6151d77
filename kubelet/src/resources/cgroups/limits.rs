//! Writes the limits of `kubepods`, the QoS classes and the pods. All functions block.
//!
//! A memory limit is never lowered below the cgroup's usage: cgroup v1 refuses that, and v2 kills processes until it holds.

use super::{Cgroups, Driver, driver, systemd};
use crate::rules::runtime::memory_qos::Reserved;
use crate::rules::runtime::resources::{self, PodLimits, Qos};
use k8s_openapi::api::core::v1::Pod;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

/// How often a refused limit of `kubepods` is tried again.
const RETRY: Duration = Duration::from_secs(60);

/// Why a cgroup does not have one of its limits.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "cannot decrease memory limits: attempting to set pod memory limit ({limit}) below current usage ({usage})"
    )]
    BelowUsage { limit: u64, usage: u64 },
    #[error("cannot write {value} to {}: {error}", file.display())]
    Write {
        file: PathBuf,
        value: String,
        error: io::Error,
    },
}

fn is_refusal(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Refusal>())
}

impl Cgroups {
    /// Creates `kubepods` with the limits of all pods together, and the QoS cgroups.
    ///
    /// A refused limit does not keep the kubelet from starting. It is tried again until eviction has made room.
    pub fn prepare(&self, all: PodLimits, pids_max: Option<i64>) -> io::Result<()> {
        let cgroups = self.clone();
        let limit_all = move || cgroups.apply(&cgroups.class(Qos::Guaranteed), all, pids_max);
        let limited = limit_all();
        if limited.as_ref().is_err_and(is_refusal) {
            std::thread::Builder::new().spawn(move || {
                while let Err(error) = limit_all() {
                    tracing::warn!(%error, "cannot limit all pods together; retrying");
                    std::thread::sleep(RETRY);
                }
            })?;
        }
        // Running pods keep their protection until the pod table has been read.
        let unreserve = || match self.memory_qos.reserves {
            true => Ok(()),
            false => self.reserve(Reserved::default()),
        };
        for result in [
            limited,
            self.weigh(Qos::Burstable, 0),
            self.weigh(Qos::BestEffort, 0),
            unreserve(),
        ] {
            match result {
                Err(error) if is_refusal(&error) => {
                    tracing::warn!(%error, "a cgroup of the node lacks a limit")
                }
                other => other?,
            }
        }
        Ok(())
    }

    /// Sets the CPU weight of a QoS class from the sum of its pods' requests.
    pub fn weigh(&self, qos: Qos, milli_cpu: i64) -> io::Result<()> {
        let limits = PodLimits {
            cpu_shares: resources::shares(milli_cpu),
            cpu_quota_us: None,
            memory_bytes: None,
        };
        self.apply(&self.class(qos), limits, None)
    }

    /// Creates the pod's cgroup, or updates its limits.
    pub fn create_pod(&self, pod: &Pod) -> io::Result<()> {
        self.limit_pod(pod, self.wanted(pod))
    }

    /// Like [`Self::create_pod`], but lowers no limit, because containers may still have larger ones.
    /// Returns whether a limit remains to be lowered.
    pub(crate) fn widen_pod(&self, pod: &Pod) -> io::Result<bool> {
        let (path, wanted) = (self.pod_parent(pod), self.wanted(pod));
        let now = self.limits(&path);
        let exists = |controller| self.read(controller, &path, "cgroup.procs").is_some();
        let wider = |controller, wanted: Option<i64>, now: i64| match exists(controller) {
            true if now > 0 => wanted.map(|wanted| wanted.max(now)),
            // It has no limit yet.
            true => None,
            false => wanted,
        };
        let quota_us = now.cpu_quota.saturating_mul(resources::CPU_PERIOD_US) / now.cpu_period.max(1);
        let limits = PodLimits {
            cpu_quota_us: wider("cpu", wanted.cpu_quota_us, quota_us),
            memory_bytes: wider("memory", wanted.memory_bytes, now.memory_limit_in_bytes),
            ..wanted
        };
        self.limit_pod(pod, limits)?;
        Ok(limits != wanted)
    }

    /// Fails if the pod's memory limit would have to be lowered below its usage.
    pub(crate) fn check_pod(&self, pod: &Pod) -> io::Result<()> {
        self.check_memory(&self.pod_parent(pod), self.wanted(pod))
    }

    fn check_memory(&self, path: &str, limits: PodLimits) -> io::Result<()> {
        let Some((limit, usage)) = limits
            .memory_bytes
            .and_then(|limit| Some((limit, self.usage(path)?)))
        else {
            return Ok(());
        };
        let now = self.limits(path).memory_limit_in_bytes;
        let is_lower = now == 0 || limit < now;
        let (limit, usage) = (limit.unsigned_abs(), usage.working_set);
        if is_lower && usage > limit {
            return Err(io::Error::other(Refusal::BelowUsage { limit, usage }));
        }
        Ok(())
    }

    fn wanted(&self, pod: &Pod) -> PodLimits {
        let mut limits = resources::of_pod(pod);
        let is_pinned = self.exclusive_cpus && crate::rules::cpu_policy::has_exclusive(pod);
        limits.cpu_quota_us = limits
            .cpu_quota_us
            .filter(|_| self.enforces_cpu_limits && !is_pinned);
        limits
    }

    fn limit_pod(&self, pod: &Pod, limits: PodLimits) -> io::Result<()> {
        let path = self.pod_parent(pod);
        self.apply(&path, limits, self.pids_max)?;
        self.set_memory(&path, self.memory_qos.of_pod(pod))?;
        for (name, limit) in resources::totals(pod).limits().iter().filter(|_| self.enabled) {
            if let Some(size) = resources::huge_page_bytes(name).map(resources::huge_page_cgroup_name) {
                let file = format!(
                    "hugetlb.{size}.{}",
                    if self.v2 { "max" } else { "limit_in_bytes" }
                );
                self.write("hugetlb", &path, &file, &limit.value().to_string())?;
            }
        }
        Ok(())
    }

    /// Creates a cgroup and sets every limit that it takes. Returns the first refusal.
    fn apply(&self, path: &str, mut limits: PodLimits, pids_max: Option<i64>) -> io::Result<()> {
        if !self.enabled {
            return Ok(());
        }
        let mut result = self.check_memory(path, limits);
        if result.is_err() {
            limits.memory_bytes = Some(self.limits(path).memory_limit_in_bytes).filter(|now| *now > 0);
        }
        if self.driver == Driver::Systemd {
            systemd::apply(driver::leaf(path), limits, pids_max, self.period_us, self.v2)?;
        }
        // Also under systemd, which does not manage every controller.
        self.create(path)?;
        let pids = pids_max.map(|most| ("pids", "pids.max", most.to_string()));
        for (controller, file, value) in self.files(limits).into_iter().chain(pids) {
            result = result.and(self.write(controller, path, file, &value));
        }
        result
    }

    /// The controller, the file and the value of each limit.
    fn files(&self, limits: PodLimits) -> Vec<(&'static str, &'static str, String)> {
        let mut files = vec![match self.v2 {
            true => (
                "cpu",
                "cpu.weight",
                resources::weight(limits.cpu_shares).to_string(),
            ),
            false => ("cpu", "cpu.shares", limits.cpu_shares.to_string()),
        }];
        if let Some(quota) = limits.cpu_quota_us {
            let period = self.period_us.unwrap_or(resources::CPU_PERIOD_US);
            let quota = resources::quota_per(period, quota);
            if self.v2 {
                files.push(("cpu", "cpu.max", format!("{quota} {period}")));
            } else {
                files.push(("cpu", "cpu.cfs_period_us", period.to_string()));
                files.push(("cpu", "cpu.cfs_quota_us", quota.to_string()));
            }
        }
        let file = if self.v2 {
            "memory.max"
        } else {
            "memory.limit_in_bytes"
        };
        files.extend(
            limits
                .memory_bytes
                .map(|bytes| ("memory", file, bytes.to_string())),
        );
        files
    }

    /// Writes one file. A missing one is no error: a controller that the kernel lacks limits nothing.
    pub(super) fn write(&self, controller: &str, path: &str, file: &str, value: &str) -> io::Result<()> {
        let Some(tree) = self.tree(controller) else {
            return Ok(());
        };
        let file = tree.join(path.trim_start_matches('/')).join(file);
        let opened = File::options().write(true).truncate(true).open(&file);
        match opened.and_then(|mut opened| opened.write_all(value.as_bytes())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let value = value.to_owned();
                Err(io::Error::other(Refusal::Write { file, value, error }))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
#[path = "limits_tests.rs"]
mod tests;
