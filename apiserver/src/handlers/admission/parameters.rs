//! Converts policy parameters that are cached in another version than their policy names.
//!
//! Policies are evaluated synchronously. A lookup that needs a conversion is recorded and fails; the caller then runs
//! [`Parameters::complete`] and evaluates again. A webhook's answer is cached with the object, so it is asked once.

use std::sync::Arc;

use keelson_machinery::{GroupVersionResource, Status, Value, meta};
use parking_lot::Mutex;

use crate::handlers::Api;
use crate::storage::keys;

type Converted = Result<Vec<Arc<Value>>, Status>;

/// The conversions of one request: one for each binding that needs any.
#[derive(Default)]
pub(super) struct Parameters {
    /// Never locked across an await.
    lookups: Mutex<Vec<(Lookup, Option<Converted>)>>,
}

#[derive(Clone, PartialEq)]
struct Lookup {
    resource: GroupVersionResource,
    keys: Vec<String>,
}

impl Parameters {
    pub(super) fn get(&self, resource: GroupVersionResource, cached: &[Arc<Value>]) -> Converted {
        let key = |object: &Arc<Value>| keys::local(meta::namespace(object), meta::name(object));
        let lookup = Lookup {
            resource,
            keys: cached.iter().map(key).collect(),
        };
        let mut lookups = self.lookups.lock();
        match lookups.iter().position(|(known, _)| *known == lookup) {
            Some(index) => lookups[index].1.clone().unwrap_or_else(pending),
            None => {
                lookups.push((lookup, None));
                pending()
            }
        }
    }

    /// Makes the missing conversions, and returns whether there were any. A failure is left to the failure policy.
    pub(super) async fn complete(&self, api: &Api) -> bool {
        let mut was_missing = false;
        while let Some((index, lookup)) = self.first_missing() {
            let converted = Box::pin(convert(api, &lookup)).await;
            self.lookups.lock()[index].1 = Some(converted);
            was_missing = true;
        }
        was_missing
    }

    fn first_missing(&self) -> Option<(usize, Lookup)> {
        let lookups = self.lookups.lock();
        let index = lookups.iter().position(|(_, converted)| converted.is_none())?;
        Some((index, lookups[index].0.clone()))
    }
}

fn pending() -> Converted {
    Err(Status::internal("the parameters are not converted yet"))
}

async fn convert(api: &Api, Lookup { resource, keys }: &Lookup) -> Converted {
    let served = api
        .registry
        .find(&resource.group, &resource.version, &resource.resource);
    let served = served.ok_or_else(|| Status::internal("the version of the parameters is not served"))?;
    let entries: Option<Vec<_>> = keys.iter().map(|key| served.hub.cache.get(key)).collect();
    let entries = entries.ok_or_else(|| Status::internal("a parameter disappeared before its conversion"))?;
    let entries = served.hub.all_shown(api, &entries).await?;
    let mut objects: Vec<Arc<Value>> = entries.iter().map(|entry| entry.value()).collect();
    let wanted = served.gvk.api_version();
    // A webhook converts custom resources. Built-in ones are still in the cached version.
    for object in &mut objects {
        if meta::api_version(object) != wanted {
            let object = Arc::make_mut(object);
            if let Some(conversion) = served.conversion {
                (conversion.from_hub)(object);
            }
            object["apiVersion"] = wanted.clone().into();
        }
    }
    Ok(objects)
}
