//! Per-request state shared by filters and handlers: the context, its authorization attributes and its audit record.

mod attributes;
pub mod audit;
pub mod context;
mod running;

pub use attributes::attributes;
pub use running::Running;
