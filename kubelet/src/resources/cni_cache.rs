//! Removes a sandbox's CNI results that a full disk or a power cut left incomplete.
//!
//! The runtime cannot stop a sandbox while it fails to decode one, but does without a missing one.

use std::path::Path;
use std::{fs, io};

/// Where libcni keeps one file for each attachment, named `NETWORK-SANDBOX-INTERFACE`.
pub(super) const RESULTS_DIR: &str = "/var/lib/cni/results";
/// Larger files are left alone.
const RESULT_BYTES_MAX: u64 = 1 << 20;

/// Lets the next attempt to stop or remove the sandbox succeed, if a damaged result caused this error.
pub(super) fn repair_after(error: &str, sandbox_id: &str) {
    if error.contains("cached result")
        && let Err(error) = remove_damaged(Path::new(RESULTS_DIR), sandbox_id)
    {
        tracing::warn!(%error, sandbox = sandbox_id, "cannot remove damaged CNI results");
    }
}

fn remove_damaged(dir: &Path, sandbox_id: &str) -> io::Result<()> {
    let infix = format!("-{sandbox_id}-");
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().contains(&infix) {
            continue;
        }
        let (path, metadata) = (entry.path(), entry.metadata()?);
        if metadata.is_file()
            && metadata.len() <= RESULT_BYTES_MAX
            && serde_json::from_slice::<serde_json::Value>(&fs::read(&path)?).is_err()
        {
            fs::remove_file(&path)?;
            tracing::warn!(path = %path.display(), "removed a damaged CNI result");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_damaged_results_of_the_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            ("pods-a1-eth0", "", false),
            ("cni-loopback-a1-lo", "{\"kind\":", false),
            ("second-a1-net1", "{}", true),
            ("pods-a12-eth0", "", true),
        ];
        for (name, content, _) in files {
            fs::write(dir.path().join(name), content).unwrap();
        }
        remove_damaged(dir.path(), "a1").unwrap();
        for (name, _, is_kept) in files {
            assert_eq!(dir.path().join(name).exists(), is_kept, "{name}");
        }
    }
}
