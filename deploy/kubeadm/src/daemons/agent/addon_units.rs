//! Keeps this node's optional add-on units and their credentials in line with the cluster's choice.

use anyhow::{anyhow, ensure};
use kube::Client;
use tokio::task::spawn_blocking;

use super::duty::{Run, ShownElsewhere};
use crate::certificates::kubeconfig;
use crate::host::{certs, hardening, services, unit_holds};
use crate::io::files;
use crate::model::addons::optional::{self, Optional};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::addons::{credentials, placement};
use crate::operations::status::Problems;
use crate::render::units;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(optional::CONFIG_MAP, async |found, _| {
        let (is_recorded, enabled) = (found.is_some(), placement::enabled_here(found, &run.settings));
        run.enabled_addons.send_if_modified(|known| {
            is_recorded && known.replace(enabled.clone()).as_ref() != Some(&enabled)
        });
        reconcile(run, &enabled).await
    })
    .await
}

/// The add-ons to install, and those to remove.
fn plan(enabled: &[Optional], is_control_node: bool) -> (Vec<Optional>, Vec<Optional>) {
    let is_wanted = |addon: &Optional| enabled.contains(addon) && (addon.on_workers || is_control_node);
    optional::ALL.into_iter().partition(is_wanted)
}

/// What is observed of a wanted unit.
struct UnitState {
    runs: bool,
    is_held: bool,
    is_masked: bool,
    is_current: bool,
}

impl UnitState {
    /// Whether to write the unit's file and to start it.
    fn needs_start(&self) -> bool {
        (!self.runs && !self.is_held) || (!self.is_current && !self.is_masked)
    }
}

/// Installs the enabled add-ons and removes the others. One that fails does not hold the rest back.
async fn reconcile(run: &Run, enabled: &[Optional]) -> anyhow::Result<()> {
    let (client, settings) = (&run.client, &run.settings);
    if settings.layout.rollback().exists() {
        return Err(anyhow!("an upgrade of this node is in progress").context(ShownElsewhere));
    }
    let (wanted, unwanted) = plan(enabled, settings.node.control_plane);
    let (mut ready, mut problems) = (Vec::new(), Problems::new());
    for addon in wanted {
        if let Err(error) = prepare(client, settings, &addon).await {
            problems.insert(addon.unit.to_owned(), format!("{error:#}"));
        } else {
            ready.push(addon);
        }
    }
    let own = settings.clone();
    let apply = move || {
        let stopped = stopped_units(&own, &ready);
        start(&own, &ready).and(remove(&own, &unwanted)).map(|()| stopped)
    };
    let applied = spawn_blocking(apply).await?;
    for unit in applied.iter().flatten() {
        let message =
            format!("Started {unit}, which was stopped; 'systemctl disable --now {unit}' keeps it off");
        run.record("AddOnStarted", &message).await;
    }
    problems.extend(
        applied
            .err()
            .map(|error| (units::AGENT.to_owned(), format!("{error:#}"))),
    );
    run.report(problems.clone());
    if !problems.is_empty() {
        return Err(anyhow!("{problems:?}").context(ShownElsewhere));
    }
    Ok(())
}

/// The installed units that are stopped although nothing holds them.
fn stopped_units(settings: &Settings, addons: &[Optional]) -> Vec<&'static str> {
    let layout = &settings.layout;
    let all = addons
        .iter()
        .flat_map(|addon| units::optional::units(settings, addon));
    let mut names = services::present(layout, &Vec::from_iter(all.map(|unit| unit.name)));
    names.retain(|name| {
        settings.manager == ServiceManager::Systemd
            && !unit_holds::is_held(settings.manager, layout, name)
            && unit_holds::is_stopped(name)
    });
    names
}

