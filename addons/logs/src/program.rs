//! The name of the program.

/// Also the name of the ConfigMap and the Secret in `kube-system`.
pub const PROGRAM: &str = "keelson-logs";
