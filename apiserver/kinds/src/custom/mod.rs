//! One version of a CRD as a [`Kind`]: validation, subresources, columns and selectable fields.
//!
//! Pruning and defaulting are in [`keelson_schema::structural`].

mod columns;
mod defaults;
mod expressions;
pub(crate) mod field_path;
mod json_path;
mod rules;
mod scaling;
mod schema;

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use keelson_cel::schema::Untyped;
use keelson_machinery::{Cursor, FieldErrors, Value, meta, names};
use keelson_schema::resources::{ResourceInfo, SubresourceInfo};
use keelson_schema::structural::Structural;

use crate::extensions::version_order;
use crate::kind::{Column, Kind, Name, Subresource};
use crate::{cells, metadata, set, strategy};
use columns::Columns;
use expressions::Expressions;
use json_path::JsonPath;
use rules::Rules;
use scaling::Scaling;
use schema::Schema;

pub(crate) use expressions::rule_environment;
pub(crate) use rules::embedded::{validate as validate_embedded, validate_kind};
pub(crate) use rules::recognized_format;

/// Returns the `openAPIV3Schema` of the version with this index in a CRD's `spec.versions`, or null if it has none.
pub type SchemaLoader = Arc<dyn Fn(usize) -> Value + Send + Sync>;

/// One served version of a custom resource.
pub struct CustomResource {
    info: ResourceInfo,
    schema: Arc<Schema>,
    /// By API version; empty if a webhook converts.
    other_schemas: Vec<(String, Arc<Schema>)>,
    status: Option<Status>,
    scaling: Option<Scaling>,
    columns: Columns,
    field_names: Vec<Name>,
    field_paths: Vec<Option<JsonPath>>,
    deprecation: Option<String>,
    list_kind: String,
    is_served: bool,
}

impl CustomResource {
    /// The served versions of a definition and its stored one, under the names that were accepted. Where a webhook
    /// converts between them all: objects may be stored in any.
    pub fn all(definition: &Value) -> Vec<Self> {
        let versions = definition["spec"]["versions"].clone();
        let load: SchemaLoader =
            Arc::new(move |index: usize| versions[index]["schema"]["openAPIV3Schema"].clone());
        Self::deferred(definition, &load)
    }

    /// As [`Self::all`], with schemas that `load` provides when they are first needed. In `definition`, a version's
    /// `schema` only has to be equal for equal schemas, and different for others.
    pub fn deferred(definition: &Value, load: &SchemaLoader) -> Vec<Self> {
        let alike = !has_conversion_webhook(definition);
        let versions = cells::list(&definition["spec"]["versions"]).iter().enumerate();
        let mut all: Vec<Self> = Vec::new();
        for (index, version) in versions.filter(|(_, version)| !is_retired(definition, version)) {
            let schema = match all.iter().find(|one| one.schema.fits(definition, version)) {
                Some(equal) => equal.schema.clone(),
                None => Arc::new(Schema::new(definition, index, load.clone())),
            };
            all.push(Self::new(definition, version, schema));
        }
        let schemas = Vec::from_iter(all.iter().map(|one| (one.info.api_version(), one.schema.clone())));
        for (index, one) in all.iter_mut().enumerate().filter(|_| alike) {
            one.other_schemas.clone_from(&schemas);
            one.other_schemas.remove(index);
        }
        all
    }

    /// The versions that [`Self::deferred`] leaves out. Admission rules may still name them.
    pub fn retired(definition: &Value, load: &SchemaLoader) -> Vec<Self> {
        let versions = cells::list(&definition["spec"]["versions"]).iter().enumerate();
        let retired = versions.filter(|(_, version)| is_retired(definition, version));
        let schema = |index| Arc::new(Schema::new(definition, index, load.clone()));
        retired
            .map(|(index, version)| Self::new(definition, version, schema(index)))
            .collect()
    }

    fn new(definition: &Value, version: &Value, schema: Arc<Schema>) -> Self {
        let info = info(definition, version);
        let subresources = &version["subresources"];
        let selectable: Vec<&str> = cells::list(&version["selectableFields"])
            .iter()
            .filter_map(|field| field["jsonPath"].as_str())
            .collect();
        let deprecation =
            (version["deprecated"] == true).then(|| match version["deprecationWarning"].as_str() {
                Some(own) => own.to_owned(),
                None => default_deprecation(definition, &info),
            });
        Self {
            other_schemas: Vec::new(),
            status: schema::has_status(version).then(|| Status {
                schema: schema.clone(),
                scaling: Scaling::of(&subresources["scale"]),
            }),
            schema,
            scaling: Scaling::of(&subresources["scale"]),
            columns: Columns::of(version),
            field_names: selectable
                .iter()
                .map(|path| path.trim_start_matches('.').to_owned().into())
                .collect(),
            field_paths: selectable.iter().map(|path| JsonPath::parse(path)).collect(),
            deprecation,
            list_kind: definition["status"]["acceptedNames"]["listKind"]
                .as_str()
                .unwrap_or("")
                .to_owned(),
            is_served: version["served"] == true,
            info,
        }
    }

