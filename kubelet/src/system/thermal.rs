//! Finds the CPUs' counters of thermal throttling, from which a container could learn what others compute.

use std::path::Path;
use std::sync::LazyLock;

/// The directories that containers must not see. They are listed once, as by upstream's kubelet.
pub(crate) static DIRECTORIES: LazyLock<Vec<String>> =
    LazyLock::new(|| below("/sys/devices/system/cpu".as_ref()));

fn below(cpus: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(cpus).into_iter().flatten().flatten();
    let present = entries
        .map(|cpu| cpu.path().join("thermal_throttle"))
        .filter(|dir| dir.exists());
    let mut paths = Vec::from_iter(present.map(|dir| dir.display().to_string()));
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_the_directory_of_each_cpu_that_has_one() {
        let cpus = tempfile::tempdir().unwrap();
        let at = |name: &str| cpus.path().join(name).display().to_string();
        let expected = ["cpu0/thermal_throttle", "cpu2/thermal_throttle"].map(at);
        for dir in expected.iter().chain([&at("cpu1/cache")]) {
            std::fs::create_dir_all(dir).unwrap();
        }
        assert_eq!(below(cpus.path()), expected);
    }
}
