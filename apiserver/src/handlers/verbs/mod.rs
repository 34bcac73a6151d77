//! The verbs, generic over all kinds. Per-kind behaviour is in `Kind`, `registry::hooks` and `subresources`.

pub mod admit;
mod applied_nulls;
mod attempts;
pub mod continue_token;
pub mod create;
pub mod decode;
pub mod delete;
pub mod delete_collection;
pub mod delete_options;
mod delivery;
pub mod get;
mod held_back;
pub mod list;
pub mod list_options;
pub(super) mod owners;
pub mod patch;
mod pod_summary;
mod privileged;
mod relevance;
pub mod rules;
pub(super) mod unchanged_spec;
mod unsafe_delete;
pub mod update;
pub mod watch;
mod write_options;

use std::sync::Arc;

use http::Method;
use keelson_machinery::{Status, names};

use crate::handlers::Api;
use crate::handlers::encoding::{IncludeObject, View, beta};
use crate::handlers::subresources;
use crate::long_work;
use crate::registry::Served;
use crate::registry::crd;
pub use crate::registry::transaction;
use crate::request::context::Context;
use crate::storage::keys;
use crate::wire::negotiate::{Form, Shape};
use crate::wire::{RequestInfo, Response};

/// The resource and object that a request addresses.
#[derive(Clone, Debug)]
pub struct Target {
    pub served: Arc<Served>,
    pub namespace: String,
    pub name: String,
    /// Empty where the resource itself is meant.
    pub subresource: String,
    pub form: Form,
    pub view: View,
}

impl Target {
    /// The object's key below its resource.
    pub fn key(&self) -> String {
        let namespace = if self.served.info.namespaced {
            &self.namespace
        } else {
            ""
        };
        keys::local(namespace, &self.name)
    }

    /// Whether the resource or subresource supports the verb. If not, the request's options do not matter.
    fn has_verb(&self, verb: &str) -> bool {
        let info = &self.served.info;
        if self.subresource.is_empty() {
            return info.has_verb(verb);
        }
        info.subresource(&self.subresource)
            .is_some_and(|subresource| subresource.verbs.iter().any(|one| *one == verb))
    }

    /// Announces the size of the stored object, on which the cost of a small patch or a delete depends.
    async fn expect_stored(&self) {
        let stored = self.served.hub.cache.get(&self.key());
        let bytes = stored.map_or(0, |entry| entry.text.len());
        long_work::expect_bytes(bytes).await;
    }

    pub fn not_found(&self) -> Status {
        Status::not_found(&self.served.group_resource(), &self.name)
    }
}

/// Answers a request for a resource. A future is as large as its largest branch and is copied when it moves, so all but
/// the cheapest verb are boxed.
pub async fn serve(api: &Api, context: &mut Context) -> Result<Response, Status> {
    if let Some(answer) = subresources::virtual_resource(api, context).await {
        return answer;
    }
    let info = &context.info;
    let info_verb = info.verb.clone();
    let Some(served) = find(api, info).await? else {
        return Err(Status::no_such_path());
    };
    check_path(&served, info)?;
    // Below `/watch/` every method is authorized as a watch.
    if info_verb == "watch" && !matches!(context.parts.method, Method::GET | Method::HEAD) {
        return Err(method_not_allowed());
    }
    // Upstream routes built-in resources by method, and custom ones by verb.
    if context.parts.method == Method::HEAD && !served.is_custom() && info.subresource != "proxy" {
        return Err(method_not_allowed());
    }
    api.wait_synced(&served.hub).await?;
    if served.is_custom() && matches!(&*info_verb, "create" | "update" | "patch") {
        Box::pin(crd::building::for_write(&api.registry, &served)).await;
    }
    let mut target = target(context, served)?;
    if target.has_verb(&info_verb) {
        write_options::check(&info_verb, &context.query, &context.parts.headers)?;
    }
    if let Some(text) = target.served.kind.deprecation() {
        if context.info.names(&target.served.info) {
            api.metrics.requests.deprecated(&context.info);
        }
        context.warn(text);
    }
    // Lists and watches relabel their items as they send them.
    let form = target.form;
    let relabels = !is_collection(&info_verb) && form.is_beta(&context.parts.headers, false);
    if relabels {
        target.form = Form {
            shape: form.shape,
            ..Form::PLAIN
        };
    }
    let response = dispatch(api, context, &target, &info_verb).await?;
    if relabels {
        beta::respond(response, form, target.view)
    } else {
        Ok(response)
    }
}

