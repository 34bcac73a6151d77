//! Usage of the machine, of single processes and of network interfaces, from `/proc`.

use crate::resources::cgroups::usage::{Usage, field};
use crate::system::machine;
use jiff::{SignedDuration, Timestamp};

/// `USER_HZ` is 100 on all supported architectures.
const TICK_NS: u64 = 10_000_000;

/// Counters of one direction of an interface: bytes, packets, errors and drops.
pub type Traffic = [u64; 4];

/// A network interface.
pub struct Interface {
    pub name: String,
    pub received: Traffic,
    pub sent: Traffic,
}

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("/proc/{path}")).unwrap_or_default()
}

fn numbers(line: &str) -> Vec<u64> {
    line.split_whitespace()
        .map(|word| word.parse().unwrap_or(0))
        .collect()
}

pub fn boot_time() -> Timestamp {
    Timestamp::from_second(field(&read("stat"), "btime").unwrap_or(0).cast_signed()).unwrap_or_default()
}

/// The usage of the whole machine.
pub fn node() -> Usage {
    let (ticks, vmstat) = (
        numbers(read("stat").lines().next().unwrap_or_default()),
        read("vmstat"),
    );
    let [total, free, available, rss, cache] = ["MemTotal", "MemFree", "MemAvailable", "AnonPages", "Cached"]
        .map(|name| machine::meminfo(name).unsigned_abs());
    // user, nice, system, irq, softirq and steal.
    let busy: u64 = [1, 2, 3, 6, 7, 8]
        .iter()
        .filter_map(|column| ticks.get(*column))
        .sum();
    Usage {
        time: Timestamp::now(),
        cpu_ns: busy * TICK_NS,
        memory: total.saturating_sub(free),
        working_set: total.saturating_sub(available),
        rss,
        cache,
        page_faults: field(&vmstat, "pgfault").unwrap_or(0),
        major_page_faults: field(&vmstat, "pgmajfault").unwrap_or(0),
        ..Usage::default()
    }
}

/// The start time and usage of a process.
pub fn process(pid: u32) -> Option<(Timestamp, Usage)> {
    let stat = numbers(read(&format!("{pid}/stat")).rsplit_once(')')?.1);
    // Numbered as in proc_pid_stat(5); the first one after the name is 3.
    let column = |number: usize| stat.get(number - 3).copied();
    let status = read(&format!("{pid}/status"));
    let bytes = |name| Some(numbers(status.split_once(name)?.1).first()? * 1024);
    let usage = Usage {
        time: Timestamp::now(),
        cpu_ns: (column(14)? + column(15)?) * TICK_NS,
        memory: bytes("VmRSS:")?,
        working_set: bytes("VmRSS:")?,
        rss: bytes("RssAnon:")?,
        page_faults: column(10)?,
        major_page_faults: column(12)?,
        ..Usage::default()
    };
    Some((
        boot_time() + SignedDuration::from_nanos((column(22)? * TICK_NS).cast_signed()),
        usage,
    ))
}

/// The cgroup of a process in the unified hierarchy.
pub(crate) fn cgroup(pid: u32) -> Option<String> {
    let text = read(&format!("{pid}/cgroup"));
    text.lines()
        .find_map(|line| line.strip_prefix("0::"))
        .map(str::to_owned)
}

pub(crate) fn virtual_memory(pid: u32) -> Option<u64> {
    Some(numbers(read(&format!("{pid}/status")).split_once("VmSize:")?.1).first()? * 1024)
}

/// A soft limit of a process, by its name in `/proc/PID/limits`. An absent limit is the largest number.
pub(crate) fn soft_limit(pid: u32, name: &str) -> Option<u64> {
    let limits = read(&format!("{pid}/limits"));
    let word = limits.split_once(name)?.1.split_whitespace().next()?;
    Some(word.parse().unwrap_or(u64::MAX))
}

/// How many files a process has open, and how many of them are sockets.
pub(crate) fn descriptors(pid: u32) -> (u64, u64) {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    entries.fold((0, 0), |(all, sockets), entry| {
        let target = std::fs::read_link(entry.path()).unwrap_or_default();
        (
            all + 1,
            sockets + u64::from(target.as_os_str().as_encoded_bytes().starts_with(b"socket:")),
        )
    })
}

/// The interfaces in a process's network namespace, without loopback and the host ends of pod links.
pub fn interfaces(pid: u32) -> Vec<Interface> {
    let parse = |line: &str| {
        let (name, counters) = line
            .trim()
            .split_once(':')
            .filter(|(name, _)| *name != "lo" && !name.starts_with("veth"))?;
        let counters = numbers(counters);
        Some(Interface {
            name: name.into(),
            received: *counters.first_chunk()?,
            sent: *counters.get(8..)?.first_chunk()?,
        })
    };
    read(&format!("{pid}/net/dev"))
        .lines()
        .filter_map(parse)
        .collect()
}
