//! The served resources: names, rules, stored form and cache.
//!
//! A built-in resource with several versions has one stored form and one cache (its hub); other versions are converted per
//! request. Custom resources ([`crd`]) have a cache per version, or one in all if a webhook converts them.

pub(crate) mod additions;
pub mod allocators;
mod backend;
pub mod changes;
pub mod convert;
pub mod crd;
pub mod effects;
pub(crate) mod fixed_spec;
pub mod hooks;
pub mod internal;
pub mod metadata;
pub(crate) mod outline;
pub(crate) mod peers;
pub mod reader;
pub mod stored;
pub mod traits;
pub mod transaction;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::BoxFuture;
use keelson_kinds::{Kind, ratchet};
use keelson_machinery::gvk::Name;
use keelson_machinery::{FieldErrors, GroupResource, GroupVersionKind, Status, Value};
use keelson_schema::resources::{self, ResourceInfo};
use keelson_schema::types::{self, TypeRef};
use parking_lot::RwLock;

use crate::cache::entry::Entry;
use crate::cache::feed::{Decode, Route, Routes, read_entry};
use crate::cache::text::Interner;
use crate::cache::{Progress, ResourceCache};
use crate::long_work;
use crate::registry::crd::{Converted, CustomResources};
use crate::storage::keys::Keys;
use crate::storage::{Etcd, codec};
pub use backend::Backend;

/// The resources that are loaded while the server already serves, by storage prefix. They can be numerous, and none of the
/// server's own controllers reads them.
const DEFERRED: &[&str] = &["controllerrevisions", "events", "jobs", "pods", "replicasets"];

/// The resources that are compressed in the cache, by storage prefix: numerous, large and similar to each other.
const COMPRESSED: &[&str] = &["pods"];

/// Between a served version and the cached one.
#[derive(Clone, Copy)]
pub struct Conversion {
    pub to_hub: fn(&mut Value),
    pub from_hub: fn(&mut Value),
}

/// A stored resource: the version it is cached in.
pub struct Hub {
    pub gvk: GroupVersionKind,
    pub def: TypeRef,
    pub kind: KindRef,
    /// The front of every cached object.
    pub head: String,
    /// Below the root: `pods`, `services/specs`.
    pub storage_prefix: Name,
    pub cache: Arc<ResourceCache>,
    /// Interned field sets, shared by all resources.
    pub stretches: Arc<Interner>,
    /// Whether objects expire by a lease.
    pub expires: bool,
    /// Whether an object stored in another version can be read as one of this.
    pub alike: bool,
    /// `None`: objects are cached in this version. Otherwise as they are stored, and a webhook converts them.
    pub converted: Option<Converted>,
}

/// A resource in one version.
pub struct Served {
    pub info: ResourceInfo,
    pub gvk: GroupVersionKind,
    pub api_version: String,
    pub list_kind: String,
    /// The front of every object of this version.
    pub head: String,
    pub def: TypeRef,
    /// The rules, which know the cached version.
    pub kind: KindRef,
    /// Stricter rules of this version alone; they take objects of the cached version too.
    pub strict: Option<KindRef>,
    /// Judging an object runs or compiles expressions that users wrote.
    pub has_expressions: bool,
    pub hub: Arc<Hub>,
    /// `None`: this is the cached version.
    pub conversion: Option<Conversion>,
}

impl Served {
    pub fn group_resource(&self) -> GroupResource {
        self.info.group_resource()
    }

    /// Whether a CRD defines it. Reading a field of `def` would build its schema, which lists and watches do not need.
    pub(crate) fn is_custom(&self) -> bool {
        matches!(self.kind, KindRef::Shared(_))
    }

    /// Judges an object by rules of its kind.
    pub fn judge<T>(&self, rules: impl FnOnce() -> T) -> T {
        match self.has_expressions {
            true => aside(rules),
            false => rules(),
        }
    }

