//! Decodes only the fields of a kind that a program reads.
//!
//! Skipping a field costs much less than decoding it. A projected object is incomplete, so it must never be the body of a PUT.

mod skipping;

use std::borrow::Cow;
use std::fmt::Debug;

use kube::Resource;
use kube::api::ObjectMeta;
use serde::de::{Deserialize, DeserializeOwned, Deserializer};

/// Names the fields of a kind that a program does not read.
pub trait Projection: Clone + Debug + Send + Sync + 'static {
    /// The kind.
    type Object: Resource + Clone + Debug + DeserializeOwned + Send + Sync;

    /// The JSON names of the fields to skip in each struct called `type_name`, such as `Container`.
    fn skipped(type_name: &str) -> &'static [&'static str];

    /// Decodes the fields that are not skipped.
    fn decode<'de, D: Deserializer<'de>>(fields: D) -> Result<Self::Object, D::Error> {
        Self::Object::deserialize(fields)
    }
}

/// An object that is decoded without the fields that `P` skips. Use it as the type of an `Api`.
#[derive(Clone, Debug)]
pub struct Projected<P: Projection>(pub P::Object);

/// The fields of a container that only its node needs, and that cannot refer to a Secret.
pub const CONTAINER_RUNTIME_FIELDS: &[&str] = &[
    "args",
    "command",
    "imagePullPolicy",
    "lifecycle",
    "livenessProbe",
    "readinessProbe",
    "securityContext",
    "startupProbe",
    "terminationMessagePath",
    "terminationMessagePolicy",
    "volumeMounts",
];

/// The fields of a container's status that identify it to its runtime.
pub const CONTAINER_STATUS_RUNTIME_FIELDS: &[&str] =
    &["containerID", "image", "imageID", "user", "volumeMounts"];

/// A deserializer without the fields that `P` skips, for a type that decodes the parts of an object itself.
pub fn skipping<'de, P: Projection, D: Deserializer<'de>>(
    deserializer: D,
) -> impl Deserializer<'de, Error = D::Error> {
    skipping::Skipping::new(deserializer, P::skipped)
}

impl<'de, P: Projection> Deserialize<'de> for Projected<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        P::decode(skipping::<P, D>(deserializer)).map(Self)
    }
}

impl<P: Projection> Resource for Projected<P> {
    type DynamicType = <P::Object as Resource>::DynamicType;
    type Scope = <P::Object as Resource>::Scope;

    fn kind(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        P::Object::kind(dynamic)
    }

    fn group(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        P::Object::group(dynamic)
    }

    fn version(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        P::Object::version(dynamic)
    }

    fn plural(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        P::Object::plural(dynamic)
    }

    fn metadata_api() -> bool {
        P::Object::metadata_api()
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.meta_mut()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use kube::api::WatchEvent;
    use serde_json::json;

    use super::*;

    #[derive(Clone, Debug)]
    struct UnnamedPorts;

    impl Projection for UnnamedPorts {
        type Object = Service;

        fn skipped(type_name: &str) -> &'static [&'static str] {
            if type_name == "ServicePort" {
                &["name"]
            } else {
                &[]
            }
        }
    }

    #[test]
    fn skips_fields_only_in_the_named_struct() {
        let object = r#"{"metadata": {"name": "a", "labels": {"name": "b"}}, "status": null,
            "spec": {"ports": [{"n\u0061me": "c", "port": 80, "targetPort": "http"}]}}"#;
        let expected = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a", "labels": {"name": "b"}},
            "spec": {"ports": [{"port": 80, "targetPort": "http"}]}});
        for event in [
            format!(r#"{{"type": "ADDED", "object": {object}}}"#),
            format!(r#"{{"object": {object}, "type": "ADDED"}}"#),
        ] {
            let event: WatchEvent<Projected<UnnamedPorts>> = serde_json::from_str(&event).unwrap();
            let WatchEvent::Added(Projected(service)) = event else {
                panic!("{event:?}")
            };
            assert_eq!(json!(service), expected);
        }
    }
}