    /// Whether clients may ask for this version.
    pub fn is_served(&self) -> bool {
        self.is_served
    }

    /// Whether its schema has expressions, which may take long. This builds its rules.
    pub fn has_expressions(&self) -> bool {
        self.schema.checks().expressions.is_some()
    }

    /// The kind of its lists.
    pub fn list_kind(&self) -> &str {
        &self.list_kind
    }

    /// The schema for pruning and defaulting.
    pub fn schema(&self) -> &Arc<Structural> {
        self.schema.structural()
    }

    /// Builds what reading a stored object needs: its own schema, and those of the versions it may be stored in.
    pub fn build_schemas(&self) {
        self.schema.structural();
        for (_, other) in &self.other_schemas {
            other.structural();
        }
    }
}

fn has_conversion_webhook(definition: &Value) -> bool {
    definition["spec"]["conversion"]["strategy"] == "Webhook"
}

/// Whether neither clients nor the store need this version.
fn is_retired(definition: &Value, version: &Value) -> bool {
    version["served"] != true && version["storage"] != true && !has_conversion_webhook(definition)
}

/// Validates a default value against the schema that declares it.
pub(crate) fn validate_default(schema: &Value, default: &Cursor, is_resource: bool) -> FieldErrors {
    let (mut e, value) = (FieldErrors::default(), default.value());
    let rules = Rules::of_default(schema, is_resource);
    rules.check_embedded(default.path(), value, &mut e);
    if !e.is_empty() {
        return e;
    }
    rules.check("", value, None, &mut e);
    let path = default.path().to_string();
    rules::move_below(&path, &mut e);
    if !e.is_empty() {
        return e;
    }
    if let Some(expressions) = Expressions::new(schema, is_resource, Untyped::Hidden) {
        expressions.judge_at(&path, value, None, &mut e);
        if e.is_empty() {
            expressions.judge_at(&path, value, Some(value), &mut e);
        }
    } else if !crate::cells::list(&schema["x-kubernetes-validations"]).is_empty() {
        let kind = schema["type"].as_str().unwrap_or("");
        e.invalid(default.path(), kind, expressions::NO_CEL_TYPE);
    }
    e
}

/// The warning for a deprecated version without one of its own. It suggests the newest served version.
fn default_deprecation(definition: &Value, info: &ResourceInfo) -> String {
    let versions = cells::list(&definition["spec"]["versions"]).iter();
    let current = versions.filter(|version| version["served"] == true && version["deprecated"] != true);
    let names = current
        .filter_map(|version| version["name"].as_str())
        .chain([&*info.version]);
    let warning = format!("{} {} is deprecated", info.api_version(), info.kind);
    match names
        .min_by(|a, b| version_order::best_first(a, b))
        .filter(|newest| *newest != info.version)
    {
        Some(newest) => format!("{warning}; use {}/{newest} {}", info.group, info.kind),
        None => warning,
    }
}

/// The verbs of every custom resource, in upstream's order.
const VERBS: &[&str] = &[
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "create",
    "update",
    "watch",
];

