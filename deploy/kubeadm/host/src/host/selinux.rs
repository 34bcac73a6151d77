//! The state of SELinux, and the labels of the files that kubeadm creates.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::io::{files, process};
use crate::model::addons::optional::LOCAL_STORAGE;
use crate::model::layout::Layout;

const MODE: &str = "/sys/fs/selinux/enforce";

/// What a host has on which SELinux is enforcing.
pub struct Enforcing {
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
    match restorecon() {
        Some(mut command) => process::output(command.arg("-R").arg(dir)).map(drop),
        None => Ok(()),
    }
}

/// Creates the directories that the runtime shares with the node's components, with the policy's labels.
///
/// They would otherwise inherit those of `/var`, which a confined runtime cannot use. Their contents are left alone,
/// because volumes are mounted there.
pub fn label_shared_directories(layout: &Layout) -> anyhow::Result<()> {
    let Some(mut command) = restorecon().filter(|_| !layout.is_local()) else {
        return Ok(());
    };
    for (dir, mode) in [
        (layout.kubelet(), 0o755),
        (layout.kubelet().join("pods"), 0o750),
        (layout.pod_logs(), 0o755),
        ("/var/lib/cni".into(), 0o755),
        (layout.addon_data(LOCAL_STORAGE.name), 0o700),
    ] {
        if !dir.exists() {
            files::create_dirs(&dir)?;
            std::fs::set_permissions(&dir, PermissionsExt::from_mode(mode))?;
        }
        command.arg(dir);
    }
    process::output(&mut command).map(drop)
}

fn restorecon() -> Option<Command> {
    // SELinux gives every process a full context once a policy is loaded.
    let has_policy = Path::new(MODE).exists()
        && files::read("/proc/self/attr/current".as_ref()).is_ok_and(|context| context.contains(':'));
    process::find("restorecon")
        .filter(|_| has_policy)
        .map(Command::new)
}
