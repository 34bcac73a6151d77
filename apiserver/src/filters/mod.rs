//! What every request passes before its verb, in upstream's order.
//!
//! A filter looks at the request, adds what it found out, or refuses it. The table below is the order; priority and fairness
//! takes the place of the limits in flight.

mod audit;
pub mod auth_files;
mod authentication;
mod authorization;
mod deadline;
mod impersonation;
mod in_flight;

use std::sync::Arc;

use futures::future::BoxFuture;
use keelson_machinery::Status;

use crate::handlers::Api;
use crate::request::audit::Audit;
use crate::request::context::Context;
use auth_files::AuthFiles;

pub use crate::handlers::authorization::may_create;
pub use crate::request::attributes;
pub use in_flight::InFlight;

/// The state of the filter layer.
pub struct Filters {
    pub api: Arc<Api>,
    pub auth_files: AuthFiles,
    /// `None`: auditing is off.
    pub audit: Option<Audit>,
    pub in_flight: InFlight,
}

/// One filter. An error becomes the response.
pub type Filter = for<'a> fn(&'a Filters, &'a mut Context) -> BoxFuture<'a, Result<(), Status>>;

/// All filters by name.
pub const FILTERS: &[(&str, Filter)] = &[
    ("deadline", |f, c| Box::pin(deadline::apply(f, c))),
    ("authentication", |f, c| Box::pin(authentication::apply(f, c))),
    ("audit", |f, c| Box::pin(audit::apply(f, c))),
    ("impersonation", |f, c| Box::pin(impersonation::apply(f, c))),
    ("in-flight", |f, c| Box::pin(in_flight::apply(f, c))),
    ("authorization", |f, c| Box::pin(authorization::apply(f, c))),
];

/// Runs them all.
pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    for (_, filter) in FILTERS {
        filter(filters, context).await?;
    }
    Ok(())
}
