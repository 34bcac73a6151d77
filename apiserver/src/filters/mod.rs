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

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use keelson_auth::authn::config::Anonymous;
use keelson_flowcontrol::Dispatcher;
use keelson_machinery::Status;

use crate::controllers::bootstrap::Done;
use crate::handlers::Api;
use crate::incomplete;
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

/// How many of [`FILTERS`] it takes to find the request's user. The others can be repeated.
const IDENTIFYING: usize = 3;
/// A request may wait for the caches for this fraction of its timeout.
const LOAD_TIME_DIVISOR: u32 = 2;

/// Runs all filters within the request's deadline.
pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let (identifying, admitting) = FILTERS.split_at(IDENTIFYING);
    run(identifying, filters, context).await?;
    incomplete::check()?;
    let outcome = run(admitting, filters, context).await;
    if incomplete::is_marked() && Box::pin(wait_for_load(filters, context)).await {
        incomplete::clear();
        return Box::pin(run(admitting, filters, context)).await;
    }
    outcome
}

/// Holds a list or watch that cannot be authorized yet, and returns whether it can be now.
///
/// A node's access to a Secret or ConfigMap depends on its pods. A large cluster has over a hundred thousand such watches,
/// whose retries would take the CPU time that the load of the pods needs.
async fn wait_for_load(filters: &Filters, context: &mut Context) -> bool {
    if !matches!(&*context.info.verb, "list" | "watch") {
        return false;
    }
    (context.seat, context.permit) = (None, None);
    let timeout = deadline_of(filters, context) - context.received;
    let end = context.received + timeout / LOAD_TIME_DIVISOR;
    until(end, pin!(filters.api.feed.wait_loaded())).await.is_some()
}

fn deadline_of(filters: &Filters, context: &Context) -> Instant {
    context
        .deadline
        .unwrap_or(context.received + filters.api.options.request_timeout)
}

async fn run(steps: &[(&str, Filter)], filters: &Filters, context: &mut Context) -> Result<(), Status> {
    for (_, filter) in steps {
        let deadline = deadline_of(filters, context);
        let outcome = until(deadline, filter(filters, context)).await;
        outcome.ok_or_else(|| missed(context))??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_that_set_the_user_are_not_repeated() {
        let names = Vec::from_iter(FILTERS[..IDENTIFYING].iter().map(|(name, _)| *name));
        assert_eq!(names, ["deadline", "authentication", "impersonation"]);
    }
}
