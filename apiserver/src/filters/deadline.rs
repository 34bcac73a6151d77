//! Sets the deadline of a request that is not long-running: `--request-timeout`, or the client's shorter `timeout`.

use std::time::{Duration, Instant};

use futures::FutureExt;
use keelson_machinery::{Status, time};

use super::Filters;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    if context.info.is_long_running() {
        return Ok(());
    }
    let limit = filters.api.options.request_timeout;
    let asked = match context.query.get("timeout") {
        None | Some("") => limit,
        Some(text) => {
            let nanos = time::parse_duration(text).map_err(|error| {
                Status::bad_request(format!("invalid timeout specified in the request URL - {error}"))
            })?;
            match u64::try_from(nanos) {
                Ok(nanos) if nanos > 0 => Duration::from_nanos(nanos).min(limit),
                _ => limit,
            }
        }
    };
    context.deadline = Some(context.received + asked);
    Ok(())
}

/// Fails `work` at the deadline.
pub async fn within<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, Status>> + Unpin,
) -> Result<T, Status> {
    until(deadline, work).await.unwrap_or_else(|| Err(timed_out()))
}

/// `None` at the deadline. Work that finishes at once, such as a read from the cache, needs no timer.
pub(crate) async fn until<T>(deadline: Instant, mut work: impl Future<Output = T> + Unpin) -> Option<T> {
    match (&mut work).now_or_never() {
        Some(outcome) => Some(outcome),
        None => tokio::time::timeout_at(deadline.into(), work).await.ok(),
    }
}

/// Marks a request that missed its deadline.
#[derive(Clone, Copy)]
pub(crate) struct MissedDeadline;

/// Marks the request, and returns its status.
pub(crate) fn missed(context: &mut Context) -> Status {
    context.parts.extensions.insert(MissedDeadline);
    timed_out()
}

/// The response to a request that missed its deadline.
pub fn timed_out() -> Status {
    Status::timeout("Timeout: request did not complete within the allotted timeout", 0)
}
