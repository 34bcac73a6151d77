//! Which lists and watches get shared delivery, and how long such a watch pauses between its batches.
//!
//! Every node reads all Nodes and EndpointSlices, so their cost grows with the square of the cluster. The programs that
//! ask for it get them [compressed once](crate::handlers::encoding::shared). Their watches also pause after each batch,
//! and omit the versions that were replaced meanwhile, so that frequent changes cost no more than one for each pause.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use keelson_base::headers::{DELIVERY, SHARED_DELIVERY};

use super::Target;
use crate::limits::{BATCH_PAUSE_MAX, BATCH_PAUSE_PER_WATCH};
use crate::long_work::CORES;
use crate::request::context::Context;
use crate::wire::negotiate::Shape;

/// The watches with shared delivery that are open.
static WATCHES: AtomicU32 = AtomicU32::new(0);

/// Requests within a namespace never get it, so a tenant's watches cannot lengthen the pauses of the nodes.
pub(super) fn is_shared(context: &Context, target: &Target) -> bool {
    let (info, headers) = (&context.info, &context.parts.headers);
    headers
        .get(DELIVERY)
        .is_some_and(|value| value == SHARED_DELIVERY)
        && matches!(
            (&*info.group, &*info.resource),
            ("", "nodes") | ("discovery.k8s.io", "endpointslices")
        )
        && target.served.conversion.is_none()
        && info.namespace.is_empty()
        && info.name.is_empty()
        && target.form.shape == Shape::Whole
        && target.form.drops_managed_fields(headers, info.verb == "watch")
        && !keelson_streams::is_websocket(headers)
}

/// Counts a watch with shared delivery until it is dropped.
pub(super) struct Batches(());

impl Batches {
    pub(super) fn new() -> Self {
        WATCHES.fetch_add(1, Ordering::Relaxed);
        Self(())
    }

    /// The random part spreads the watches, which one change wakes together.
    pub(super) fn pause(&self) -> Duration {
        longest_pause(WATCHES.load(Ordering::Relaxed), *CORES as u32).mul_f64(rand::random_range(0.5..1.0))
    }
}

impl Drop for Batches {
    fn drop(&mut self) {
        WATCHES.fetch_sub(1, Ordering::Relaxed);
    }
}

fn longest_pause(watches: u32, cores: u32) -> Duration {
    (BATCH_PAUSE_PER_WATCH * watches / cores).min(BATCH_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_the_watches_per_core_up_to_its_limit() {
        for (watches, cores, millis) in [(12, 2, 6), (4_000, 2, 2_000), (4_000, 8, 500), (20_000, 2, 4_000)] {
            assert_eq!(longest_pause(watches, cores), Duration::from_millis(millis));
        }
    }
}
