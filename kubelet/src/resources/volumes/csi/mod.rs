//! CSI volumes: driver registration, staging and publishing. The attach/detach controller does the attaching.

pub mod driver;
pub mod drivers;
pub mod growth;
pub mod held;
pub mod mounter;
pub mod names;
pub mod node_info;
pub mod saved;
pub mod source;

pub use drivers::Drivers;
pub use mounter::Csi;
