//! Operations on this machine: its services, container runtime, binaries, certificate files and store member.

pub(crate) mod access;
pub mod certs;
pub(crate) mod copies;
pub mod cri;
pub(crate) mod damage;
pub(crate) mod hardening;
pub(crate) mod health;
pub(crate) mod images;
pub(crate) mod kubelet_certificate;
pub(crate) mod orders;
pub(crate) mod package;
pub(crate) mod plugin_link;
pub(crate) mod precious;
pub(crate) mod probe;
pub(crate) mod proxy_rules;
pub(crate) mod registries;
pub mod release;
pub(crate) mod rotation;
pub mod scratch;
pub(crate) mod sealed;
pub mod services;
pub(crate) mod signed;
pub mod store_client;
pub(crate) mod trial;
pub(crate) mod trust;
pub(crate) mod wireguard;
