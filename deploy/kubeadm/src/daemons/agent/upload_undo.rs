//! Finishes a rollback that could not put the cluster's ConfigMaps back, because the API was down or it was cut short.

use super::duty::Run;
use crate::operations::machine::Machine;
use crate::operations::upload_undo;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    loop {
        run.until_upgrade_ends().await;
        Box::pin(upload_undo::finish(&Machine, &run.settings.layout)).await?;
        run.wait(std::future::pending::<()>()).await;
    }
}
