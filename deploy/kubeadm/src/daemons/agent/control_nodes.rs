//! Records the cluster's control nodes for this node's balancer.

use super::duty::{Cause, Run};
use crate::io::files;
use crate::model::cluster::{CONTROL_NODES, ControlNodes};
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::operations::cluster;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let path = run.settings.layout.api_servers();
    run.follow_config_map(CONTROL_NODES, async |found, cause| {
        let listed = cluster::parse_control_nodes(found.unwrap_or_default())?;
        let recorded = files::read(&path).unwrap_or_default();
        plan(&run.settings, &listed, &recorded, cause)
            .map_or(Ok(()), |text| files::write_public(&path, &text))
    })
    .await
}

/// The new text of the node's record, if it has to change.
pub(crate) fn plan(
    settings: &Settings,
    listed: &ControlNodes,
    recorded: &str,
    cause: Cause,
) -> Option<String> {
    // A repair may have written a newer list than the watch has, so a slow pass replaces only a lost or damaged one.
    let is_due = cause == Cause::NewVersion || serde_json::from_str::<Servers>(recorded).is_err();
    let text = Servers::render(settings, listed);
    (is_due && !listed.is_empty() && text != recorded).then_some(text)
}
