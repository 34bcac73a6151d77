//! Updates managedFields, including those of managers that wrote in a version that a webhook converts.

use std::borrow::Cow;
use std::sync::Arc;

use futures::FutureExt;
use keelson_machinery::{Status, Value, meta, time};
use keelson_schema::managed::{self, Known};
use keelson_schema::types::TypeDef;

use super::Target;
use crate::handlers::Api;
use crate::registry::crd::{Defined, Views};
use crate::registry::{Served, convert};
use crate::request::context::Context;

/// Records a write that needs no conversion webhook. Fields are named as in the request's version.
pub fn record(api: &Api, context: &Context, target: &Target, old: Option<&Value>, new: &mut Value) {
    // A writer owns the defaults of its object, also those that need the time.
    target.served.kind.stamp(new, context.now);
    let (manager, now) = (context.field_manager(), time::format_rfc3339(context.now));
    let versions = local_versions(api, &target.served);
    let old = old.map(|old| in_request_version(target, old));
    let update = |new: &mut Value| {
        managed::update_packed(
            old.as_deref(),
            new,
            known(target, versions.as_deref()),
            &manager,
            &target.subresource,
            &now,
        )
    };
    match in_request_version(target, new) {
        Cow::Borrowed(_) => update(new),
        Cow::Owned(mut sent) => {
            update(&mut sent);
            meta::set(new, "managedFields", sent["metadata"]["managedFields"].take());
        }
    }
    unpack_custom(target, new);
}

/// Records an update in managedFields. If the conversion webhook fails for another manager's version, they stay as they
/// were, so that a finalizer can still be removed.
///
/// # Errors
/// None at present.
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
        record(api, context, target, Some(old), new);
        return Ok(());
    };
    loop {
        let mut noted = new.clone();
        let known = Known {
            def,
            versions: Some(&views),
        };
        managed::update(Some(old), &mut noted, known, &manager, subresource, &now);
        match views.complete(api).boxed().await {
            Ok(true) => continue,
            Ok(false) => *new = noted,
            Err(error) => {
                tracing::warn!(name = target.name, %error, "cannot update managedFields");
                meta::set(new, "managedFields", meta::field(old, "managedFields").clone());
            }
        }
        return Ok(());
    }
}

/// The object after the request's manager applied a configuration; `None` creates.
///
/// # Errors
/// As [`managed::apply`], or the conversion webhook fails.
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
        let versions = local_versions(api, &target.served);
        let live = live.map(|live| in_request_version(target, live));
        let mut new = managed::apply_packed(
            live.as_deref(),
            config,
            known(target, versions.as_deref()),
            &manager,
            force,
            subresource,
            &now,
        )?;
        if let Some(conversion) = target.served.conversion {
            (conversion.to_hub)(&mut new);
        }
        unpack_custom(target, &mut new);
        return Ok(new);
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

/// Conversion webhooks and schemas read custom resources at many places, so those are never packed.
pub(crate) fn unpack_custom(target: &Target, object: &mut Value) {
    if target.served.def.custom.is_some() {
        managed::packed::unpack(object);
    }
}

pub(super) fn in_request_version<'a>(target: &Target, cached: &'a Value) -> Cow<'a, Value> {
    let mut object = Cow::Borrowed(cached);
    if let Some(conversion) = target.served.conversion {
        (conversion.from_hub)(object.to_mut());
    }
    object
}

fn known<'a>(target: &'a Target, versions: Option<&'a dyn managed::Versions>) -> Known<'a> {
    Known {
        def: &target.served.def,
        versions,
    }
}

/// The versions of a resource, if it has several that the server converts itself.
fn local_versions(api: &Api, served: &Served) -> Option<Box<dyn managed::Versions>> {
    if served.def.custom.is_none() {
        return Some(Box::new(TwoVersions::of(api, served)?));
    }
    let name = format!("{}.{}", served.info.resource, served.info.group);
    let defined = api.registry.custom_resources().0.get(&name)?.clone();
    if served.hub.converted.is_some() || defined.served().count() < 2 {
        return None;
    }
    Some(Box::new(RenamedVersions(defined)))
}

/// The versions of a custom resource without a conversion webhook. Their lists and maps may still differ in type.
struct RenamedVersions(Arc<Defined>);

impl managed::Versions for RenamedVersions {
    fn definition(&self, api_version: &str) -> Option<&TypeDef> {
        let served = self.0.served().find(|served| served.api_version == api_version)?;
        Some(&*served.def)
    }

    fn converted(&self, object: &Value, api_version: &str) -> Value {
        let mut object = object.clone();
        object["apiVersion"] = api_version.into();
        object
    }
}

/// The converted version of a built-in resource that has one, and through it the cached version.
struct TwoVersions(Arc<Served>);

impl TwoVersions {
    fn of(api: &Api, served: &Served) -> Option<Self> {
        let (group, version) = convert::converted_version(&served.hub.storage_prefix)?;
        api.registry.find(group, version, &served.info.resource).map(Self)
    }
}

impl managed::Versions for TwoVersions {
    fn definition(&self, api_version: &str) -> Option<&TypeDef> {
        match api_version == self.0.api_version {
            true => Some(&self.0.def),
            false => (api_version == self.0.hub.gvk.api_version()).then_some(&*self.0.hub.def),
        }
    }

    fn converted(&self, object: &Value, api_version: &str) -> Value {
        let mut object = object.clone();
        match self
            .0
            .conversion
            .filter(|_| meta::api_version(&object) != api_version)
        {
            Some(conversion) if api_version == self.0.api_version => (conversion.from_hub)(&mut object),
            Some(conversion) => (conversion.to_hub)(&mut object),
            None => {}
        }
        object
    }
}
