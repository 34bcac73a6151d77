//! Approves and signs workers' requests for add-on certificates. Every control node does; the first write wins.

use futures::TryStreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest as Csr;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, ResourceExt};
use serde_json::json;

use crate::certificates::pki::{self, Policy};
use crate::model::addons;
use crate::model::settings::Settings;
use crate::operations::addons::credentials;
use crate::operations::api;
use crate::render::rbac;

/// Handles requests until the watch fails.
pub async fn run(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let api: Api<Csr> = Api::all(client.clone());
    let ours = watcher::Config::default().fields(&format!("spec.signerName={}", credentials::SIGNER));
    let mut requests = std::pin::pin!(watcher(api.clone(), ours).applied_objects());
    while let Some(csr) = requests.try_next().await? {
        let conditions = csr
            .status
            .as_ref()
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        if credentials::certificate(&csr).is_some()
            || conditions.iter().any(|condition| condition.type_ != "Approved")
        {
            continue;
        }
        let checked = credentials::entitlement(&csr.spec).and_then(|leaf| {
            let request =
                rcgen::CertificateSigningRequestParams::from_pem(str::from_utf8(&csr.spec.request.0)?)?;
            Ok((leaf, request.public_key))
        });
        let decision = |kind: &str, message: String| json!({"conditions": [{"type": kind, "status": "True", "reason": "NodeAddon", "message": message}]});
        let (subresource, status) = match (checked, conditions.is_empty()) {
            (Err(_), false) => continue,
            (Err(error), true) => ("approval", decision("Denied", error.to_string())),
            (Ok(_), true) => (
                "approval",
                decision("Approved", "requested by the add-on's node".to_owned()),
            ),
            (Ok((leaf, key)), false) => {
                if leaf.file == addons::DNS.conf {
                    // No worker gets this identity before the policy that confines it exists.
                    api::ensure_all(client, &rbac::dns_policy()).await?;
                }
                let pem = pki::sign(&settings.layout.pki(), &leaf, &key, Policy::of(&settings.cluster))?;
                ("status", json!({"certificate": ByteString(pem.into_bytes())}))
            }
        };
        let patch =
            Patch::Merge(json!({"metadata": {"resourceVersion": csr.resource_version()}, "status": status}));
        match api
            .patch_subresource(subresource, &csr.name_any(), &PatchParams::default(), &patch)
            .await
        {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            outcome => drop(outcome?),
        }
    }
    Ok(())
}
