//! The type under which a cache asks for its objects.

use std::borrow::Cow;
use std::marker::PhantomData;

use keelson_client::projection::{Projected, Projection};
use kube::Resource;
use kube::api::ObjectMeta;
use kube::core::DynamicResourceScope;
use serde::{Deserialize, Deserializer};

use super::kinds::Kind;

#[derive(Clone, Debug)]
pub struct Wire<K>(pub K);

/// Skips the fields that no cache keeps. The conditions of a Service may also be impossible to decode.
#[derive(Clone, Debug)]
struct Decoded<K>(PhantomData<K>);

impl<K: Kind> Projection for Decoded<K> {
    type Object = K;

    fn skipped(type_name: &str) -> &'static [&'static str] {
        match type_name {
            "ObjectMeta" => &[
                "managedFields",
                "ownerReferences",
                "finalizers",
                "generateName",
                "selfLink",
            ],
            "ServiceStatus" => &["conditions"],
            "Endpoint" => &["targetRef", "hints", "deprecatedTopology", "hostname", "zone"],
            _ => &[],
        }
    }
}

impl<'de, K: Kind> Deserialize<'de> for Wire<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Projected::<Decoded<K>>::deserialize(deserializer).map(|object| Self(object.0))
    }
}

impl<K: Kind> Resource for Wire<K> {
    type DynamicType = K::DynamicType;
    /// `Api` takes a namespace together with a dynamic type only for this scope.
    type Scope = DynamicResourceScope;

    fn kind(kind: &K::DynamicType) -> Cow<'_, str> {
        K::kind(kind)
    }

    fn group(kind: &K::DynamicType) -> Cow<'_, str> {
        K::group(kind)
    }

    fn version(kind: &K::DynamicType) -> Cow<'_, str> {
        K::version(kind)
    }

    fn plural(kind: &K::DynamicType) -> Cow<'_, str> {
        K::plural(kind)
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.meta_mut()
    }
}
