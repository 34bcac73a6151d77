//! Dynamic provisioning of PersistentVolumes as directories on nodes.
//!
//! The `controller` on control nodes creates and deletes the PersistentVolumes, as `provision` and `reclaim` plan it. The
//! `agent` on each node creates and deletes the directories, and confirms that with an Event until the controller reacts.
//!
//! Invariant: workers need no write access to PersistentVolumes, so one node cannot expose or delete another's data.

mod agent;
mod controller;
mod directory;
pub mod flags;
mod provision;
mod reclaim;
pub mod run;
mod volume;

const PROGRAM: &str = "keelson-local-storage";
/// Claims, volumes or directories that are processed at once.
const WORKERS: usize = 4;
