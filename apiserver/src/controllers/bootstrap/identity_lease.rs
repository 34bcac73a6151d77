//! Renews this server's identity Lease in kube-system and deletes expired ones.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use keelson_base::version::MINOR;
use keelson_machinery::{ObjectReader, Status, Value, meta, time};
use serde_json::json;
use sha2::{Digest, Sha256};

pub use crate::hostname::hostname;
use crate::registry::Backend;
use crate::registry::peers::{self, LEASE_DURATION_S, LEASES, Peer};

/// Between renewals: well within the duration, and seldom enough to cost nothing.
const INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the Lease until shutdown.
pub async fn keep(backend: Arc<Backend>, hostname: String, id: String) {
    let name = name(&hostname);
    let minor = &backend.registry.minor;
    loop {
        if let Err(error) = renew(&backend, &hostname, &id, minor.get()).await {
            tracing::warn!(%error, lease = name, "cannot renew the identity Lease");
        }
        // An expired Lease may be that of an older server which is about to return.
        if !minor.is_behind()
            && let Err(error) = delete_expired(&backend).await
        {
            tracing::warn!(%error, "cannot delete expired identity Leases");
        }
        tokio::select! {
            () = backend.shutdown.wait() => return,
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
}

/// `apiserver-` and upstream's hash of the host's name, so that either program takes the host's Lease over.
pub fn name(hostname: &str) -> String {
    const BASE32: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut hash = Sha256::new();
    for part in [hostname, "kube-apiserver"] {
        hash.update(u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        hash.update(part);
    }
    let digest = hash.finalize();
    let first = digest.iter().take(16);
    let mut bits = first.fold(0_u128, |bits, byte| (bits << 8) | u128::from(*byte));
    let mut name = "apiserver-".to_owned();
    for _ in 0..u128::BITS.div_ceil(5) {
        name.push(char::from(BASE32[usize::from(bits.to_be_bytes()[0] >> 3)]));
        bits <<= 5;
    }
    name
}

/// The Lease also tells the other servers this one's version, and the minor version that it serves.
pub(super) async fn renew(backend: &Backend, hostname: &str, id: &str, served: u32) -> Result<(), Status> {
    let (name, now) = (&name(hostname), time::format_micro(Timestamp::now()));
    let holder = format!("{name}_{id}_{}", peers::version(MINOR));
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
            // A periodic renewal may run beside the one that raises the version.
            let own = Peer::of(&lease).filter(|_| lease["spec"]["holderIdentity"] == holder);
            let served = peers::version(own.map_or(served, |own| own.served.max(served)).min(MINOR));
            meta::set_annotation(&mut lease, peers::SERVED_VERSION, &served);
            let awaited = backend.registry.minor.awaited().join(",");
            meta::set_annotation(&mut lease, peers::WAITING_FOR, &awaited);
            lease["spec"]["holderIdentity"] = holder.clone().into();
            lease["spec"]["leaseDurationSeconds"] = LEASE_DURATION_S.into();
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
            .unwrap_or(LEASE_DURATION_S);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_has_upstreams_name() {
        assert_eq!(name("control-1"), "apiserver-wvpw2cthcaie2sntrmhunm23fa");
    }
}
