//! Deletes the custom resources of a terminating CRD, waits for their finalizers, then removes the CRD's finalizer.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use keelson_kinds::extensions::lifecycle;
use keelson_machinery::{Status, Value};

use super::write;
use crate::cache::Selection;
use crate::handlers::verbs::delete::plan;
use crate::handlers::verbs::delete_options::DeleteOptions;
use crate::limits::DELETE_COLLECTION_WORKERS;
use crate::registry::Backend;
use crate::registry::Hub;
use crate::registry::transaction::Transaction;

/// Between attempts while the store cannot be written.
const PAUSE: Duration = Duration::from_millis(500);
/// How long instances may remain before the CRD's condition says so, as upstream.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// Runs until the definition is let go, or the server stops.
pub(super) async fn run(backend: Arc<Backend>, name: String) {
    let cleaned = async {
        while let Err(error) = attempt(&backend, &name).await {
            tracing::warn!(%error, name, "failed to delete the custom resources of a CRD; retrying");
            let failed =
                |stored: &Value| lifecycle::cleaning_failed(stored, &error.message, Timestamp::now());
            // The next attempt reports again if this write fails too.
            _ = write(&backend, &name, failed).await;
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = backend.shutdown.wait() => {}
        () = cleaned => {}
    }
}

/// Cleans, and reports in the CRD's status if that takes long.
async fn attempt(backend: &Backend, name: &str) -> Result<(), Status> {
    let report = async {
        tokio::time::sleep(OVERDUE_AFTER).await;
        write(backend, name, |stored| {
            lifecycle::cleaning_overdue(stored, Timestamp::now())
        })
        .await?;
        std::future::pending::<Result<(), Status>>().await
    };
    tokio::select! {
        outcome = clean(backend, name) => outcome,
        failure = report => failure,
    }
}

async fn clean(backend: &Backend, name: &str) -> Result<(), Status> {
    write(backend, name, |stored| {
        lifecycle::cleaning(stored, Timestamp::now())
    })
    .await?;
    // The definition may change meanwhile, and its objects are then cached anew.
    while let Some(hub) = hub(backend, name) {
        backend.progress.wait_current().await?;
        let Ok(mut watch) = hub.cache.watch(None, &Selection::all(None)) else {
            continue;
        };
        let initial = std::mem::take(&mut watch.initial);
        let keys: Vec<String> = initial.iter().map(|entry| entry.key.to_string()).collect();
        futures::stream::iter(keys)
            .map(|key| delete(backend, &hub, key))
            .buffer_unordered(DELETE_COLLECTION_WORKERS)
            .try_collect::<()>()
            .await?;
        let mut is_fed = true;
        while is_fed && !hub.cache.is_empty() {
            let event = watch.events.recv().await;
            is_fed = event.is_some();
            // Applies still make some, and so do servers that do not know yet of the deletion.
            if let Some(made) = event.filter(|event| event.old.is_none())
                && let Some(new) = &made.new
            {
                delete(backend, &hub, new.key.to_string()).await?;
            }
        }
        if is_fed {
            break;
        }
    }
    let now = Timestamp::now();
    write(backend, name, |stored| lifecycle::released(stored, now)).await
}

/// Where the instances are. A definition may have the name of a built-in resource, whose objects then lie in the same
/// place of the store, and are none of its own.
fn hub(backend: &Backend, name: &str) -> Option<Arc<Hub>> {
    let custom_resources = backend.registry.custom_resources();
    let hub = custom_resources.0.get(name)?.hubs().next()?;
    let is_built_in = backend.registry.routes().contains_key(&*hub.storage_prefix);
    // Deletion needs no conversion.
    (!is_built_in).then(|| hub.as_stored().clone())
}

async fn delete(backend: &Backend, hub: &Hub, key: String) -> Result<(), Status> {
    let options = DeleteOptions::default();
    let mut transaction = Transaction::begin(backend, hub, key);
    while let Some(current) = transaction.current() {
        let outcome = plan(&current.value, &options, Timestamp::now(), |_| None, false);
        if transaction.commit(outcome).await?.is_some() {
            break;
        }
    }
    Ok(())
}
