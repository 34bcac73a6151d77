//! Certificates, keys and the kubeconfigs that carry them.

mod addons;
pub mod chain;
pub mod key_encoding;
pub mod kubeconfig;
pub mod pki;
pub mod signatures;
pub mod signed_order;
