//! The version every component reports: the Kubernetes API it serves and our own release.

/// The minor version of Kubernetes as a literal, for `concat!`. Every other form is derived from it.
#[macro_export]
macro_rules! kubernetes_minor {
    () => {
        37
    };
}

/// The minor version of Kubernetes that this build serves.
pub const MINOR: u32 = kubernetes_minor!();

/// The minor version of Kubernetes that the first release served.
pub const FIRST_MINOR: u32 = 36;

/// The Kubernetes version that this build serves, as `v1.MINOR.0`.
pub const KUBERNETES: &str = concat!("v1.", kubernetes_minor!(), ".0");

/// `v1.MINOR.0+keelson.VERSION`, as in `/version`, `nodeInfo` and `--version`.
pub const FULL: &str = concat!(
    "v1.",
    kubernetes_minor!(),
    ".0+keelson.",
    env!("CARGO_PKG_VERSION")
);
