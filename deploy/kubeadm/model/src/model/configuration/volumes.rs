//! Finds the host's file behind a path that a unit sees in an extra volume.

use std::path::{Path, PathBuf};

use super::Volume;

/// The path on the host, and the innermost volume that holds it.
pub fn path_on_host<'a>(volumes: &'a [Volume], seen: &Path) -> Option<(PathBuf, &'a Volume)> {
    let around = volumes
        .iter()
        .filter(|volume| seen.is_absolute() && seen.starts_with(&volume.mount_path));
    let innermost = around.max_by_key(|volume| volume.mount_path.len())?;
    let mut path = PathBuf::from(&innermost.host_path);
    path.extend(seen.strip_prefix(&innermost.mount_path).ok()?);
    Some((path, innermost))
}