async fn dispatch(api: &Api, context: &mut Context, target: &Target, verb: &str) -> Result<Response, Status> {
    if !target.subresource.is_empty() {
        return Box::pin(subresources::serve(api, context, target)).await;
    }
    if !target.served.info.has_verb(verb) {
        return Err(method_not_allowed());
    }
    match verb {
        "get" => get::serve(api, context, target).await,
        "list" => Box::pin(list::serve(api, context, target)).await,
        "watch" => Box::pin(watch::serve(api, context, target)).await,
        "create" if context.info.name.is_empty() => Box::pin(create::serve(api, context, target)).await,
        "update" => Box::pin(update::serve(api, context, target)).await,
        "patch" => Box::pin(patch::serve(api, context, target)).await,
        "delete" => Box::pin(delete::serve(api, context, target)).await,
        "deletecollection" => Box::pin(delete_collection::serve(api, context, target)).await,
        _ => Err(method_not_allowed()),
    }
}

fn is_collection(verb: &str) -> bool {
    matches!(verb, "list" | "watch" | "deletecollection")
}

/// Refuses paths that do not fit the resource's scope or the verb.
fn check_path(served: &Served, info: &RequestInfo) -> Result<(), Status> {
    if served.info.namespaced && info.namespace.is_empty() && !matches!(&*info.verb, "list" | "watch") {
        return Err(if info.name.is_empty() && !served.is_custom() {
            method_not_allowed()
        } else {
            Status::no_such_path()
        });
    }
    // Below a namespace, a cluster-scoped resource would be authorized by that namespace's roles.
    let is_itself = served.info.resource == "namespaces" && info.namespace == info.name;
    let is_misplaced = !served.info.namespaced && !info.namespace.is_empty() && !is_itself;
    if is_misplaced || info.name.contains('/') || !info.rest.is_empty() && info.subresource != "proxy" {
        return Err(Status::no_such_path());
    }
    let problems = names::is_valid_path_segment_name(&info.name).join(";");
    // An unknown subresource is 404, whatever the name.
    let is_known = info.subresource.is_empty() || served.kind.subresource(&info.subresource).is_some();
    if !problems.is_empty() && is_known && matches!(&*info.verb, "get" | "update" | "patch" | "delete") {
        return Err(Status::bad_request(format!(
            "Name parameter invalid: {:?}: {problems}",
            info.name
        )));
    }
    if info.name.is_empty() && matches!(&*info.verb, "update" | "patch") {
        return Err(method_not_allowed());
    }
    Ok(())
}

/// The resource a path names. One that is not known may have been defined a moment ago, through another server.
async fn find(api: &Api, info: &RequestInfo) -> Result<Option<Arc<Served>>, Status> {
    let find = || api.registry.find(&info.group, &info.version, &info.resource);
    match find() {
        // Groups of definitions are domains.
        None if info.group.contains('.') => {
            Box::pin(crd::settle(api)).await?;
            let found = find();
            if found.is_none() {
                api.reader.check(&crd::DEFINITIONS, None)?;
                api.reader.check(&super::aggregator::API_SERVICES, None)?;
            }
            Ok(found)
        }
        Some(served) if served.is_custom() => {
            Box::pin(crd::wait_for_change(api, &served.info)).await;
            Ok(find())
        }
        found => Ok(found),
    }
}

/// The verb does not exist at this path.
pub fn method_not_allowed() -> Status {
    Status::method_not_allowed("the server does not allow this method on the requested resource")
}

/// The request's target, with the form its answer is wanted in.
pub fn target(context: &Context, served: Arc<Served>) -> Result<Target, Status> {
    let info = &context.info;
    let watch = info.verb == "watch";
    let form = match served.is_custom() {
        true => Form::negotiate_custom(&context.parts.headers, &context.query, watch)?,
        false => Form::negotiate(&context.parts.headers, &context.query, watch)?,
    };
    let include = match context.query.get("includeObject") {
        None | Some("" | "Metadata") => IncludeObject::Metadata,
        Some("None") => IncludeObject::None,
        Some("Object") => IncludeObject::Object,
        Some(_) if form.shape != Shape::Table => IncludeObject::Metadata,
        Some(other) => {
            return Err(Status::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: \
                 must be 'Metadata', 'Object', 'None', or empty"
            )));
        }
    };
    let lists = is_collection(&info.verb);
    Ok(Target {
        served,
        namespace: info.namespace.clone(),
        // A name taken from a field selector is the selector's business.
        name: if lists { String::new() } else { info.name.clone() },
        subresource: info.subresource.clone(),
        form,
        view: View {
            include,
            now: context.now,
        },
    })
}
