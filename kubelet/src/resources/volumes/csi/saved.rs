//! `vol_data.json`: the data needed to unmount a volume after a kubelet restart.

use keelson_base::durable;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::Path;

/// The temporary name of `FILE` in releases before 0.6.
const FRESH: &str = ".vol_data.json";
const FILE: &str = "vol_data.json";

/// Names are upstream's: either kubelet reads the other's file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Saved {
    #[serde(rename = "attachmentID", skip_serializing_if = "String::is_empty")]
    pub attachment: String,
    #[serde(rename = "driverName")]
    pub driver: String,
    #[serde(rename = "nodeName", skip_serializing_if = "String::is_empty")]
    pub node: String,
    #[serde(rename = "specVolID", skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(rename = "volumeHandle")]
    pub handle: String,
    #[serde(rename = "volumeLifecycleMode", skip_serializing_if = "String::is_empty")]
    pub lifecycle: String,
    /// The SELinux label that the volume was mounted with; empty for none.
    #[serde(rename = "seLinuxMountContext", skip_serializing_if = "String::is_empty")]
    pub label: String,
}

impl Saved {
    /// Reads the data in a volume's directory.
    pub fn read(directory: &Path) -> Option<Self> {
        let text = fs::read(directory.join(FILE)).ok()?;
        let saved: Saved = serde_json::from_slice(&text).ok()?;
        (!saved.driver.is_empty() && !saved.handle.is_empty()).then_some(saved)
    }

    /// Puts it there durably and in one step, with the directory where that is missing.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let text = serde_json::to_string(self)? + "\n";
        durable::create_directories(directory, 0o750)?;
        durable::replace(&directory.join(FILE), text, 0o666)
    }

    /// Removes the file, what is left of the volume's place, and the directory.
    pub fn remove(directory: &Path, place: &str) -> io::Result<()> {
        let place = directory.join(place);
        // Drivers publish directories or files, and may leave them.
        let left = fs::remove_dir(&place).or_else(|_| fs::remove_file(&place));
        left.or_else(ignore_missing)?;
        let file = directory.join(FILE);
        for path in [directory.join(FRESH), durable::staging_path(&file), file] {
            fs::remove_file(path).or_else(ignore_missing)?;
        }
        fs::remove_dir(directory).or_else(ignore_missing)
    }
}

fn ignore_missing(error: io::Error) -> io::Result<()> {
    match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    }
}

/// The subdirectories that contain valid volume data.
pub(crate) fn list(directory: &Path) -> Vec<(std::path::PathBuf, Saved)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let saved = entries.filter_map(|entry| Some((entry.path(), Saved::read(&entry.path())?)));
    saved.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstreams_files_are_read_and_ours_look_like_them() {
        let root = tempfile::tempdir().unwrap();
        let volume = root.path().join("pv");
        let text = r#"{"attachmentID":"csi-1","driverName":"d","nodeName":"n","specVolID":"pv","volumeHandle":"h","volumeLifecycleMode":"Persistent"}"#;
        fs::create_dir(&volume).unwrap();
        fs::write(volume.join(FILE), format!("{text}\n")).unwrap();
        let saved = Saved::read(&volume).unwrap();
        assert_eq!(
            (&*saved.driver, &*saved.handle, &*saved.lifecycle),
            ("d", "h", "Persistent")
        );
        saved.write(&volume).unwrap();
        assert_eq!(
            fs::read_to_string(volume.join(FILE)).unwrap(),
            format!("{text}\n")
        );
        assert_eq!(list(root.path()), [(volume.clone(), saved)]);
        fs::create_dir(volume.join("mount")).unwrap();
        Saved::remove(&volume, "mount").unwrap();
        assert!(!volume.exists());
        Saved::remove(&volume, "mount").unwrap();
    }

    #[test]
    fn a_file_without_a_volume_is_none() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(FILE), r#"{"driverName":"d"}"#).unwrap();
        assert_eq!(Saved::read(root.path()), None);
    }
}
