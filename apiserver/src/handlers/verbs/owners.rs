//! Updates managedFields, including those of managers that wrote in a version that a webhook converts.

use futures::FutureExt;
use keelson_machinery::{Status, Value, time};
use keelson_schema::managed::{self, Known};

use super::Target;
use crate::handlers::Api;
use crate::registry::crd::Views;
use crate::request::context::Context;

/// Notes what the request's manager took by an update.
///
/// # Errors
/// A webhook does not convert what other owners have.
pub async fn updated(
    api: &Api,
    context: &Context,
    target: &Target,
    old: &Value,
    new: &mut Value,
) -> Result<(), Status> {
    let (manager, now) = (context.field_manager(), time::format_rfc3339(context.now));
    let (def, subresource) = (&*target.served.hub.def, &target.subresource);
    let Some(views) = Views::of(&target.served.hub) else {
        managed::update(Some(old), new, def, &manager, subresource, &now);
        return Ok(());
    };
    loop {
        let mut noted = new.clone();
        let known = Known {
            def,
            versions: Some(&views),
        };
        managed::update(Some(old), &mut noted, known, &manager, subresource, &now);
        if !views.complete(api).boxed().await? {
            *new = noted;
            return Ok(());
        }
    }
}

/// The object after the request's manager applied a configuration; `None` creates.
///
/// # Errors
/// As [`managed::apply`], or a webhook does not convert what other owners have.
pub async fn applied(
    api: &Api,
    context: &Context,
    target: &Target,
    live: Option<&Value>,
    config: &Value,
    force: bool,
) -> Result<Value, Status> {
    let (manager, now) = (context.field_manager(), time::format_rfc3339(context.now));
    let (def, subresource) = (&*target.served.hub.def, &target.subresource);
    let Some(views) = Views::of(&target.served.hub) else {
        return managed::apply(live, config, def, &manager, force, subresource, &now);
    };
    loop {
        let known = Known {
            def,
            versions: Some(&views),
        };
        let applied = managed::apply(live, config, known, &manager, force, subresource, &now);
        if !views.complete(api).boxed().await? {
            return applied;
        }
    }
}
