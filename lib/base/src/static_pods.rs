//! Where `kubeadm adopt` tells the kubelet the UIDs that upstream's kubelet gave to static pods.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

/// The directory of all UID files.
pub fn uid_directory(kubelet_root: &Path) -> PathBuf {
    kubelet_root.join("keelson-static-pods")
}

/// The file with the UID for a manifest. It is named by the text's hash, so a changed manifest has none.
pub fn uid_file(kubelet_root: &Path, manifest: &str) -> PathBuf {
    uid_directory(kubelet_root).join(hex::encode(Sha256::digest(manifest)))
}
