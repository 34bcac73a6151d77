//! Builds `/openapi/v2` and `/openapi/v3/...` from the schema tables and the CRDs.
//!
//! Documents are built on request; the caller caches them. Their hash comes from their inputs, so the index is cheap.
//! Aggregated API servers are merged into v2 ([`Other`]) and have their own v3 documents. The deprecated `/watch/`
//! paths are not published.

mod custom;
mod descriptions;
mod enums;
mod others;
mod output;
mod paths;
mod protobuf;
mod schema;

use std::collections::{BTreeSet, HashMap};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::LazyLock;

use keelson_schema::resources::{self, ResourceInfo};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha512};

pub use custom::{Custom, definition_name};
use custom::{Definitions, Schemas};
use descriptions::Descriptions;
use others::Added;
pub use others::Other;
use output::Output;
pub use output::Sink;
use protobuf::Protobuf;
use schema::Form;

/// What the documents describe. The functions of this crate with the names of its methods omit nothing.
#[derive(Clone, Copy)]
pub struct Published<'a> {
    customs: &'a [Custom<'a>],
    omitted: &'a [&'a ResourceInfo],
    schemas: Option<Schemas<'a>>,
}

// Callers may rely on these traits, which the function in `schemas` would remove. That function only reads.
impl UnwindSafe for Published<'_> {}
impl RefUnwindSafe for Published<'_> {}

impl<'a> Published<'a> {
    /// The built-in resources except `omitted`, and the custom ones.
    pub fn new(customs: &'a [Custom<'a>], omitted: &'a [&'a ResourceInfo]) -> Self {
        Self {
            customs,
            omitted,
            schemas: None,
        }
    }

    /// Asks `load` for each schema as it is written, in place of [`Custom::schema`]. Only one is then parsed at a time.
    #[must_use]
    pub fn with_schemas(mut self, load: &'a (dyn Fn(&ResourceInfo) -> Value + Sync)) -> Self {
        self.schemas = Some(load);
        self
    }

    pub fn v2(self, version: &str, others: &[&Other]) -> Vec<u8> {
        swagger(Document::default(), version, self, others)
    }

    pub fn v2_protobuf(self, version: &str, others: &[&Other]) -> Vec<u8> {
        swagger(Protobuf::v2(), version, self, others)
    }

    /// As [`Self::v2`], without holding the whole document.
    pub fn v2_in_parts(self, version: &str, others: &[&Other], sink: Sink<'_>) {
        let out = Output::in_parts(sink);
        swagger(Document { out }, version, self, others);
    }

    /// As [`Self::v2_protobuf`], without holding the whole document.
    pub fn v2_protobuf_in_parts(self, version: &str, others: &[&Other], sink: Sink<'_>) {
        let out = Output::in_parts(sink);
        swagger(Protobuf::v2().with_output(out), version, self, others);
    }

    pub fn v3(self, path: &str, version: &str) -> Option<Vec<u8>> {
        versioned(Document::default(), path, version, self)
    }

    pub fn v3_protobuf(self, path: &str, version: &str) -> Option<Vec<u8>> {
        versioned(Protobuf::v3(), path, version, self)
    }

    pub fn v3_index(self, version: &str) -> Vec<u8> {
        // Each hash would otherwise search all custom resources.
        let mut by_document: HashMap<String, Vec<Custom<'a>>> = HashMap::new();
        for custom in self.customs {
            let own = by_document.entry(document_of(custom.info)).or_default();
            own.push(custom.clone());
        }
        let entry = |path: &String| {
            let customs = by_document.get(path).map(Vec::as_slice).unwrap_or_default();
            let hash = Published::new(customs, self.omitted).hash(path, version, &[]);
            let url = format!("/openapi/v3/{path}?hash={hash}");
            (path.clone(), json!({"serverRelativeURL": url}))
        };
        let paths: serde_json::Map<String, Value> = self.documents().iter().map(entry).collect();
        json!({"paths": paths}).to_string().into_bytes()
    }

    pub fn hash(self, path: &str, version: &str, others: &[&Other]) -> String {
        digest(path, version, self, others)
    }

    pub fn documents(self) -> BTreeSet<String> {
        let mut paths: BTreeSet<String> = self.served().map(document_of).collect();
        paths.extend(["api", "apis", "version"].map(str::to_owned));
        let groups = self.served().filter(|one| !one.group.is_empty());
        paths.extend(groups.map(|one| format!("apis/{}", one.group)));
        paths
    }

    fn served(self) -> impl Iterator<Item = &'a ResourceInfo> {
        let built_in = resources::all().iter();
        let built_in = built_in.filter(move |one| one.by_default && !self.omitted.contains(one));
        built_in.chain(self.customs.iter().map(|custom| custom.info))
    }
}