/// Checks the program and obtains missing credentials.
async fn prepare(client: &Client, settings: &Settings, addon: &Optional) -> anyhow::Result<()> {
    addon.require_program(settings)?;
    let file = services::unit_file(&settings.layout, addon.unit);
    ensure!(
        !file.exists()
            || unit_holds::is_masked(&settings.layout, addon.unit)
            || !services::present(&settings.layout, &[addon.unit]).is_empty(),
        "{} was not written by kubeadm",
        file.display()
    );
    if addon.serves_tls || addon.serves_webhook(settings) {
        certs::ensure_serving(settings, &addon.serving_leaf(settings)?)?;
    }
    let proxy = addon
        .has_controller_unit(settings)
        .then_some(optional::INGRESS_PROXY);
    for identity in addon.identity.into_iter().chain(proxy) {
        if settings.layout.conf(identity.conf).exists() {
            kubeconfig::retarget(settings, identity.conf)?;
        } else if settings.node.control_plane {
            identity.issue(settings)?;
        } else {
            credentials::refresh(client, settings, &[identity]).await?;
        }
    }
    Ok(())
}

fn start(settings: &Settings, addons: &[Optional]) -> anyhow::Result<()> {
    let (manager, layout) = (settings.manager, &settings.layout);
    let running = services::running(manager, layout)?;
    let mut changed: Vec<_> = addons
        .iter()
        .flat_map(|addon| units::optional::units(settings, addon))
        .collect();
    changed.retain(|unit| {
        let state = UnitState {
            runs: running.contains_key(unit.name),
            is_held: unit_holds::is_held(manager, layout, unit.name),
            is_masked: unit_holds::is_masked(layout, unit.name),
            is_current: files::read(&services::unit_file(layout, unit.name)).ok()
                == Some(units::render(unit)),
        };
        state.needs_start()
    });
    services::prepare(manager, &changed)?;
    for unit in &changed {
        tracing::info!(unit = unit.name, "starting an add-on");
        hardening::prepare(settings, unit.name)?;
        hardening::write_config(
            settings,
            &services::unit_file(layout, unit.name),
            &units::render(unit),
        )?;
    }
    services::start(
        manager,
        layout,
        &Vec::from_iter(changed.iter().map(|unit| unit.name)),
    )
}

/// The unit goes last: without it the node reports the add-on as removed, and an interrupted removal is not repeated.
fn remove(settings: &Settings, addons: &[Optional]) -> anyhow::Result<()> {
    let layout = &settings.layout;
    let names = services::present(
        layout,
        &Vec::from_iter(addons.iter().flat_map(Optional::unit_names)),
    );
    // Credentials from an external CA could not be issued again.
    for name in names.iter().filter(|_| !settings.node.external_ca) {
        files::remove_file(&layout.conf(name))?;
        if *name == optional::INGRESS.unit {
            files::remove_file(&layout.conf(optional::INGRESS_PROXY.conf))?;
        }
        for extension in ["crt", "key"] {
            files::remove_file(&layout.pki_file(&format!("{name}.{extension}")))?;
        }
    }
    services::remove(settings.manager, layout, &names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_removes_what_is_disabled_or_not_for_this_node() {
        let enabled = [optional::METRICS, optional::LOGS];
        for (is_control_node, expected) in [(true, &enabled[..]), (false, &enabled[1..])] {
            let (wanted, unwanted) = plan(&enabled, is_control_node);
            assert_eq!(wanted, expected);
            assert!(
                optional::ALL
                    .iter()
                    .all(|addon| wanted.contains(addon) != unwanted.contains(addon))
            );
        }
    }

    #[test]
    fn stopped_or_outdated_unit_starts_unless_the_operator_prevents_it() {
        for (case, runs, is_held, is_masked, is_current, expected) in [
            ("running", true, false, false, true, false),
            ("stopped", false, false, false, true, true),
            ("held", false, true, false, true, false),
            ("outdated", true, true, false, false, true),
            ("masked", false, true, true, false, false),
        ] {
            let state = UnitState {
                runs,
                is_held,
                is_masked,
                is_current,
            };
            assert_eq!(state.needs_start(), expected, "{case}");
        }
    }
}
