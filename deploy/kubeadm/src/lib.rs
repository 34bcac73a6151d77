//! kubeadm: creates, joins, upgrades, backs up and resets clusters.
//!
//! The commands, files and join protocol are upstream's, but components run as systemd units instead of static Pods.
//! `settings` and `cluster` are the model; `pki`, `units`, `objects` and `rbac` derive files and API objects from it;
//! `init` and `join` are tables of `phases` that apply them. `agent` and `balancer` run as services on every node.

pub mod addons;
pub mod agent;
pub mod api;
pub mod backup;
pub mod balancer;
pub mod certs;
pub mod cli;
pub mod cluster;
pub mod configuration;
pub mod cri;
pub mod discovery;
pub mod encryption;
pub mod files;
pub mod init;
pub mod join;
pub mod kubeconfig;
pub mod layout;
pub mod objects;
pub mod patches;
pub mod phases;
pub mod pki;
pub mod process;
pub mod rbac;
pub mod release;
pub mod reset;
pub mod restore;
mod scratch;
pub mod sealing;
pub mod services;
pub mod settings;
pub mod shared_keys;
pub mod status;
pub mod store;
pub mod token;
pub mod units;
pub mod upgrade;
pub mod yaml;
