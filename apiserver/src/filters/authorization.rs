//! Whether the user may.

use keelson_auth::Decision;
use keelson_machinery::Status;

use super::Filters;
use crate::request::attributes;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let attributes = attributes(context);
    let (decision, reason) = filters.api.auth.authorizer.authorize(&attributes);
    let is_allowed = decision == Decision::Allow;
    if let Some(record) = &mut context.audit {
        record.authorized(is_allowed, &reason);
    }
    match is_allowed {
        true => Ok(()),
        false => Err(attributes.forbidden(&reason)),
    }
}
