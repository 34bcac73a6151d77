//! Executes the writes that admission plugins ask for, and batches quota charges per namespace.
//!
//! A request takes its namespace's lock twice. The first time it adds its charge to the open batch, computed on top of the
//! charges already there. The lock is fair, so by the second time every request that was waiting has done the same, and
//! the first one back writes the batch for all of them.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use keelson_admission::Effect;
use keelson_machinery::{GroupResource, ObjectReader, Status, Value, meta};
use tokio::sync::Mutex;

use super::Backend;
use super::transaction::{Outcome, Transaction};
use crate::limits::UPDATE_ATTEMPTS_MAX;
use crate::storage::keys;

/// An object within the batch's namespace.
type Id = (GroupResource, String);
/// Whether an update was stored. Stays unset if the request that was writing it was cancelled.
type Receipt = Arc<OnceLock<Result<bool, Status>>>;
/// Objects with their new status.
type Batch = HashMap<Id, (Arc<Value>, Receipt)>;

/// The open batch of each namespace that has requests in flight.
#[derive(Default)]
pub struct Batches(parking_lot::Mutex<HashMap<String, Weak<Mutex<Batch>>>>);

impl Batches {
    fn of(&self, namespace: &str) -> Arc<Mutex<Batch>> {
        let mut all = self.0.lock();
        all.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let batch = Arc::default();
            all.retain(|_, other| other.strong_count() > 0);
            all.insert(namespace.to_owned(), Arc::downgrade(&batch));
            batch
        })
    }

    /// Stores the effects of `decide`. After a conflict with a controller or another server, decides again.
    pub async fn commit(
        &self,
        backend: &Backend,
        namespace: &str,
        decide: impl Fn(&dyn ObjectReader) -> Result<Vec<Effect>, Status>,
    ) -> Result<(), Status> {
        let (lock, mut charged) = (self.of(namespace), Vec::new());
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let mut receipts: Vec<(Id, Receipt)> = Vec::new();
            let mut batch = lock.lock().await;
            for effect in decide(&Overlay {
                cache: &*backend.reader,
                batch: &batch,
                charged: &charged,
            })? {
                let Effect::UpdateStatus { resource, object } = effect else {
                    execute(backend, effect).await?;
                    continue;
                };
                let id = (resource, meta::name(&object).to_owned());
                let (pending, receipt) = batch.entry(id.clone()).or_default();
                *pending = Arc::new(object);
                receipts.push((id, receipt.clone()));
            }
            drop(batch);

            let mut batch = lock.lock().await;
            if receipts.iter().any(|(_, receipt)| receipt.get().is_none()) {
                flush(backend, std::mem::take(&mut batch)).await;
            }
            let expected = charged.len() + receipts.len();
            for (id, receipt) in receipts {
                if receipt.get().cloned().unwrap_or(Ok(false))? {
                    charged.push(id);
                }
            }
            if charged.len() == expected {
                return Ok(());
            }
        }
        Err(Status::too_many_requests(
            "too many conflicts while updating quota usage, please try again",
            1,
        ))
    }
}

async fn flush(backend: &Backend, batch: Batch) {
    for ((resource, _), (object, receipt)) in batch {
        let outcome = match update_status(backend, &resource, &object).await {
            Ok(false) => backend.progress.wait_current().await.map(|()| false),
            outcome => outcome,
        };
        receipt.get_or_init(|| outcome);
    }
}

/// Executes one effect. `false`: the object changed since the plugin read it.
pub async fn execute(backend: &Backend, effect: Effect) -> Result<bool, Status> {
    match effect {
        Effect::Create { resource, object } => backend.create_own(&resource, object).await.map(|_| true),
        Effect::UpdateStatus { resource, object } => update_status(backend, &resource, &object).await,
    }
}

/// Stores the object's status, if the object is still at its resourceVersion.
pub async fn update_status(
    backend: &Backend,
    resource: &GroupResource,
    object: &Value,
) -> Result<bool, Status> {
    let key = keys::local(meta::namespace(object), meta::name(object));
    let mut transaction = Transaction::begin(backend, &backend.own(resource)?.hub, key);
    let version = meta::resource_version(object);
    let Some(current) = transaction
        .current()
        .filter(|current| current.revision.to_string() == version)
    else {
        return Ok(false);
    };
    let mut value = Value::clone(&current.value);
    value["status"] = object["status"].clone();
    Ok(transaction.commit(Outcome::Put(value)).await?.is_some())
}

/// The cache with the open batch applied, and without the objects that this request has already charged.
struct Overlay<'a> {
    cache: &'a dyn ObjectReader,
    batch: &'a Batch,
    charged: &'a [Id],
}

impl Overlay<'_> {
    fn view(&self, resource: &GroupResource, cached: Arc<Value>) -> Option<Arc<Value>> {
        let id = (resource.clone(), meta::name(&cached).to_owned());
        (!self.charged.contains(&id))
            .then(|| self.batch.get(&id).map_or(cached, |(pending, _)| pending.clone()))
    }
}

impl ObjectReader for Overlay<'_> {
    fn get(&self, resource: &GroupResource, namespace: Option<&str>, name: &str) -> Option<Arc<Value>> {
        self.view(resource, self.cache.get(resource, namespace, name)?)
    }

    fn list(&self, resource: &GroupResource, namespace: Option<&str>) -> Vec<Arc<Value>> {
        let cached = self.cache.list(resource, namespace).into_iter();
        cached.filter_map(|object| self.view(resource, object)).collect()
    }

    fn generation(&self, resource: &GroupResource) -> u64 {
        self.cache.generation(resource)
    }
}
