//! The phase that enables a new cluster's optional add-ons.

use std::time::Duration;

use super::Run;
use crate::io::files;
use crate::io::output::{say, warn};
use crate::model::addons::optional::{self, Optional};
use crate::model::configuration::{Arg, Configuration, flag_value};
use crate::model::hardening;
use crate::model::settings::Settings;
use crate::operations::addons::{manifest, selection, switch};
use crate::render::units::KUBELET_FLAG_FILES;

/// kubectl warns about a registered API that is not served yet, so `init` waits briefly for them.
const API_WAIT: Duration = Duration::from_secs(10);

const NODE_ADDRESS_PORTS: &str = "node-address-ports";

/// Has a new cluster serve LoadBalancer Services at its nodes' addresses, unless it is hardened or lacks kube-proxy.
///
/// The choice is stored, because the flag's own default must leave existing clusters as they are.
pub(crate) fn default_node_address_ports(settings: &mut Settings) {
    if hardening::is_enabled(settings) || settings.cluster.config.proxy.disabled {
        return;
    }
    let addons = &mut settings.cluster.keelson.addons;
    let args = &mut addons
        .entry(optional::LOAD_BALANCER.name.to_owned())
        .or_default()
        .extra_args;
    if flag_value(args, NODE_ADDRESS_PORTS).is_none() {
        args.push(Arg::new(NODE_ADDRESS_PORTS, "all"));
    }
}

/// Takes that default back if a later run or phase of `init` hardens the cluster, unless its file names the flag.
pub(crate) fn withdraw_node_address_ports(old: &Settings, file: &Configuration, new: &mut Settings) {
    let name = optional::LOAD_BALANCER.name;
    let given = file.keelson.as_ref().and_then(|keelson| keelson.addons.get(name));
    let is_chosen = given.is_some_and(|own| flag_value(&own.extra_args, NODE_ADDRESS_PORTS).is_some());
    if is_chosen || hardening::is_enabled(old) || !hardening::is_enabled(new) {
        return;
    }
    if let Some(own) = new.cluster.keelson.addons.get_mut(name) {
        own.extra_args
            .retain(|arg| arg.name != NODE_ADDRESS_PORTS || arg.value != "all");
    }
}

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

/// The add-ons that the node will probably run, before its agent can ask the API.
pub(super) fn expected(run: &Run) -> Vec<Optional> {
    let by_default = || run.found.is_none().then(|| configured(&run.settings));
    run.options.addons.clone().or_else(by_default).unwrap_or_default()
}

fn has_cloud_provider(settings: &Settings) -> bool {
    let names_it = |line: &str| {
        !line.trim_start().starts_with('#') && line.replace('=', " ").contains("cloud-provider external")
    };
    let is_in = |file: &&str| files::read(file.as_ref()).is_ok_and(|text| text.lines().any(names_it));
    flag_value(&settings.node.kubelet_extra_args, "cloud-provider") == Some("external")
        || !settings.layout.is_local() && KUBELET_FLAG_FILES.iter().any(is_in)
}

pub(super) fn warn_about_cloud_provider(run: &Run) {
    if !has_cloud_provider(&run.settings) {
        return;
    }
    warn(if expected(run).contains(&optional::LOAD_BALANCER) {
        "the load-balancer add-on will give this node a baremetal:// provider ID, which cannot be changed: \
         to use your cloud's controller manager, disable the add-on first"
    } else {
        "with --cloud-provider=external, this node runs no pods until you install your cloud's controller manager \
         or run 'kubeadm addon enable load-balancer'"
    });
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
        // It would claim the Nodes before the cloud's own controller manager is installed.
        let competes = *addon == optional::LOAD_BALANCER && has_cloud_provider(settings);
        chosen.unwrap_or(addon.default && !competes && !settings.node.external_ca)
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
        let mut settings = crate::testing::sample();
        settings
            .cluster
            .update(&parse("{ingress: {enabled: false}, logs: {enabled: true}}").unwrap());
        let names = Vec::from_iter(configured(&settings).iter().map(|addon| addon.name));
        assert_eq!(names, ["metrics", "local-storage", "load-balancer", "logs"]);
        assert!(parse("{log: {enabled: true}}").is_err());
    }

    #[test]
    fn new_clusters_serve_at_node_addresses_unless_hardened_or_told_otherwise() {
        let result = |change: fn(&mut Settings)| {
            let mut settings = crate::testing::sample();
            change(&mut settings);
            default_node_address_ports(&mut settings);
            let own = settings.cluster.keelson.addons.get("load-balancer")?;
            flag_value(&own.extra_args, NODE_ADDRESS_PORTS).map(str::to_owned)
        };
        assert_eq!(result(|_| {}).as_deref(), Some("all"));
        assert_eq!(result(|settings| hardening::enable(settings).unwrap()), None);
        assert_eq!(
            result(|settings| settings.cluster.config.proxy.disabled = true),
            None
        );
        let chosen = result(|settings| {
            let own = settings.cluster.keelson.addons.entry("load-balancer".to_owned());
            own.or_default().extra_args = vec![Arg::new(NODE_ADDRESS_PORTS, "none")];
        });
        assert_eq!(chosen.as_deref(), Some("none"));
    }

    #[test]
    fn hardening_in_a_later_run_withdraws_only_the_default_ports() {
        let named = "{load-balancer: {extraArgs: [{name: node-address-ports, value: all}]}}";
        for (stored, addons, was_hardened, is_hardened, expected) in [
            ("all", "{}", false, true, None),
            ("all", "{}", false, false, Some("all")),
            ("all", "{}", true, true, Some("all")),
            ("all", named, false, true, Some("all")),
            ("80,443", "{}", false, true, Some("80,443")),
        ] {
            let settings = |hardened: bool| {
                let mut settings = crate::testing::sample();
                let own = settings.cluster.keelson.addons.entry("load-balancer".to_owned());
                own.or_default().extra_args = vec![Arg::new(NODE_ADDRESS_PORTS, stored)];
                if hardened {
                    hardening::enable(&mut settings).unwrap();
                }
                settings
            };
            let file = crate::model::configuration::parse(&format!(
                "apiVersion: kubeadm.keelson.io/v1alpha1\nkind: KeelsonConfiguration\naddons: {addons}"
            ));
            let mut new = settings(is_hardened);
            withdraw_node_address_ports(&settings(was_hardened), &file.unwrap(), &mut new);
            let args = &new.cluster.keelson.addons["load-balancer"].extra_args;
            assert_eq!(
                flag_value(args, NODE_ADDRESS_PORTS),
                expected,
                "{stored} {addons} {was_hardened}"
            );
        }
    }

    #[test]
    fn load_balancer_is_opt_in_with_an_external_cloud_provider() {
        use serde_json::{from_value, json};
        let mut settings = crate::testing::sample();
        settings.node.kubelet_extra_args =
            from_value(json!([{"name": "cloud-provider", "value": "external"}])).unwrap();
        assert!(!configured(&settings).contains(&optional::LOAD_BALANCER));
        settings.cluster.keelson.addons = from_value(json!({"load-balancer": {"enabled": true}})).unwrap();
        assert!(configured(&settings).contains(&optional::LOAD_BALANCER));
    }
}
