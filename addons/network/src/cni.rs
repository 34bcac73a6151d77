//! The CNI configuration directory: writes our file and detects another pod network's.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};

use crate::directory_watch::DirectoryWatch;
use crate::render::{CONF_FILE, NETWORK};

/// Replaces our file atomically, so that the runtime never reads half of it.
pub fn write_conf(dir: &Path, text: &str) -> Result<()> {
    let path = dir.join(CONF_FILE);
    if std::fs::read_to_string(&path).is_ok_and(|present| present == text) {
        return Ok(());
    }
    let write = || {
        let temporary = dir.join(".10-keelson.tmp");
        let mut file = std::fs::File::create(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, &path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Waits until the runtime would use another pod network, and returns the name of its file.
pub async fn superseded(dir: &Path) -> Result<String> {
    let watch = DirectoryWatch::new()?;
    loop {
        watch.follow(dir)?;
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
        if let Some(name) = file_names(dir)
            .into_iter()
            .find(|name| supersedes(name, &read(name)))
        {
            return Ok(name);
        }
        watch.changed().await?;
    }
}

/// Runtimes use the first file by name. Multus and chained copies of our configuration still depend on us.
fn supersedes(name: &str, text: &str) -> bool {
    let is_conf = [".conf", ".conflist", ".json"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    let is_other = serde_json::from_str::<serde_json::Value>(text).is_ok_and(|conf| conf["name"] != NETWORK);
    is_conf && name < CONF_FILE && is_other && !text.contains("\"multus")
}

/// The names in a directory; none if it does not exist.
pub fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_independent_network_that_sorts_first_supersedes_ours() {
        for (name, text, expected) in [
            ("05-cilium.conflist", r#"{"name": "cilium"}"#, true),
            ("10-flannel.conflist", r#"{"name": "cbr0"}"#, true),
            ("10-flannel.conflist.bak", r#"{"name": "cbr0"}"#, false),
            ("10-calico.conflist", "", false),
            ("87-podman.conflist", r#"{"name": "podman"}"#, false),
            ("00-multus.conf", r#"{"type": "multus-shim"}"#, false),
            ("02-mesh.conflist", r#"{"name": "keelson"}"#, false),
        ] {
            assert_eq!(supersedes(name, text), expected, "{name}");
        }
    }
}
