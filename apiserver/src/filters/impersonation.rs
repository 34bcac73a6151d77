//! Replaces the user with the impersonated one and removes the `Impersonate-*` headers.

use keelson_auth::Authorizer;
use keelson_auth::impersonation::{self, Impersonation};
use keelson_machinery::Status;

use super::Filters;
use crate::request::attributes;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let wanted = impersonation::wanted(&context.parts.headers)?;
    // Also those that name nobody, which another server might read differently.
    impersonation::strip(&mut context.parts.headers);
    let Some(wanted) = wanted else {
        return Ok(());
    };
    let request = attributes(context);
    let authorize = |authorizer: &dyn Authorizer| match filters.features.constrained_impersonation {
        true => impersonation::authorize(&request, &wanted, authorizer),
        false => impersonation::unconstrained(&request.user, &wanted, authorizer).map(|user| Impersonation {
            user,
            constraint: None,
        }),
    };
    let (outcome, _) = Box::pin(filters.api.authorizers.evaluate(authorize)).await;
    let Impersonation { user, constraint } = outcome?;
    if let Some(record) = &mut context.audit {
        record.impersonated_under(constraint);
    }
    context.user = user;
    Ok(())
}
