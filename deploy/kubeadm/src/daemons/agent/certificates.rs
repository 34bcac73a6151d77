//! Renews this node's certificates.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use tokio::task::spawn_blocking;

use super::duty::{Run, SLOW_PASS_INTERVAL};
use crate::certificates::pki::Policy;
use crate::host::{certs, damage, kubelet_certificate};
use crate::io::text::describe;
use crate::model::holds as held;
use crate::model::settings::Settings;
use crate::operations::addons::credentials;
use crate::operations::{api, identity};

/// How long an event waits for the API server.
const API_WAIT_MAX: Duration = Duration::from_secs(120);

/// Returns the certificates that it has replaced.
pub(super) fn complete_renewals(settings: &Settings) -> Vec<PathBuf> {
    let node = &settings.node;
    if !node.control_plane || node.external_ca || held::is_held(&settings.layout, held::CERTIFICATES) {
        return Vec::new();
    }
    damage::complete_renewals(settings).unwrap_or_else(|error| {
        tracing::warn!(
            error = describe(&error),
            "failed to complete an interrupted renewal"
        );
        Vec::new()
    })
}

pub(super) async fn report_replaced(run: &Run) -> anyhow::Result<()> {
    for path in &run.replaced_certificates {
        // The API server may have been waiting for this certificate.
        _ = api::retry(API_WAIT_MAX, async || api::probe(&run.client).await).await;
        let message = format!("Replaced {}, which did not match its key", path.display());
        run.record("CertificateReplaced", &message).await;
    }
    Ok(())
}

pub(super) fn interval(settings: &Settings) -> Duration {
    (Policy::of(&settings.cluster).leaf / 20).min(SLOW_PASS_INTERVAL)
}

pub(super) async fn renew(run: &Run) -> anyhow::Result<()> {
    loop {
        renew_due(run).await?;
        run.pause(interval(&run.settings)).await;
    }
}

async fn renew_due(run: &Run) -> anyhow::Result<()> {
    let (client, settings) = (&run.client, &run.settings);
    if !settings.node.control_plane {
        credentials::refresh_credentials(client, settings).await?;
        credentials::shorten(client, settings).await;
        return Ok(());
    }
    let (own, now) = (settings.clone(), Timestamp::now());
    let is_expired = || kubelet_certificate::validity(&settings.layout).is_some_and(|valid| valid.end < now);
    let was_expired = is_expired();
    let renewed = spawn_blocking(move || {
        let issued = identity::issue(&own);
        // `kubeadm certs renew` replaces keys; it must not interleave with this.
        let _lock = certs::lock(&own.layout)?;
        certs::renew_due(&own.layout, Policy::of(&own.cluster), now)
            .and(kubelet_certificate::renew_if_expired(&own, now))
            .and(issued)
    })
    .await?;
    if was_expired && !is_expired() {
        let message = "Replaced the kubelet's expired certificate";
        run.record("CertificateReplaced", message).await;
    }
    renewed
}
