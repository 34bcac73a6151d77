//! Control loops inside the API server: the objects it maintains itself, and the lifecycle of CRDs.

pub mod bootstrap;
pub mod crd;
pub mod flow_control;
