//! Tells a check of the settings which eviction thresholds this machine is beyond.

use crate::loops::eviction::usage;
use crate::loops::image_gc;
use crate::resources::cri::Cri;
use crate::resources::metrics::Metrics;
use crate::settings::Config;
use crate::settings::thresholds::Signal;
use crate::system::machine;
use keelson_base::metrics::Registry;
use std::path::PathBuf;
use std::time::Duration;

const RUNTIME_LIMIT: Duration = Duration::from_secs(5);

/// Warns about each threshold for which the kubelet would evict pods now. kubeadm reads the field `crossed_signal`.
pub fn warn_about_crossed_thresholds(config: &Config) {
    // A file system that cannot be measured crosses no threshold.
    let images = image_root(config).unwrap_or_default();
    let left = usage::left_of(machine::read().memory_bytes, &config.root_dir, &images);
    for threshold in &config.thresholds.all {
        if threshold.is_crossed(&left, false) {
            let (available, total) = left.of(threshold.signal);
            tracing::warn!(
                crossed_signal = Signal::names()[threshold.signal as usize],
                available,
                threshold = threshold.least(total),
                "an eviction threshold is already met"
            );
        }
    }
}

fn image_root(config: &Config) -> Option<PathBuf> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    runtime.block_on(async {
        let cri = Cri::new(&config.runtime, Metrics::new(Registry::default()));
        tokio::time::timeout(RUNTIME_LIMIT, image_gc::root(&cri))
            .await
            .ok()?
            .ok()
    })
}
