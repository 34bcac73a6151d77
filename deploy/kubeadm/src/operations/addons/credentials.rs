//! The certificates of add-ons.
//!
//! A worker requests each client certificate with its kubelet's identity; the agent on a control node signs it.

use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest as Csr, CertificateSigningRequestSpec};
use keelson_identity::certificates::SigningRequest;
use kube::api::{Api, PostParams};
use kube::{Client, ResourceExt};

use crate::certificates::kubeconfig;
use crate::certificates::pki::{self, Issued, Leaf, Policy};
use crate::host::{certs, kubelet_certificate};
use crate::io::files;
use crate::model::addons::{Addon, enabled, optional_on_workers};
use crate::model::cluster::Cluster;
use crate::model::settings::Settings;

/// The `signerName` of add-on certificates.
pub const SIGNER: &str = "keelson.io/node-addon";

const KUBELET_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// How long a worker waits before it replaces a request.
pub(crate) const SIGNING_TIMEOUT: Duration = Duration::from_secs(25);
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The policy for the certificates of add-ons on workers. They can be short-lived only if agents renew them.
pub(crate) fn worker_policy(cluster: &Cluster) -> Policy {
    let mut policy = Policy::of(cluster);
    if !cluster.keelson.certificate_renewal.disabled {
        policy.leaf = policy.leaf.min(LIFETIME_MAX);
    }
    policy
}

/// Waits for a joining worker's certificates.
pub async fn obtain_credentials(settings: &Settings) -> anyhow::Result<()> {
    if settings.node.control_plane || settings.cluster.agentless {
        return Ok(());
    }
    let client = crate::operations::api::kubelet(settings).await?;
    // The signer refuses nodes that are not registered.
    crate::operations::api::wait_registered(&client, settings).await?;
    crate::operations::api::retry(settings.node.timeouts.bootstrap(), async || {
        refresh_credentials(&client, settings).await
    })
    .await
}

/// Obtains the certificates that a worker lacks or that are due for renewal.
pub async fn refresh_credentials(kubelet: &Client, settings: &Settings) -> anyhow::Result<()> {
    refresh(kubelet, settings, &installed(settings)).await
}

/// Exchanges the year-long certificates of earlier releases for short-lived ones. They keep working if that fails.
pub(crate) async fn shorten(kubelet: &Client, settings: &Settings) {
    let latest_end = jiff::Timestamp::now() + worker_policy(&settings.cluster).leaf + LIFETIME_MAX;
    let is_short = |validity: pki::Validity| validity.end <= latest_end;
    if let Err(error) = replace_unless(kubelet, settings, &installed(settings), is_short).await {
        crate::io::output::warn(format!("keeping long-lived add-on certificates: {error:#}"));
    }
}

/// Replaces a worker's certificates after a change of CA. The kubelet's comes last, so it marks the work as done.
pub(crate) async fn replace_all(settings: &Settings) -> anyhow::Result<()> {
    let client = crate::operations::api::kubelet(settings).await?;
    replace_unless(&client, settings, &installed(settings), |_| false).await?;
    for identity in kubeconfig::identities(settings)
        .iter()
        .filter(|identity| identity.file == "kubelet")
    {
        let issued = request(
            &client,
            KUBELET_SIGNER,
            &kubeconfig::leaf(identity),
            Policy::of(&settings.cluster),
        )
        .await?;
        kubeconfig::store_kubelet_certificate(settings, &issued)?;
    }
    ensure!(
        kubelet_certificate::is_from_current_ca(&settings.layout)?,
        "kubelet.conf still has a certificate of the old CA"
    );
    Ok(())
}

fn installed(settings: &Settings) -> Vec<Addon> {
    let mut addons = enabled(&settings.cluster);
    addons.extend(
        optional_on_workers()
            .filter(|addon| !crate::host::services::present(&settings.layout, &[addon.unit]).is_empty()),
    );
    addons
}

/// Like [`refresh_credentials`], for the given add-ons.
pub(crate) async fn refresh(kubelet: &Client, settings: &Settings, addons: &[Addon]) -> anyhow::Result<()> {
    replace_unless(kubelet, settings, addons, |validity| {
        !validity.is_due(jiff::Timestamp::now())
    })
    .await
}

/// One add-on that fails does not hold the others back.
async fn replace_unless(
    kubelet: &Client,
    settings: &Settings,
    addons: &[Addon],
    is_good: impl Fn(pki::Validity) -> bool,
) -> anyhow::Result<()> {
    let lacks = |addon: &&Addon| {
        let pem = certs::embedded_certificate(&settings.layout.conf(addon.conf));
        !pem.and_then(|pem| pki::Validity::of(&pem)).is_ok_and(&is_good)
    };
    let requests = addons
        .iter()
        .filter(lacks)
        .map(|addon| replace(kubelet, settings, *addon));
    futures::future::join_all(requests).await.into_iter().collect()
}

async fn replace(kubelet: &Client, settings: &Settings, addon: Addon) -> anyhow::Result<()> {
    let leaf = addon.leaf(&settings.node.name);
    let issued = tokio::time::timeout(
        SIGNING_TIMEOUT,
        request(kubelet, SIGNER, &leaf, Policy::of(&settings.cluster)),
    )
    .await
    .with_context(|| {
        format!(
            "no certificate was issued for {}: check keelson-agent on the control nodes",
            addon.unit
        )
    })??;
    let target = kubeconfig::Target::new(settings, settings.node_server())?;
    files::write_secret(
        &settings.layout.conf(addon.conf),
        &target.with_certificate(&leaf.subject.common_name, &issued),
    )
}

