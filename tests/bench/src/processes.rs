//! What the processes of a cluster on this machine spend, read from their pid files and /proc.

use std::path::Path;

use anyhow::Context;

/// The six components; other pid files are shown but not summed.
pub const COMPONENTS: &[&str] = &[
    "kube-store",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kube-proxy",
];

/// A process known by its pid file.
#[derive(Clone, Debug)]
pub struct Process {
    /// Name of the pid file.
    pub name: String,
    /// Its number.
    pub pid: u32,
}

/// The processes of a directory of NAME.pid files, by name.
pub fn list(run_dir: &Path) -> anyhow::Result<Vec<Process>> {
    let mut processes = Vec::new();
    for entry in std::fs::read_dir(run_dir).with_context(|| format!("list {}", run_dir.display()))? {
        let path = entry.context("list pid files")?.path();
        let Some(name) = path
            .file_name()
            .and_then(|name| name.to_str()?.strip_suffix(".pid"))
        else {
            continue;
        };
        let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let pid = text
            .trim()
            .parse()
            .with_context(|| format!("parse {}", path.display()))?;
        processes.push(Process {
            name: name.to_owned(),
            pid,
        });
    }
    processes.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(processes)
}

/// The number and command line of each process in this network namespace.
pub fn in_this_network() -> anyhow::Result<Vec<(u32, Vec<String>)>> {
    let network = std::fs::read_link("/proc/self/ns/net")?;
    let process = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let command = std::fs::read_to_string(entry.path().join("cmdline")).ok()?;
        (std::fs::read_link(entry.path().join("ns/net")).ok()? == network)
            .then(|| (pid, command.split('\0').map(str::to_owned).collect()))
    };
    Ok(std::fs::read_dir("/proc")?
        .flatten()
        .filter_map(process)
        .collect())
}

/// User and system time so far of all threads, also of those that ended, by the kernel's clock of the process.
pub fn cpu_us(pid: u32) -> anyhow::Result<u64> {
    // The kernel's number of a process's clock: the pid's complement above three bits of kind, 2 for the scheduler's
    // nanoseconds.
    let clock = (!libc::clockid_t::try_from(pid).context("a pid")? << 3) | 2;
    clock_us(clock).with_context(|| format!("read the clock of process {pid}: is it gone?"))
}

/// User and system time so far of the calling thread.
pub(crate) fn thread_cpu_us() -> std::io::Result<u64> {
    clock_us(libc::CLOCK_THREAD_CPUTIME_ID)
}

#[expect(unsafe_code, reason = "clock_gettime of a CPU clock; std has no call for it")]
fn clock_us(clock: libc::clockid_t) -> std::io::Result<u64> {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the kernel writes one timespec, which outlives the call.
    let failed = unsafe { libc::clock_gettime(clock, &raw mut time) };
    if failed != 0 {
        return Err(std::io::Error::last_os_error());
    }
    let (seconds, nanos) = (time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs());
    Ok(seconds * 1_000_000 + nanos / 1_000)
}

/// How often a thread of the process went to sleep by itself, and so was woken, until now; of threads there are.
pub fn wakeups(pid: u32) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten();
    let sleeps = |task: std::fs::DirEntry| {
        let text = std::fs::read_to_string(task.path().join("status")).ok()?;
        let count = text
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        count.trim().parse::<u64>().ok()
    };
    tasks.flatten().filter_map(sleeps).sum()
}

/// Anonymous and file-backed resident memory in MiB.
pub fn memory_mib(pid: u32) -> anyhow::Result<(f64, f64)> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(Path::new(&path)).with_context(|| format!("read {path}"))?;
    let kib = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key));
        line.and_then(|rest| rest.trim().trim_end_matches(" kB").parse::<f64>().ok())
            .unwrap_or(0.0)
    };
    Ok((
        kib("RssAnon:") / 1024.0,
        (kib("RssFile:") + kib("RssShmem:")) / 1024.0,
    ))
}

/// The bytes that loopback has carried in this network namespace, with their packets' headers.
pub(crate) fn loopback_bytes() -> anyhow::Result<u64> {
    let text = std::fs::read_to_string("/proc/self/net/dev").context("read /proc/self/net/dev")?;
    let counters = text
        .lines()
        .find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = counters.and_then(|counters| counters.split_whitespace().next());
    Ok(received.context("there is no loopback interface")?.parse()?)
}

/// Time all CPUs of the machine spent on anything but idling, in microseconds.
pub fn machine_cpu_us() -> anyhow::Result<u64> {
    let text = std::fs::read_to_string("/proc/stat").context("read /proc/stat")?;
    // user nice system idle iowait irq softirq steal, in ticks of 10 ms.
    let ticks: Vec<u64> = text
        .lines()
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .skip(1)
        .map(|field| field.parse().unwrap_or(0))
        .collect();
    let busy = [0, 1, 2, 5, 6]
        .iter()
        .filter_map(|&at| ticks.get(at))
        .sum::<u64>();
    Ok(busy * 10_000)
}

/// Runs a command. If it fails, the error is its standard error.
pub(crate) fn succeed(command: &mut std::process::Command) -> anyhow::Result<()> {
    let output = command.output();
    let output = output.with_context(|| format!("cannot run {}", command.get_program().display()))?;
    anyhow::ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_spent_something_and_fills_memory() {
        let own = std::process::id();
        let before = cpu_us(own).unwrap();
        let began = std::time::Instant::now();
        // A thread that ends takes nothing of the count with it.
        let spin = std::thread::spawn(move || {
            while cpu_us(own).unwrap() < before + 2_000 {
                assert!(began.elapsed().as_secs() < 10, "no time is counted");
            }
        });
        spin.join().unwrap();
        assert!(cpu_us(own).unwrap() >= before + 2_000);
        assert!(memory_mib(own).unwrap().0 > 0.0);
        assert!(machine_cpu_us().unwrap() > 0);
        assert!(cpu_us(u32::MAX).is_err());
    }
}
