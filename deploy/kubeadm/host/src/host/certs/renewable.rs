//! The table of certificates that `kubeadm certs renew` knows on a control node.

use super::{Entry, embedded, leaf};

/// Every certificate of a control plane that this command renews, by name.
pub(super) const ENTRIES: &[Entry] = &[
    embedded(
        "admin.conf",
        "certificate embedded in the kubeconfig file for the admin to use and for kubeadm itself",
    ),
    leaf(
        "apiserver",
        "apiserver",
        "ca",
        "certificate for serving the Kubernetes API",
    ),
    leaf(
        "apiserver-etcd-client",
        "apiserver-etcd-client",
        "etcd/ca",
        "certificate the apiserver uses to access etcd",
    ),
    leaf(
        "apiserver-kubelet-client",
        "apiserver-kubelet-client",
        "ca",
        "certificate for the API server to connect to kubelet",
    ),
    embedded(
        "cluster-dns.conf",
        "certificate embedded in the kubeconfig file for the cluster DNS to use",
    ),
    embedded(
        "controller-manager.conf",
        "certificate embedded in the kubeconfig file for the controller manager to use",
    ),
    leaf(
        "etcd-healthcheck-client",
        "etcd/healthcheck-client",
        "etcd/ca",
        "certificate for liveness probes to healthcheck etcd",
    ),
    leaf(
        "etcd-peer",
        "etcd/peer",
        "etcd/ca",
        "certificate for etcd nodes to communicate with each other",
    ),
    leaf(
        "etcd-server",
        "etcd/server",
        "etcd/ca",
        "certificate for serving etcd",
    ),
    leaf(
        "front-proxy-client",
        "front-proxy-client",
        "front-proxy-ca",
        "certificate for the front proxy client",
    ),
    embedded(
        "keelson-agent.conf",
        "certificate embedded in the kubeconfig file for the agent to use",
    ),
    embedded(
        "kube-proxy.conf",
        "certificate embedded in the kubeconfig file for kube-proxy to use",
    ),
    embedded(
        "network.conf",
        "certificate embedded in the kubeconfig file for the pod network to use",
    ),
    embedded(
        "scheduler.conf",
        "certificate embedded in the kubeconfig file for the scheduler manager to use",
    ),
    embedded(
        "super-admin.conf",
        "certificate embedded in the kubeconfig file for the super-admin",
    ),
];
