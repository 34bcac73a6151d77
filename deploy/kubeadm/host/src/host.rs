//! Operations on this machine: its services, container runtime, binaries, certificate files and store member.

pub mod access;
pub mod certs;
pub mod copies;
pub mod cri;
pub mod damage;
pub mod firewall;
pub mod hardening;
pub mod health;
pub mod images;
pub mod kubelet_certificate;
pub mod orders;
pub mod package;
pub mod plugin_link;
pub mod precious;
pub mod probe;
pub mod proxy_rules;
pub mod registries;
pub mod release;
pub mod rotation;
pub mod scratch;
pub mod sealed;
pub mod selinux;
pub mod services;
pub mod signed;
#[doc(hidden)]
pub mod space;
pub mod store_client;
pub mod system;
pub mod trial;
pub mod trust;
pub mod unit_holds;
pub mod wireguard;
