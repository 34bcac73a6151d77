//! The resources that CRDs define.
//!
//! `controllers::crd` replaces [`CustomResources`] atomically, so a request sees one consistent state. Each version is
//! an ordinary [`Served`] with its own cache, except that versions converted by a webhook share one ([`versions`]).
//!
//! A CRD is served from its outline. A version's schema is built when an object of it is first decoded, and its rules
//! at its first write. Discovery, and lists and watches of a resource without objects, need neither.

pub(crate) mod building;
mod review;
pub mod versions;
mod views;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keelson_kinds::Kind;
use keelson_kinds::custom::{CustomResource, SchemaLoader};
use keelson_kinds::extensions::lifecycle;
use keelson_machinery::{GroupResource, GroupVersionKind, ObjectReader, Status, Value, meta};
use keelson_openapi::Custom;
use keelson_schema::resources::ResourceInfo;
use keelson_schema::structural;
use keelson_schema::types::TypeRef;
use tokio::sync::watch;

pub use versions::Converted;
pub use views::Views;

use crate::cache::feed::Route;
use crate::cache::{Entry, ResourceCache};
use crate::limits::{CACHE_WAIT, START_WAIT};
use crate::registry::Backend;
use crate::registry::outline::{self, Source};
use crate::registry::reader::Outlines;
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
    /// The CRD without its schemas, labels, managed fields and most annotations.
    pub definition: Arc<Value>,
    /// The served versions, and those that objects may be stored in.
    pub(crate) versions: Vec<Version>,
    /// The other versions, which only admission uses. They have no cache of their own.
    retired: Vec<Arc<Served>>,
    source: Arc<Source>,
    /// By version, once [`CustomResources::published`] has parsed them.
    schemas: OnceLock<BTreeMap<String, Value>>,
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

    /// A resource in every version of its CRD, served or not, in the order of `spec.versions`.
    pub(crate) fn declared(&self, info: &ResourceInfo) -> Vec<Arc<Served>> {
        let Some(defined) = self.get(&info.group, &info.resource) else {
            return Vec::new();
        };
        let cached = defined.versions.iter().map(|version| &version.served);
        let mut all = Vec::from_iter(cached.chain(&defined.retired).cloned());
        all.sort_by_key(|one| find_version(&defined.definition, &one.info.version).map(|(index, _)| index));
        all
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

    /// Their OpenAPI description. This parses all schemas and keeps them, so the server does not use it.
    pub fn published(&self) -> Vec<Custom<'_>> {
        self.0.values().flat_map(|defined| defined.published()).collect()
    }

    /// Their OpenAPI description without the schemas, which [`Self::published_schema`] provides.
    pub(crate) fn described(&self) -> Vec<Custom<'_>> {
        self.0.values().flat_map(|defined| defined.described()).collect()
    }

    pub(crate) fn published_schema(&self, info: &ResourceInfo) -> Value {
        let defined = self.get(&info.group, &info.resource);
        defined.map_or(Value::Null, |defined| defined.published_schema(&info.version))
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
    pub(crate) fn new(entry: &Arc<Entry>, backend: &Backend) -> Self {
        let definition = &outline::of(entry);
        let source = Arc::new(Source::new(entry.clone()));
        let forms = Form::all(definition, source.clone());
        let versions: Vec<Version> = match Webhook::of(definition) {
            None => {
                let own = forms.into_iter().map(|form| {
                    let hub = form.hub(form.cache(backend), backend, true);
                    form.version(hub)
                });
                own.collect()
            }
            Some(webhook) => converted(webhook, forms, backend),
        };
        let retired = Form::retired(definition, source.clone())
            .into_iter()
            .filter_map(|form| {
                let hub = form.hub(versions.first()?.served.hub.cache.clone(), backend, true);
                Some(form.version(hub).served)
            });
        Self {
            definition: definition.clone(),
            retired: retired.collect(),
            versions,
            source,
            schemas: OnceLock::new(),
        }
    }

    /// A copy for a newer revision of the CRD that serves the same resources.
    pub(crate) fn renewed(&self, entry: &Arc<Entry>) -> Option<Self> {
        let (old, new) = (&self.definition, &outline::of(entry));
        // Most are the very same.
        let same = Arc::ptr_eq(old, new)
            || old["metadata"]["uid"] == new["metadata"]["uid"]
                && old["spec"] == new["spec"]
                && lifecycle::is_non_structural(old) == lifecycle::is_non_structural(new)
                && old["status"]["acceptedNames"] == new["status"]["acceptedNames"];
        if !same {
            return None;
        }
        self.source.renew(entry.clone());
        Some(Self {
            definition: new.clone(),
            versions: self.versions.clone(),
            retired: self.retired.clone(),
            source: self.source.clone(),
            schemas: OnceLock::new(),
        })
    }

    pub fn served(&self) -> impl Iterator<Item = &Arc<Served>> {
        let served = self.versions.iter().filter(|version| version.is_served);
        served.map(|version| &version.served)
    }

    fn published(&self) -> impl Iterator<Item = Custom<'_>> {
        let schemas = self.schemas.get_or_init(|| {
            let names = self.served().map(|served| &*served.info.version);
            names
                .map(|name| (name.to_owned(), self.published_schema(name)))
                .collect()
        });
        self.described().map(move |custom| Custom {
            schema: schemas.get(&*custom.info.version).unwrap_or(custom.schema),
            ..custom
        })
    }

    fn published_schema(&self, name: &str) -> Value {
        match find_version(&self.definition, name) {
            Some((index, version)) => published_schema(&self.definition, version, self.source.schema(index)),
            None => Value::Null,
        }
    }

    fn described(&self) -> impl Iterator<Item = Custom<'_>> {
        static NO_SCHEMA: Value = Value::Null;
        let (uid, generation) = (meta::uid(&self.definition), meta::generation(&self.definition));
        let mark = if lifecycle::is_non_structural(&self.definition) {
            "/non-structural"
        } else {
            ""
        };
        self.served().map(move |served| Custom {
            info: &served.info,
            list_kind: &served.list_kind,
            schema: &NO_SCHEMA,
            stamp: format!(
                "{uid}/{generation}/{}/{}/{}{mark}",
                served.info.version, served.info.kind, served.list_kind
            ),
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

/// The version with this name, and its index.
fn find_version<'a>(definition: &'a Value, name: &str) -> Option<(usize, &'a Value)> {
    let mut versions = definition["spec"]["versions"].as_array()?.iter().enumerate();
    versions.find(|(_, version)| version["name"] == *name)
}

/// Null for a schema that is not structural. Others get the CRD's selectable fields and `preserveUnknownFields`.
fn published_schema(definition: &Value, version: &Value, mut declared: Value) -> Value {
    if lifecycle::is_non_structural(definition) && !lifecycle::is_structural(&declared) {
        return Value::Null;
    }
    if let Value::Object(schema) = &mut declared {
        if let Some(fields) = version["selectableFields"].as_array() {
            let paths = fields
                .iter()
                .filter_map(|field| field["jsonPath"].as_str()?.strip_prefix('.'));
            let fields = paths.map(|path| serde_json::json!({"fieldPath": path})).collect();
            schema.insert("x-kubernetes-selectable-fields".to_owned(), fields);
        }
        if definition["spec"]["preserveUnknownFields"] == true {
            schema.insert("x-kubernetes-preserve-unknown-fields".to_owned(), true.into());
        }
    }
    declared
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
    /// Of a CRD's outline.
    fn all(definition: &Value, source: Arc<Source>) -> Vec<Self> {
        let load: SchemaLoader = Arc::new(move |index: usize| source.schema(index));
        let kinds = CustomResource::deferred(definition, &load).into_iter();
        kinds.map(|kind| Self::new(Arc::new(kind), definition)).collect()
    }

    /// The versions that [`Self::all`] leaves out.
    fn retired(definition: &Value, source: Arc<Source>) -> Vec<Self> {
        let load: SchemaLoader = Arc::new(move |index: usize| source.schema(index));
        let kinds = CustomResource::retired(definition, &load).into_iter();
        kinds.map(|kind| Self::new(Arc::new(kind), definition)).collect()
    }

    fn new(kind: Arc<CustomResource>, definition: &Value) -> Self {
        let info = kind.info().clone();
        let gvk = info.group_version_kind();
        let name = keelson_openapi::definition_name(&gvk.group, &gvk.version, &gvk.kind);
        let own = kind.clone();
        Self {
            head: codec::head(&gvk.kind, &gvk.api_version()),
            list_kind: kind.list_kind().to_owned(),
            def: TypeRef::deferred(move || {
                own.build_schemas();
                structural::definition(name.clone().into(), own.schema().clone())
            }),
            has_expressions: find_version(definition, &info.version)
                .is_some_and(|(_, version)| outline::has_expressions(version)),
            is_served: kind.is_served() && !is_built_in(&info),
            kind: KindRef::Shared(kind),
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

/// Waits up to [`CACHE_WAIT`] while this resource's CRD is known to be changed, replaced or deleted, but is still
/// served as before. A change takes effect only once all objects are loaded again, and until then the old schema would
/// prune the fields that it adds.
pub(crate) async fn wait_for_change(backend: &Backend, info: &ResourceInfo) {
    let wanted = backend.reader.generation(&DEFINITIONS);
    if *backend.followed.0.borrow() >= wanted {
        return;
    }
    let is_outdated = |defined: &Arc<Defined>| {
        let old = &defined.definition;
        let new = Outlines(&backend.reader).get(&DEFINITIONS, None, meta::name(old));
        new.is_none_or(|new| {
            meta::uid(&new) != meta::uid(old) || meta::generation(&new) != meta::generation(old)
        })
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
        let definition = json!({"spec": {"preserveUnknownFields": true},
            "status": {"conditions": [{"type": "NonStructuralSchema"}]}});
        let published = |field: Value| {
            let schema = json!({"type": "object", "properties": {"a": field}});
            published_schema(&definition, &json!({}), schema)
        };
        assert_eq!(published(json!({})), Value::Null);
        assert_eq!(
            published(json!({"type": "string"}))["x-kubernetes-preserve-unknown-fields"],
            true
        );
    }

    #[tokio::test]
    async fn builds_only_the_schema_that_is_used() {
        use serde_json::json;
        let version = |name: &str| {
            let schema = json!({"type": "object", "properties": {name: {"type": "string"}}});
            json!({"name": name, "served": true, "schema": {"openAPIV3Schema": schema}})
        };
        let definition = json!({"metadata": {"name": "as.example.com"},
            "spec": {"group": "example.com", "versions": [version("v1"), version("v2")]}});
        let served = codec::serve(definition.to_string().as_bytes(), 7).unwrap();
        let no_fields: &[(&str, String)] = &[];
        let interner = crate::cache::text::Interner::default();
        let entry = Arc::new(Entry::new(
            "as.example.com",
            7,
            served,
            no_fields,
            false,
            &interner,
        ));
        let forms = Form::all(&outline::of(&entry), Arc::new(Source::new(entry.clone())));
        assert!(!forms[1].def.is_built());
        building::definition(&forms[1].def).unwrap().await;
        assert!(building::definition(&forms[1].def).is_none());
        assert!(forms[1].def.field("v2").is_some() && forms[1].def.field("v1").is_none());
        assert!(!forms[0].def.is_built() && !forms[1].kind.has_built_rules());
    }
}
