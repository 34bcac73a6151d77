//! `kubeadm join`: the phases that add a worker or a control node. A failed join is undone.

mod checks;
pub(super) mod control_plane;
pub(crate) mod procedure;

use anyhow::{Context, bail, ensure};

use crate::certificates::kubeconfig::Target;
use crate::engine::Engine;
use crate::io::files;
use crate::io::output::say;
use crate::model::addons;
use crate::model::settings::Settings;
use crate::operations::addons::credentials;
use crate::operations::api;
use crate::operations::machine::Machine;
use crate::phase::{self, Found, Phase, Run, services, table, upload};
use crate::render::units;

/// Every phase, in order. Workers run those that [`applies_to_workers`] selects.
pub const PHASES: &[Phase] = table! {
    "preflight" => checks::preflight: "Run pre-flight checks",
    "firewall" => phase::firewall::open: "Open ufw or firewalld, with --open-firewall",
    "control-plane-prepare/download-certs" => control_plane::shared_keys: "Install the shared keys",
    "control-plane-prepare/certs" => control_plane::certificates: "Generate this node's certificates",
    "control-plane-prepare/kubeconfig" => control_plane::kubeconfigs: "Write the kubeconfig files",
    "etcd-join" => control_plane::join_store: "Add a store member as a learner and promote it",
    "control-plane-prepare/control-plane" => control_plane::start: "Start the control plane",
    "kubelet-start" => start_kubelet: "Configure and start the kubelet",
    "wait-control-plane" => services::wait: "Wait for the API server",
    "kubelet-wait-bootstrap" => finish_node: "Wait for the kubelet, then start the add-ons",
    "control-plane-join/mark-control-plane" => upload::mark: "Label and taint the node",
};

pub fn applies_to_workers(phase: &Phase) -> bool {
    ["preflight", "firewall"].contains(&phase.name) || phase.name.starts_with("kubelet")
}

/// Runs the selected phases. `whole` is false for `kubeadm join phase`.
pub async fn run(run: &mut Run, selected: &[&'static Phase], whole: bool) -> anyhow::Result<()> {
    let (preflight, steps) = phase::split_preflight(selected);
    phase::existing::refuse_join(run, preflight)?;
    run.execute(preflight).await?;
    let fresh = whole && !run.options.resuming;
    if fresh {
        refuse_existing_node(&run.settings)?;
    }
    checks::discover(run).await?;
    units::check(&run.settings)?;
    phase::risks::judge_join(&run.settings)?;
    if !whole {
        return run.execute_alone(steps).await;
    }
    let engine = Engine::without_lock(&Machine, &run.settings.layout, run.options.dry_run);
    engine.run(&mut procedure::Join { run, phases: steps }).await?;
    if engine.is_dry_run() {
        return Ok(());
    }
    println!(
        "\nThis node has joined the cluster{}:\n* Its kubelet has a client certificate and has registered the node.\n\n\
         Run 'kubectl get nodes' on the control-plane to see this node join the cluster.\n",
        if run.settings.node.control_plane {
            " and a new control plane instance was created"
        } else {
            ""
        },
    );
    Ok(())
}

/// Undoing a join deletes the node's files, so this check cannot be ignored or skipped.
fn refuse_existing_node(settings: &Settings) -> anyhow::Result<()> {
    let mut own = vec![settings.layout.conf("kubelet")];
    own.extend((!settings.node.control_plane).then(|| settings.layout.pki_file("ca.key")));
    match own.iter().find(|file| file.exists()) {
        Some(file) => bail!(
            "{} exists, so this machine is already a node: run 'kubeadm reset' first",
            file.display()
        ),
        None => Ok(()),
    }
}

fn found(run: &Run) -> anyhow::Result<&Found> {
    run.found.as_ref().context("the cluster has not been discovered")
}

async fn start_kubelet(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    let (found, layout) = (found(run)?, &run.settings.layout);
    if !run.settings.node.control_plane {
        files::write_public(&layout.pki_file("ca.crt"), &found.target.ca_pem)?;
        let target = Target::new(&run.settings, run.settings.node_server())?;
        files::write_secret(
            &layout.conf("bootstrap-kubelet"),
            &target.render("tls-bootstrap-token-user", &found.credentials),
        )?;
    }
    services::kubelet(run, phase).await
}

async fn finish_node(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    run.start_queued()?;
    let (settings, limit) = (&run.settings, run.settings.node.timeouts.bootstrap());
    say(phase, "Waiting for the kubelet to perform the TLS Bootstrap");
    let client = api::retry(limit, async || {
        ensure!(
            settings.layout.conf("kubelet").exists(),
            "the kubelet has no certificate: see {} and 'kubectl get csr'",
            settings.log_of("kubelet")
        );
        api::kubelet(settings).await
    })
    .await?;
    files::remove_file(&settings.layout.conf("bootstrap-kubelet"))?;
    credentials::obtain_credentials(settings).await?;
    api::wait_registered(&client, settings).await?;
    run.install(&addons::ALL.map(|addon| addon.unit))?;
    run.install(&[units::AGENT])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn mistaken_join_on_a_control_node_keeps_its_keys() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::testing::sample();
        settings.layout = crate::model::layout::Layout::new(Some(dir.path().into()), None);
        settings.node.control_plane = false;
        let key = settings.layout.pki_file("ca.key");
        files::write_secret(&key, "key").unwrap();
        let selected = phase::select(PHASES, &[], &["preflight".into()]).unwrap();
        let error = run(
            &mut Run::new(settings, phase::Options::default()),
            &selected,
            true,
        )
        .await
        .unwrap_err();
        assert!(
            error.to_string().contains("already a node") && key.exists(),
            "{error}"
        );
    }
}
