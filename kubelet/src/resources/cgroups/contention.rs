//! Reads what a cgroup or the node waits for and spills to: pressure, disk I/O and swap.

use super::Cgroups;
use super::usage::field;
use crate::system::machine;
use std::collections::BTreeMap;
use std::path::Path;

/// The resources with pressure stall information.
const RESOURCES: [&str; 3] = ["cpu", "memory", "io"];
const SECTOR_BYTES: u64 = 512;

/// One line of a pressure file.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Stall {
    /// Percent of the last 10, 60 and 300 seconds.
    pub averages: [f64; 3],
    pub total_us: u64,
}

/// The time in which some tasks, or all, waited for a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Pressure {
    pub some: Stall,
    pub full: Stall,
}

/// The I/O on one block device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskIo {
    pub reads: u64,
    pub writes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// One sample. What the kernel does not account is absent.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Contention {
    /// By `cpu`, `memory` and `io`.
    pub pressure: BTreeMap<&'static str, Pressure>,
    /// By `MAJOR:MINOR`.
    pub disks: BTreeMap<String, DiskIo>,
    pub swap_bytes: u64,
    pub throttled_ns: Option<u64>,
    pub oom_kills: Option<u64>,
}

impl Cgroups {
    /// Samples a cgroup and its descendants.
    pub(crate) fn contention(&self, path: &str) -> Contention {
        let text = |controller, file| self.read(controller, path, file).unwrap_or_default();
        // Beside cgroup v1, only the unified hierarchy has pressure files.
        let unified = self.all_trees().find(|tree| self.v2 || tree.ends_with("unified"));
        let dir = unified
            .zip(path.strip_prefix('/'))
            .map(|(tree, path)| tree.join(path));
        let pressure = dir
            .map(|dir| read_pressure(&dir, ".pressure"))
            .unwrap_or_default();
        let cpu = text("cpu", "cpu.stat");
        if self.v2 {
            return Contention {
                pressure,
                disks: parse_io_stat(&text("", "io.stat")),
                swap_bytes: self.number("", path, "memory.swap.current").unwrap_or(0),
                throttled_ns: field(&cpu, "throttled_usec").map(|us| us * 1000),
                oom_kills: field(&text("", "memory.events"), "oom_kill"),
            };
        }
        Contention {
            pressure,
            disks: parse_blkio(
                &text("blkio", "blkio.throttle.io_serviced_recursive"),
                &text("blkio", "blkio.throttle.io_service_bytes_recursive"),
            ),
            swap_bytes: field(&text("memory", "memory.stat"), "total_swap").unwrap_or(0),
            throttled_ns: field(&cpu, "throttled_time"),
            oom_kills: field(&text("memory", "memory.oom_control"), "oom_kill"),
        }
    }
}

/// Samples the whole machine. Also returns the paths of its disks by `MAJOR:MINOR`.
pub(crate) fn node() -> (Contention, BTreeMap<String, String>) {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let swap_bytes = machine::meminfo("SwapTotal") - machine::meminfo("SwapFree");
    let mut sample = Contention {
        pressure: read_pressure(Path::new("/proc/pressure"), ""),
        swap_bytes: swap_bytes.try_into().unwrap_or(0),
        oom_kills: field(&read("/proc/vmstat"), "oom_kill"),
        ..Contention::default()
    };
    let mut paths = BTreeMap::new();
    for (number, name, io) in read("/proc/diskstats").lines().filter_map(parse_diskstats) {
        paths.insert(number.clone(), format!("/dev/{name}"));
        // A partition's I/O is also counted for its disk.
        if io != DiskIo::default() && !Path::new(&format!("/sys/dev/block/{number}/partition")).exists() {
            sample.disks.insert(number, io);
        }
    }
    (sample, paths)
}

fn read_pressure(dir: &Path, suffix: &str) -> BTreeMap<&'static str, Pressure> {
    let read = |resource: &'static str| {
        let text = std::fs::read_to_string(dir.join(format!("{resource}{suffix}"))).ok()?;
        let stall = |kind| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix(kind))
                .unwrap_or_default();
            Stall {
                averages: ["avg10", "avg60", "avg300"].map(|key| assigned(line, key)),
                total_us: assigned(line, "total"),
            }
        };
        Some((
            resource,
            Pressure {
                some: stall("some"),
                full: stall("full"),
            },
        ))
    };
    RESOURCES.into_iter().filter_map(read).collect()
}

/// The value of `key` in a line of `key=value` words, or zero.
fn assigned<T: std::str::FromStr + Default>(line: &str, key: &str) -> T {
    let mut words = line.split_whitespace();
    let value = words.find_map(|word| word.strip_prefix(key)?.strip_prefix('=')?.parse().ok());
    value.unwrap_or_default()
}

