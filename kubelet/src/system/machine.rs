//! Facts of the machine from /proc, /sys and /etc.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;

use keelson_base::host;

/// Static facts about the machine.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub cpus: usize,
    pub memory_bytes: i64,
    pub machine_id: String,
    pub system_uuid: String,
    pub boot_id: String,
    pub kernel: String,
    pub os_image: String,
    pub architecture: &'static str,
    pub swap_bytes: i64,
    /// The size of each huge page pool by page size, both in bytes.
    pub huge_pages: BTreeMap<i64, i64>,
    /// The kubelet's own oom_score_adj.
    pub oom_score_adj: i64,
}

/// Reads everything once.
pub fn read() -> Machine {
    let text = |path: &str| {
        fs::read_to_string(path)
            .map(|t| t.trim().to_owned())
            .unwrap_or_default()
    };
    Machine {
        cpus: cpus(),
        huge_pages: huge_pages("/sys/kernel/mm/hugepages".as_ref()),
        memory_bytes: meminfo("MemTotal"),
        swap_bytes: meminfo("SwapTotal"),
        machine_id: text("/etc/machine-id"),
        system_uuid: Some(text("/sys/class/dmi/id/product_uuid"))
            .filter(|t| !t.is_empty())
            .unwrap_or_else(|| text("/etc/machine-id")),
        boot_id: text("/proc/sys/kernel/random/boot_id"),
        kernel: text("/proc/sys/kernel/osrelease"),
        os_image: os_image(&text("/etc/os-release")),
        architecture: match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        },
        oom_score_adj: text("/proc/self/oom_score_adj").parse().unwrap_or(0),
    }
}

/// CPUs that work can be put on.
pub fn cpus() -> usize {
    use crate::system::topology::{SYSFS, read_list};
    // The kubelet itself may be confined to the reserved CPUs.
    match read_list(&std::path::Path::new(SYSFS).join("online")) {
        Ok(online) => online.len(),
        Err(_) => std::thread::available_parallelism().map_or(1, usize::from),
    }
}

/// Bytes of a field of /proc/meminfo.
pub fn meminfo(field: &str) -> i64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text
        .lines()
        .find_map(|l| l.strip_prefix(field)?.strip_prefix(':'));
    line.and_then(|l| l.split_whitespace().next()?.parse::<i64>().ok())
        .map_or(0, |kib| kib * 1024)
}

fn os_image(release: &str) -> String {
    release
        .lines()
        .find_map(|l| l.strip_prefix("PRETTY_NAME="))
        .map_or_else(|| "Linux".into(), |v| v.trim_matches('"').to_owned())
}

/// The machine's host name, lower case, as upstream names nodes.
pub fn hostname() -> String {
    host::node_name().unwrap_or_default()
}

/// The source address of the default route, in the preferred family if the host has one.
pub fn default_address(prefer_ipv6: bool) -> Option<IpAddr> {
    // A host without a default route may still have a route to its private network.
    let ipv4 = || host::default_address(false).or_else(|| host::source_towards([10, 255, 255, 255].into()));
    let ipv6 = || host::default_address(true);
    if prefer_ipv6 {
        ipv6().or_else(ipv4)
    } else {
        ipv4().or_else(ipv6)
    }
}

pub(super) fn huge_pages(directory: &std::path::Path) -> BTreeMap<i64, i64> {
    let pool = |entry: fs::DirEntry| {
        let kib: i64 = entry
            .file_name()
            .to_str()?
            .strip_prefix("hugepages-")?
            .strip_suffix("kB")?
            .parse()
            .ok()?;
        let pages: i64 = fs::read_to_string(entry.path().join("nr_hugepages"))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        Some((kib * 1024, kib * 1024 * pages))
    };
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(pool)
        .collect()
}

/// Bytes and inodes of the file system that holds `path`: total and available.
#[derive(Clone, Copy, Debug, Default)]
pub struct FsFigures {
    pub bytes: u64,
    pub bytes_available: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

pub fn filesystem(path: &std::path::Path) -> FsFigures {
    match nix::sys::statvfs::statvfs(path) {
        Ok(s) => FsFigures {
            bytes: s.blocks() * s.fragment_size(),
            bytes_available: s.blocks_available() * s.fragment_size(),
            inodes: s.files(),
            inodes_free: s.files_free(),
        },
        Err(_) => FsFigures::default(),
    }
}

/// Threads that exist and the most the kernel allows.
pub fn threads() -> (i64, i64) {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let running = read("/proc/loadavg")
        .split_whitespace()
        .nth(3)
        .and_then(|f| f.split('/').nth(1)?.parse().ok())
        .unwrap_or(0);
    let limit = |path: &str| read(path).trim().parse::<i64>().unwrap_or(i64::MAX);
    (
        running,
        limit("/proc/sys/kernel/pid_max").min(limit("/proc/sys/kernel/threads-max")),
    )
}

/// Whether the kernel enforces AppArmor profiles.
pub(crate) fn has_apparmor() -> bool {
    std::fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|value| value.starts_with(b"Y"))
}

/// Whether the kubelet runs in another user namespace than the host's, which maps all ids to themselves.
pub(crate) fn is_in_user_namespace() -> bool {
    fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !is_identity(&map))
}

fn is_identity(uid_map: &str) -> bool {
    uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_the_host_user_namespace_from_others() {
        assert!(is_identity("         0          0 4294967295\n"));
        for map in ["", "0 0 1\n", "0 1000 1\n1 100000 65536\n"] {
            assert!(!is_identity(map), "{map}");
        }
    }
}
