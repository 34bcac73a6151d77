//! Certificates, keys and the kubeconfigs that carry them.

pub mod kubeconfig;
pub mod pki;
