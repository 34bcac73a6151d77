//! Kinds of the `apps` group.

mod controller_revision;
pub(crate) mod daemon_set;
mod deployment;
mod replica_set;
pub mod replicas;
mod stateful_set;
mod template;

pub use controller_revision::ControllerRevision;
pub use daemon_set::DaemonSet;
pub use deployment::Deployment;
pub use replica_set::ReplicaSet;
pub use stateful_set::StatefulSet;
