//! Whether the request is logged, and how much of it: the user is known here, and nobody has acted for it yet.

use keelson_machinery::Status;

use super::Filters;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    if let Some(audit) = &filters.audit {
        context.audit = audit.record(context, &filters.api.metrics.audits);
    }
    Ok(())
}
