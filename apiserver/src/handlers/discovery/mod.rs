//! Discovery: groups, versions, resources, OpenAPI schemas and the token issuer.
//!
//! Documents are cached, and rebuilt on the first request after custom resources or aggregated API servers change.

mod aggregated;
mod built;
mod compressed;
mod index;
mod legacy;
pub mod oidc;
pub mod openapi;

pub use keelson_kinds::extensions::version_order as versions;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderValue, StatusCode};
use keelson_machinery::{Status, Value};
use keelson_schema::resources::{self, ResourceInfo, SubresourceInfo};
use parking_lot::Mutex;
use sha2::{Digest, Sha512};

use crate::handlers::Api;
use crate::handlers::aggregator::remote::Remotes;
use crate::handlers::aggregator::{self, AllTold};
use crate::handlers::encoding::object::respond_value;
use crate::limits::WORK_SLICE;
use crate::long_work::{aside, aside_if};
use crate::registry::Registry;
use crate::registry::crd::CustomResources;
use crate::request::context::Context;
use crate::wire::body::{self, Body, Response};
use crate::wire::negotiate::Form;

/// The group of a subresource's kind: the table leaves out the resource's own.
fn kind_group<'a>(info: &'a ResourceInfo, subresource: &'a SubresourceInfo) -> &'a str {
    match subresource.group.is_empty() {
        true => &info.group,
        false => &subresource.group,
    }
}

/// Groups in the order upstream lists them; others follow by name.
const GROUP_ORDER: &[&str] = &[
    "",
    "apiregistration.k8s.io",
    "apps",
    "events.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "autoscaling",
    "batch",
    "certificates.k8s.io",
    "networking.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "storage.k8s.io",
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "scheduling.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "discovery.k8s.io",
    "resource.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "storagemigration.k8s.io",
];

/// One group with its versions, best first, and their resources by name.
pub struct Group {
    pub name: String,
    pub versions: Vec<(String, Vec<ResourceInfo>)>,
    /// Versions of other servers that did not answer when they were last asked.
    pub stale: Vec<String>,
}

impl Group {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            versions: Vec::new(),
            stale: Vec::new(),
        }
    }
}

/// What the server tells of itself.
pub struct Discovery {
    address: String,
    pub oidc: Option<oidc::Documents>,
    made: Mutex<Option<Made>>,
    openapi: Arc<built::Built>,
    openapi_index: index::Index,
}

/// Documents, and the resources they tell of that come and go.
struct Made {
    minor: u32,
    custom_resources: Arc<CustomResources>,
    remotes: Arc<Remotes>,
    discovered: Arc<AllTold>,
    documents: Arc<Documents>,
}

impl Discovery {
    pub fn new(address: &str, oidc: Option<oidc::Documents>) -> Self {
        Self {
            address: address.to_owned(),
            oidc,
            made: Mutex::default(),
            openapi: Arc::new(built::Built::new()),
            openapi_index: index::Index::default(),
        }
    }

    /// The documents of what is served now.
    fn documents(&self, api: &Api) -> Arc<Documents> {
        let custom_resources = api.registry.custom_resources();
        let remotes = api.aggregator.remotes(&*api.reader);
        let discovered = api.aggregator.told();
        let made = self.made.try_lock_for(WORK_SLICE);
        let mut made = made.unwrap_or_else(|| aside(|| self.made.lock()));
        let minor = api.registry.minor.get();
        if let Some(made) = &*made
            && made.minor == minor
            && Arc::ptr_eq(&made.custom_resources, &custom_resources)
            && Arc::ptr_eq(&made.remotes, &remotes)
            && Arc::ptr_eq(&made.discovered, &discovered)
        {
            return made.documents.clone();
        }
        let documents = aside(|| {
            *made = None;
            let mut groups = groups(&api.registry);
            add_custom_resources(&mut groups, &custom_resources);
            aggregator::discovery::add(&mut groups, &remotes, &discovered);
            Arc::new(Documents::new(groups, discovered.clone(), &self.address))
        });
        *made = Some(Made {
            minor,
            custom_resources,
            remotes,
            discovered,
            documents: documents.clone(),
        });
        documents
    }
}

