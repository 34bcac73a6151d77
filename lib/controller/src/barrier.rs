//! Delays a key until the caches reflect its earlier writes.

use keelson_client::Informers;
use kube::core::Request;
use tokio::time::{Instant, timeout, timeout_at};

use crate::answer::Answers;
use crate::limits::{BARRIER_WAIT, REQUEST_TIMEOUT};
use crate::runtime::WorkError;
use crate::unseen::Written;

/// Returns when the caches show every write that is known to be made, or `BARRIER_WAIT` after the last one. What they
/// do not show stays in `writes`.
pub(crate) async fn wait(informers: &Informers, writes: &mut Vec<Written>) {
    let Some(last) = writes.iter().map(|write| write.at).max() else {
        return;
    };
    let all = async {
        for write in writes.iter().filter(|write| write.question().is_none()) {
            let target = &write.target;
            let Some(cache) = informers.cache(&target.group, &target.kind) else {
                continue;
            };
            let key = target.key();
            let mut follow = cache.follow();
            // The cache outlives this wait: the registry holds it.
            let _ = follow
                .wait_for(|now| write.is_shown(cache.holds(&key, write.uid()), *now))
                .await;
        }
    };
    // Late is no failure: the caller sees what is left.
    let _ = timeout_at(last + BARRIER_WAIT, all).await;
    forget_shown(informers, writes);
}

fn forget_shown(informers: &Informers, writes: &mut Vec<Written>) {
    let now = Instant::now();
    writes.retain(|write| {
        let target = &write.target;
        // What no cache shows, nothing is planned by.
        let shown = informers
            .cache(&target.group, &target.kind)
            .is_none_or(|cache| write.is_shown(cache.holds(&target.key(), write.uid()), cache.progress()));
        let given_up = !shown && write.is_given_up(now);
        if given_up {
            let (kind, key) = (&target.kind, target.key());
            tracing::warn!(%kind, %key, "timed out waiting for the cache to reflect a write");
        }
        !shown && !given_up
    });
}

/// Asks the server what became of writes whose answers were lost. Under the identity of the watches, which may list
/// what they watch.
pub(crate) async fn ask(informers: &Informers, writes: &mut [Written]) -> Result<(), WorkError> {
    for write in writes {
        let Some(question) = write.question() else {
            continue;
        };
        let request = Request::new(write.target.path(false))
            .list_metadata(&question)
            .map_err(kube::Error::BuildRequest)?;
        let found = Box::pin(informers.client().request::<Answers>(request));
        let found = timeout(REQUEST_TIMEOUT, found).await.map_err(|_| WorkError {
            error: format!("listing {} timed out", write.target.resource),
            expected: false,
        })??;
        let found: Vec<_> = found.items.into_iter().flatten().map(|o| o.metadata).collect();
        write.learn(&found, Instant::now());
    }
    Ok(())
}
