//! Certificates, keys and the kubeconfigs that carry them.

pub(crate) mod chain;
pub mod kubeconfig;
pub mod pki;
pub(crate) mod signatures;
pub(crate) mod signed_order;