fn info(definition: &Value, version: &Value) -> ResourceInfo {
    let (spec, names) = (&definition["spec"], &definition["status"]["acceptedNames"]);
    let text = |value: &Value| -> Name { value.as_str().unwrap_or("").to_owned().into() };
    let texts = |value: &Value| -> Vec<Name> { cells::list(value).iter().map(text).collect() };
    let verbs =
        |verbs: &[&'static str]| -> Vec<Name> { verbs.iter().map(|verb| Name::from(*verb)).collect() };
    let (group, kind) = (text(&spec["group"]), text(&names["kind"]));
    let resource = text(&spec["names"]["plural"]);
    let mut subresources = Vec::new();
    if version["subresources"]["status"].is_object() {
        subresources.push(SubresourceInfo {
            name: "status".into(),
            group: group.clone(),
            version: text(&version["name"]),
            kind: kind.clone(),
            verbs: verbs(&["get", "patch", "update"]),
        });
    }
    if version["subresources"]["scale"].is_object() {
        subresources.push(SubresourceInfo {
            name: "scale".into(),
            group: "autoscaling".into(),
            version: "v1".into(),
            kind: "Scale".into(),
            verbs: verbs(&["get", "patch", "update"]),
        });
    }
    let stored = cells::list(&spec["versions"])
        .iter()
        .find(|version| version["storage"] == true);
    let stored = stored.map_or("", |version| version["name"].as_str().unwrap_or(""));
    ResourceInfo {
        storage_prefix: format!("{group}/{resource}").into(),
        storage_version: format!("{group}/{stored}").into(),
        version: text(&version["name"]),
        kind,
        singular: text(&names["singular"]),
        namespaced: spec["scope"] == "Namespaced",
        short_names: texts(&names["shortNames"]),
        categories: texts(&names["categories"]),
        verbs: verbs(VERBS),
        subresources,
        by_default: true,
        group,
        resource,
    }
}

impl Kind for CustomResource {
    fn info(&self) -> &ResourceInfo {
        &self.info
    }

    fn set_defaults(&self, obj: &mut Value) {
        self.schema.structural().set_defaults(obj);
    }

    fn has_built_rules(&self) -> bool {
        self.schema.has_checks()
    }

    fn build_rules(&self) {
        self.schema.checks();
    }

    /// The oldest custom resources were stored without a generation.
    fn complete_stored(&self, obj: &mut Value) {
        if obj["metadata"].is_object() && meta::generation(obj) == 0 {
            strategy::first_generation(obj);
        }
    }

    fn other_schema(&self, api_version: &str) -> Option<&Structural> {
        let found = self
            .other_schemas
            .iter()
            .find(|(version, _)| version == api_version);
        found.map(|(_, schema)| &**schema.structural())
    }

    fn prepare_create(&self, obj: &mut Value) {
        if self.status.is_some() {
            set::remove(obj, "status");
        }
        strategy::first_generation(obj);
    }

    /// Any change outside metadata raises the generation, even an empty value such as `selfSigned: {}`.
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        if self.status.is_some() {
            set::copy(new, old, "status");
        }
        let rest = |object: &Value| {
            let mut object = object.clone();
            set::remove(&mut object, "metadata");
            object
        };
        let changed = rest(new) != rest(old);
        let before = meta::generation(old);
        meta::set(new, "generation", (before + i64::from(changed)).max(1).into());
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let mut e = metadata::validate(new, old, self.info().namespaced, names::is_dns1123_subdomain);
        let checks = self.schema.checks();
        checks.rules.check_write("", new, old, &mut e);
        if let Some(scaling) = &self.scaling {
            scaling.check(new, &mut e);
        }
        if let Some(expressions) = &checks.expressions {
            expressions.judge(new, old, &mut e);
        }
        e
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut added: BTreeSet<&str> = meta::finalizers(new).collect();
        for stored in meta::finalizers(old.unwrap_or(&Value::Null)) {
            added.remove(stored);
        }
        let unqualified = added
            .into_iter()
            .filter(|name| metadata::is_unqualified_finalizer(name));
        unqualified
            .map(|name| {
                let path = if name.contains('.') {
                    " including a path (/)"
                } else {
                    ""
                };
                format!(
                    "metadata.finalizers: {name:?}: prefer a domain-qualified finalizer name{path} to avoid \
                     accidental conflicts with other finalizer writers"
                )
            })
            .chain(old.into_iter().flat_map(|old| self.schema.warnings(new, old)))
            .collect()
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        match (name, &self.status) {
            ("status", Some(status)) => Some(status),
            _ => None,
        }
    }

    fn selectable_field_names(&self) -> &[Name] {
        &self.field_names
    }

    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        let mut fields = strategy::metadata_fields(obj, self.info.namespaced);
        for (name, path) in self.field_names.iter().zip(&self.field_paths) {
            let text = match path.as_ref().and_then(|path| path.first(obj)) {
                None | Some(Value::Null) => String::new(),
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
            };
            fields.push((name.clone(), text));
        }
        fields
    }

    fn columns(&self) -> &[Column] {
        &self.columns.all
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        self.columns.cells(obj, now)
    }

    fn deprecation(&self) -> Option<&str> {
        self.deprecation.as_deref()
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn missing_replicas(&self, obj: &Value) -> Option<&str> {
        self.scaling.as_ref()?.missing_replicas(obj)
    }

    fn scale_of(&self, obj: &Value) -> Value {
        match &self.scaling {
            Some(scaling) => scaling.scale_of(obj),
            None => Value::Null,
        }
    }

    fn apply_scale(&self, obj: &Value, scale: &Value) -> Value {
        match &self.scaling {
            Some(scaling) => scaling.apply(obj, scale),
            None => obj.clone(),
        }
    }
}

/// The status subresource: of what is written there only the status is taken.
struct Status {
    schema: Arc<Schema>,
    scaling: Option<Scaling>,
}

impl Subresource for Status {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        let status = set::remove(new, "status");
        let owners = meta::field(new, "managedFields").clone();
        *new = old.clone();
        match status {
            Some(status) => set::put(new, "status", status),
            None => drop(set::remove(new, "status")),
        }
        meta::set(new, "managedFields", owners);
    }

    fn validate(&self, new: &Value, old: &Value) -> FieldErrors {
        let mut e = metadata::validate_update(new, old);
        let checks = self.schema.checks();
        if let Some(status) = new.get("status") {
            checks
                .status_rules
                .check_write("status", status, old.get("status"), &mut e);
        }
        if let Some(scaling) = &self.scaling {
            scaling.check_status(new, &mut e);
        }
        if let Some(expressions) = &checks.expressions {
            expressions.judge(new, Some(old), &mut e);
        }
        e
    }

    fn warnings(&self, new: &Value, old: &Value) -> Vec<String> {
        self.schema.warnings(new, old)
    }
}

#[cfg(test)]
mod tests;
