//! Deletes this node's ResourceSlices of DRA drivers that are gone, so that their devices are no longer offered.

use k8s_openapi::api::resource::v1::ResourceSlice;
use keelson_base::error::chain;
use kube::api::{Api, DeleteParams, ListParams};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// A driver that returns within this time keeps its slices. Failed requests are repeated after it too.
const GRACE: Duration = Duration::from_secs(30);

/// The drivers that may have slices, each with the time of their deletion if it is away.
struct Drivers(BTreeMap<String, Option<Instant>>);

impl Drivers {
    /// Returns the next deletion.
    fn update(&mut self, reachable: BTreeSet<String>, now: Instant) -> Option<(Instant, String)> {
        for deadline in self.0.values_mut() {
            deadline.get_or_insert(now + GRACE);
        }
        self.0.extend(reachable.into_iter().map(|name| (name, None)));
        self.0
            .iter()
            .filter_map(|(name, deadline)| Some(((*deadline)?, name.clone())))
            .min()
    }
}

pub(crate) async fn run(
    client: kube::Client,
    node_name: String,
    mut reachable: watch::Receiver<BTreeMap<u64, String>>,
) {
    let (api, own) = (
        Api::<ResourceSlice>::all(client),
        format!("spec.nodeName={node_name}"),
    );
    // A driver may have gone while the kubelet was down.
    let slices = loop {
        match api.list(&ListParams::default().fields(&own)).await {
            Ok(slices) => break slices.items,
            Err(kube::Error::Api(status)) if status.code == 404 => break Vec::new(),
            Err(error) => tracing::warn!(error = chain(&error), "cannot list ResourceSlices; retrying"),
        }
        sleep(GRACE).await;
    };
    let mut drivers = Drivers(
        slices
            .into_iter()
            .map(|slice| (slice.spec.driver, None))
            .collect(),
    );
    loop {
        let names = reachable.borrow_and_update().values().cloned().collect();
        let next = drivers.update(names, Instant::now());
        let due = async {
            let (deadline, driver) = next?;
            sleep_until(deadline).await;
            Some(driver)
        };
        let driver = tokio::select! {
            Ok(()) = reachable.changed() => continue,
            Some(driver) = due => driver,
            else => return,
        };
        let selector = ListParams::default().fields(&format!("{own},spec.driver={driver}"));
        if let Err(error) = api.delete_collection(&DeleteParams::default(), &selector).await {
            tracing::warn!(
                driver,
                error = chain(&error),
                "cannot delete ResourceSlices; retrying"
            );
            drivers.0.insert(driver, Some(Instant::now() + GRACE));
        } else {
            tracing::info!(driver, "deleted the ResourceSlices of a DRA driver that is gone");
            drivers.0.remove(&driver);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grace_period_starts_again_after_a_driver_has_returned() {
        let (mut drivers, start) = (Drivers([("d".into(), None)].into()), Instant::now());
        let later = start + GRACE / 2;
        assert_eq!(
            drivers.update([].into(), start),
            Some((start + GRACE, "d".into()))
        );
        assert_eq!(
            drivers.update([].into(), later),
            Some((start + GRACE, "d".into()))
        );
        assert_eq!(drivers.update(["d".into()].into(), later), None);
        assert_eq!(
            drivers.update([].into(), later),
            Some((later + GRACE, "d".into()))
        );
    }
}
