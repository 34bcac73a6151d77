//! Installing add-ons: their API objects and credentials, and the cluster's choice among the optional ones.

pub mod credentials;
pub mod manifest;
pub(crate) mod objects;
pub(crate) mod placement;
pub mod selection;
pub mod switch;
