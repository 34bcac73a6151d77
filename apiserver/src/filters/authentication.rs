//! Authenticates the request and removes its credentials, so that no handler can pass them on.

use std::sync::Arc;
use std::time::Instant;

use http::header::AUTHORIZATION;
use keelson_auth::authn::{bearer, union};
use keelson_auth::{AuthError, Credentials, UserInfo};
use keelson_base::listener::Connection;
use keelson_identity::certificates::renewal::{ADDON_PREFIX, is_renewed_daily};
use keelson_machinery::Status;

use super::Filters;
use crate::access::LegacyTokenTracker;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let api = &filters.api;
    filters.auth_files.follow(api);
    let start = Instant::now();
    let outcome = authenticate(filters, context).await;
    api.metrics.authentication.attempted(&outcome, start.elapsed());
    if api.auth.takes_certificates()
        && let Some(ends_s) = context.peer.certificate_ends_s
        && !matches!(&outcome, Ok(Some(user)) if has_daily_certificate(user, context))
    {
        api.metrics.certificate_shown(ends_s, context.now);
    }
    let user = outcome
        .inspect_err(|error| tracing::info!(%error, peer = %context.peer.address, "authentication failed"));
    let user = user.ok().flatten().ok_or_else(Status::unauthorized)?;
    // Until now the context's user is the anonymous one.
    if let Some(connection) = context.parts.extensions.remove::<Connection>()
        && user.name != context.user.name
    {
        connection.set_authenticated();
    }
    context.user = user.clone();
    // The audit policy decides on the authenticated user, before impersonation.
    if let Some(audit) = &filters.audit {
        context.audit = audit.record(context, &api.metrics.audits);
    }
    if LegacyTokenTracker::may_apply(&user)
        && let Some(token) = bearer::token_of(&context.parts.headers)
    {
        api.legacy_tokens.record(&token, &user, context);
    }
    let headers = &mut context.parts.headers;
    headers.remove(AUTHORIZATION);
    bearer::strip(headers);
    if let Some(proxy) = &api.auth.front_proxy {
        proxy.strip(headers);
    }
    Ok(())
}

/// Such a certificate always ends within a day, so counting it would keep the usual alerts on expiry firing.
fn has_daily_certificate(user: &UserInfo, context: &Context) -> bool {
    let leaf = context.peer.certificates.first();
    // Testing the name first saves parsing the certificates of all other users.
    user.name.starts_with(ADDON_PREFIX) && leaf.is_some_and(|leaf| is_renewed_daily(leaf, context.now))
}

/// Rejected credentials never fall back to the anonymous user.
async fn authenticate(filters: &Filters, context: &mut Context) -> Result<Option<Arc<UserInfo>>, AuthError> {
    let (api, headers) = (&filters.api, &context.parts.headers);
    let credentials = Credentials {
        client_certificates: &context.peer.certificates,
        headers,
    };
    let error = match api.auth.authenticator.authenticate(&credentials, context.now) {
        Ok(None) if filters.anonymous.allows(&context.info.path) => {
            return Ok(Some(Arc::new(UserInfo::anonymous())));
        }
        Ok(user) => return Ok(user),
        Err(error) => error,
    };
    let Some(token) = bearer::token_of(headers) else {
        return Err(error);
    };
    // Boxed to keep the future small for the credentials that are verified above.
    let reviewed = Box::pin(
        api.token_authenticators
            .review(&token, &api.auth.bearer.audiences, context.now),
    )
    .await;
    if reviewed.is_err() {
        Box::pin(api.legacy_tokens.record_refused(&token, context)).await;
    }
    reviewed?
        .map(|(user, _)| Some(union::with_group(user)))
        .ok_or(error)
}
