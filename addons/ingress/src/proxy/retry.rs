//! Sends a request again as the `retry` of its HTTPRoute asks.

use std::time::Duration;

use http::request::Parts;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, sleep_until};

use super::activity::Exchange;
use super::body::Body;
use super::connection::Connection;
use super::error::Error;
use super::pipeline::Upstream;
use super::pool::Lease;
use crate::limits::gateway::TIMEOUT_MAX;
use crate::routing::action::Retry;

/// Only a body that is in memory can be sent again. Without a response, only an idempotent request is.
///
/// `timeout` covers all attempts. The exchange gets the deadline of the last one.
pub(super) async fn send(
    connection: &Connection,
    exchange: &Exchange,
    (head, mut body): (Parts, Body),
    upstream: &mut Upstream,
    retry: &Retry,
    timeout: Option<Duration>,
) -> Result<(Response<Incoming>, Option<Lease>), Error> {
    let after = |timeout: Option<Duration>| Instant::now() + timeout.unwrap_or(TIMEOUT_MAX);
    let (end, mut retries_left) = (after(timeout), retry.attempts);
    upstream.may_repeat = false;
    loop {
        let copy = match &body {
            Body::Empty => Some(Body::Empty),
            Body::Text(text) => Some(Body::Text(text.clone())),
            _ => None,
        };
        let deadline = end.min(after(retry.timeout));
        exchange.progress();
        let sent = tokio::select! {
            biased;
            sent = connection.pool.send(Request::from_parts(head.clone(), body), upstream) => sent,
            () = sleep_until(deadline) => Err(Error::Timeout),
            () = exchange.timed_out() => Err(Error::Timeout),
        };
        let is_retriable = match &sent {
            Ok((response, _))
                if upstream.endpoints.is_proxy && response.status() == StatusCode::LOOP_DETECTED =>
            {
                false
            }
            Ok((response, _)) => retry.codes.contains(&response.status().as_u16()),
            Err(error) => matches!(error, Error::Connect(_)) || head.method.is_idempotent(),
        };
        let Some(copy) = copy.filter(|_| is_retriable && retries_left > 0 && Instant::now() < end) else {
            _ = exchange.deadline.set(deadline);
            return sent;
        };
        drop(sent);
        tokio::time::timeout_at(end, sleep(retry.backoff))
            .await
            .map_err(|_| Error::Timeout)?;
        connection.shared.metrics.retries.inc();
        (body, retries_left, upstream.turn) = (copy, retries_left - 1, upstream.turn.wrapping_add(1));
    }
}
