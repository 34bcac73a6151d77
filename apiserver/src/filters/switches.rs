//! Applies `--runtime-config` and the feature gates that change how a request is served.

use http::header::ACCEPT_ENCODING;
use keelson_machinery::{FieldErrors, GroupKind, Path, Status};

use super::Filters;
use crate::request::context::Context;

pub async fn apply(filters: &Filters, context: &mut Context) -> Result<(), Status> {
    let info = &context.info;
    if filters
        .api
        .registry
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