    /// Every error of a create or an update; the objects are of the cached version.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let rules = self.strict.as_ref().unwrap_or(&self.kind);
        let errors = self.judge(|| rules.validate(new, old));
        match old {
            Some(old) => self.introduced(errors, new, old, || rules.validate(old, Some(old))),
            None => errors,
        }
    }

    /// Every error of an update through a subresource.
    pub(crate) fn validate_part(
        &self,
        part: &dyn keelson_kinds::Subresource,
        new: &Value,
        old: &Value,
    ) -> FieldErrors {
        let errors = self.judge(|| part.validate(new, old));
        self.introduced(errors, new, old, || part.validate(old, old))
    }

    /// Removes the errors that the stored object excuses.
    fn introduced(
        &self,
        errors: FieldErrors,
        new: &Value,
        old: &Value,
        stored_errors: impl FnOnce() -> FieldErrors,
    ) -> FieldErrors {
        ratchet::introduced(errors, new, old, || match self.is_custom() {
            // A schema has its own ratcheting, and its transition rules also apply to unchanged values.
            true => keelson_kinds::metadata::validate_update(old, old),
            false => self.judge(stored_errors),
        })
    }
}

/// Runs expressions that users wrote: within what they may cost they can take a second. Meanwhile another thread takes this
/// one's other tasks over.
pub fn aside<T>(run: impl FnOnce() -> T) -> T {
    long_work::aside(run)
}

impl std::fmt::Debug for Served {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Served({})", self.gvk)
    }
}

/// All served resources.
pub struct Registry {
    by_path: HashMap<(String, String, String), Arc<Served>>,
    hubs: Vec<Arc<Hub>>,
    /// Built-in resources that are hidden from clients.
    pub runtime_config: crate::options::RuntimeConfig,
    /// Newer built-in resources are hidden too.
    pub(crate) minor: additions::ServedMinor,
    /// Replaced as a whole, so a reader sees one consistent snapshot.
    custom_resources: RwLock<Arc<CustomResources>>,
    pub stretches: Arc<Interner>,
}

impl Registry {
    /// Every built-in kind with its cache.
    pub fn new(progress: &Progress) -> Self {
        Self::with_overrides(progress, &BTreeMap::new())
    }

    /// `overrides`: the resources that have a store of their own, by storage prefix.
    pub fn with_overrides(progress: &Progress, overrides: &BTreeMap<&str, Progress>) -> Self {
        Self::for_cluster(progress, overrides, false)
    }

    /// As [`Self::with_overrides`]. `ipv6_first`: the first Service range is an IPv6 range.
    pub(crate) fn for_cluster(
        progress: &Progress,
        overrides: &BTreeMap<&str, Progress>,
        ipv6_first: bool,
    ) -> Self {
        let mut hubs: HashMap<Name, Arc<Hub>> = HashMap::new();
        let stretches: Arc<Interner> = Arc::default();
        for &kind in keelson_kinds::kinds() {
            let kind = if ipv6_first {
                keelson_kinds::with_ipv6_first(kind)
            } else {
                kind
            };
            let info = kind.info();
            if is_other_form(info) {
                continue;
            }
            let progress = overrides.get(&*info.storage_prefix).unwrap_or(progress);
            if let Some(hub) = hub(kind, info, progress, &stretches) {
                hubs.insert(hub_name(info), Arc::new(hub));
            }
        }
        let mut by_path = HashMap::new();
        for info in resources::all().iter().filter(|info| info.by_default) {
            if let Some(hub) = hubs.get(&hub_name(info))
                && let Some(served) = served(info, hub)
            {
                by_path.insert(
                    path_key(&info.group, &info.version, &info.resource),
                    Arc::new(served),
                );
            }
        }
        let mut hubs: Vec<Arc<Hub>> = hubs.into_values().collect();
        hubs.sort_by(|a, b| a.storage_prefix.cmp(&b.storage_prefix));
        Self {
            by_path,
            hubs,
            runtime_config: Default::default(),
            minor: additions::ServedMinor::new(keelson_base::version::FIRST_MINOR),
            custom_resources: RwLock::default(),
            stretches,
        }
    }

    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<Arc<Served>> {
        let built_in = self.by_path.get(&path_key(group, version, resource));
        built_in
            .cloned()
            .or_else(|| self.custom_resources().find(group, version, resource))
    }

