//! Keeps the runtime's registry files in line with the cluster's setting.

use std::cell::RefCell;

use futures::TryStreamExt;
use kube::runtime::watcher::watch_object;
use kube::{Client, ResourceExt};

use super::findings::Findings;
use crate::host::registries::{Undone, apply};
use crate::model::registries::SECRET;
use crate::model::settings::Settings;
use crate::operations::registries::{ROW, parse, secrets};

/// A missing or invalid setting leaves the previous one in effect. `refused` is the version that the runtime refused.
pub(super) async fn follow(
    client: &Client,
    settings: &Settings,
    findings: &Findings,
    refused: &RefCell<Option<String>>,
) -> anyhow::Result<()> {
    let mut versions = std::pin::pin!(watch_object(secrets(client), SECRET));
    while let Some(secret) = versions.try_next().await? {
        let version = secret.as_ref().and_then(ResourceExt::resource_version);
        if version.is_some() && version == *refused.borrow() {
            continue;
        }
        let (outcome, is_final) = match secret.as_ref().map(parse).transpose() {
            Ok(None) => (Ok(()), false),
            Ok(Some(setting)) => {
                let outcome = apply(settings, setting.unless_empty()).await;
                let is_undone = outcome.as_ref().is_err_and(|error| error.is::<Undone>());
                (outcome, is_undone)
            }
            Err(error) => (Err(error), true),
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
    Ok(())
}
