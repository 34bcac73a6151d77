//! Acts as the application of a trial pod on this node, when a control node asks for that.

use super::duty::Run;
use crate::operations::fitness::visit;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let mut requests = run.visit.subscribe();
    loop {
        let request = requests.borrow_and_update().clone();
        if let Some(request) = request {
            Box::pin(visit::answer(&run.client, &run.settings, &request)).await?;
        }
        run.wait_for(requests.changed()).await?;
    }
}
