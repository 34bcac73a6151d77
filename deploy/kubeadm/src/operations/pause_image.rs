//! Imports the packaged pause image under the name of containerd's sandbox image, so that no pod needs a registry.

use std::path::Path;
use std::process::Command;

use super::fitness::PAUSE_IMAGE;
use crate::host::cri;
use crate::io::{files, process};
use crate::model::settings::Settings;

const ARCHIVE: &str = "/usr/lib/keelson/pause.tar";

/// The runtime's sandbox image.
pub(crate) struct PauseImage {
    pub name: String,
    pub was_imported: bool,
}

/// Whether the node has the archive, and a runtime into which it is imported.
pub(crate) fn is_provided(settings: &Settings) -> bool {
    !settings.layout.is_local()
        && settings.node.cri_socket.contains("containerd")
        && Path::new(ARCHIVE).exists()
}

/// Imports the image if containerd lacks it. `None` if the packaged one cannot stand in for it.
pub(crate) async fn ensure(settings: &Settings) -> anyhow::Result<Option<PauseImage>> {
    if !is_provided(settings) {
        return Ok(None);
    }
    let socket = settings.node.cri_socket.trim_start_matches("unix://").to_owned();
    let config = cri::configuration(&socket).await?;
    let unsynced = settings.layout.kubelet().join("keelson-importing-pause");
    tokio::task::spawn_blocking(move || {
        let reported = config["sandboxImage"].as_str().map(str::to_owned);
        let dumped =
            || pinned_sandbox(&process::output(Command::new("containerd").args(["config", "dump"])).ok()?);
        let name = reported.or_else(dumped).unwrap_or_else(|| PAUSE_IMAGE.to_owned());
        if name.contains('@') {
            return anyhow::Ok(None);
        }
        let images = |arguments: &[&str]| {
            process::output(
                Command::new("ctr")
                    .args(["-a", socket.as_str(), "-n", "k8s.io", "images"])
                    .args(arguments),
            )
        };
        let root = config["containerdRootDir"]
            .as_str()
            .unwrap_or("/var/lib/containerd");
        let was_imported = import_if_missing(images, &name, root.as_ref(), &unsynced)?;
        Ok(Some(PauseImage { name, was_imported }))
    })
    .await?
}

/// `images` runs `ctr images`. The file `unsynced` marks an import that may not be on the disk below `root` yet.
fn import_if_missing(
    images: impl Fn(&[&str]) -> anyhow::Result<String>,
    name: &str,
    root: &Path,
    unsynced: &Path,
) -> anyhow::Result<bool> {
    // containerd does not sync the files that it unpacks, so an import that a power cut followed is repeated.
    if unsynced.exists() {
        images(&["remove", "--sync", name, PAUSE_IMAGE])?;
    }
    if images(&["list", "-q"])?.lines().any(|image| image == name) {
        return Ok(false);
    }
    files::write_public(unsynced, "")?;
    images(&["import", ARCHIVE])?;
    if name != PAUSE_IMAGE {
        images(&["tag", PAUSE_IMAGE, name])?;
    }
    nix::unistd::syncfs(std::fs::File::open(root)?)?;
    files::remove_file(unsynced)?;
    Ok(true)
}

/// containerd 2 names the image only in its configuration.
fn pinned_sandbox(dump: &str) -> Option<String> {
    let quoted = dump
        .lines()
        .find_map(|line| line.trim().strip_prefix("sandbox = "))?;
    Some(quoted.trim_matches(['"', '\'']).to_owned())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn imports_only_a_missing_image() {
        let dir = tempfile::tempdir().unwrap();
        let unsynced = dir.path().join("unsynced");
        for (listed, expected) in [("other:1\nsandbox:1", "list"), ("other:1", "list import tag")] {
            let calls = RefCell::new(Vec::new());
            let images = |arguments: &[&str]| {
                calls.borrow_mut().push(arguments[0].to_owned());
                anyhow::Ok(listed.to_owned())
            };
            let was_imported = import_if_missing(images, "sandbox:1", dir.path(), &unsynced).unwrap();
            assert_eq!(calls.into_inner().join(" "), expected);
            assert_eq!(was_imported, expected != "list");
            assert!(!unsynced.exists());
        }
    }
}
