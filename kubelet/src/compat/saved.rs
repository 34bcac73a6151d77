//! A CSI volume's `vol_data.json`, without its SELinux label.

use crate::resources::volumes::csi::saved as live;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

freeze! {
    live::Saved =>
    #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Saved {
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
    }
}

impl Saved {
    pub fn read(directory: &Path) -> Option<Self> {
        live::Saved::read(directory).map(Self::of)
    }

    pub fn write(&self, directory: &Path) -> io::Result<()> {
        self.live().write(directory)
    }

    pub fn remove(directory: &Path, place: &str) -> io::Result<()> {
        live::Saved::remove(directory, place)
    }
}

#[deprecated(since = "0.6.0")]
pub fn list(directory: &Path) -> Vec<(PathBuf, Saved)> {
    let all = live::list(directory).into_iter();
    all.map(|(path, saved)| (path, Saved::of(saved))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_all_but_the_label() {
        let directory = tempfile::tempdir().unwrap();
        let mut volume = live::Saved {
            driver: "d".into(),
            handle: "h".into(),
            label: "x".into(),
            ..Default::default()
        };
        volume.write(directory.path()).unwrap();
        Saved::read(directory.path())
            .unwrap()
            .write(directory.path())
            .unwrap();
        volume.label.clear();
        assert_eq!(live::Saved::read(directory.path()), Some(volume));
    }
}
