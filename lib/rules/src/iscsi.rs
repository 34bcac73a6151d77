//! The name of an iSCSI volume in a node's `volumesAttached` and `volumesInUse`.

/// The start of every such name.
pub const PREFIX: &str = "kubernetes.io/iscsi/";

/// The name for a volume's `targetPortal`, `iqn` and `lun`.
pub fn volume_name(portal: &str, iqn: &str, lun: i32) -> String {
    format!("{PREFIX}{portal}:{iqn}:{lun}")
}