async fn request(client: &Client, signer: &str, leaf: &Leaf, policy: Policy) -> anyhow::Result<Issued> {
    let (request, key) = pki::signing_request(leaf, policy)?;
    let mut csr = Csr::default();
    csr.metadata.generate_name = Some(format!("{}-", leaf.file));
    csr.spec.request = ByteString(request.into_bytes());
    csr.spec.signer_name = signer.to_owned();
    csr.spec.usages = Some(vec!["digital signature".to_owned(), "client auth".to_owned()]);
    let api: Api<Csr> = Api::all(client.clone());
    let name = api
        .create(&PostParams::default(), &csr)
        .await
        .context("request a certificate")?
        .name_any();
    let signed = keelson_client::await_condition(api, &name, |csr: Option<&Csr>| {
        csr.is_some_and(|csr| certificate(csr).is_some() || refusal(csr).is_some())
    })
    .await?;
    if let Some(reason) = signed.as_ref().and_then(refusal) {
        anyhow::bail!("the certificate for {} was refused: {reason}", leaf.file);
    }
    let cert = signed
        .as_ref()
        .and_then(certificate)
        .context("the signing request was deleted")?;
    Ok(Issued {
        cert: String::from_utf8(cert.0.clone())?,
        key,
    })
}

/// The certificate that was issued for a request.
pub fn certificate(csr: &Csr) -> Option<&ByteString> {
    csr.status.as_ref()?.certificate.as_ref()
}

/// Why a request was denied or has failed.
pub(crate) fn refusal(csr: &Csr) -> Option<&str> {
    let conditions = csr.status.as_ref()?.conditions.as_ref()?;
    let refused = conditions
        .iter()
        .find(|condition| condition.type_ != "Approved")?;
    Some(refused.message.as_deref().unwrap_or(&refused.type_))
}

/// The certificate a requester is entitled to: a node gets add-on identities for its own name only.
pub fn entitlement(spec: &CertificateSigningRequestSpec) -> anyhow::Result<Leaf> {
    entitlement_for(spec, &SigningRequest::from_pem(&spec.request.0)?)
}

/// As [`entitlement`], where `request` is the parsed `spec.request`.
pub(crate) fn entitlement_for(
    spec: &CertificateSigningRequestSpec,
    request: &SigningRequest,
) -> anyhow::Result<Leaf> {
    ensure!(spec.signer_name == SIGNER, "the request names another signer");
    let in_group = spec.groups.iter().flatten().any(|group| group == "system:nodes");
    let node = spec
        .username
        .as_deref()
        .and_then(|user| user.strip_prefix("system:node:"));
    let node = node
        .filter(|node| in_group && !node.contains(':'))
        .context("the requester is not a node")?;
    crate::model::addons::ALL
        .into_iter()
        .chain(optional_on_workers())
        .map(|addon| addon.leaf(node))
        .find(|leaf| request.subject().common_name() == leaf.subject.common_name)
        .context("the subject is not an add-on of the requesting node")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::addons::DNS;
    use crate::model::addons::optional;

    #[test]
    fn nodes_get_only_their_own_addon_identities() {
        let ask = |user: &str, group: &str, leaf: &Leaf| {
            entitlement(&CertificateSigningRequestSpec {
                request: ByteString(
                    pki::signing_request(leaf, Policy::default())
                        .unwrap()
                        .0
                        .into_bytes(),
                ),
                signer_name: SIGNER.into(),
                username: Some(user.into()),
                groups: Some(vec![group.into()]),
                ..Default::default()
            })
        };
        let mut leaf = DNS.leaf("a");
        leaf.subject.organizations = vec!["system:masters".into()];
        assert_eq!(
            ask("system:node:a", "system:nodes", &leaf).unwrap().subject,
            DNS.leaf("a").subject
        );
        assert!(ask("system:node:b", "system:nodes", &leaf).is_err());
        assert!(ask("system:node:a", "developers", &leaf).is_err());
        let granted = [optional::INGRESS, optional::METRICS].map(|addon| {
            ask(
                "system:node:a",
                "system:nodes",
                &addon.identity.unwrap().leaf("a"),
            )
            .is_ok()
        });
        assert_eq!(granted, [true, false]);
    }

    #[test]
    fn webhook_certificate_is_valid_for_its_url_and_not_for_the_api_server() {
        let settings = crate::testing::sample();
        let others = pki::leaves(&settings).unwrap();
        let [name] =
            <[String; 1]>::try_from(optional::INGRESS.serving_leaf(&settings).unwrap().sans).unwrap();
        assert!(optional::INGRESS.manifest.contains(&format!("https://{name}:")));
        assert!(others.iter().all(|leaf| !leaf.sans.contains(&name)));
    }

    #[test]
    fn worker_certificates_last_a_day_unless_renewal_is_off() {
        let mut cluster = Cluster::default();
        assert_eq!(worker_policy(&cluster).leaf, LIFETIME_MAX);
        cluster.keelson.certificate_renewal.disabled = true;
        assert_eq!(worker_policy(&cluster).leaf, Policy::default().leaf);
    }
}
