//! Creates, limits and removes slices with `systemctl`, which needs no D-Bus daemon. All functions block.
//!
//! Limits must be unit properties: systemd resets the cgroup files of its units whenever it reloads.

use crate::rules::runtime::memory_qos::Memory;
use crate::rules::runtime::resources::{self, PodLimits};
use std::io;
use std::path::Path;
use std::process::Command;

/// Where `set-property --runtime` keeps its drop-ins.
const DROP_INS: &str = "/run/systemd/system.control";

/// Whether the host was booted with systemd.
pub fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Whether the kubelet is a service of the host, and not part of a local cluster.
pub(crate) fn is_service() -> bool {
    std::os::unix::process::parent_id() == 1 && is_running()
}

/// Starts a slice and sets its limits.
pub(super) fn apply(
    slice: &str,
    limits: PodLimits,
    pids_max: Option<i64>,
    period_us: Option<i64>,
    v2: bool,
) -> io::Result<()> {
    let mut properties = properties(limits, pids_max, v2);
    properties.extend(period_us.map(|us| format!("CPUQuotaPeriodSec={us}us")));
    systemctl(&["start"], slice, &[])?;
    systemctl(&["set-property", "--runtime"], slice, &properties)
}

/// Sets the memory protection and throttling of a running slice.
pub(super) fn set_memory(slice: &str, memory: Memory) -> io::Result<()> {
    let properties = [
        format!("MemoryMin={}", memory.min),
        format!("MemoryLow={}", memory.low),
        format!("MemoryHigh={}", bound(memory.high)),
    ];
    systemctl(&["set-property", "--runtime"], slice, &properties)
}

/// Stops a slice and drops its limits.
pub(super) fn remove(slice: &str) -> io::Result<()> {
    systemctl(&["stop"], slice, &[])?;
    // `systemctl revert` would reload the whole manager for each pod.
    keelson_base::untrusted::remove(&Path::new(DROP_INS).join(format!("{slice}.d")))
}

fn bound(value: Option<i64>) -> String {
    value.map_or("infinity".to_owned(), |value| value.to_string())
}

fn properties(limits: PodLimits, pids_max: Option<i64>, v2: bool) -> Vec<String> {
    // Whole percents work with every systemd version. Rounding up keeps the containers' quotas within the pod's.
    let quota = limits
        .cpu_quota_us
        .map(|us| format!("{}%", us.unsigned_abs().div_ceil(1000)));
    let (cpu, weight, memory) = match v2 {
        true => ("CPUWeight", resources::weight(limits.cpu_shares), "MemoryMax"),
        false => ("CPUShares", limits.cpu_shares, "MemoryLimit"),
    };
    vec![
        format!("{cpu}={weight}"),
        format!("CPUQuota={}", quota.unwrap_or_default()),
        format!("{memory}={}", bound(limits.memory_bytes)),
        format!("TasksMax={}", bound(pids_max)),
    ]
}

fn systemctl(verb: &[&str], slice: &str, properties: &[String]) -> io::Result<()> {
    let failed =
        |why: &str| io::Error::other(format!("systemctl {} {slice}: {}", verb.join(" "), why.trim()));
    let output = Command::new("systemctl")
        .env_remove("NOTIFY_SOCKET")
        .args(verb)
        .args(["--no-ask-password", "--", slice])
        .args(properties)
        .output()
        .map_err(|error| failed(&error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(&String::from_utf8_lossy(&output.stderr)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_become_unit_properties() {
        let limits = PodLimits {
            cpu_shares: 1024,
            cpu_quota_us: Some(2500),
            memory_bytes: None,
        };
        assert_eq!(
            properties(limits, Some(9), true),
            ["CPUWeight=39", "CPUQuota=3%", "MemoryMax=infinity", "TasksMax=9"]
        );
    }
}
