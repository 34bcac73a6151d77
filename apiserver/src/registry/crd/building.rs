//! Builds the schemas and rules of custom resources on blocking threads, just before their first use.
//!
//! This only chooses the thread. Whatever is not built here, or fails here, is built by its first reader.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use keelson_schema::types::TypeRef;
use tokio::sync::Semaphore;

use crate::limits::SCHEMA_BUILDS_AT_ONCE;
use crate::registry::{Registry, Served};

static TURNS: Semaphore = Semaphore::const_new(SCHEMA_BUILDS_AT_ONCE);

/// Builds what decoding an object needs; `None` if that is done. It takes no turn, because the feed waits for it.
pub(crate) fn definition(def: &TypeRef) -> Option<BoxFuture<'static, ()>> {
    (!def.is_built()).then(|| {
        let def = def.clone();
        run(move || def.build()).boxed()
    })
}

/// Builds what a write needs.
pub(crate) async fn for_write(registry: &Registry, served: &Arc<Served>) {
    let is_built = || served.def.is_built() && served.kind.has_built_rules();
    if is_built() {
        return;
    }
    let turn = TURNS.acquire().await;
    if is_built() {
        return;
    }
    // Without a conversion webhook, the feed will decode the object for the cache of every version.
    let others = match served.hub.converted {
        Some(_) => Vec::new(),
        None => registry.equivalents(served),
    };
    let served = served.clone();
    run(move || {
        served.def.build();
        for other in &others {
            other.def.build();
        }
        served.kind.build_rules();
        drop(turn);
    })
    .await;
}

async fn run(build: impl FnOnce() + Send + 'static) {
    if let Err(error) = tokio::task::spawn_blocking(build).await {
        tracing::warn!(%error, "failed to build the schema of a custom resource");
    }
}

#[cfg(test)]
mod tests {
    /// The garbage collector lists and watches every resource, so one such read would build the schemas of all CRDs.
    #[test]
    fn lists_and_watches_do_not_read_the_schema_to_recognize_custom_resources() {
        macro_rules! handlers {
            ($($path:literal),*) => { [$(($path, include_str!(concat!("../../handlers/", $path, ".rs")))),*] };
        }
        let verbs = handlers!("verbs/mod", "verbs/list", "verbs/watch", "verbs/held_back");
        let encodings = handlers!(
            "encoding/list",
            "encoding/watch",
            "encoding/protobuf",
            "encoding/table"
        );
        for (path, source) in verbs.into_iter().chain(encodings) {
            assert!(!source.contains("def.custom"), "use Served::is_custom in {path}");
        }
    }
}
