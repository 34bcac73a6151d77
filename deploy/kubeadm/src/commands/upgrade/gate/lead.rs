//! Makes this node's controller manager or scheduler the leader, so that the trial pod tries its settings.
//!
//! The gate takes the Lease for as long as its leader could still act, so two never act at once. Then it reserves the
//! Lease for this host. If the gate is interrupted, the Lease expires.

use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::coordination::v1::Lease;
use keelson_client::election;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;

use crate::model::settings::Settings;
use crate::operations::api;
use crate::render::units;

const ELECTED: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];
const HOLDER: &str = "keelson-gate";
/// How long other hosts leave a reserved Lease alone.
const RESERVATION_S: u64 = 10;
/// How long a free or reserved Lease may wait for its next holder.
const ELECTION_LIMIT: Duration = Duration::from_secs(RESERVATION_S + 6);
/// The gate does not pause the controllers for a Lease that lasts longer.
const DURATION_MAX_S: u64 = 30;
/// The gate's hold outlasts its wait by this much.
const MARGIN_S: u64 = 5;

/// The elected units whose flags differ.
pub(super) fn changed(old: &Settings, new: &Settings) -> Vec<&'static str> {
    let flags = |settings: &Settings, name: &str| {
        let unit = units::of(settings)
            .ok()?
            .into_iter()
            .find(|unit| unit.name == name)?;
        Some(Vec::from_iter(unit.command.into_iter().skip(1)))
    };
    Vec::from_iter(
        ELECTED
            .into_iter()
            .filter(|name| flags(old, name) != flags(new, name)),
    )
}

/// The Lease of a unit, if another host holds it. A unit that elects under another name, or not at all, has none.
pub(super) async fn held_elsewhere(client: &Client, unit: &str) -> Option<Lease> {
    let (host, leases) = (keelson_base::host::name().ok()?, leases(client));
    let held = async || -> anyhow::Result<Option<Lease>> {
        let lease = leases.get_opt(unit).await?;
        ensure!(
            lease.as_ref().is_none_or(|lease| is_leader(holder(lease), &host)),
            "nobody leads"
        );
        Ok(lease)
    };
    let lease = api::retry(ELECTION_LIMIT, held).await.ok()??;
    (election::host_of(holder(&lease)) != Some(&host)).then_some(lease)
}

/// Takes the Lease, and returns it once its leader has given up.
pub(super) async fn take(client: &Client, unit: &str, lease: &Lease) -> anyhow::Result<Lease> {
    let duration = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds);
    let duration_s = u64::from(duration.unwrap_or_default().unsigned_abs());
    ensure!(duration_s <= DURATION_MAX_S, "its Lease lasts {duration_s} s");
    let (leases, params) = (leases(client), PatchParams::default());
    let take = json!({"spec": {"holderIdentity": HOLDER, "leaseDurationSeconds": duration_s + MARGIN_S}});
    let taken = leases
        .patch(unit, &params, &Patch::Merge(take))
        .await
        .context("take its Lease")?;
    tokio::time::sleep(Duration::from_secs(duration_s)).await;
    Ok(taken)
}

/// Passes the Lease on to this host's unit.
pub(super) async fn reserve(client: &Client, unit: &str, taken: &Lease) -> anyhow::Result<()> {
    let holder = election::reservation(&keelson_base::host::name()?);
    let reserved = json!({
        "metadata": {"resourceVersion": taken.metadata.resource_version},
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": RESERVATION_S},
    });
    leases(client)
        .patch(unit, &PatchParams::default(), &Patch::Merge(reserved))
        .await
        .context("reserve its Lease")?;
    Ok(())
}

fn leases(client: &Client) -> Api<Lease> {
    Api::namespaced(client.clone(), "kube-system")
}

fn holder(lease: &Lease) -> &str {
    let spec = lease.spec.as_ref();
    spec.and_then(|spec| spec.holder_identity.as_deref())
        .unwrap_or_default()
}

fn is_leader(holder: &str, host: &str) -> bool {
    !holder.is_empty() && holder != election::reservation(host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::Arg;

    #[test]
    fn only_a_unit_with_new_flags_must_lead() {
        let (_dir, old) = crate::testing::control_node();
        let mut new = old.clone();
        new.bin_dir = "/next".into();
        assert!(changed(&old, &new).is_empty());
        new.cluster
            .config
            .controller_manager
            .extra_args
            .push(Arg::new("controllers", "*,-deployment"));
        assert_eq!(changed(&old, &new), ["kube-controller-manager"]);
    }

    #[test]
    fn waits_for_the_holder_of_a_free_or_reserved_lease() {
        assert!(!is_leader("", "c1") && !is_leader(&election::reservation("c1"), "c1"));
        assert!(is_leader("c2_4f", "c1"));
    }
}
