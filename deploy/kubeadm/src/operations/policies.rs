//! Replaces the admission policies of 0.3.0 and 0.4.0 that have parameters, which keep extension API servers unready.

use anyhow::Context;
use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use kube::{Api, Client};

use super::{api, upgraded};
use crate::model::owned::name;
use crate::model::settings::Settings;
use crate::render::rbac;

/// The admission plugin NodeEndpointRestriction has taken over their work.
const ADDRESS_POLICIES: [&str; 2] = ["keelson-cluster-dns-address", "keelson-ingress-address"];

/// Keeps the address policies until every API server has the plugin, and no agent would restore them.
pub(crate) async fn replace(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let policies = Api::<ValidatingAdmissionPolicy>::all(client.clone());
    let bindings = Api::<ValidatingAdmissionPolicyBinding>::all(client.clone());
    let expulsion = rbac::expulsion_policy();
    let mut present = Vec::new();
    for old in ADDRESS_POLICIES.into_iter().chain([name(&expulsion[0])]) {
        present.extend(policies.get_metadata_opt(old).await?.map(|_| old));
    }
    if present.is_empty() {
        return Ok(());
    }
    upgraded::wait_for_other_control_nodes(client, settings).await?;
    for old in present {
        if !ADDRESS_POLICIES.contains(&old) {
            api::ensure_all(client, &expulsion).await?;
            continue;
        }
        // The policy goes last, so that an interruption repeats this.
        api::is_found(bindings.delete(old, &Default::default()).await)
            .with_context(|| format!("unbind {old}"))?;
        api::is_found(policies.delete(old, &Default::default()).await)
            .with_context(|| format!("delete {old}"))?;
        tracing::info!(
            policy = old,
            "removed an admission policy that the API server has replaced"
        );
    }
    Ok(())
}
