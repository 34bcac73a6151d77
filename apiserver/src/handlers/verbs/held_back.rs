//! Refuses fields that an older API server of the same cluster would drop.

use keelson_machinery::{FieldErrors, Status, Value, meta};

use super::Target;
use crate::registry::{Backend, additions};

/// `old` is the stored object of an update. It may keep what it already uses.
pub(super) async fn refuse_fields(
    backend: &Backend,
    target: &Target,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let minor = &backend.registry.minor;
    if !minor.is_behind()
        || target.served.is_custom()
        || additions::fields_after(minor.get(), new, old).is_empty()
    {
        return Ok(());
    }
    let fields = additions::fields_after(backend.current_minor().await, new, old);
    let mut errors = FieldErrors::default();
    for (path, first) in fields {
        let why = format!("cannot be used until every API server of the cluster is upgraded to 1.{first}");
        errors.forbidden(&path, why);
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(
            &target.served.gvk.group_kind(),
            meta::name(new),
            &errors,
        )),
    }
}
