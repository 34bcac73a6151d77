//! The repair instructions that several error messages share. They name installed programs only.

use std::path::Path;

use keelson_base::fatal::{Cause, Code};

/// How to replace a member whose data cannot be used.
pub(crate) const REPLACE_MEMBER: &str = "On a node set up by kubeadm, run `kubeadm repair member`. \
    Elsewhere, if the other members have quorum, find this member with `kube-store member list`, run \
    `kube-store member remove ID` and `kube-store member add NAME --peer-urls=URLS`, empty its data \
    directory, and start it with --initial-cluster-state=existing";

/// An error whose code tells kubeadm that the member must be repaired.
pub(crate) fn unusable_data(message: &str) -> anyhow::Error {
    Cause::new(Code::StoreDataUnusable, message).into()
}

/// How to continue with a data directory that has lost data.
pub(crate) fn replace_or_recover(data_dir: &Path) -> String {
    format!(
        "{REPLACE_MEMBER}. If it is the only member, `kube-store recover {}` recovers what is intact",
        data_dir.display()
    )
}
