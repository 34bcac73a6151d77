//! The Secret that holds the cluster's registry setting, and the nodes' progress in applying it.

pub(crate) mod login;
pub(crate) mod signature;

use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Node, Secret};
use kube::api::Patch;
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use self::signature::{Accepted, Verifier};
use crate::model::owned;
use crate::model::registries::{KEY, Registries, SECRET};
use crate::model::settings::Settings;
use crate::operations::api;
pub(crate) use crate::operations::api::secrets;
use crate::operations::status::Published;
use crate::render::rbac;

/// The row of a node's report that shows a failure to apply the setting.
pub(crate) const ROW: &str = "registries";

pub(crate) async fn fetch(client: &Client) -> anyhow::Result<Option<Secret>> {
    secrets(client)
        .get_opt(SECRET)
        .await
        .context("read the registry setting")
}

fn render(setting: &Registries) -> Secret {
    let mut secret = Secret::default();
    secret.metadata.name = Some(SECRET.to_owned());
    secret.metadata.namespace = Some("kube-system".to_owned());
    secret.data = Some([(KEY.to_owned(), ByteString(setting.render().into_bytes()))].into());
    secret
}

/// The setting in a version of the Secret, whoever has written it.
pub(crate) fn parse(secret: &Secret) -> anyhow::Result<Registries> {
    let text = secret.data.as_ref().and_then(|data| data.get(KEY));
    text.with_context(|| format!("it has no key {KEY}"))
        .and_then(|text| Registries::parse(&text.0, None))
        .with_context(|| format!("the Secret kube-system/{SECRET} is invalid"))
}

/// Stores a setting or an empty one. Returns the version that the nodes will report.
pub(crate) async fn store(
    client: &Client,
    settings: &Settings,
    setting: Option<&Registries>,
) -> anyhow::Result<Option<String>> {
    let stored = fetch(client).await?.unwrap_or_default();
    let generation = Verifier::load(&settings.layout)?.next_generation(&stored, Timestamp::now());
    let secret = signature::sign(
        settings,
        render(setting.unwrap_or(&Registries::empty())),
        generation,
    )?;
    api::maintain(client, &rbac::image_rules()).await?;
    if stored.immutable == Some(true) {
        let release = json!({"metadata": {"finalizers": null, "annotations": {owned::ANNOTATION: "false"}}});
        secrets(client)
            .patch(SECRET, &Default::default(), &Patch::Merge(release))
            .await?;
        secrets(client).delete(SECRET, &Default::default()).await?;
    }
    api::ensure(client, &json!(secret)).await?;
    Ok(secrets(client).get(SECRET).await?.resource_version())
}

/// Signs a setting that this control node has and a new node would refuse, as after an upgrade or a CA rotation.
pub(crate) async fn renew_signature(
    client: &Client,
    settings: &Settings,
    secret: Secret,
) -> anyhow::Result<()> {
    if let Ok(Accepted::Known { generation }) = Verifier::load(&settings.layout)?.check(&secret)
        && secret.immutable != Some(true)
    {
        let signed = signature::sign(settings, secret, generation)?;
        secrets(client)
            .replace(SECRET, &Default::default(), &signed)
            .await
            .context("sign the registry setting")?;
    }
    Ok(())
}

/// Signs a restored setting with a new generation, as nodes may have seen later ones. `is_vouched_for` decides about an
/// unsigned one, given its digest.
pub(crate) async fn reinstate(
    settings: &Settings,
    is_vouched_for: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let client = api::admin(settings).await?;
    let Some(secret) = fetch(&client).await? else {
        return Ok(());
    };
    let setting = parse(&secret)?;
    if !is_vouched_for(&signature::digest(&render(&setting))) {
        Verifier::load(&settings.layout)?.check(&secret)?;
    }
    store(&client, settings, Some(&setting)).await.map(drop)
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
