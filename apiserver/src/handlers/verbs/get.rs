//! GET of one object: the cached bytes.

use std::sync::Arc;

use keelson_machinery::Status;

use super::Target;
use super::list_options::parse_revision;
use crate::cache::Entry;
use crate::handlers::Api;
use crate::handlers::encoding::object;
use crate::long_work;
use crate::request::context::Context;
use crate::wire::Response;
use crate::wire::negotiate::{Encoding, Shape};

pub async fn serve(api: &Api, context: &Context, target: &Target) -> Result<Response, Status> {
    if context.query.flag("export") == Some(true) {
        return Err(Status::bad_request(
            "the export parameter, deprecated since v1.14, is no longer supported",
        ));
    }
    let mut entry = fetch(api, context, target).await?;
    if target.form.encoding != Encoding::Json || target.form.shape == Shape::Table {
        long_work::expect_bytes(entry.text.len()).await;
    }
    if super::pod_summary::applies(context, target) {
        entry = super::pod_summary::of(&entry);
    }
    if target.form.drops_managed_fields(&context.parts.headers, false) {
        entry = entry.without_managed_fields().map_or(entry, Arc::new);
    }
    object::respond_cached(&target.served, &entry, target.form, target.view)
}

/// The object, as recent as the request asks for.
pub async fn fetch(api: &Api, context: &Context, target: &Target) -> Result<Arc<Entry>, Status> {
    match context.query.get("resourceVersion") {
        None | Some("") => target.served.hub.progress().wait_current().await?,
        Some("0") => {}
        Some(text) => {
            target
                .served
                .hub
                .progress()
                .wait_for(parse_revision(text)?)
                .await?
        }
    }
    let hub = &target.served.hub;
    match hub.get(&target.key()).await? {
        Some(entry) => {
            entry.check()?;
            hub.shown(api, entry).await
        }
        None => Err(target.not_found()),
    }
}
