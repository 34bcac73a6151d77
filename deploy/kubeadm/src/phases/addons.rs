//! The phase that enables a new cluster's optional add-ons.

use std::time::Duration;

use super::Run;
use crate::io::output::{say, warn};
use crate::model::addons::optional::{self, Optional};
use crate::model::settings::Settings;
use crate::operations::addons::{manifest, selection, switch};

/// kubectl warns about a registered API that is not served yet, so `init` waits briefly for them.
const API_WAIT: Duration = Duration::from_secs(10);

/// Applies `--addons`. Without that flag, a cluster that has recorded its choice keeps it.
pub async fn enable(run: &mut Run, _: &str) -> anyhow::Result<()> {
    let client = super::upload::admin(run).await?;
    let recorded = selection::fetch(&client).await?;
    let mut wanted = run
        .options
        .addons
        .clone()
        .or(recorded.clone())
        .unwrap_or_else(|| configured(&run.settings));
    let mut dropped = recorded.unwrap_or_default();
    dropped.retain(|addon| !wanted.contains(addon));
    if !dropped.is_empty() {
        switch::disable(&client, &dropped, Duration::ZERO).await?;
    }
    for addon in std::mem::take(&mut wanted) {
        match addon
            .require_program(&run.settings)
            .and(manifest::check(&client, &addon).await)
        {
            Ok(()) => wanted.push(addon),
            Err(error) => warn(format!("skipping the {} add-on: {error:#}", addon.name)),
        }
    }
    switch::enable(&client, &run.settings, &wanted).await?;
    for addon in &wanted {
        say("addons", format!("Enabled {}", addon.name));
    }
    run.start_queued()?;
    if let Err(error) = manifest::wait_for_apis(&client, &wanted, API_WAIT).await {
        warn(error);
    }
    Ok(())
}

/// Under an external CA, kubeadm cannot issue credentials, so nothing is on by default.
fn configured(settings: &Settings) -> Vec<Optional> {
    let is_on = |addon: &Optional| {
        let chosen = settings
            .cluster
            .keelson
            .addons
            .get(addon.name)
            .and_then(|own| own.enabled);
        chosen.unwrap_or(addon.default && !settings.node.external_ca)
    };
    optional::ALL.into_iter().filter(is_on).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_file_overrides_the_defaults() {
        let parse = |addons: &str| {
            crate::model::configuration::parse(&format!(
                "apiVersion: kubeadm.keelson.io/v1alpha1\nkind: KeelsonConfiguration\naddons: {addons}"
            ))
        };
        let mut settings = crate::model::settings::tests::sample();
        settings
            .cluster
            .update(&parse("{ingress: {enabled: false}, logs: {enabled: true}}").unwrap());
        let names = Vec::from_iter(configured(&settings).iter().map(|addon| addon.name));
        assert_eq!(names, ["metrics", "local-storage", "load-balancer", "logs"]);
        assert!(parse("{log: {enabled: true}}").is_err());
    }
}
