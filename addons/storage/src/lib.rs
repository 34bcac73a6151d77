//! Dynamic provisioning of PersistentVolumes as directories on nodes.
//!
//! The `controller` on control nodes writes the PersistentVolumes, as `provision`, `expand` and `reclaim` plan it. The
//! `agent` on each node changes the directories, and confirms that with an Event until the controller reacts.
//!
//! Invariants: workers need no write access to PersistentVolumes, so one node cannot expose or delete another's data.
//! A confirmation counts only if its source is the volume's node, and an admission policy ties that source to the writer.
//! Modules are listed from the highest layer to the lowest.

pub mod run;

mod agent;
mod controller;
mod usage;

mod directory;
mod lost_nodes;
mod provision;
mod reclaim;

mod expand;

pub mod flags;
mod quota;
mod volume;
