//! The resources that CRDs define.
//!
//! `controllers::crd` replaces [`CustomResources`] atomically, so a request sees one consistent state. Each version is
//! an ordinary [`Served`] with its own cache, except that versions converted by a webhook share one ([`versions`]).

mod review;
pub mod versions;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keelson_kinds::Kind;
use keelson_kinds::custom::CustomResource;
use keelson_kinds::extensions::lifecycle;
use keelson_machinery::{GroupResource, GroupVersionKind, ObjectReader, Status, Value, meta};
use keelson_openapi::Custom;
use keelson_schema::resources::ResourceInfo;
use keelson_schema::structural;
use keelson_schema::types::TypeRef;
use tokio::sync::watch;

pub use versions::Converted;
pub use views::Views;

use crate::cache::ResourceCache;
use crate::cache::feed::Route;
use crate::limits::{CACHE_WAIT, START_WAIT};
use crate::registry::Backend;
use crate::registry::{Hub, KindRef, Served};
use crate::storage::codec;
use review::Webhook;
use versions::Versions;

/// The definitions themselves.
pub const DEFINITIONS: GroupResource =
    GroupResource::new("apiextensions.k8s.io", "customresourcedefinitions");

/// A snapshot of the custom resources, by CRD name.
#[derive(Default)]
pub struct CustomResources(pub(crate) BTreeMap<String, Arc<Defined>>);

/// The resources of one CRD.
pub struct Defined {
    pub definition: Arc<Value>,
    /// The served versions, and those that objects may be stored in.
    pub(crate) versions: Vec<Version>,
    /// By version, the schemas that are published in another form than the CRD has them.
    schemas: Arc<BTreeMap<String, Value>>,
}

#[derive(Clone)]
pub(crate) struct Version {
    pub(crate) served: Arc<Served>,
    /// Objects are cached even if no version is served, because they are deleted with the CRD.
    is_served: bool,
}

impl CustomResources {
    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<Arc<Served>> {
        let defined = self.get(group, resource)?;
        let mut versions = defined.served();
        versions.find(|served| served.info.version == version).cloned()
    }

    /// A plural has no dot. With one, it would name a resource of another group than the one that was authorized.
    fn get(&self, group: &str, resource: &str) -> Option<&Arc<Defined>> {
        let defined = self.0.get(&format!("{resource}.{group}"))?;
        (!resource.contains('.')).then_some(defined)
    }

    /// Every resource in every served version.
    pub fn served(&self) -> impl Iterator<Item = &Arc<Served>> {
        self.0.values().flat_map(|defined| defined.served())
    }

    /// Every resource in every served version, as discovery lists it: without the verbs that write, once its CRD is
    /// terminating.
    pub(crate) fn discovered(&self) -> impl Iterator<Item = ResourceInfo> {
        self.0.values().flat_map(|defined| {
            let is_terminating = lifecycle::is_true(&defined.definition, "Terminating");
            defined.served().map(move |served| {
                let mut info = ResourceInfo::clone(&served.info);
                if is_terminating {
                    info.verbs
                        .retain(|verb| !matches!(&**verb, "create" | "update" | "patch"));
                }
                info
            })
        })
    }

    /// Their OpenAPI description.
    pub fn published(&self) -> Vec<Custom<'_>> {
        self.0.values().flat_map(|defined| defined.published()).collect()
    }

    /// Where the objects of a resource are cached, in whichever version.
    pub fn cache(&self, resource: &GroupResource) -> Option<&Arc<ResourceCache>> {
        Some(
            &self
                .get(&resource.group, &resource.resource)?
                .versions
                .first()?
                .served
                .hub
                .cache,
        )
    }

    /// Upstream's refusal of new objects whose definition is being deleted.
    pub fn refuse_create(&self, served: &Served) -> Result<(), Status> {
        let name = format!("{}.{}", served.info.resource, served.info.group);
        match self.0.get(&name) {
            Some(defined) if lifecycle::is_true(&defined.definition, "Terminating") => {
                let why = "create not allowed while custom resource definition is terminating";
                Err(Status::forbidden(&served.group_resource(), "", why))
            }
            _ => Ok(()),
        }
    }
}

