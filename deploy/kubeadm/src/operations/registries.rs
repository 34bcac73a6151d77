//! The Secret that holds the cluster's registry setting, and the nodes' progress in applying it.

pub(crate) mod login;

use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::model::registries::{KEY, Registries, SECRET};
use crate::operations::api;
use crate::operations::status::Published;
use crate::render::rbac;

/// The row of a node's report that shows a failure to apply the setting.
pub(crate) const ROW: &str = "registries";

pub(crate) fn secrets(client: &Client) -> Api<Secret> {
    Api::namespaced(client.clone(), "kube-system")
}

/// The setting in a version of the Secret.
pub(crate) fn parse(secret: &Secret) -> anyhow::Result<Registries> {
    let text = secret.data.as_ref().and_then(|data| data.get(KEY));
    text.with_context(|| format!("it has no key {KEY}"))
        .and_then(|text| Registries::parse(&text.0, None))
        .with_context(|| format!("the Secret kube-system/{SECRET} is invalid"))
}

/// Stores a setting or an empty one. Returns the version that the nodes will report.
pub(crate) async fn store(client: &Client, setting: Option<&Registries>) -> anyhow::Result<Option<String>> {
    let text = setting.unwrap_or(&Registries::empty()).render();
    api::ensure_all(client, &rbac::image_rules()).await?;
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": {"name": SECRET, "namespace": "kube-system"},
        "data": {KEY: ByteString(text.into_bytes())},
    });
    api::ensure(client, &secret).await?;
    Ok(secrets(client).get(SECRET).await?.resource_version())
}

/// Waits until each running node has handled a version. Returns the nodes, with the error of each that has failed.
pub(crate) async fn wait(
    client: &Client,
    version: Option<&str>,
    limit: Duration,
) -> anyhow::Result<Vec<(String, Option<String>)>> {
    api::retry(limit, async || {
        let (mut handled, mut waiting) = (Vec::new(), Vec::new());
        let nodes = Api::<Node>::all(client.clone()).list(&Default::default()).await?;
        for node in nodes.iter().filter(|node| !api::is_silent(node)) {
            match Published::of(node).filter(|found| found.facts.registries_version.as_deref() == version) {
                Some(mut found) => handled.push((node.name_any(), found.report.problems.remove(ROW))),
                None => waiting.push(node.name_any()),
            }
        }
        ensure!(
            waiting.is_empty(),
            "the setting is stored, but not yet applied on {}; see 'kubeadm status'",
            waiting.join(", ")
        );
        Ok(handled)
    })
    .await
}
