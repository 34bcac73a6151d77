//! Holds: an operator's orders to leave something on this node alone.
//!
//! A hold is a file that is named after an automatism or a unit. Only its existence counts, so it needs no API server
//! and cannot be damaged. kubeadm never deletes one.

use std::path::PathBuf;

use crate::model::layout::Layout;

pub const ADDONS: &str = "addons";
pub const BACKUPS: &str = "backups";
pub const CERTIFICATES: &str = "certificates";
pub const DNS_PODS: &str = "dns-pods";
pub const ENCRYPTION_KEYS: &str = "encryption-keys";
pub const ENDPOINTS: &str = "endpoints";
pub const FILE_ACCESS: &str = "file-access";
/// keelson-network obeys this one too.
pub const FIREWALL: &str = "firewall";
pub const IMAGES: &str = "images";
pub const INGRESS_NODES: &str = "ingress-nodes";
/// Only keelson-network obeys this one.
pub const IP_FORWARDING: &str = "ip-forwarding";
pub const LOST_NODES: &str = "lost-nodes";
pub const MANIFESTS: &str = "manifests";
pub const NETWORK_SWITCH: &str = "network-switch";
pub const OBJECTS: &str = "objects";
pub const REGISTRIES: &str = "registries";
pub const ROLLOUTS: &str = "rollouts";
pub const SIGNER: &str = "signer";
pub const VIRTUAL_IP: &str = "virtual-ip";

/// Each automatism, and the consequence of holding it.
pub const ALL: [(&str, &str); 19] = [
    (ADDONS, "add-ons are not installed, updated or removed"),
    (BACKUPS, "no backup is taken, uploaded or deleted"),
    (CERTIFICATES, "certificates are not renewed, and will expire"),
    (DNS_PODS, "this node does not update or restart the DNS pods"),
    (ENCRYPTION_KEYS, "new encryption keys are not installed"),
    (ENDPOINTS, "changes of the control nodes are not followed"),
    (FILE_ACCESS, "owners and modes change only when a unit starts"),
    (FIREWALL, "the firewall's rules are not updated"),
    (IMAGES, "no image is imported"),
    (INGRESS_NODES, "this node does not apply the ingress's selector"),
    (IP_FORWARDING, "IP forwarding is not turned on"),
    (LOST_NODES, "this node does not mark lost nodes' endpoints"),
    (MANIFESTS, "the manifests directory is not applied"),
    (NETWORK_SWITCH, "the pod network is not turned on"),
    (OBJECTS, "this node restores no deleted API object"),
    (REGISTRIES, "the registry setting is not applied"),
    (ROLLOUTS, "upgrades, reboots and rotations are not accepted"),
    (SIGNER, "this node signs no certificate for an add-on"),
    (VIRTUAL_IP, "this node does not take the virtual IP"),
];

pub fn directory(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("holds")
}

pub fn path(layout: &Layout, name: &str) -> PathBuf {
    directory(layout).join(name)
}

pub fn is_held(layout: &Layout, name: &str) -> bool {
    path(layout, name).symlink_metadata().is_ok()
}

/// What a machine's files say about a unit.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnitFacts {
    pub has_hold: bool,
    pub is_masked: bool,
    /// Whether kubeadm's file is intact, but systemd does not start it at boot.
    pub is_disabled: bool,
    /// Whether kubeadm has created or disabled the unit, and has yet to enable it.
    pub is_pending: bool,
}

impl UnitFacts {
    /// Whether kubeadm must not enable the unit, nor start it while it is stopped.
    pub fn is_held(self) -> bool {
        self.has_hold || self.is_masked || (self.is_disabled && !self.is_pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_lists_every_automatism() {
        let manual = include_str!("../../../../../docs/tasks/holds.md");
        for (name, _) in ALL {
            assert!(manual.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