impl Defined {
    pub(crate) fn new(definition: &Arc<Value>, backend: &Backend) -> Self {
        let forms: Vec<Form> = CustomResource::all(definition)
            .into_iter()
            .map(Form::new)
            .collect();
        let versions = match Webhook::of(definition) {
            None => {
                let own = forms.into_iter().map(|form| {
                    let hub = form.hub(form.cache(backend), backend, true);
                    form.version(hub)
                });
                own.collect()
            }
            Some(webhook) => converted(webhook, forms, backend),
        };
        Self {
            definition: definition.clone(),
            versions,
            schemas: Arc::new(published_schemas(definition)),
        }
    }

    /// A copy for a newer revision of the CRD that serves the same resources.
    pub(crate) fn renewed(&self, definition: &Arc<Value>) -> Option<Self> {
        let (old, new) = (&self.definition, definition);
        // Most are the very same, and large.
        let same = Arc::ptr_eq(old, new)
            || old["metadata"]["uid"] == new["metadata"]["uid"]
                && old["spec"] == new["spec"]
                && lifecycle::is_non_structural(old) == lifecycle::is_non_structural(new)
                && old["status"]["acceptedNames"] == new["status"]["acceptedNames"];
        same.then(|| Self {
            definition: definition.clone(),
            versions: self.versions.clone(),
            schemas: self.schemas.clone(),
        })
    }

    pub fn served(&self) -> impl Iterator<Item = &Arc<Served>> {
        let served = self.versions.iter().filter(|version| version.is_served);
        served.map(|version| &version.served)
    }

    fn published(&self) -> impl Iterator<Item = Custom<'_>> {
        let (uid, generation) = (meta::uid(&self.definition), meta::generation(&self.definition));
        let mark = if lifecycle::is_non_structural(&self.definition) {
            "/non-structural"
        } else {
            ""
        };
        self.served().map(move |served| {
            let versions = self.definition["spec"]["versions"].as_array();
            let mut versions = versions.into_iter().flatten();
            let version = versions.find(|version| version["name"] == *served.info.version);
            let schema = version.map_or(&Value::Null, |version| &version["schema"]["openAPIV3Schema"]);
            Custom {
                info: &served.info,
                list_kind: &served.list_kind,
                schema: self.schemas.get(&*served.info.version).unwrap_or(schema),
                stamp: format!(
                    "{uid}/{generation}/{}/{}/{}{mark}",
                    served.info.version, served.info.kind, served.list_kind
                ),
            }
        })
    }

    pub(crate) fn hubs(&self) -> impl Iterator<Item = &Arc<Hub>> {
        self.versions.iter().map(|version| &version.served.hub)
    }

    /// Where changes of its objects go.
    pub(crate) fn routes(&self) -> Vec<Route> {
        let mut routes: Vec<Route> = Vec::new();
        for hub in self.hubs() {
            if !routes.iter().any(|known| Arc::ptr_eq(&known.cache, &hub.cache)) {
                routes.push(hub.route());
            }
        }
        routes
    }

    pub(crate) fn caches(&self) -> Vec<Arc<ResourceCache>> {
        self.hubs().map(|hub| hub.cache.clone()).collect()
    }

    /// `GROUP/PLURAL`.
    pub(crate) fn storage_prefix(&self) -> &str {
        self.versions
            .first()
            .map_or("", |version| &version.served.hub.storage_prefix)
    }
}

/// Null for a schema that is not structural. Others get the CRD's selectable fields and `preserveUnknownFields`.
fn published_schemas(definition: &Value) -> BTreeMap<String, Value> {
    let keeps_unknown = definition["spec"]["preserveUnknownFields"] == true;
    let published = |version: &Value| {
        let name = version["name"].as_str()?.to_owned();
        let declared = &version["schema"]["openAPIV3Schema"];
        if lifecycle::is_non_structural(definition) && !lifecycle::is_structural(declared) {
            return Some((name, Value::Null));
        }
        let fields = version["selectableFields"].as_array();
        if fields.is_none() && !keeps_unknown {
            return None;
        }
        let mut schema = declared.as_object()?.clone();
        if let Some(fields) = fields {
            let paths = fields
                .iter()
                .filter_map(|field| field["jsonPath"].as_str()?.strip_prefix('.'));
            let fields = paths.map(|path| serde_json::json!({"fieldPath": path})).collect();
            schema.insert("x-kubernetes-selectable-fields".to_owned(), fields);
        }
        if keeps_unknown {
            schema.insert("x-kubernetes-preserve-unknown-fields".to_owned(), true.into());
        }
        Some((name, Value::Object(schema)))
    };
    let versions = definition["spec"]["versions"].as_array().into_iter().flatten();
    versions.filter_map(published).collect()
}

