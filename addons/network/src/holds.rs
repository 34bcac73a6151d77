//! The operator's holds: files in the directory `holds` beside the kubeconfig, where kubeadm's status finds them too.

use std::path::{Path, PathBuf};

pub const FIREWALL: &str = "firewall";
pub const IP_FORWARDING: &str = "ip-forwarding";

pub struct Holds(Option<PathBuf>);

impl Holds {
    pub fn beside(kubeconfig: Option<&Path>) -> Self {
        Self(kubeconfig.map(|file| file.with_file_name("holds")))
    }

    pub fn has(&self, name: &str) -> bool {
        self.0
            .as_ref()
            .is_some_and(|dir| dir.join(name).symlink_metadata().is_ok())
    }
}
