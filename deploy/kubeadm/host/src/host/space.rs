//! The disk space that kubeadm may fill with large files.

use std::path::Path;

use anyhow::Context;

/// Disk space that stays free, so that a large file does not stop the store or the kubelet.
const RESERVE_BYTES: u64 = 128 << 20;

pub fn usable_bytes(dir: &Path) -> anyhow::Result<u64> {
    let stats = nix::sys::statvfs::statvfs(dir).with_context(|| format!("measure {}", dir.display()))?;
    let free = stats.blocks_available().saturating_mul(stats.fragment_size());
    Ok(free.saturating_sub(RESERVE_BYTES))
}
