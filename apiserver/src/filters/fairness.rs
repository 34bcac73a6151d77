//! Priority and fairness: classifies the request and waits for its seats.
//!
//! A watch holds a seat only until its response starts. Other long-running requests need none.

mod pacing;

use std::pin::pin;

use keelson_flowcontrol::Request;
use keelson_machinery::Status;

use super::{Filters, deadline_of, until};
use crate::handlers::Api;
use crate::request::context::Context;
use pacing::Place;

/// A request may spend this fraction of its timeout in a queue.
const QUEUE_TIME_DIVISOR: u32 = 4;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let info = &context.info;
    let Some(dispatcher) = filters
        .fairness
        .as_ref()
        .filter(|_| info.verb == "watch" || !info.is_long_running())
    else {
        if info.verb == "watch" {
            // Without schemas, the first group tells nodes from the control plane.
            let group = context.user.groups.first().map_or("", String::as_str);
            pace(filters, context, group).await?;
        }
        return Ok(());
    };
    let request = Request {
        user: &context.user,
        verb: &info.verb,
        is_resource: info.is_resource,
        group: &info.group,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: &info.namespace,
        path: &info.path,
    };
    let Some(class) = dispatcher.classify(&request) else {
        return Ok(());
    };
    let timeout = deadline_of(filters, context) - context.received;
    let _places = match info.verb == "watch" {
        true => Some(pace(filters, context, class.name()).await?),
        false => None,
    };
    let objects = objects_read(&filters.api, context);
    let seat = dispatcher
        .admit(&class, &request, objects, timeout / QUEUE_TIME_DIVISOR)
        .await;
    context.flow_class = Some(class);
    context.seat = Some(seat.map_err(|_| throttled())?);
    Ok(())
}

/// Waits for a watch's turn, for two thirds of its timeout. The wait for a seat fits into the rest.
async fn pace(filters: &Filters, context: &Context, schema: &str) -> Result<[Place<'static>; 2], Status> {
    let timeout = deadline_of(filters, context) - context.received;
    let turn = pin!(pacing::QUEUES.enter(schema, &context.user.name));
    until(context.received + timeout / 3 * 2, turn)
        .await
        .ok_or_else(throttled)
}

fn throttled() -> Status {
    Status::too_many_requests("Too many requests, please try again later.", 1)
}

/// An upper estimate. A list with a selector may scan every object to fill one page.
fn objects_read(api: &Api, context: &Context) -> usize {
    let info = &context.info;
    if info.verb != "list" || !info.name.is_empty() {
        return 1;
    }
    let stored = api
        .registry
        .find(&info.group, &info.version, &info.resource)
        .map_or(1, |served| served.hub.cache.len());
    let parameter = |name| context.query.get(name).unwrap_or_default();
    let is_paged = parameter("labelSelector").is_empty()
        && parameter("fieldSelector").is_empty()
        && parameter("resourceVersion") != "0";
    match parameter("limit").parse() {
        Ok(limit @ 1..) if is_paged => stored.min(limit),
        _ => stored,
    }
}