fn parse_io_stat(text: &str) -> BTreeMap<String, DiskIo> {
    let parse = |line: &str| {
        let io = DiskIo {
            reads: assigned(line, "rios"),
            writes: assigned(line, "wios"),
            read_bytes: assigned(line, "rbytes"),
            written_bytes: assigned(line, "wbytes"),
        };
        Some((line.split_once(' ')?.0.to_owned(), io))
    };
    text.lines().filter_map(parse).collect()
}

fn parse_blkio(operations: &str, bytes: &str) -> BTreeMap<String, DiskIo> {
    let parse = |line: &str| {
        let (device, _) = line.split_once(" Read ")?;
        let count = |text, direction| field(text, &format!("{device} {direction}")).unwrap_or(0);
        let io = DiskIo {
            reads: count(operations, "Read"),
            writes: count(operations, "Write"),
            read_bytes: count(bytes, "Read"),
            written_bytes: count(bytes, "Write"),
        };
        Some((device.to_owned(), io))
    };
    operations.lines().filter_map(parse).collect()
}

/// The device number, name and counters of one line of `/proc/diskstats`.
fn parse_diskstats(line: &str) -> Option<(String, &str, DiskIo)> {
    let words = Vec::from_iter(line.split_whitespace());
    let number = |column: usize| words.get(column)?.parse::<u64>().ok();
    let io = DiskIo {
        reads: number(3)?,
        read_bytes: number(5)? * SECTOR_BYTES,
        writes: number(7)?,
        written_bytes: number(9)? * SECTOR_BYTES,
    };
    Some((format!("{}:{}", words[0], words[1]), words[2], io))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRESSURE: &str =
        "some avg10=1.50 avg60=2.00 avg300=3.00 total=40\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=5\n";
    const IO: DiskIo = DiskIo {
        reads: 1,
        writes: 2,
        read_bytes: 512,
        written_bytes: 1024,
    };

    fn sample(v2: bool, files: &[(&str, &str)]) -> Contention {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let trees = if v2 {
            vec!["."]
        } else {
            vec!["cpu", "memory", "blkio", "unified"]
        };
        let trees = trees.iter().map(|tree| root.path().join(tree)).collect();
        Cgroups {
            v2,
            trees,
            ..Cgroups::default()
        }
        .contention("/c")
    }

    #[test]
    fn both_cgroup_versions_give_the_same_sample() {
        let stall = |averages, total_us| Stall { averages, total_us };
        let pressure = Pressure {
            some: stall([1.5, 2.0, 3.0], 40),
            full: stall([0.0; 3], 5),
        };
        let expected = Contention {
            pressure: [("io", pressure)].into(),
            disks: [("8:0".into(), IO)].into(),
            swap_bytes: 4096,
            throttled_ns: Some(7000),
            oom_kills: Some(3),
        };
        let v2 = [
            ("c/io.pressure", PRESSURE),
            (
                "c/io.stat",
                "8:0 rbytes=512 wbytes=1024 rios=1 wios=2 dbytes=9 dios=9\n",
            ),
            ("c/memory.swap.current", "4096\n"),
            ("c/cpu.stat", "throttled_usec 7\n"),
            ("c/memory.events", "oom 9\noom_kill 3\n"),
        ];
        assert_eq!(sample(true, &v2), expected);
        let v1 = [
            ("unified/c/io.pressure", PRESSURE),
            (
                "blkio/c/blkio.throttle.io_serviced_recursive",
                "8:0 Read 1\n8:0 Write 2\n8:0 Total 3\nTotal 3\n",
            ),
            (
                "blkio/c/blkio.throttle.io_service_bytes_recursive",
                "8:0 Read 512\n8:0 Write 1024\nTotal 1536\n",
            ),
            ("memory/c/memory.stat", "swap 1\ntotal_swap 4096\n"),
            ("cpu/c/cpu.stat", "throttled_time 7000\n"),
            ("memory/c/memory.oom_control", "oom_kill_disable 0\noom_kill 3\n"),
        ];
        assert_eq!(sample(false, &v1), expected);
        assert_eq!(sample(true, &[]), Contention::default());
    }

    #[test]
    fn diskstats_count_sectors() {
        let parsed = parse_diskstats("   8       0 sda 1 9 1 9 2 9 2 9 0 9 9");
        assert_eq!(parsed, Some(("8:0".into(), "sda", IO)));
        assert_eq!(parse_diskstats("8 0"), None);
    }
}
