//! The authorization modes (`--authorization-mode`) as one table.
//!
//! ABAC is not built in. Webhook waits on the network: the server asks it where it stands in the list, after the modes
//! before it had no opinion.

use std::sync::Arc;

use keelson_machinery::ObjectReader;

use super::Authorizer;
use super::node::Node;
use super::rbac::Rbac;

pub use keelson_identity::authz::fixed::{AlwaysAllow, AlwaysAllowPaths, AlwaysDeny, PrivilegedGroup};

/// What this server can do, as named on the command line.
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
            "authorization-mode {other:?} is not a valid mode here: choose from {}",
            MODES.join(", ")
        )),
    }
}
