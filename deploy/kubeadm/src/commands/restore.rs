//! `kubeadm restore` and `reconnect`: a new control plane from a backup, and workers finding it.

mod contents;
pub(crate) mod host;
mod isolation;
pub(crate) mod plan;
pub(crate) mod rehearsal;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use self::host::RestoreHost;
use self::plan::{Facts, Step};
use crate::commands::init;
use crate::engine::{Engine, Plan, Procedure, Resume, journal};
use crate::host::{services, store_client};
use crate::io::output::{say, warn};
use crate::io::process;
use crate::model::cluster::Cluster;
use crate::model::servers::Servers;
use crate::model::settings::{Node, Settings};
use crate::model::store;
use crate::operations::api;
use crate::operations::backup::Manifest;
use crate::operations::machine::Machine;
use crate::phase::{self, Run};
use crate::render::units;

const NAME: &str = "restore";

/// The backed-up cluster, without what was tied to the lost machines.
pub fn cluster_of(manifest: &Manifest) -> Cluster {
    let mut cluster = manifest.settings.cluster.clone();
    if manifest
        .servers
        .control_nodes
        .iter()
        .any(|node| node.to_string() == manifest.settings.endpoint())
    {
        cluster.config.control_plane_endpoint = None;
    }
    if cluster.config.etcd.external.take().is_some() {
        warn("the cluster used an external etcd; it is restored into a local store member");
    }
    cluster.agentless = false;
    cluster
}

/// Gives a new machine the backed-up node's settings, apart from the kubelet flags that identify a machine.
pub(crate) fn inherit(node: &mut Node, old: &Node) {
    let identifying = [
        "node-ip",
        "address",
        "hostname-override",
        "provider-id",
        "container-runtime-endpoint",
    ];
    let is_same = (&node.name, node.address) == (&old.name, old.address);
    node.control_plane = true;
    node.patches.clone_from(&old.patches);
    node.kubelet.clone_from(&old.kubelet);
    node.timeouts.clone_from(&old.timeouts);
    node.kubelet_extra_args.clone_from(&old.kubelet_extra_args);
    node.kubelet_extra_args
        .retain(|arg| is_same || !identifying.contains(&arg.name.as_str()));
    if let Some(kubelet) = node
        .kubelet
        .as_mut()
        .and_then(|all| all.as_object_mut())
        .filter(|_| !is_same)
    {
        kubelet.retain(|field, _| !["address", "providerID", "cgroupDriver"].contains(&field.as_str()));
    }
}

/// Names what the operator has to put back.
pub(crate) fn warn_about_gaps(manifest: &Manifest) {
    match &manifest.files {
        Some(files) => files
            .omitted
            .iter()
            .for_each(|why| warn(format!("the backup lacks {why}"))),
        None => {
            warn("this backup of an earlier release has no manifests, static pods or files that flags name")
        }
    }
}

/// Makes this blank machine the only control node.
pub async fn run(run: &mut Run, manifest: &Manifest, snapshot: &Path, command: &str) -> anyhow::Result<()> {
    run_on(&Machine, run, manifest, snapshot, command).await
}

pub(crate) async fn run_on(
    host: &impl RestoreHost,
    run: &mut Run,
    manifest: &Manifest,
    snapshot: &Path,
    command: &str,
) -> anyhow::Result<()> {
    let engine = Engine::without_lock(host, &run.settings.layout, run.options.dry_run);
    engine
        .run(&mut Restore {
            run,
            manifest,
            snapshot,
            mark: command,
        })
        .await
}

struct Restore<'a> {
    run: &'a mut Run,
    manifest: &'a Manifest,
    snapshot: &'a Path,
    /// Identifies the backup in the node's record until the restore has finished.
    mark: &'a str,
}

impl<H: RestoreHost> Procedure<H> for Restore<'_> {
    const NAME: &'static str = NAME;
    const RESUME: Resume = Resume::Replan;
    const BACK: Option<&'static str> = Some("kubeadm reset");

    type Facts = Facts;
    type Step = Step;

    fn command(&self) -> String {
        "kubeadm restore".to_owned()
    }

    async fn observe(&mut self, host: &H) -> anyhow::Result<Facts> {
        Ok(Facts::observe(
            host,
            &self.run.settings,
            self.run.options.resuming,
        ))
    }

    fn plan(&self, facts: &Facts) -> anyhow::Result<Plan<Step>> {
        Ok(plan::plan(facts)?)
    }

    async fn apply(&mut self, host: &H, step: &Step) -> anyhow::Result<()> {
        let (run, manifest) = (&mut *self.run, self.manifest);
        let skipped = ["upload-certs", "addon/optional", "show-join-command"].map(str::to_owned);
        let selected = phase::select(init::PHASES, &[], &skipped)?;
        let (checks, rest) = phase::split_preflight(&selected);
        match step {
            Step::Check => {
                host.refuse_live_cluster(manifest, run).await?;
                host.run_phases(run, checks).await
            }
            Step::WriteKeys => {
                run.settings.unfinished = Some(self.mark.to_owned());
                host.save_settings(&run.settings)?;
                // Without its checksum, the restored record of manifests permits no pruning.
                host.remove(&run.settings.layout.manifests_checksum())?;
                host.write_keys(&run.settings, &manifest.keys)
            }
            Step::RestoreStore => host.restore_store(&run.settings, self.snapshot),
            Step::WriteFiles => manifest.files.as_ref().map_or(Ok(()), |files| {
                host.restore_files(files, &manifest.settings, &run.settings)
            }),
            Step::StartNode => {
                run.keeps_marks = true;
                host.run_phases(run, rest).await
            }
            Step::ForgetOtherControlNodes => forget_other_control_nodes(host, run).await,
            Step::Finish => {
                update_objects(host, run).await;
                reinstate_registries(host, run, manifest).await;
                finish(host, run, manifest)
            }
        }
    }
}

