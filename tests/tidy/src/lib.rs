//! Reads the source tree and the built programs for the checks of style, layers and released interfaces.

pub mod flags;
pub mod imports;
pub mod names;
pub mod public;
pub mod source;

/// Each program and the directory of its crates.
pub const PROGRAMS: &[(&str, &str)] = &[
    ("cloud-controller-manager", "addons/cloud"),
    ("cluster-dns", "addons/dns"),
    ("keelson-dashboard", "addons/dashboard"),
    ("keelson-ingress", "addons/ingress"),
    ("keelson-local-storage", "addons/storage"),
    ("keelson-logs", "addons/logs"),
    ("keelson-metrics", "addons/metrics"),
    ("keelson-network", "addons/network"),
    ("keelson-supervisor", "deploy/supervisor"),
    ("kube-apiserver", "apiserver"),
    ("kube-controller-manager", "controller-manager"),
    ("kube-proxy", "kube-proxy"),
    ("kube-scheduler", "scheduler"),
    ("kube-store", "store"),
    ("kubeadm", "deploy/kubeadm"),
    ("kubelet", "kubelet"),
];

/// The directory of the crates that programs share. It stands for a program in the recorded lists.
pub const SHARED: &str = "lib";