/// The versions between which a webhook converts: one cache for all.
fn converted(webhook: Webhook, forms: Vec<Form>, backend: &Backend) -> Vec<Version> {
    let Some(cache) = forms.first().map(|form| form.cache(backend)) else {
        return Vec::new();
    };
    let stored = forms
        .iter()
        .map(|form| Arc::new(form.hub(cache.clone(), backend, false)));
    let versions = Arc::new(Versions::new(webhook, stored.collect()));
    let shown = forms.into_iter().map(|form| {
        let mut hub = form.hub(cache.clone(), backend, false);
        hub.converted = Some(Converted::new(versions.clone()));
        form.version(hub)
    });
    shown.collect()
}

/// As upstream, a group and version has either built-in resources or custom ones.
fn is_built_in(info: &ResourceInfo) -> bool {
    let mut all = keelson_schema::resources::all().iter();
    all.any(|own| own.by_default && own.group == info.group && own.version == info.version)
}

/// A version, as its kind and its schema make it.
struct Form {
    info: ResourceInfo,
    gvk: GroupVersionKind,
    /// The front of every object.
    head: String,
    list_kind: String,
    def: TypeRef,
    kind: KindRef,
    has_expressions: bool,
    is_served: bool,
}

impl Form {
    fn new(kind: CustomResource) -> Self {
        let info = kind.info().clone();
        let gvk = info.group_version_kind();
        let name = keelson_openapi::definition_name(&gvk.group, &gvk.version, &gvk.kind);
        Self {
            head: codec::head(&gvk.kind, &gvk.api_version()),
            list_kind: kind.list_kind().to_owned(),
            def: TypeRef::Made(Arc::new(structural::definition(
                name.into(),
                kind.schema().clone(),
            ))),
            has_expressions: kind.has_expressions(),
            is_served: kind.is_served() && !is_built_in(&info),
            kind: KindRef::Shared(Arc::new(kind)),
            info,
            gvk,
        }
    }

    fn cache(&self, backend: &Backend) -> Arc<ResourceCache> {
        Arc::new(ResourceCache::awaited(
            self.info.namespaced,
            backend.progress.clone(),
        ))
    }

    /// `alike`: all versions have the same fields.
    fn hub(&self, cache: Arc<ResourceCache>, backend: &Backend, alike: bool) -> Hub {
        Hub {
            gvk: self.gvk.clone(),
            def: self.def.clone(),
            kind: self.kind.clone(),
            head: self.head.clone(),
            storage_prefix: self.info.storage_prefix.clone(),
            cache,
            stretches: backend.registry.stretches.clone(),
            expires: false,
            alike,
            converted: None,
        }
    }

    fn version(self, hub: Hub) -> Version {
        let served = Served {
            api_version: self.gvk.api_version(),
            info: self.info,
            gvk: self.gvk,
            list_kind: self.list_kind,
            head: self.head,
            def: self.def,
            kind: self.kind,
            strict: None,
            has_expressions: self.has_expressions,
            hub: Arc::new(hub),
            conversion: None,
        };
        Version {
            served: Arc::new(served),
            is_served: self.is_served,
        }
    }
}

/// How far this server has followed the definitions: the generation of their cache that is served.
#[derive(Clone, Debug, Default)]
pub struct Followed(Arc<watch::Sender<u64>>);

impl Followed {
    pub(crate) fn reached(&self, generation: u64) {
        self.0.send_replace(generation);
    }

