//! Records the cluster's control nodes for this node's balancer.

use super::duty::{Cause, Run};
use crate::model::cluster::CONTROL_NODES;
use crate::model::servers::Servers;
use crate::operations::cluster;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(CONTROL_NODES, async |found, cause| {
        let nodes = cluster::parse_control_nodes(found.unwrap_or_default())?;
        // A repair may have written a newer list than the watch has, so a slow pass replaces only a lost or damaged one.
        let is_due = cause == Cause::NewVersion || Servers::read(&run.settings.layout.api_servers()).is_err();
        if is_due && !nodes.is_empty() {
            Servers::record(&run.settings, &nodes)?;
        }
        Ok(())
    })
    .await
}