    /// Call this before the feeds start.
    pub(crate) fn defer_large_caches(&self, keys: &Keys) {
        for hub in self
            .hubs
            .iter()
            .filter(|hub| DEFERRED.contains(&&*hub.storage_prefix))
        {
            hub.cache.defer(keys.resource(hub.kind.info()));
        }
    }

    /// The custom resources currently served.
    pub fn custom_resources(&self) -> Arc<CustomResources> {
        self.custom_resources.read().clone()
    }

    pub fn set_custom_resources(&self, custom_resources: CustomResources) {
        *self.custom_resources.write() = Arc::new(custom_resources);
    }

    /// The built-in resource in the version it is cached in.
    pub fn cached(&self, resource: &GroupResource) -> Option<&Arc<Served>> {
        self.by_path.values().find(|served| {
            served.conversion.is_none()
                && served.info.group == resource.group
                && served.info.resource == resource.resource
        })
    }

    /// The same objects in every other version they are served in, by group and version.
    pub fn equivalents(&self, served: &Arc<Served>) -> Vec<Arc<Served>> {
        let custom_resources = self.custom_resources();
        let built_in = self.by_path.values();
        let built_in = built_in.filter(|other| Arc::ptr_eq(&other.hub, &served.hub));
        // Each version of a custom resource has a cache of its own.
        let custom = custom_resources.served();
        let custom = custom.filter(|other| other.group_resource() == served.group_resource());
        let others = built_in.chain(custom).filter(|other| other.gvk != served.gvk);
        let mut others: Vec<Arc<Served>> = others.cloned().collect();
        others.sort_by(|a, b| (&a.info.group, &a.info.version).cmp(&(&b.info.group, &b.info.version)));
        others
    }

    /// The other versions that an admission rule can name. They include those that a CRD lists but does not serve.
    pub(crate) fn admission_equivalents(&self, served: &Arc<Served>) -> Vec<Arc<Served>> {
        if !served.is_custom() {
            return self.equivalents(served);
        }
        let mut others = self.custom_resources().declared(&served.info);
        others.retain(|other| other.gvk != served.gvk);
        others
    }

    /// Everything that is cached.
    pub fn hubs(&self) -> Vec<Arc<Hub>> {
        let custom_resources = self.custom_resources();
        let made = custom_resources.served().map(|served| &served.hub);
        self.hubs.iter().chain(made).cloned().collect()
    }

    /// Where the feed sends changes of built-in resources.
    pub fn routes(&self) -> Routes {
        self.hubs
            .iter()
            .filter(|hub| !hub.storage_prefix.is_empty())
            .map(|hub| (hub.storage_prefix.to_string(), vec![hub.route()]))
            .collect()
    }

    /// The built-in caches by group and resource, also under the other names they are served by.
    pub fn caches(&self) -> HashMap<GroupResource, Arc<ResourceCache>> {
        self.by_path
            .values()
            .map(|served| (served.group_resource(), served.hub.cache.clone()))
            .collect()
    }
}

fn path_key(group: &str, version: &str, resource: &str) -> (String, String, String) {
    (group.to_owned(), version.to_owned(), resource.to_owned())
}

/// The name shared by all versions of a resource: its storage prefix, or its plural if it is not stored.
fn hub_name(info: &ResourceInfo) -> Name {
    match info.storage_prefix.is_empty() {
        true => info.resource.clone(),
        false => info.storage_prefix.clone(),
    }
}

/// A form converted from another: `events` of events.k8s.io, `horizontalpodautoscalers` v1.
fn is_other_form(info: &ResourceInfo) -> bool {
    convert::conversion(&info.group, &info.version, &info.resource).is_some()
}

fn hub(
    kind: &'static dyn Kind,
    info: &ResourceInfo,
    progress: &Progress,
    stretches: &Arc<Interner>,
) -> Option<Hub> {
    let gvk = info.group_version_kind();
    let def = types::reference(&gvk)?;
    Some(Hub {
        head: codec::head(&gvk.kind, &gvk.api_version()),
        def,
        kind: KindRef::Static(kind),
        storage_prefix: info.storage_prefix.clone(),
        cache: Arc::new(ResourceCache::new(info.namespaced, progress.clone())),
        stretches: stretches.clone(),
        expires: traits::expires(info),
        alike: true,
        converted: None,
        gvk,
    })
}