async fn forget_other_control_nodes(host: &impl RestoreHost, run: &Run) -> anyhow::Result<()> {
    let client = host.connect(&run.settings).await?;
    for name in host
        .list_control_nodes(&client)
        .await?
        .keys()
        .filter(|name| **name != run.settings.node.name)
    {
        host.forget_control_node(&client, name).await?;
        host.say(
            "restore",
            format!("{name} is no longer a control node; remove its Node with 'kubectl delete node {name}'"),
        );
    }
    Ok(())
}

/// A failure does not stop the restore: a webhook of the backup may refuse writes until the workers have returned.
async fn update_objects(host: &impl RestoreHost, run: &Run) {
    if let Err(error) = host.update_objects(&run.settings).await {
        host.warn(format!(
            "cannot update the add-ons' objects: {error:#}; run 'kubeadm upgrade apply' once the cluster is healthy"
        ));
    }
}

/// A failure does not stop the restore. Nodes report a setting that they refuse.
async fn reinstate_registries(host: &impl RestoreHost, run: &Run, manifest: &Manifest) {
    let predates_signatures = manifest.files.is_none();
    let is_vouched_for =
        |digest: &str| predates_signatures || manifest.registries_digest.as_deref() == Some(digest);
    if let Err(error) = host.reinstate_registries(&run.settings, is_vouched_for).await {
        host.warn(format!("cannot sign the restored registry setting: {error:#}"));
    }
}

fn finish(host: &impl RestoreHost, run: &mut Run, manifest: &Manifest) -> anyhow::Result<()> {
    host.enable_compression(&run.settings);
    // A finished restore refuses to run again, so it could not remove its journal later.
    journal::remove(host, &run.settings.layout, NAME)?;
    run.settings.unfinished = None;
    host.save_settings(&run.settings)?;
    let endpoint = run.settings.endpoint();
    host.say(
        "restore",
        format!("The cluster is restored and serves {endpoint}"),
    );
    host.say(
        "restore",
        "Rights are as in the backup: repeat any later withdrawal, such as that of a leaked admin.conf"
            .to_owned(),
    );
    if endpoint != manifest.settings.endpoint() {
        host.say(
            "restore",
            format!("The endpoint has changed. On each worker, run 'kubeadm reconnect {endpoint}'"),
        );
    }
    Ok(())
}

pub(super) fn restore_store(settings: &Settings, snapshot: &Path) -> anyhow::Result<()> {
    // The store has never been started, so this is what an interrupted restore left.
    crate::commands::reset::remove_dir(&settings.store_dir().join("member"))?;
    fill_store(store_client::command()?, settings, snapshot)
}

/// `program` is `kube-store`.
fn fill_store(mut program: Command, settings: &Settings, snapshot: &Path) -> anyhow::Result<()> {
    // Clients remember revisions newer than the snapshot; skipping past them forces a fresh list. The bump grows
    // with the clock so that this also holds when the same backup is restored twice.
    let bump = jiff::Timestamp::now().as_millisecond();
    let mut placement = settings.cluster.config.etcd.local.extra_args.clone();
    placement.retain(|arg| arg.name == "wal-dir");
    process::output(
        program
            .arg("restore")
            .arg(snapshot)
            .args(crate::model::configuration::with_extra_args(
                store::member_flags(settings),
                &placement,
            ))
            .args([
                format!("--bump-revision={bump}"),
                format!("--initial-cluster-token=restored-{bump}"),
            ])
            .arg("--mark-compacted"),
    )
    .map(drop)
}

/// Points a worker at a control plane that has moved. Its containers keep running.
pub async fn reconnect(mut settings: Settings, endpoint: &str) -> anyhow::Result<()> {
    ensure!(
        !settings.node.control_plane,
        "reconnect is for workers; reset a former control node and join it again"
    );
    crate::model::settings::split_endpoint(endpoint)?;
    settings.cluster.config.control_plane_endpoint = Some(endpoint.to_owned());
    let layout = &settings.layout;
    let client = api::probe_client(&settings.endpoint(), &layout.pki_file("ca.crt"))?;
    api::retry(std::time::Duration::from_secs(10), async || {
        api::probe(&client).await
    })
    .await
    .with_context(|| format!("{endpoint} is not a ready API server of this cluster"))?;
    if layout.record().exists() {
        settings.save()?;
    }
    let restart = if settings.uses_balancer() {
        Servers::new(&settings, &Default::default()).write(layout)?;
        vec![units::BALANCER, units::AGENT]
    } else {
        crate::certificates::kubeconfig::retarget(&settings, "kubelet")?;
        services::present(layout, units::ALL)
    };
    services::restart(settings.manager, layout, &restart)?;
    say("reconnect", format!("This node now uses {}", settings.endpoint()));
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("restore");
    }
}
