//! Tells a check of the settings which eviction thresholds this machine is beyond.

use crate::loops::eviction::node::Directories;
use crate::resources::cgroups::{Cgroups, Driver};
use crate::resources::cri::Cri;
use crate::resources::metrics::Metrics;
use crate::settings::Config;
use keelson_base::metrics::Registry;
use std::path::Path;
use std::time::Duration;

const RUNTIME_LIMIT: Duration = Duration::from_secs(5);

/// Warns about each threshold for which the kubelet would evict pods now. kubeadm reads the field `crossed_signal`.
pub fn warn_about_crossed_thresholds(config: &Config) {
    // What cannot be measured crosses no threshold.
    let mut directories = Directories::new(&config.root_dir, &config.pod_logs_dir, Path::new(""));
    let driver = ask_runtime(config, &mut directories).or(config.runtime.cgroup_driver);
    let facts = super::facts(config, &Default::default());
    let (all, _) = super::limits_of_all(config, &facts);
    let cgroups = Cgroups::detect(config, driver.unwrap_or_default()).with_share(all.memory_bytes);
    for (scope, left) in directories.observe(facts.machine.memory_bytes, &cgroups) {
        let all = config.thresholds.all.iter();
        for threshold in all.filter(|threshold| scope.crosses(threshold, &left, false)) {
            let (available, total) = left.of(threshold.signal);
            tracing::warn!(
                crossed_signal = scope.signal_name(threshold.signal),
                available,
                threshold = threshold.least(total),
                "an eviction threshold is already met"
            );
        }
    }
}

/// Fills in the runtime's directories, and returns its cgroup driver.
fn ask_runtime(config: &Config, directories: &mut Directories) -> Option<Driver> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    let ask = async {
        let cri = Cri::new(&config.runtime, Metrics::new(Registry::default()));
        directories.locate_layers(&cri).await.ok()?;
        Driver::detect(&cri, config.runtime.cgroup_driver).await.ok()
    };
    runtime.block_on(async { tokio::time::timeout(RUNTIME_LIMIT, ask).await.ok()? })
}
