//! Applies `--runtime-config`, the served minor version and the feature gates that change how a request is served.

use http::header::ACCEPT_ENCODING;
use keelson_machinery::{FieldErrors, GroupKind, Path, Status};

use super::Filters;
use crate::handlers::discovery;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let info = &context.info;
    let registry = &filters.api.registry;
    let is_held_back = || registry.minor.holds_back(&info.group, &info.resource);
    if is_held_back() || !info.is_resource && discovery::tells_resources(&info.path) {
        filters.api.current_minor().await;
    }
    if is_held_back()
        || registry
            .runtime_config
            .disables(&info.group, &info.version, &info.resource)
    {
        return Err(Status::no_such_path());
    }
    if !filters.features.watch_list
        && info.verb == "watch"
        && context.query.get("sendInitialEvents").is_some()
    {
        let mut errors = FieldErrors::default();
        let detail = "sendInitialEvents is forbidden for watch unless the WatchList feature gate is enabled";
        errors.forbidden(&Path::new("sendInitialEvents"), detail);
        return Err(Status::invalid(
            &GroupKind::new("meta.k8s.io", "ListOptions"),
            "",
            &errors,
        ));
    }
    if !filters.features.response_compression {
        context.parts.headers.remove(ACCEPT_ENCODING);
    }
    Ok(())
}
