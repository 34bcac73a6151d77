//! Takes away the excess rights of earlier releases. Each step is also safe for their binaries, and so for a rollback.

use std::time::Duration;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use kube::{Api, Client};

use crate::certificates::pki::Policy;
use crate::host::certs;
use crate::io::output::{say, warn};
use crate::model::addons;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::api;
use crate::render::rbac;

const BINDING_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs on a control node. The binding comes first, because the new certificate has no rights without it.
pub(crate) async fn reduce(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    api::maintain(client, &[rbac::kubelet_client()]).await?;
    let before = certs::overprivileged(&settings.layout);
    if !before.is_empty() {
        certs::replace_overprivileged(&settings.layout, Policy::of(&settings.cluster))?;
    }
    let left = certs::overprivileged(&settings.layout);
    for name in before {
        if left.contains(&name) {
            warn(format!(
                "certificate {name} is in an administrators' group: have your CA issue one for a new key, \
                 without a group"
            ));
        } else {
            say(
                "certs",
                format!("Replaced {name} and its key with one that has fewer rights"),
            );
        }
    }
    let policies = Api::<ValidatingAdmissionPolicy>::all(client.clone());
    if policies.get_opt(rbac::DNS_POLICY).await?.is_some() {
        confine(client, addons::DNS.conf).await?;
    }
    Ok(())
}

/// Creates the admission policies that a worker's add-on needs, by the name of its kubeconfig.
pub(crate) async fn confine(client: &Client, conf: &str) -> anyhow::Result<()> {
    if conf != addons::DNS.conf {
        return Ok(());
    }
    api::maintain(client, &rbac::dns_policy()).await
}

/// Binds the kubelet client after `certs renew` has dropped its group. The API may be down until that renewal.
pub(crate) async fn bind_after_renewal(layout: &Layout) {
    let bound = api::retry(BINDING_TIMEOUT, async || {
        api::maintain(
            &api::connect(&api::own_conf(layout), None).await?,
            &[rbac::kubelet_client()],
        )
        .await
    });
    if let Err(error) = bound.await {
        warn(format!(
            "{error:#}; logs and exec will be refused until you run 'kubeadm upgrade apply'"
        ));
    }
}
