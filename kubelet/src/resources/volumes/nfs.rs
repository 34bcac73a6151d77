//! NFS volumes, mounted with the host's `mount.nfs`.
//!
//! Nothing here reads a mounted directory, so an unreachable server blocks only the pods that use it.

use super::mount;
use k8s_openapi::api::core::v1::NFSVolumeSource;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The plugin's directory among a pod's volumes.
pub const DIRECTORY: &str = "kubernetes.io~nfs";
const TIMEOUT: Duration = Duration::from_secs(150);

/// Why an export could not be mounted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid NFS server in {0:?}")]
    InvalidServer(String),
    #[error("cannot run mount.nfs (install nfs-common or nfs-utils on the node): {0}")]
    Helper(io::Error),
    #[error("mount failed: {0}")]
    Failed(String),
    #[error("mount timed out after {TIMEOUT:?}")]
    TimedOut,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An export and its mount options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// `server:/path`.
    pub address: String,
    pub options: Vec<String>,
}

impl Export {
    pub fn new(source: &NFSVolumeSource, mut options: Vec<String>, read_only: bool) -> Self {
        if read_only || source.read_only == Some(true) {
            options.push("ro".into());
        }
        let address = match source.server.parse::<std::net::Ipv6Addr>() {
            Ok(ip) => format!("[{ip}]:{}", source.path),
            Err(_) => format!("{}:{}", source.server, source.path),
        };
        Export { address, options }
    }

    /// Mounts the export on `dir` unless it is mounted already.
    pub async fn mount(&self, dir: &Path) -> Result<(), Error> {
        if self.address.starts_with('-') {
            return Err(Error::InvalidServer(self.address.clone()));
        }
        if mount::has_mounts_below(dir).await? {
            return Ok(());
        }
        super::layout::create_private(dir)?;
        let mut command = tokio::process::Command::new("mount.nfs");
        command.arg(&self.address).arg(dir).kill_on_drop(true);
        if !self.options.is_empty() {
            command.arg("-o").arg(self.options.join(","));
        }
        let output = tokio::time::timeout(TIMEOUT, command.output())
            .await
            .map_err(|_| Error::TimedOut)?
            .map_err(Error::Helper)?;
        match output.status.success() {
            true => Ok(()),
            false => Err(Error::Failed(
                String::from_utf8_lossy(&output.stderr).trim().into(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_brackets_ipv6_and_keeps_options() {
        let source = NFSVolumeSource {
            server: "fd00::1".into(),
            path: "/data".into(),
            read_only: Some(true),
        };
        let export = Export::new(&source, vec!["hard".into()], false);
        assert_eq!(export.address, "[fd00::1]:/data");
        assert_eq!(export.options, ["hard", "ro"]);
    }
}
