//! The process's own figures, named as the Go client names them and read for each scrape.

use std::fs;

use super::Sample;

const TICKS_PER_SECOND: f64 = 100.0;
const PAGE_BYTES: f64 = 4096.0;

/// The figures that can be read.
pub(super) fn samples() -> Vec<Sample> {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Fields count from the state, which is the third in proc(5).
    let field = |index| {
        stat.rsplit_once(')')?
            .1
            .split_whitespace()
            .nth(index)?
            .parse::<f64>()
            .ok()
    };
    let (cpu_ticks, start_ticks, pages) = (field(11).zip(field(12)), field(19), field(21));
    // One of them is the directory that is read here.
    let open_files = fs::read_dir("/proc/self/fd").map(|open| open.count().saturating_sub(1));
    let runtime = tokio::runtime::Handle::try_current().ok();
    let figures = [
        (
            "process_cpu_seconds_total",
            "Total user and system CPU time spent in seconds.",
            cpu_ticks.map(|(user, system)| (user + system) / TICKS_PER_SECOND),
        ),
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            pages.map(|pages| pages * PAGE_BYTES),
        ),
        (
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
            start_ticks.and_then(|ticks| Some(boot_time()? + ticks / TICKS_PER_SECOND)),
        ),
        (
            "process_open_fds",
            "Number of open file descriptors.",
            open_files.ok().map(|count| count as f64),
        ),
        (
            "process_max_fds",
            "Maximum number of open file descriptors.",
            Some(crate::files::limit() as f64),
        ),
        (
            "keelson_tasks",
            "Number of asynchronous tasks that have not finished.",
            runtime.map(|runtime| runtime.metrics().num_alive_tasks() as f64),
        ),
    ];
    let sample = |(name, help, value): (&str, &'static str, Option<f64>)| {
        Some(Sample {
            help,
            ..Sample::new(name, &[], value?)
        })
    };
    figures.into_iter().filter_map(sample).collect()
}

/// The figures as OpenMetrics text.
pub(super) fn render() -> String {
    let lines = |Sample {
                     name, help, value, ..
                 }| {
        let (family, kind) = match name.strip_suffix("_total") {
            Some(family) => (family, "counter"),
            None => (name.as_str(), "gauge"),
        };
        format!("# HELP {family} {help}\n# TYPE {family} {kind}\n{name} {value}\n")
    };
    samples().into_iter().map(lines).collect()
}

fn boot_time() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let seconds = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    seconds.parse().ok()
}
