//! The kernel's lists of CPUs and NUMA nodes.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

/// Where the kernel describes the CPUs.
pub const SYSFS: &str = "/sys/devices/system/cpu";

/// Logical CPU numbers.
pub type CpuSet = BTreeSet<u16>;

/// Parses a list such as `0-3,8`.
pub fn parse(list: &str) -> Option<CpuSet> {
    let mut cpus = CpuSet::new();
    for part in list.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.trim().parse::<u16>().ok()?..=last.trim().parse().ok()?;
        if range.is_empty() {
            return None;
        }
        cpus.extend(range);
    }
    Some(cpus)
}

/// Formats a list for CRI.
pub fn render(cpus: &CpuSet) -> String {
    Vec::from_iter(cpus.iter().map(u16::to_string)).join(",")
}

/// Reads a file that holds a list.
pub fn read_list(path: &Path) -> io::Result<CpuSet> {
    parse(&fs::read_to_string(path)?).ok_or_else(|| io::ErrorKind::InvalidData.into())
}
