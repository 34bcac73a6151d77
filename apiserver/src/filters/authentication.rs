//! Who asks. Credentials are taken off the request, so that nothing behind this filter can pass them on.

use std::time::Instant;

use http::header::AUTHORIZATION;
use keelson_auth::Credentials;
use keelson_auth::authn::bearer;
use keelson_machinery::Status;

use super::Filters;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    filters.auth_files.follow(&filters.api.auth);
    if filters.api.auth.takes_certificates()
        && let Some(ends_s) = context.peer.certificate_ends_s
    {
        filters.api.metrics.certificate_shown(ends_s, context.now);
    }
    let credentials = Credentials {
        client_certificates: &context.peer.certificates,
        headers: &context.parts.headers,
    };
    let start = Instant::now();
    let outcome = filters
        .api
        .auth
        .authenticator
        .authenticate(&credentials, context.now);
    let metrics = &filters.api.metrics.authentication;
    metrics.attempted(&outcome, start.elapsed());
    context.parts.headers.remove(AUTHORIZATION);
    bearer::strip(&mut context.parts.headers);
    if let Some(proxy) = &filters.api.auth.front_proxy {
        proxy.strip(&mut context.parts.headers);
    }
    match outcome {
        Ok(Some(user)) => {
            context.user = user;
            Ok(())
        }
        Ok(None) => Err(Status::unauthorized()),
        Err(error) => {
            tracing::info!(%error, peer = %context.peer.address, "authentication failed");
            Err(Status::unauthorized())
        }
    }
}