fn served(info: &ResourceInfo, hub: &Arc<Hub>) -> Option<Served> {
    let gvk = info.group_version_kind();
    Some(Served {
        info: info.clone(),
        api_version: gvk.api_version(),
        list_kind: format!("{}List", gvk.kind),
        head: codec::head(&gvk.kind, &gvk.api_version()),
        def: types::reference(&gvk)?,
        kind: hub.kind.clone(),
        strict: keelson_kinds::find(&info.group, &info.resource)
            .filter(|_| traits::has_stricter_rules(info))
            .map(KindRef::Static),
        has_expressions: traits::has_expressions(info),
        conversion: convert::conversion(&info.group, &info.version, &info.resource),
        hub: hub.clone(),
        gvk,
    })
}

impl Decode for Hub {
    fn resource(&self) -> GroupResource {
        self.kind.info().group_resource()
    }

    fn prepare(&self, value: &[u8]) -> Option<BoxFuture<'static, ()>> {
        crd::building::definition(&self.reader(value).def)
    }

    fn entry(&self, key: &str, value: &[u8], revision: i64) -> Option<Entry> {
        let reader = self.reader(value);
        let decode = || {
            let served = reader.serve(value, revision);
            served.map(|served| reader.entry_of(key, revision, served))
        };
        match long_work::aside_for_bytes(value.len(), decode) {
            Ok(entry) => Some(entry),
            Err(error) => {
                let resource = &self.storage_prefix;
                tracing::error!(%resource, key, %error, "cannot decode a stored object");
                None
            }
        }
    }
}

impl Hub {
    /// The revision of the cache, in terms of the resource's store.
    pub fn progress(&self) -> &Progress {
        self.cache.progress()
    }

    /// The store that holds the resource.
    pub fn store(&self) -> &Etcd {
        self.progress().store()
    }

    /// An object from the cache, or from the store while the cache is loading.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<Arc<Entry>>, Status> {
        let Some(prefix) = self.cache.loading_from() else {
            return Ok(self.cache.get(key));
        };
        // Boxed to keep the futures of cached reads small.
        Box::pin(async {
            let Some(stored) = self.store().get(&format!("{prefix}{key}")).await? else {
                return Ok(None);
            };
            Ok(Some(Arc::new(read_entry(self.store(), self, key, &stored).await)))
        })
        .await
    }

    /// Where changes of its objects go.
    pub fn route(self: &Arc<Self>) -> Route {
        Route {
            cache: self.cache.clone(),
            decode: self.clone(),
        }
    }

    /// A stored value as it is served.
    ///
    /// # Errors
    /// The value is encrypted or is not an object of the kind.
    pub fn serve(&self, stored: &[u8], revision: i64) -> Result<codec::Served, codec::CodecError> {
        stored::serve(stored, self, revision)
    }

    /// A cache entry of an object that is ready to be served.
    pub fn entry_of(&self, key: &str, revision: i64, served: codec::Served) -> Entry {
        let names = self.kind.selectable_field_names();
        let fields = match names.is_empty() {
            true => Vec::new(),
            // A pod's fields are a small part of it: the rest is not read for them.
            false => self.kind.selectable_fields(&codec::parts(&served, names)),
        };
        let keep = traits::is_kept_parsed(self.kind.info());
        let outline = traits::is_outlined(self.kind.info()).then(|| outline::parse(&served.json));
        let mut entry = Entry::new(key, revision, served, &fields, keep, &self.stretches);
        if let Some(outline) = outline {
            entry.keep_outline(outline, &self.stretches);
        }
        if COMPRESSED.contains(&&*self.storage_prefix) {
            entry.compress(&self.stretches);
        }
        entry
    }
}

/// A kind of the built-in table, or one made at run time.
#[derive(Clone)]
pub enum KindRef {
    Static(&'static dyn Kind),
    Shared(Arc<dyn Kind>),
}

impl std::ops::Deref for KindRef {
    type Target = dyn Kind;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Static(kind) => *kind,
            Self::Shared(kind) => &**kind,
        }
    }
}
