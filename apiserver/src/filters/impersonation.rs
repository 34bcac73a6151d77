//! Acting as somebody else: the user changes, the headers go.

use keelson_auth::impersonation;
use keelson_machinery::Status;

use super::Filters;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let headers = &context.parts.headers;
    if let Some(user) = impersonation::resolve(headers, &context.user, &*filters.api.auth.authorizer)? {
        context.user = user;
        impersonation::strip(&mut context.parts.headers);
    }
    Ok(())
}
