//! Authorizes the request.

use keelson_auth::Decision;
use keelson_machinery::Status;

use super::Filters;
use crate::incomplete;
use crate::request::attributes;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    // The role that opens the probes cannot be read while the server starts, which is when they matter most.
    if !filters.bootstrapped.is_done()
        && matches!(context.info.path.as_str(), "/healthz" | "/livez" | "/readyz")
    {
        return Ok(());
    }
    let attributes = attributes(context);
    let verdict = filters.api.authorizers.decide(&attributes).await;
    incomplete::check()?;
    if let Some(record) = &mut context.audit {
        record.authorized(verdict.decision == Decision::Allow, &verdict.reason);
    }
    verdict.require(&attributes)
}
