//! The state of SELinux, and the labels of the files that kubeadm creates.

use std::path::Path;
use std::process::Command;

use crate::io::{files, process};

const MODE: &str = "/sys/fs/selinux/enforce";

/// What a host has on which SELinux is enforcing.
pub(crate) struct Enforcing {
    pub has_restorecon: bool,
    pub has_container_policy: bool,
}

impl Enforcing {
    pub(super) fn observe() -> Option<Self> {
        (files::read(MODE.as_ref()).ok()?.trim() == "1").then(|| Self {
            has_restorecon: process::find("restorecon").is_some(),
            // This only asks the kernel whether the context is valid.
            has_container_policy: !std::fs::write(
                "/sys/fs/selinux/context",
                "system_u:object_r:container_file_t:s0",
            )
            .is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidInput),
        })
    }
}

/// Gives a tree the policy's labels. A hard link has those of its origin, which systemd may not be allowed to run.
pub(super) fn restore_labels(dir: &Path) -> anyhow::Result<()> {
    // SELinux gives every process a full context once a policy is loaded.
    let has_policy = Path::new(MODE).exists()
        && files::read("/proc/self/attr/current".as_ref()).is_ok_and(|context| context.contains(':'));
    match process::find("restorecon").filter(|_| has_policy) {
        Some(program) => process::output(Command::new(program).arg("-R").arg(dir)).map(drop),
        None => Ok(()),
    }
}
