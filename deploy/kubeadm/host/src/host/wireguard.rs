//! Whether the kernel can encrypt the pod network.

use std::process::Command;

use super::probe::namespace::Namespace;
use crate::io::process;
use crate::model::cluster::Cluster;

#[derive(Debug, thiserror::Error)]
#[error(
    "the pod network is encrypted, but this kernel has no WireGuard: install its modules, or Linux 5.6 or \
     later, so that 'modprobe wireguard' works"
)]
pub struct Missing;

/// Creates a device in a scratch namespace. Where that cannot be tried, the pod network reports a failure later.
pub fn require(cluster: &Cluster) -> Result<(), Missing> {
    let create =
        || process::output(Command::new("ip").args(["link", "add", "trial", "type", "wireguard"])).is_ok();
    let is_met = !cluster.keelson.network.is_encrypted()
        || Namespace::new()
            .ok()
            .and_then(|scratch| scratch.enter(create).ok())
            != Some(false);
    is_met.then_some(()).ok_or(Missing)
}
