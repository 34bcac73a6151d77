//! The Lease that allows one rollout at a time. Unlike a leader's, it is not given up while the API is down.

use std::time::Duration;

use anyhow::Context;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Api;
use tokio::time::timeout;

use super::Rollout;
use crate::io::text::word;

const NAME: &str = "keelson-rollout";
const DURATION_S: i32 = 120;
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
#[error("another rollout is running on {0}; if it was interrupted, wait {DURATION_S} s")]
pub(super) struct Held(pub(super) String);

impl Rollout {
    /// Runs the work while this node holds the Lease.
    pub(super) async fn exclusively(
        &self,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        self.claim().await.context("cannot begin the rollout")?;
        let lost = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                if let Ok(Err(error)) = timeout(RENEW_INTERVAL, self.claim()).await
                    && error.is::<Held>()
                {
                    return error;
                }
            }
        };
        let work = Box::pin(async {
            self.settle().await?;
            work.await
        });
        let outcome = tokio::select! {
            outcome = work => outcome,
            error = lost => return Err(error),
        };
        if let Ok(leases) = self.leases().await {
            // If this fails, the Lease expires.
            _ = timeout(RENEW_INTERVAL, leases.delete(NAME, &Default::default())).await;
        }
        outcome
    }

    async fn leases(&self) -> anyhow::Result<Api<Lease>> {
        Ok(Api::namespaced(self.client().await?, "kube-system"))
    }

    async fn claim(&self) -> anyhow::Result<()> {
        let leases = self.leases().await?;
        claim_named(&leases, NAME, &self.settings.node.name, Timestamp::now()).await
    }
}

/// Takes or renews a Lease. Fails with [`Held`] if another node has it.
pub(super) async fn claim_named(
    leases: &Api<Lease>,
    name: &str,
    node: &str,
    now: Timestamp,
) -> anyhow::Result<()> {
    let mut lease = next_lease(leases.get_opt(name).await?.unwrap_or_default(), node, now)?;
    lease.metadata.name = Some(name.to_owned());
    match lease.metadata.resource_version {
        Some(_) => leases.replace(name, &Default::default(), &lease).await?,
        None => leases.create(&Default::default(), &lease).await?,
    };
    Ok(())
}

fn next_lease(mut lease: Lease, node: &str, now: Timestamp) -> Result<Lease, Held> {
    let spec = lease.spec.unwrap_or_default();
    let is_recent = spec
        .renew_time
        .is_some_and(|time| now.duration_since(time.0).as_secs() < i64::from(DURATION_S));
    if let Some(other) = spec.holder_identity.filter(|holder| is_recent && holder != node) {
        return Err(Held(word(&other)));
    }
    lease.spec = Some(LeaseSpec {
        holder_identity: Some(node.to_owned()),
        lease_duration_seconds: Some(DURATION_S),
        renew_time: Some(MicroTime(now)),
        ..LeaseSpec::default()
    });
    Ok(lease)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excludes_other_nodes_until_it_expires() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let held = next_lease(Lease::default(), "one", at(0)).unwrap();
        assert!(next_lease(held.clone(), "one", at(1)).is_ok());
        assert!(next_lease(held.clone(), "two", at(119)).is_err());
        assert!(next_lease(held, "two", at(120)).is_ok());
    }
}
