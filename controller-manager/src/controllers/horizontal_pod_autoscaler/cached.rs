//! An autoscaler with the `observedGeneration` of its conditions, which 1.36's types lack.
//!
//! The field is kept outside the object with 1.37's types too, so that both builds compare statuses without it.

use std::collections::BTreeMap;

use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use keelson_controller::Action;
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::Value;

#[derive(Clone, Debug)]
pub struct CachedAutoscaler {
    pub object: HorizontalPodAutoscaler,
    /// By condition type.
    generations: BTreeMap<String, i64>,
}

impl CachedAutoscaler {
    /// The write of a status that differs. The conditions in `evaluated` get the current generation.
    pub fn write_status(&self, status: HorizontalPodAutoscalerStatus, evaluated: &[&str]) -> Option<Action> {
        let mut updated = self.object.clone();
        updated.status = Some(status);
        if updated.status == self.object.status {
            return None;
        }
        let mut action = Action::update_status(&updated);
        let conditions = action.body.pointer_mut("/status/conditions");
        for condition in conditions.and_then(Value::as_array_mut).into_iter().flatten() {
            let type_ = condition["type"].as_str().unwrap_or_default();
            let generation = match evaluated.contains(&type_) {
                true => updated.metadata.generation,
                false => self.generations.get(type_).copied(),
            };
            if let Some(generation) = generation {
                condition["observedGeneration"] = generation.into();
            }
        }
        Some(action)
    }
}

impl<'de> Deserialize<'de> for CachedAutoscaler {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut value = Value::deserialize(deserializer)?;
        let conditions = value
            .pointer_mut("/status/conditions")
            .and_then(Value::as_array_mut);
        let generations = conditions.into_iter().flatten().filter_map(|condition| {
            let generation = condition.get_mut("observedGeneration")?.take().as_i64()?;
            Some((condition["type"].as_str()?.to_owned(), generation))
        });
        Ok(Self {
            generations: generations.collect(),
            object: serde_json::from_value(value).map_err(D::Error::custom)?,
        })
    }
}

impl Resource for CachedAutoscaler {
    const API_VERSION: &'static str = HorizontalPodAutoscaler::API_VERSION;
    const GROUP: &'static str = HorizontalPodAutoscaler::GROUP;
    const KIND: &'static str = HorizontalPodAutoscaler::KIND;
    const VERSION: &'static str = HorizontalPodAutoscaler::VERSION;
    const URL_PATH_SEGMENT: &'static str = HorizontalPodAutoscaler::URL_PATH_SEGMENT;
    type Scope = NamespaceResourceScope;
}

impl Metadata for CachedAutoscaler {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.object.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.object.metadata
    }
}
