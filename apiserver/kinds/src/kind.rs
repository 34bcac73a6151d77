//! The contract of a kind. Built-in kinds are unit structs in a table; a CustomResourceDefinition implements
//! the same trait at run time, so nothing here is `static` or generic.

use jiff::Timestamp;
use keelson_machinery::{FieldErrors, Value};
use keelson_schema::resources::ResourceInfo;

pub use crate::column::{Column, Name};
use crate::{cells, scale, selectable};

/// What a write to a subresource (`status`, `ephemeralcontainers`, `approval`, ...) may change.
pub trait Subresource: Send + Sync {
    /// Puts back from `old` everything this subresource may not change.
    fn prepare_update(&self, new: &mut Value, old: &Value);
    /// Fills times the client left open; after `prepare_update`.
    fn stamp(&self, _new: &mut Value, _old: &Value, _now: Timestamp) {}
    /// Every error of the update; metadata included.
    fn validate(&self, new: &Value, old: &Value) -> FieldErrors;
    /// Warning headers of the update.
    fn warnings(&self, _new: &Value, _old: &Value) -> Vec<String> {
        Vec::new()
    }
}

/// All the server must know about one kind. Every method is a pure function of its arguments.
pub trait Kind: Send + Sync + 'static {
    /// Names, scope, verbs and storage of the resource.
    fn info(&self) -> &ResourceInfo;

    /// Versioned defaulting: on create, on update, and on reading old stored objects.
    fn set_defaults(&self, _obj: &mut Value) {}

    /// Completes an object that an older server stored, where that depends on the cluster's settings.
    fn complete_stored(&self, _obj: &mut Value) {}

    /// Whether validation can start at once. A custom resource builds its rules on first use.
    fn has_built_rules(&self) -> bool {
        true
    }

    /// Builds the rules now, so that the caller chooses the thread.
    fn build_rules(&self) {}

    /// The schema of another version of a custom resource that has no conversion webhook.
    fn other_schema(&self, _api_version: &str) -> Option<&keelson_schema::structural::Structural> {
        None
    }

    /// A new object with the defaults that [`Kind::canonicalize`] will add, if any. Its creator owns them too.
    fn with_deferred_defaults(&self, _obj: &Value) -> Option<Value> {
        None
    }

    /// Before validation of a create: drops what the client may not set, sets the generation. Name, namespace and
    /// uid are filled in by then.
    fn prepare_create(&self, _obj: &mut Value) {}

    /// Before validation of an update: keeps what a plain update may not change, counts the generation up.
    fn prepare_update(&self, _new: &mut Value, _old: &Value) {}

    /// Every error at once, metadata included; `old` is the stored object of an update.
    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors;

    /// Texts of `Warning` headers.
    fn warnings(&self, _new: &Value, _old: Option<&Value>) -> Vec<String> {
        Vec::new()
    }

    /// Warnings that a create gets even if it is refused, about the object before [`Kind::prepare_create`].
    fn warnings_if_invalid(&self, _new: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Fills in defaults that need the current time: before ownership is recorded, and again after `prepare_create` or
    /// `prepare_update`.
    fn stamp(&self, _obj: &mut Value, _now: Timestamp) {}

    /// Last changes before the object is stored, after validation.
    fn canonicalize(&self, _obj: &mut Value) {}

    /// A subresource that reads and writes the same object; `scale`, `binding`, `eviction` have modules of
    /// their own.
    fn subresource(&self, _name: &str) -> Option<&dyn Subresource> {
        None
    }

    /// The `status` subresource.
    fn status(&self) -> Option<&dyn Subresource> {
        self.subresource("status")
    }

    /// Field labels a selector may name, beside `metadata.name` and `metadata.namespace`.
    fn selectable_field_names(&self) -> &[Name] {
        &[]
    }

    /// Values of every selectable field, `metadata.name` and `metadata.namespace` first.
    fn selectable_fields(&self, obj: &Value) -> Vec<(Name, String)> {
        selectable::metadata_fields(obj, self.info().namespaced)
    }

    /// The field a selector's label stands for, or upstream's refusal.
    fn convert_field_label(&self, label: &str) -> Result<Name, String> {
        selectable::convert_field_label(self.selectable_field_names(), label)
    }

    /// Columns of the table form.
    fn columns(&self) -> &[Column] {
        cells::NAME_AND_AGE
    }

    /// One row: as many cells as columns.
    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        vec![cells::name(obj), cells::age(obj, now)]
    }

    /// The `conditions` of the object's table row, as JSON.
    fn row_conditions(&self, _obj: &Value) -> Option<&'static str> {
        None
    }

    /// The object's `autoscaling/v1 Scale`, where it has that subresource.
    fn scale_of(&self, obj: &Value) -> Value {
        scale::scale_of(obj)
    }

    /// The declared path of the desired replicas, if the object has no value there.
    #[doc(hidden)]
    fn missing_replicas(&self, _obj: &Value) -> Option<&str> {
        None
    }

    /// The object with the replicas of a Scale.
    fn apply_scale(&self, obj: &Value, scale: &Value) -> Value {
        scale::apply_scale(obj, scale)
    }

    /// The object as the first request to delete it marks it, beside what every kind's deletion does.
    fn marked_for_deletion(&self, _obj: &Value, _now: Timestamp) -> Option<Value> {
        None
    }

    /// What every answer about this kind warns of, e.g. `v1 Endpoints is deprecated in v1.33+; ...`.
    fn deprecation(&self) -> Option<&str> {
        None
    }

    /// Whether a name from `generateName` gets a random suffix.
    fn suffixes_generated_name(&self) -> bool {
        true
    }

    /// Whether PUT on a name that does not exist creates it.
    fn create_on_update(&self) -> bool {
        false
    }

    /// Whether an update without resourceVersion is taken.
    fn unconditional_update(&self) -> bool {
        true
    }

    /// Seconds the object stays after a delete asked for `grace`; `None`: the kind is removed at once.
    fn graceful_delete(&self, _obj: &Value, _grace: Option<i64>) -> Option<i64> {
        None
    }

    /// Whether a delete without propagation policy orphans the dependents (upstream's legacy default).
    fn orphans_by_default(&self) -> bool {
        false
    }
}

/// Implements [`Kind::info`] from the resource table, looked up once.
macro_rules! resource {
    ($group:literal, $version:literal, $resource:literal) => {
        fn info(&self) -> &::keelson_schema::resources::ResourceInfo {
            static INFO: ::std::sync::OnceLock<&'static ::keelson_schema::resources::ResourceInfo> =
                ::std::sync::OnceLock::new();
            INFO.get_or_init(|| {
                ::keelson_schema::resources::find($group, $version, $resource)
                    .expect("the resource table has every built-in kind")
            })
        }
    };
}
pub(crate) use resource;
