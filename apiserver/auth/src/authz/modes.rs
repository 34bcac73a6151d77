//! The authorization modes that need no configuration of their own.

use std::sync::Arc;

use keelson_machinery::ObjectReader;

use super::Authorizer;
use super::node::Node;
use super::rbac::Rbac;
use crate::review::RuleResolver;

pub use keelson_identity::authz::fixed::{AlwaysAllow, AlwaysAllowPaths, AlwaysDeny, PrivilegedGroup};

/// Their names in `--authorization-mode`.
pub const MODES: [&str; 4] = ["Node", "RBAC", "AlwaysAllow", "AlwaysDeny"];

/// The authorizer of a mode.
///
/// # Errors
/// The mode is none of [`MODES`].
pub fn authorizer(
    mode: &str,
    reader: &Arc<dyn ObjectReader>,
    rbac: &Arc<Rbac>,
) -> Result<Arc<dyn Authorizer>, String> {
    match mode {
        "Node" => Ok(Arc::new(Node::new(reader.clone()))),
        "RBAC" => Ok(rbac.clone()),
        "AlwaysAllow" => Ok(Arc::new(AlwaysAllow)),
        "AlwaysDeny" => Ok(Arc::new(AlwaysDeny)),
        other => Err(format!(
            "authorization-mode {other:?} is not a valid mode: choose from {}",
            MODES.join(", ")
        )),
    }
}

/// The rule resolver of a mode; `None` if the mode allows nothing.
pub fn resolver(
    mode: &str,
    reader: &Arc<dyn ObjectReader>,
    rbac: &Arc<Rbac>,
) -> Option<Arc<dyn RuleResolver>> {
    match mode {
        "Node" => Some(Arc::new(Node::new(reader.clone()))),
        "RBAC" => Some(rbac.clone()),
        "AlwaysAllow" => Some(Arc::new(AlwaysAllow)),
        _ => None,
    }
}
