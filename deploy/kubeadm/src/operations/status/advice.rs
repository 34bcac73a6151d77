//! The next step for each kind of failure.

use keelson_base::fatal::Code;

pub(super) use crate::model::store::QUORUM_ADVICE as QUORUM;

/// Replaces [`QUORUM`] while the cluster runs elsewhere.
pub(super) const CUT_OFF: &str = "it is cut off from a cluster that still runs: check the network and the firewalls \
    between the control nodes, on ports 2379 and 2380";
pub(super) const MEMBER: &str = "run 'kubeadm repair member' on that node";
pub(super) const QUOTA: &str = "delete objects and run 'kube-store compact', or raise \
    quota-backend-bytes with 'kubeadm upgrade apply --config FILE --force'";
const OUTLIER: &str = "find the outlier with 'kube-store hash', run 'kubeadm repair member --force' there, then \
    'kube-store alarm disarm'";
pub(super) const RECONNECT: &str =
    "if the control plane has moved, run 'kubeadm reconnect ENDPOINT' on that node";
pub(super) const DISK: &str = "free disk space";
pub(super) const ADDRESS: &str = "restore the address, or run 'kubeadm repair address' on that node";
pub(super) const CERTIFICATES: &str = "run 'kubeadm repair certificates' on that node";

/// Reading a unit's log on another node.
pub(super) fn log(unit: &str) -> String {
    format!("see 'journalctl -u {unit}' on that node")
}

/// The notice about a node whose settings are not the cluster's. `local` names those that were changed on it alone.
pub(super) fn for_settings(are_current: Option<bool>, local: &str) -> Option<String> {
    match (are_current, local) {
        (Some(true), _) | (None, "") => None,
        (Some(false), "") => Some(
            "it runs with old settings; review the cluster's with 'kubeadm upgrade node --dry-run' on that node, then \
             run that without --dry-run"
                .to_owned(),
        ),
        _ => Some(format!(
            "it has local settings ({local}); give them to all nodes with 'kubeadm upgrade cluster --config FILE', or \
             run 'kubeadm upgrade node --discard-local-settings' on that node"
        )),
    }
}

/// The step for the error with which a program ended.
pub(super) fn for_code(code: Code) -> Option<&'static str> {
    match code {
        Code::DiskFull => Some(DISK),
        Code::AddressInUse => Some("find the process that has the port with 'ss -tulpn' on that node"),
        Code::AddressMissing => Some(ADDRESS),
        Code::StoreDataUnusable => Some(MEMBER),
        _ => None,
    }
}

/// The step for an answer of a running store. etcd's protocol gives alarms and health only as text.
pub(super) fn for_store(error: &str) -> Option<&'static str> {
    let error = error.to_lowercase();
    let known = [
        ("alarm:corrupt", OUTLIER),
        ("corrupt", MEMBER),
        ("disk full", DISK),
        ("disk is full", DISK),
        ("no space left", DISK),
        ("nospace", QUOTA),
        ("database space exceeded", QUOTA),
        ("no leader", QUORUM),
    ];
    known
        .into_iter()
        .find_map(|(text, step)| error.contains(text).then_some(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_settings_are_not_called_old() {
        for are_current in [Some(false), None] {
            let notice = for_settings(are_current, "kubelet.maxPods").unwrap();
            assert!(notice.contains("(kubelet.maxPods)") && notice.contains("upgrade cluster --config"));
        }
        assert_eq!(for_settings(Some(true), "kubelet.maxPods"), None);
    }
}
