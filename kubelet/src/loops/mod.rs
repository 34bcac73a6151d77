//! Background tasks for the node as a whole. Each receives an `Inputs` with the parts of the node that it uses.

pub(crate) mod device_health;
pub mod eviction;
pub mod garbage;
pub mod image_gc;
pub mod lease;
pub mod log_rotation;
pub mod node_status;
pub mod plugins;
pub(crate) mod resource_slices;
pub mod shutdown;
pub mod volume_expansion;
