//! Kinds that extend the API: `apiextensions.k8s.io` and `apiregistration.k8s.io`.

mod api_service;
mod approval;
pub mod beta;
mod ca_bundle;
mod definition;
pub mod lifecycle;
mod schema;
pub mod version_order;

use keelson_machinery::{Cursor, Value};

pub use api_service::APIService;
pub use definition::CustomResourceDefinition;

/// The `generateName` and `name` that are set but differ from the name the spec dictates.
fn names_other_than<'a>(obj: &'a Value, wanted: &'a str) -> impl Iterator<Item = Cursor<'a>> {
    let names = ["generateName", "name"].map(|key| Cursor::root(obj).child("metadata").child(key));
    names
        .into_iter()
        .filter(move |name| !name.is_zero() && name.str() != wanted)
}
