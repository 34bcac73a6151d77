//! Whether kubeadm manages the encryption of Secrets, and in which file.

use crate::model::cluster::Cluster;

/// The EncryptionConfiguration, in the certificate directory.
pub const FILE: &str = "encryption.yaml";

/// False if the operator passes the API server a configuration of their own.
pub fn is_managed(cluster: &Cluster) -> bool {
    !cluster.agentless
        && !cluster
            .config
            .api_server
            .extra_args
            .iter()
            .any(|arg| arg.name == "encryption-provider-config")
}
