//! The name of the program.

/// The name of the program, and of its namespace, Service, Lease and ConfigMap.
pub const COMPONENT: &str = "keelson-ingress";
