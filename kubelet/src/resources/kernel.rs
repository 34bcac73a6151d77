//! Prepares the host at startup: the swap check, kernel tunables and the kubelet's own OOM score.

use crate::settings::values::KernelConfig;
use crate::system::machine;
use std::fs;
use std::path::Path;

/// The values that upstream's kubelet sets, below `/proc/sys`.
const TUNABLES: [(&str, &str); 6] = [
    ("vm/overcommit_memory", "1"),
    ("vm/panic_on_oom", "0"),
    ("kernel/panic", "10"),
    ("kernel/panic_on_oops", "1"),
    ("kernel/keys/root_maxkeys", "1000000"),
    ("kernel/keys/root_maxbytes", "25000000"),
];

/// The host does not meet the configuration's requirements.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("swap is enabled and failSwapOn is set: run `swapoff -a`, or set failSwapOn to false")]
    Swap,
    #[error("protectKernelDefaults is set, and these sysctls must be set first: {0}")]
    Tunables(String),
}

/// Checks and adjusts the host.
pub fn prepare(config: &KernelConfig) -> Result<(), Error> {
    if config.fail_swap_on && machine::meminfo("SwapTotal") > 0 {
        return Err(Error::Swap);
    }
    if let Err(error) = fs::write("/proc/self/oom_score_adj", config.oom_score_adj.to_string()) {
        tracing::warn!(%error, "cannot apply oomScoreAdj; no container gets a lower OOM score than the kubelet");
    }
    // A local test cluster must not make a workstation reboot on a kernel oops.
    if crate::resources::cgroups::systemd::is_service() || config.protect_defaults {
        tune(Path::new("/proc/sys"), config.protect_defaults)?;
    }
    Ok(())
}

fn tune(root: &Path, check_only: bool) -> Result<(), Error> {
    let mut wrong = Vec::new();
    for (name, value) in TUNABLES {
        let differs = fs::read_to_string(root.join(name)).is_ok_and(|found| found.trim() != value);
        if differs && check_only {
            wrong.push(format!("{}={value}", name.replace('/', ".")));
        } else if differs && let Err(error) = fs::write(root.join(name), value) {
            tracing::warn!(name, value, %error, "cannot set a kernel tunable");
        }
    }
    if wrong.is_empty() {
        Ok(())
    } else {
        Err(Error::Tunables(wrong.join(" ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protected_tunables_are_checked_and_others_are_set() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("kernel")).unwrap();
        fs::write(root.path().join("kernel/panic"), "0\n").unwrap();
        assert!(
            tune(root.path(), true)
                .unwrap_err()
                .to_string()
                .ends_with("kernel.panic=10")
        );
        tune(root.path(), false).unwrap();
        tune(root.path(), true).unwrap();
    }
}