/// The documents about one set of resources.
struct Documents {
    groups: Vec<Group>,
    discovered: Arc<AllTold>,
    by_path: BTreeMap<String, Value>,
    aggregated: [OnceLock<(Bytes, String)>; 2],
}

impl Documents {
    fn new(groups: Vec<Group>, discovered: Arc<AllTold>, address: &str) -> Self {
        Self {
            by_path: legacy::documents(&groups, address),
            groups,
            discovered,
            aggregated: Default::default(),
        }
    }

    /// Paths of the index at `/`.
    fn paths(&self) -> Vec<String> {
        let mut paths: Vec<String> = self.by_path.keys().cloned().collect();
        for path in [
            "/.well-known/openid-configuration",
            "/healthz",
            "/livez",
            "/metrics",
            "/openapi/v2",
            "/openapi/v3",
            "/openid/v1/jwks",
            "/readyz",
            "/version",
        ] {
            paths.push(path.to_owned());
        }
        paths.sort();
        paths
    }
}

fn groups(registry: &Registry) -> Vec<Group> {
    let mut groups: BTreeMap<usize, Group> = BTreeMap::new();
    let mut extra = GROUP_ORDER.len();
    for info in resources::all().iter().filter(|info| is_served(registry, info)) {
        let place = GROUP_ORDER.iter().position(|group| *group == info.group);
        let known = groups
            .iter()
            .find(|(_, group)| group.name == info.group)
            .map(|(place, _)| *place);
        let place = place.or(known).unwrap_or_else(|| {
            extra += 1;
            extra
        });
        let group = groups.entry(place).or_insert_with(|| Group::new(&info.group));
        match group
            .versions
            .iter_mut()
            .find(|(version, _)| *version == info.version)
        {
            Some((_, resources)) => resources.push(info.clone()),
            None => group
                .versions
                .push((info.version.to_string(), vec![info.clone()])),
        }
    }
    let mut groups: Vec<Group> = groups.into_values().collect();
    for group in &mut groups {
        // v2 before v1: of stable versions the newest is preferred.
        group.versions.sort_by(|a, b| b.0.cmp(&a.0));
        for (_, resources) in &mut group.versions {
            resources.sort_by(|a, b| a.resource.cmp(&b.resource));
        }
    }
    groups
}

/// Groups of custom resources come last, by name. One may have the name of a built-in group, and is then a part of it.
fn add_custom_resources(groups: &mut Vec<Group>, custom_resources: &CustomResources) {
    let built_in = groups.len();
    for info in custom_resources.discovered() {
        let place = match groups.iter().position(|group| group.name == info.group) {
            Some(place) => place,
            None => {
                groups.push(Group::new(&info.group));
                groups.len() - 1
            }
        };
        let versions = &mut groups[place].versions;
        match versions.iter_mut().find(|(version, _)| *version == info.version) {
            Some((_, resources)) => resources.push(info),
            None => versions.push((info.version.to_string(), vec![info])),
        }
    }
    groups[built_in..].sort_by(|a, b| a.name.cmp(&b.name));
    for group in &mut groups[built_in..] {
        group.versions.sort_by(|a, b| versions::best_first(&a.0, &b.0));
        for (_, resources) in &mut group.versions {
            resources.sort_by(|a, b| a.resource.cmp(&b.resource));
        }
    }
}

fn is_served(registry: &Registry, info: &ResourceInfo) -> bool {
    info.by_default
        && !registry.minor.holds_back(&info.group, &info.resource)
        && !registry
            .runtime_config
            .disables(&info.group, &info.version, &info.resource)
        && (info.storage_prefix.is_empty()
            || registry
                .find(&info.group, &info.version, &info.resource)
                .is_some())
}

