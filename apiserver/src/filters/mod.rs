//! The filters that every request passes before its handler, in upstream's order.
//!
//! A filter adds to the request's context or rejects the request.

pub mod auth_files;
mod authentication;
mod authorization;
pub(crate) mod config_files;
mod deadline;
mod fairness;
mod impersonation;
mod in_flight;
mod stamps;
mod switches;

use std::sync::Arc;

use futures::future::BoxFuture;
use keelson_auth::authn::config::Anonymous;
use keelson_flowcontrol::Dispatcher;
use keelson_machinery::Status;

use crate::controllers::bootstrap::Done;
use crate::handlers::Api;
use crate::options::Features;
use crate::request::audit::Audit;
use crate::request::context::Context;
use auth_files::AuthFiles;

pub use crate::handlers::authorization::may_create;
pub use crate::request::attributes;
pub(crate) use deadline::{MissedDeadline, missed, until};
pub use deadline::{timed_out, within};
pub use in_flight::InFlight;

/// The state of the filter layer.
pub struct Filters {
    pub api: Arc<Api>,
    pub auth_files: AuthFiles,
    /// `None`: auditing is off.
    pub audit: Option<Audit>,
    pub anonymous: Anonymous,
    /// `None`: `in_flight` limits requests instead.
    pub fairness: Option<Arc<Dispatcher>>,
    pub in_flight: InFlight,
    pub features: Features,
    pub bootstrapped: Done,
}

/// One filter. An error becomes the response.
pub type Filter = for<'a> fn(&'a Filters, &'a mut Context) -> BoxFuture<'a, Result<(), Status>>;

/// All filters by name.
pub const FILTERS: &[(&str, Filter)] = &[
    ("deadline", |f, c| Box::pin(deadline::apply(f, c))),
    ("authentication", |f, c| Box::pin(authentication::apply(f, c))),
    ("impersonation", |f, c| Box::pin(impersonation::apply(f, c))),
    ("fairness", |f, c| Box::pin(fairness::apply(f, c))),
    ("in-flight", |f, c| Box::pin(in_flight::apply(f, c))),
    ("authorization", |f, c| Box::pin(authorization::apply(f, c))),
    ("switches", |f, c| Box::pin(switches::apply(f, c))),
];

/// Runs all filters within the request's deadline.
pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    for (_, filter) in FILTERS {
        let deadline = context
            .deadline
            .unwrap_or(context.received + filters.api.options.request_timeout);
        let outcome = until(deadline, filter(filters, context)).await;
        outcome.ok_or_else(|| missed(context))??;
    }
    Ok(())
}
