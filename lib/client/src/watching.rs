//! Lists and watches a kind, including objects that the API accepts and k8s-openapi cannot decode.
//!
//! One such object would otherwise fail every list of its kind.

use std::borrow::Cow;

use futures::{Stream, TryStreamExt};
use kube::api::ObjectMeta;
use kube::core::DynamicResourceScope;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Resource};
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::Value;

use crate::informer::Object;

/// Kinds whose conditions the API server does not validate, so that their time can be null.
const UNVALIDATED_CONDITIONS: [&str; 2] = ["Service", "ServiceCIDR"];
/// Go's zero time, which the API writes as null.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// As kube's `watcher`, through the client that `adapt` makes of the API's.
pub(crate) fn watch<K: Object>(
    api: Api<K>,
    config: watcher::Config,
    adapt: fn(Client) -> Client,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send {
    let api: Api<Lenient<K>> = match api.namespace().map(str::to_owned) {
        Some(namespace) => Api::namespaced_with(adapt(api.into_client()), &namespace, &()),
        None => Api::all_with(adapt(api.into_client()), &()),
    };
    watcher::watcher(api, config).map_ok(|event| map_event(event, |object| object.0))
}

pub(crate) fn map_event<A, B>(event: Event<A>, convert: fn(A) -> B) -> Event<B> {
    match event {
        Event::Init => Event::Init,
        Event::InitApply(object) => Event::InitApply(convert(object)),
        Event::InitDone => Event::InitDone,
        Event::Apply(object) => Event::Apply(convert(object)),
        Event::Delete(object) => Event::Delete(convert(object)),
    }
}

#[derive(Clone, Debug)]
struct Lenient<K>(K);

impl<'de, K: Object> Deserialize<'de> for Lenient<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !UNVALIDATED_CONDITIONS.contains(&&*K::kind(&())) {
            return K::deserialize(deserializer).map(Self);
        }
        // From text, because decoding from a `Value` would compile every kind's decoder once more.
        let text = with_condition_times(Value::deserialize(deserializer)?).to_string();
        serde_json::from_str(&text).map(Self).map_err(D::Error::custom)
    }
}

fn with_condition_times(mut object: Value) -> Value {
    let conditions = object
        .pointer_mut("/status/conditions")
        .and_then(Value::as_array_mut);
    for condition in conditions.into_iter().flatten().filter_map(Value::as_object_mut) {
        let time = condition.entry("lastTransitionTime").or_insert(Value::Null);
        if time.is_null() {
            *time = ZERO_TIME.into();
        }
    }
    object
}

impl<K: Object> Resource for Lenient<K> {
    type DynamicType = ();
    type Scope = DynamicResourceScope;

    fn kind(dynamic: &()) -> Cow<'_, str> {
        K::kind(dynamic)
    }

    fn group(dynamic: &()) -> Cow<'_, str> {
        K::group(dynamic)
    }

    fn version(dynamic: &()) -> Cow<'_, str> {
        K::version(dynamic)
    }

    fn plural(dynamic: &()) -> Cow<'_, str> {
        K::plural(dynamic)
    }

    fn metadata_api() -> bool {
        K::metadata_api()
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
    use k8s_openapi::api::networking::v1::ServiceCIDR;
    use serde_json::json;

    use super::*;

    #[test]
    fn conditions_without_a_time_get_the_zero_time() {
        let object = json!({"metadata": {"name": "a"}, "status": {"conditions": [
            {"type": "Null", "lastTransitionTime": null},
            {"type": "Absent"},
            {"type": "Set", "lastTransitionTime": "2026-01-02T03:04:05Z"},
        ]}});
        assert!(Service::deserialize(&object).is_err());
        let service = Lenient::<Service>::deserialize(&object).unwrap().0;
        let range = Lenient::<ServiceCIDR>::deserialize(&object).unwrap().0;
        for decoded in [json!(service), json!(range)] {
            let times = [0, 1, 2].map(|index| &decoded["status"]["conditions"][index]["lastTransitionTime"]);
            assert_eq!(times, [ZERO_TIME, ZERO_TIME, "2026-01-02T03:04:05Z"]);
        }
    }
}
