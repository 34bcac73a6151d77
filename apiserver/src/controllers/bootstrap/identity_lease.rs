//! Renews this server's identity Lease in kube-system and deletes expired ones.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_machinery::{GroupResource, ObjectReader, Status, Value, meta, time};
use serde_json::json;
use sha2::{Digest, Sha256};

pub use crate::hostname::hostname;
use crate::registry::Backend;

const LEASES: GroupResource = GroupResource::new("coordination.k8s.io", "leases");
/// `leaseDurationSeconds`, as upstream.
const DURATION_S: i64 = 3_600;
/// Between renewals: well within the duration, and seldom enough to cost nothing.
const INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the Lease until shutdown.
pub async fn keep(backend: Arc<Backend>, hostname: String, id: String) {
    let name = name(&hostname);
    loop {
        if let Err(error) = renew(&backend, &name, &hostname, &id).await {
            tracing::warn!(%error, lease = name, "cannot renew the identity Lease");
        }
        if let Err(error) = delete_expired(&backend).await {
            tracing::warn!(%error, "cannot delete expired identity Leases");
        }
        tokio::select! {
            () = backend.shutdown.wait() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

/// `apiserver-` and a hash of the host's name, so that a restart takes its own Lease over.
pub fn name(hostname: &str) -> String {
    let hash: String = Sha256::digest(hostname)
        .iter()
        .take(16)
        .map(|byte| format!("{byte:02x}"))
        .collect();
    format!("apiserver-{}", &hash[..26])
}

async fn renew(backend: &Backend, name: &str, hostname: &str, id: &str) -> Result<(), Status> {
    let now = time::format_micro(Timestamp::now());
    let holder = format!("{name}_{id}");
    backend
        .update_own(&LEASES, "kube-system", name, |stored| {
            let mut lease = stored.cloned().unwrap_or_else(|| {
                json!({"metadata": {
                    "name": name, "namespace": "kube-system",
                    "labels": {
                        "apiserver.kubernetes.io/identity": "kube-apiserver",
                        "kubernetes.io/hostname": hostname,
                    },
                }})
            });
            lease["spec"]["holderIdentity"] = holder.clone().into();
            lease["spec"]["leaseDurationSeconds"] = DURATION_S.into();
            lease["spec"]["renewTime"] = now.clone().into();
            Some(lease)
        })
        .await
}

/// Deletes the Leases of servers that are gone.
async fn delete_expired(backend: &Backend) -> Result<(), Status> {
    let now_s = Timestamp::now().as_second();
    let is_expired = |lease: &Value| {
        let renewed = time::parse(lease["spec"]["renewTime"].as_str().unwrap_or_default());
        let duration_s = lease["spec"]["leaseDurationSeconds"]
            .as_i64()
            .unwrap_or(DURATION_S);
        meta::label(lease, "apiserver.kubernetes.io/identity") == Some("kube-apiserver")
            && renewed.is_ok_and(|at| at.as_second() + duration_s < now_s)
    };
    for lease in backend.reader.list(&LEASES, Some("kube-system")) {
        if is_expired(&lease) {
            backend
                .delete_own(&LEASES, "kube-system", meta::name(&lease), is_expired)
                .await?;
        }
    }
    Ok(())
}
