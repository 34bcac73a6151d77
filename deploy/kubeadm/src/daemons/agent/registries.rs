//! Keeps the runtime's registry files in line with the cluster's setting.

use std::cell::RefCell;

use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::watch_object;
use kube::{Client, ResourceExt};

use super::findings::Findings;
use crate::host::registries::{Undone, apply};
use crate::model::holds;
use crate::model::registries::SECRET;
use crate::model::settings::Settings;
use crate::operations::registries::signature::{Refusal, Verifier};
use crate::operations::registries::{ROW, parse, renew_signature, secrets};

/// A missing, unsigned or invalid setting leaves the previous one in effect. `refused` is the version not to try again.
pub(super) async fn follow(
    client: &Client,
    settings: &Settings,
    findings: &Findings,
    refused: &RefCell<Option<String>>,
) -> anyhow::Result<()> {
    let mut versions = watch_object(secrets(client), SECRET);
    while let Some(secret) = versions.try_next().await? {
        // A change that has begun is completed, so the hold is obeyed only here.
        if holds::is_held(&settings.layout, holds::REGISTRIES) {
            super::holds::until(settings, holds::REGISTRIES, false).await;
            return Ok(());
        }
        let version = secret.as_ref().and_then(ResourceExt::resource_version);
        if version.is_none() || version != *refused.borrow() {
            let (outcome, is_final) = match &secret {
                Some(secret) => install(settings, secret).await,
                None => (Ok(()), false),
            };
            match &outcome {
                Ok(()) => findings.replace(ROW, Vec::new()),
                Err(error) => findings.fail(ROW, error),
            }
            refused.replace(version.clone().filter(|_| is_final));
            findings.set_registries_version(version);
            if !is_final {
                outcome?;
            }
        }
        if let Some(secret) = secret.filter(|_| settings.node.control_plane) {
            renew_signature(client, settings, secret).await?;
        }
    }
    Ok(())
}

/// Also returns whether another attempt would fail in the same way.
async fn install(settings: &Settings, secret: &Secret) -> (anyhow::Result<()>, bool) {
    let outcome = match Verifier::accept(&settings.layout, secret).map(|()| parse(secret)) {
        Ok(Ok(setting)) => apply(settings, setting.unless_empty()).await,
        Ok(Err(invalid)) => return (Err(invalid), true),
        Err(error) => Err(error),
    };
    let is_final = outcome
        .as_ref()
        .is_err_and(|error| error.is::<Undone>() || error.is::<Refusal>());
    (outcome, is_final)
}
