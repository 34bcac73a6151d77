//! Converted versions of one write's objects, for synchronous code.
//!
//! A lookup of a missing version is recorded. [`Views::complete`] then calls the webhook and tells the caller to run again.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_machinery::{Status, Value, meta};
use keelson_schema::managed::Versions as OwnersVersions;
use keelson_schema::types::TypeDef;
use parking_lot::Mutex;

use super::versions::Versions;
use crate::registry::Backend;
use crate::registry::Hub;

/// The requested conversions and their results.
pub struct Views {
    versions: Arc<Versions>,
    /// The lock is held for a look at the list.
    asked: Mutex<Vec<View>>,
}

struct View {
    object: Value,
    api_version: String,
    made: Option<Value>,
}

impl Views {
    /// `None`: no webhook converts objects of this resource.
    pub fn of(hub: &Hub) -> Option<Self> {
        let converted = hub.converted.as_ref()?;
        Some(Self {
            versions: converted.versions.clone(),
            asked: Mutex::default(),
        })
    }

    /// The object in that version; as it is, where that is still to be made.
    pub fn get(&self, object: &Value, api_version: &str) -> Value {
        if meta::api_version(object) == api_version {
            return object.clone();
        }
        let mut asked = self.asked.lock();
        let known = asked
            .iter()
            .find(|view| view.api_version == api_version && view.object == *object);
        match known {
            Some(view) => view.made.as_ref().unwrap_or(object).clone(),
            None => {
                asked.push(View {
                    object: object.clone(),
                    api_version: api_version.to_owned(),
                    made: None,
                });
                object.clone()
            }
        }
    }

    /// Makes what was missing. `false`: nothing was.
    ///
    /// # Errors
    /// The webhook does not convert it.
    pub async fn complete(&self, backend: &Backend) -> Result<bool, Status> {
        let mut missing: BTreeMap<String, (Vec<usize>, Vec<Value>)> = BTreeMap::new();
        for (index, view) in self.asked.lock().iter().enumerate() {
            if view.made.is_none() {
                let (indexes, objects) = missing.entry(view.api_version.clone()).or_default();
                indexes.push(index);
                objects.push(view.object.clone());
            }
        }
        let is_complete = missing.is_empty();
        for (api_version, (indexes, objects)) in missing {
            let made = self.versions.convert(backend, objects, &api_version).await?;
            let mut asked = self.asked.lock();
            for (index, made) in indexes.into_iter().zip(made) {
                asked[index].made = Some(made);
            }
        }
        Ok(!is_complete)
    }
}

impl OwnersVersions for Views {
    fn definition(&self, api_version: &str) -> Option<&TypeDef> {
        self.versions.find(api_version).map(|hub| &*hub.def)
    }

    fn converted(&self, object: &Value, api_version: &str) -> Value {
        self.get(object, api_version)
    }
}