    /// Whether what was defined when the server started is served.
    pub fn has_started(&self) -> bool {
        *self.0.borrow() > 0
    }

    /// Returns once it is.
    ///
    /// # Errors
    /// 503 after `timeout`, because clients would take resources missing from a partial answer for deleted.
    pub async fn wait_started(&self, timeout: Duration) -> Result<(), Status> {
        self.wait_reached(1, timeout).await
    }

    /// A timeout is an error, because a 404 would tell the garbage collector that owners are gone.
    async fn wait_reached(&self, generation: u64, timeout: Duration) -> Result<(), Status> {
        if *self.0.borrow() >= generation {
            return Ok(());
        }
        let mut followed = self.0.subscribe();
        let reached = followed.wait_for(|reached| *reached >= generation);
        match tokio::time::timeout(timeout, reached).await {
            Ok(_) => Ok(()),
            Err(_) => Err(too_early()),
        }
    }
}

/// Upstream's answer as long as a server does not know all resources.
fn too_early() -> Status {
    Status::service_unavailable(
        "the request has been made before all known HTTP paths have been installed, please try again",
    )
}

/// Returns once this server serves what the store defines: what is not found then is not there, whichever server the
/// definition was made by.
///
/// # Errors
/// 503 where that takes too long.
pub async fn settle(backend: &Backend) -> Result<(), Status> {
    backend.followed.wait_started(START_WAIT).await?;
    backend.progress.wait_current().await?;
    let Some(definitions) = backend.registry.cached(&DEFINITIONS) else {
        return Ok(());
    };
    let wanted = definitions.hub.cache.generation();
    backend.followed.wait_reached(wanted, CACHE_WAIT).await
}

/// Waits up to [`CACHE_WAIT`] while a change of this resource's CRD is known but not served yet. A change takes effect
/// only once all objects are loaded again, and until then the old schema would prune the fields that it adds.
pub(crate) async fn wait_for_change(backend: &Backend, info: &ResourceInfo) {
    let wanted = backend.reader.generation(&DEFINITIONS);
    if *backend.followed.0.borrow() >= wanted {
        return;
    }
    let is_outdated = |defined: &Arc<Defined>| {
        let old = &defined.definition;
        let new = backend.reader.get(&DEFINITIONS, None, meta::name(old));
        new.is_some_and(|new| meta::generation(&new) != meta::generation(old))
    };
    let served = backend.registry.custom_resources();
    if served.get(&info.group, &info.resource).is_some_and(is_outdated) {
        // After a timeout the old definition keeps the resource available.
        _ = backend.followed.wait_reached(wanted, CACHE_WAIT).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lagging_crd_follower_answers_unavailable_instead_of_not_found() {
        let followed = Followed::default();
        followed.reached(1);
        assert_eq!(
            followed
                .wait_reached(2, Duration::from_millis(1))
                .await
                .unwrap_err()
                .code,
            503
        );
    }

    #[tokio::test]
    async fn requests_wait_until_crds_are_served() {
        let followed = Followed::default();
        let early = followed.wait_started(Duration::from_millis(1)).await;
        assert_eq!(early.unwrap_err().code, 503);
        let waiting = tokio::spawn({
            let followed = followed.clone();
            async move { followed.wait_started(Duration::from_secs(3_600)).await }
        });
        followed.reached(1);
        assert_eq!(waiting.await.unwrap(), Ok(()));
    }

    #[test]
    fn publishes_only_the_structural_versions_of_an_old_crd() {
        use serde_json::json;
        let version = |name: &str, field: Value| {
            let schema = json!({"type": "object", "properties": {"a": field}});
            json!({"name": name, "schema": {"openAPIV3Schema": schema}})
        };
        let versions = [version("v1", json!({})), version("v2", json!({"type": "string"}))];
        let schemas = published_schemas(
            &json!({"spec": {"preserveUnknownFields": true, "versions": versions},
            "status": {"conditions": [{"type": "NonStructuralSchema"}]}}),
        );
        assert_eq!(schemas["v1"], Value::Null);
        assert_eq!(schemas["v2"]["x-kubernetes-preserve-unknown-fields"], true);
    }
}