/// Whether any built-in resource of the group is enabled.
pub(crate) fn serves_built_in_group(registry: &Registry, group: &str) -> bool {
    resources::all()
        .iter()
        .any(|info| info.group == group && is_served(registry, info))
}

/// Whether the document at this path depends on custom resources.
pub fn tells_resources(path: &str) -> bool {
    path == "/" || ["/apis", "/openapi"].iter().any(|start| path.starts_with(start))
}

/// The answer, where the path is one of discovery's.
pub fn serve(api: &Api, context: &Context) -> Option<Result<Response, Status>> {
    if !matches!(context.info.verb.as_str(), "get" | "head") {
        return None;
    }
    let documents = || api.discovery.documents(api);
    let path = match context.info.path.trim_end_matches('/') {
        "" => "/",
        path => path,
    };
    if path == "/" {
        let value = serde_json::json!({"paths": documents().paths()});
        return Some(Ok(json_document(&value.to_string().into_bytes())));
    }
    if let Some(outcome) = openapi::serve(api, context, path) {
        return Some(outcome);
    }
    if let Some(response) = api.discovery.oidc.as_ref().and_then(|oidc| oidc.serve(path)) {
        return Some(Ok(response));
    }
    if matches!(path, "/api" | "/apis")
        && let Some(version) = wants_aggregated(context)
    {
        return Some(Ok(aggregated_document(&documents(), context, path, version)));
    }
    let documents = documents();
    let document = documents.by_path.get(path)?;
    let form = Form::negotiate(&context.parts.headers, &context.query, false);
    Some(form.and_then(|form| respond_value(StatusCode::OK, document, form)))
}

fn json_document(bytes: &[u8]) -> Response {
    body::response(
        StatusCode::OK,
        "application/json",
        Body::whole(Bytes::copy_from_slice(bytes)),
    )
}

/// The version of the aggregated form that the client prefers over the plain one.
fn wants_aggregated(context: &Context) -> Option<&'static str> {
    let accept = context.parts.headers.get(ACCEPT)?.to_str().ok()?;
    let first = accept.split(',').find(|clause| {
        let clause = clause.trim();
        clause.contains("as=APIGroupDiscoveryList") || !clause.contains("as=")
    })?;
    if !first.contains("g=apidiscovery.k8s.io") || !first.trim().starts_with("application/json") {
        return None;
    }
    if first.contains("v=v2beta1") {
        return Some("v2beta1");
    }
    first.contains("v=v2").then_some("v2")
}

fn aggregated_document(
    documents: &Documents,
    context: &Context,
    path: &str,
    version: &'static str,
) -> Response {
    let core = path == "/api";
    let slot = &documents.aggregated[usize::from(core)];
    let build = || {
        let document = aggregated::document(&documents.groups, &documents.discovered, core).to_string();
        let etag = format!("\"{}\"", hex::encode_upper(Sha512::digest(&document)));
        (Bytes::from(document), etag)
    };
    let (bytes, etag) = aside_if(slot.get().is_none(), || slot.get_or_init(build));
    let unchanged = context
        .parts
        .headers
        .get(IF_NONE_MATCH)
        .is_some_and(|value| value.as_bytes() == etag.as_bytes());
    let mut response = http::Response::new(Body::Empty);
    if unchanged {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else {
        *response.body_mut() = match version {
            "v2" => Body::whole(bytes.clone()),
            other => Body::whole(String::from_utf8_lossy(bytes).replacen(
                "apidiscovery.k8s.io/v2",
                &format!("apidiscovery.k8s.io/{other}"),
                1,
            )),
        };
        let content_type =
            format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
        if let Ok(value) = HeaderValue::from_str(&content_type) {
            response.headers_mut().insert(CONTENT_TYPE, value);
        }
    }
    if let Ok(value) = HeaderValue::from_str(etag) {
        response.headers_mut().insert(ETAG, value);
    }
    response
        .headers_mut()
        .insert(VARY, HeaderValue::from_static("Accept"));
    response
}
