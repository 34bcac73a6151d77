//! Phases that install and start units.

use std::path::PathBuf;

use super::Run;
use crate::host::{release, services};
use crate::io::output::say;
use crate::io::yaml;
use crate::model::addons;
use crate::model::servers::Servers;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::{api, encryption, legacy};
use crate::render::objects;
use crate::render::units::{self, Unit};

/// A unit's configuration file, if it has one, and its unit file.
pub fn files_of(settings: &Settings, unit: &Unit) -> anyhow::Result<Vec<(PathBuf, String)>> {
    let layout = &settings.layout;
    let config = match unit.name {
        "kubelet" => Some((
            layout.kubelet_config(),
            objects::node_kubelet_configuration(settings)?,
        )),
        "kube-proxy" => objects::proxy_configuration(settings).map(|config| (layout.proxy_config(), config)),
        _ => None,
    };
    let mut files = Vec::from_iter(config.map(|(path, config)| (path, yaml::render(&config))));
    files.push((services::unit_file(layout, unit.name), units::render(unit)));
    Ok(files)
}

/// Writes everything a unit needs to start.
pub fn install(settings: &Settings, unit: &Unit) -> anyhow::Result<()> {
    release::stage(settings)?;
    crate::host::hardening::prepare(settings, unit.name)?;
    services::prepare(settings.manager, std::slice::from_ref(unit))?;
    files_of(settings, unit)?
        .iter()
        .try_for_each(|(path, text)| crate::host::hardening::write_config(settings, path, text))
}

impl Run {
    /// Installs those of the named units that this node has, and queues them for starting.
    pub fn install(&mut self, names: &[&str]) -> anyhow::Result<()> {
        self.settings.inspect_host();
        for unit in units::of(&self.settings)?
            .iter()
            .filter(|unit| names.contains(&unit.name))
        {
            install(&self.settings, unit)?;
            self.queued.push(unit.name);
        }
        Ok(())
    }

    pub fn start_queued(&mut self) -> anyhow::Result<()> {
        let names = std::mem::take(&mut self.queued);
        if names.is_empty() {
            return Ok(());
        }
        self.settings.save()?;
        say("units", format!("Starting {}", names.join(", ")));
        services::start_replacing_servers(self.settings.manager, &self.settings.layout, &names)
    }
}

pub async fn store(run: &mut Run, _: &str) -> anyhow::Result<()> {
    run.install(&["kube-store"])
}

pub async fn component(run: &mut Run, name: &str) -> anyhow::Result<()> {
    encryption::ensure_file(
        &run.settings,
        !run.settings.cluster.keelson.secrets_encryption.disabled,
    )?;
    run.install(&[&format!("kube-{name}")])
}

pub async fn kubelet(run: &mut Run, _: &str) -> anyhow::Result<()> {
    let settings = &run.settings;
    let control_nodes = run
        .found
        .as_ref()
        .map(|found| found.control_nodes.clone())
        .unwrap_or_default();
    Servers::record(settings, &control_nodes)?;
    // A join creates it last, so that undoing one leaves nothing behind.
    if run.found.is_none() {
        create_manifest_directory(settings)?;
    }
    crate::host::selinux::label_shared_directories(&settings.layout)?;
    crate::host::plugin_link::create(&settings.layout);
    if let Err(error) = super::runtime::import_pause_image(settings).await {
        crate::io::output::warn(format!(
            "cannot import the pause image; the runtime will pull its own: {error:#}"
        ));
    }
    run.install(&["containerd", units::BALANCER, "kubelet"])
}

pub async fn wait(run: &mut Run, _: &str) -> anyhow::Result<()> {
    run.start_queued()?;
    let settings = &run.settings;
    if settings.manager == ServiceManager::None {
        return Ok(());
    }
    say(
        "wait-control-plane",
        format!("Waiting for a healthy API server at {}", settings.local_server()),
    );
    let began = std::time::Instant::now();
    api::wait_ready(settings).await?;
    say(
        "wait-control-plane",
        format!(
            "The API server is healthy after {} ms",
            began.elapsed().as_millis()
        ),
    );
    Ok(())
}

/// Creates the directory for static pods.
pub(crate) fn create_manifest_directory(settings: &Settings) -> anyhow::Result<()> {
    crate::io::files::create_dirs(&settings.layout.manifests())
}

pub async fn agent(run: &mut Run, _: &str) -> anyhow::Result<()> {
    // The local cluster is upgraded by running `init` again.
    crate::host::certs::convert_keys(&run.settings)?;
    run.install(&[units::AGENT])
}

pub async fn addon(run: &mut Run, name: &str) -> anyhow::Result<()> {
    let addon = match name {
        "coredns" => addons::DNS,
        "kube-proxy" => addons::PROXY,
        _ => addons::NETWORK,
    };
    if !addons::enabled(&run.settings.cluster).contains(&addon) {
        say(
            "addons",
            format!(
                "Skipping {}: it is disabled in the cluster's configuration",
                addon.unit
            ),
        );
        return Ok(());
    }
    let client = super::upload::admin(run).await?;
    let shared = legacy::rights_are_shared(&client).await?;
    addon.install(&client, &run.settings, shared).await?;
    say("addons", format!("Applied essential addon: {}", addon.unit));
    if addon == addons::DNS && crate::render::dns_pods::apply_to(&run.settings.cluster) {
        crate::operations::dns_pods::install(&client, &run.settings.cluster).await?;
        say(
            "addons",
            "The DNS pods start once a pod network is installed; until then, the nodes answer",
        );
    }
    // `init phase addon` starts the agent too, for scripts that do not run kubelet-finalize.
    if services::present(&run.settings.layout, &[units::AGENT]).is_empty() {
        run.install(&[units::AGENT])?;
    }
    run.install(&[addon.unit])
}