/// The whole API as OpenAPI v2 (Swagger), in JSON. `version` is the server's (`v1.36.0`).
pub fn v2(version: &str, customs: &[Custom<'_>], others: &[&Other]) -> Vec<u8> {
    Published::new(customs, &[]).v2(version, others)
}

/// The same in protobuf, as `openapi.v2.Document`.
pub fn v2_protobuf(version: &str, customs: &[Custom<'_>], others: &[&Other]) -> Vec<u8> {
    Published::new(customs, &[]).v2_protobuf(version, others)
}

fn swagger(mut out: impl Writer, version: &str, published: Published<'_>, others: &[&Other]) -> Vec<u8> {
    let served: Vec<&ResourceInfo> = published.served().collect();
    let made = Definitions::of(published.customs, published.schemas);
    let descriptions = Descriptions::load();
    out.entry("swagger", &"2.0".into());
    out.entry("info", &info(version));
    let names = schema::closure(&paths::roots(&served, &made));
    let definition = |name: &str| {
        let schema = made.get(name, &descriptions, Form::V2);
        schema.unwrap_or_else(|| schema::definition(name, &descriptions, Form::V2))
    };
    out.section("paths");
    let mut written = BTreeSet::new();
    for resources in paths::by_group_version(&served) {
        for (path, item) in paths::items(&resources, &made, Form::V2) {
            out.entry(&path, &item);
            written.insert(path);
        }
    }
    let own = |name: &str| names.contains(name).then(|| definition(name));
    let added = Added::of(others, |path| written.contains(path), own);
    for (path, item) in &added.paths {
        out.entry(path, item);
    }
    out.close();
    out.section("definitions");
    for name in &names {
        let mut schema = definition(name);
        added.complete(name, &mut schema);
        out.entry(name, &schema);
    }
    for (name, schema) in &added.definitions {
        out.entry(name, schema);
    }
    out.close();
    let token = json!({"description": "Bearer Token authentication", "type": "apiKey", "name": "authorization",
        "in": "header"});
    out.entry("securityDefinitions", &json!({"BearerToken": token}));
    out.entry("security", &json!([{"BearerToken": []}]));
    out.finish()
}

/// One document of OpenAPI v3, in JSON: `api/v1`, `apis/apps/v1`; `None` where the path names none.
pub fn v3(path: &str, version: &str, customs: &[Custom<'_>]) -> Option<Vec<u8>> {
    Published::new(customs, &[]).v3(path, version)
}

/// The same in protobuf, as `openapi.v3.Document`.
pub fn v3_protobuf(path: &str, version: &str, customs: &[Custom<'_>]) -> Option<Vec<u8>> {
    Published::new(customs, &[]).v3_protobuf(path, version)
}

fn versioned(mut out: impl Writer, path: &str, version: &str, published: Published<'_>) -> Option<Vec<u8>> {
    let served: Vec<&ResourceInfo> = published
        .served()
        .filter(|one| document_of(one) == path)
        .collect();
    let known = !served.is_empty();
    if !known && !published.documents().contains(path) {
        return None;
    }
    let made = Definitions::of(published.customs, published.schemas);
    out.entry("openapi", &"3.0.0".into());
    out.entry("info", &info(version));
    out.section("paths");
    let items = if known {
        paths::items(&served, &made, Form::V3)
    } else {
        vec![paths::root_item(path)]
    };
    for (path, item) in items {
        out.entry(&path, &item);
    }
    out.close();
    out.section("components");
    if known {
        out.section("schemas");
        let descriptions = Descriptions::load();
        for name in schema::closure(&paths::roots(&served, &made)) {
            let schema = made.get(&name, &descriptions, Form::V3);
            let schema = schema.unwrap_or_else(|| schema::definition(&name, &descriptions, Form::V3));
            out.entry(&name, &schema);
        }
        out.close();
    }
    let token = json!({"description": "Bearer Token authentication", "type": "apiKey", "name": "authorization",
        "in": "header"});
    out.entry("securitySchemes", &json!({"BearerToken": token}));
    out.close();
    Some(out.finish())
}

/// `/openapi/v3`: every document with the hash that makes it cacheable for ever.
pub fn v3_index(version: &str, customs: &[Custom<'_>]) -> Vec<u8> {
    Published::new(customs, &[]).v3_index(version)
}

/// The hash of what all documents are made from: long, and the same as long as the process lives.
static MADE_FROM: LazyLock<[u8; 64]> = LazyLock::new(|| {
    let mut hasher = Sha512::new();
    for part in [
        descriptions::BLOB,
        schema::FACTS,
        enums::TABLE.as_bytes(),
        env!("CARGO_PKG_VERSION").as_bytes(),
    ] {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
});

/// The hash of a document: changes whenever its text does. `path` is one of [`documents`].
pub fn hash(path: &str, version: &str, customs: &[Custom<'_>]) -> String {
    hash_with(path, version, customs, &[])
}

/// The same of `v2` and `v2.protobuf`, which others are part of.
pub fn hash_with(path: &str, version: &str, customs: &[Custom<'_>], others: &[&Other]) -> String {
    Published::new(customs, &[]).hash(path, version, others)
}

fn digest(path: &str, version: &str, published: Published<'_>, others: &[&Other]) -> String {
    let mut hasher = Sha512::new();
    hasher.update(*MADE_FROM);
    hasher.update(version);
    hasher.update([0]);
    hasher.update(path);
    let is_described = |info: &ResourceInfo| path.starts_with("v2") || document_of(info) == path;
    for info in published.omitted.iter().filter(|info| is_described(info)) {
        hasher.update([2]);
        hasher.update(format!("{}/{}", document_of(info), info.resource));
    }
    for custom in published
        .customs
        .iter()
        .filter(|custom| is_described(custom.info))
    {
        hasher.update([0]);
        hasher.update(&custom.stamp);
    }
    for other in others {
        hasher.update([1]);
        hasher.update(other.stamp());
    }
    hex::encode_upper(hasher.finalize())
}

/// The paths of the documents of OpenAPI v3.
pub fn documents(customs: &[Custom<'_>]) -> BTreeSet<String> {
    Published::new(customs, &[]).documents()
}

/// `api/v1` or `apis/apps/v1`.
fn document_of(resource: &ResourceInfo) -> String {
    match &*resource.group {
        "" => format!("api/{}", resource.version),
        group => format!("apis/{group}/{}", resource.version),
    }
}

fn info(version: &str) -> Value {
    json!({"title": "Kubernetes", "version": version})
}

/// Writes a document entry by entry, to avoid holding it in memory twice.
trait Writer {
    /// A field of the document, or of the section being written.
    fn entry(&mut self, key: &str, value: &Value);
    /// Starts a field that is an object, to be written by its entries.
    fn section(&mut self, key: &str);
    /// Ends what was started last.
    fn close(&mut self);
    fn finish(self) -> Vec<u8>;
}

/// A document as JSON text.
#[derive(Default)]
struct Document<'a> {
    out: Output<'a>,
}

impl Document<'_> {
    fn key(&mut self, key: &str) {
        let last = self.out.last();
        let text = &mut self.out.open;
        match last {
            None => text.push(b'{'),
            // The first of its section.
            Some(b'{') => {}
            Some(_) => text.push(b','),
        }
        text.extend_from_slice(Value::from(key).to_string().as_bytes());
        text.push(b':');
    }
}

impl Writer for Document<'_> {
    fn entry(&mut self, key: &str, value: &Value) {
        self.key(key);
        serde_json::to_writer(&mut self.out.open, value).expect("writing to memory cannot fail");
        self.out.end_entry();
    }

    fn section(&mut self, key: &str) {
        self.key(key);
        self.out.open.push(b'{');
    }

    fn close(&mut self) {
        self.out.open.push(b'}');
    }

    fn finish(mut self) -> Vec<u8> {
        self.close();
        self.out.finish()
    }
}

#[cfg(test)]
mod tests;
