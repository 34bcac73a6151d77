//! CSI volumes: driver registration, staging and publishing. The attach/detach controller does the attaching.

pub mod driver;
pub mod drivers;
mod error;
pub mod growth;
pub mod held;
mod limit_updates;
pub mod mounter;
pub mod names;
pub mod node_info;
pub(crate) mod saved;
pub mod source;
pub(crate) mod usage;

pub use drivers::Drivers;
pub(crate) use error::Error;
pub use mounter::Csi;
