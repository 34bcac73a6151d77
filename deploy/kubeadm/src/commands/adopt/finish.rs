//! `kubeadm adopt finish`: moves the data from etcd to kube-store, and ends the adoption on all nodes.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::procedure::Goal;
use super::{CONTROL_PLANE, ETCD, PHASE, apply, call_api, shared};
use crate::certificates::kubeconfig;
use crate::commands::upgrade::gate::Gate;
use crate::commands::{init, join, reset, restore};
use crate::host::services;
use crate::host::store_client::Store;
use crate::io::files;
use crate::io::output::say;
use crate::model::addons;
use crate::model::adoption::{Adoption, LABEL, Stage, Step};
use crate::model::settings::Settings;
use crate::model::store;
use crate::operations::addons::{objects, selection};
use crate::operations::fitness::Baseline;
use crate::operations::live_cluster::Search;
use crate::operations::rollout::{Rollout, adoption as orders};
use crate::operations::{api, compression};
use crate::phase::second_cluster::{self, Founder};
use crate::phase::{self, Run};
use crate::render::units;

/// What etcd's `member` directory is renamed to.
const OLD_DATA: &str = "etcd-member";
const NODE_LIMIT: Duration = Duration::from_secs(1800);
const WORKERS_AT_ONCE: usize = 20;

/// `confirm` is asked after the checks, before any node changes.
pub(crate) async fn run(
    adoption: &Adoption,
    dry_run: bool,
    confirm: impl Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let limit = adoption.settings.node.timeouts.control_plane();
    let baseline = match dry_run {
        true => None,
        false => Box::pin(measure(adoption)).await,
    };
    super::execute(adoption, Goal::Finish, limit, dry_run, &confirm).await?;
    if dry_run {
        return Ok(());
    }
    say(
        PHASE,
        "The adoption is finished. On each node, replace upstream's packages with Keelson's and run \
         'kubeadm upgrade node'",
    );
    if let Some(baseline) = baseline {
        let client = api::admin(&adoption.settings).await?;
        let confirmed = Box::pin(baseline.confirm(&client, limit, true)).await;
        confirmed.context("the adoption is finished, but this node is less able to run pods than before")?;
    }
    Ok(())
}

/// What works on this control node before the restarts. After an interrupted run the control plane may be stopping,
/// and a trial would delay its return and stay behind.
async fn measure(adoption: &Adoption) -> Option<Baseline> {
    let settings = &adoption.settings;
    if !settings.node.control_plane || adoption.stage != Stage::Adopted {
        return None;
    }
    let client = api::admin(settings).await.ok()?;
    Baseline::measure(&client, settings, &settings.node.name, true).await
}

pub(super) fn rollout(settings: &Settings) -> anyhow::Result<Rollout> {
    Rollout::new(settings.clone(), WORKERS_AT_ONCE, NODE_LIMIT)
}

pub(super) async fn check(settings: &Settings) -> anyhow::Result<()> {
    let left = shared::nodes(&api::admin(settings).await?, &format!("!{LABEL}")).await?;
    ensure!(
        left.is_empty(),
        "these nodes are not adopted yet: {}",
        left.join(", ")
    );
    orders::require_all_up(&rollout(settings)?).await?;
    if settings.has_store() {
        let took =
            rehearse(settings).context("a trial conversion of etcd's data failed; nothing was changed")?;
        say(
            PHASE,
            format!(
                "A trial conversion took {took:.1?}. The API will be down for about that long, plus the \
                 time to stop and start its server. Containers keep running"
            ),
        );
    }
    say(PHASE, "No rollback is possible after this step");
    Ok(())
}

/// On the store's own file system, so that a lack of space shows before anything stops.
fn work_dir(settings: &Settings) -> PathBuf {
    settings.store_dir().join("keelson-adoption")
}

fn snapshot_file(settings: &Settings) -> PathBuf {
    work_dir(settings).join("snapshot.db")
}

fn save_snapshot(settings: &Settings) -> anyhow::Result<()> {
    reset::remove_dir(&work_dir(settings))?;
    files::create_private_dir(&work_dir(settings))?;
    let etcd = Store::of(settings);
    // This linearizable call returns once the local member has applied every acknowledged write.
    etcd.members()?;
    etcd.save_snapshot(&snapshot_file(settings))
}

/// Converts the snapshot into a `member` directory beside it.
fn convert_snapshot(settings: &Settings) -> anyhow::Result<()> {
    let mut staged = settings.clone();
    staged.cluster.config.etcd.local.data_dir = Some(work_dir(settings).join("data"));
    restore::restore_store(&staged, &snapshot_file(settings))
}

fn rehearse(settings: &Settings) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let outcome = save_snapshot(settings)
        .and_then(|()| convert_snapshot(settings))
        .map(|()| began.elapsed());
    reset::remove_dir(&work_dir(settings)).and(outcome)
}

pub(super) async fn convert_or_resume(settings: &Settings) -> anyhow::Result<()> {
    // The members of etcd still have their quorum, so only an API server counts.
    let founder = Founder::Survivor {
        force: true,
        advice: "stop that API server, which still writes to etcd",
    };
    let signs = Box::pin(Search::of_node(settings, settings).signs()).await;
    let converted = second_cluster::refuse(&signs, founder)
        .and_then(|()| save_snapshot(settings))
        .and_then(|()| convert_snapshot(settings));
    if converted.is_err() {
        reset::remove_dir(&work_dir(settings)).and(resume_on_etcd(settings).await)?;
    }
    converted
}

pub(super) fn install_data(settings: &Settings) -> anyhow::Result<()> {
    let member = settings.store_dir().join("member");
    if !member.exists() {
        files::rename(&work_dir(settings).join("data/member"), &member)?;
    }
    settings.save()
}

pub(super) async fn start_control_plane(settings: &Settings, paused: Option<Instant>) -> anyhow::Result<()> {
    start_missing(settings, &units::CONTROL_PLANE[..2]).await?;
    if let Some(began) = paused {
        say(
            PHASE,
            format!("The API is back on kube-store after {:.1?}", began.elapsed()),
        );
    }
    start_missing(settings, CONTROL_PLANE).await?;
    reset::remove_dir(&work_dir(settings))
}

pub(super) async fn resume_on_etcd(settings: &Settings) -> anyhow::Result<()> {
    services::enable(&settings.layout, CONTROL_PLANE)?;
    services::systemctl(&[&["start", "--no-block"], CONTROL_PLANE].concat())?;
    api::wait_ready(settings).await
}

/// Stops etcd for good and sets its data aside.
pub(super) async fn retire_etcd(adoption: &Adoption) -> anyhow::Result<()> {
    let dir = adoption.settings.store_dir();
    if dir.join(OLD_DATA).exists() {
        return Ok(());
    }
    apply::stop_static_pod(adoption, ETCD).await?;
    // The API server has recorded etcd's ID there.
    files::remove_file(&store::id_file(&adoption.settings.layout))?;
    files::rename(&dir.join("member"), &dir.join(OLD_DATA))
}

async fn start_missing(settings: &Settings, names: &[&'static str]) -> anyhow::Result<()> {
    let running = services::running(settings.manager, &settings.layout)?;
    let mut gate = Gate::new(settings, settings.node.timeouts.control_plane()).in_phase(PHASE);
    for name in names.iter().filter(|name| !running.contains_key(**name)) {
        apply::start(settings, &mut gate, name).await?;
    }
    Ok(())
}

/// The cluster has its own add-ons, so none of the optional ones is enabled.
pub(super) async fn upload_settings(settings: &Settings) -> anyhow::Result<()> {
    let phases = phase::select(init::PHASES, &["upload-config".to_owned()], &[])?;
    call_api(settings, async |client| {
        selection::record(client, &[], true).await?;
        objects::update(client, settings).await?;
        Run::new(settings.clone(), phase::Options::default())
            .execute(&phases)
            .await
    })
    .await
}

pub(super) async fn conclude(adoption: &Adoption) -> anyhow::Result<()> {
    call_api(&adoption.settings, async |client| {
        shared::conclude(client, &adoption.shared).await
    })
    .await?;
    compression::enable(&adoption.settings);
    Ok(())
}

/// So that these add-ons can be turned on later.
pub(super) fn issue_addon_credentials(settings: &Settings) -> anyhow::Result<()> {
    let identities = kubeconfig::identities(settings);
    for identity in identities
        .iter()
        .filter(|identity| addons::ALL.iter().any(|addon| addon.conf == identity.file))
    {
        phase::certs::ensure_kubeconfig(settings, identity)?;
    }
    Ok(())
}

/// Carries out an order of the node that runs the command. `recorded` are the node's current settings.
pub(crate) async fn follow(recorded: &Settings, step: &Step) -> anyhow::Result<()> {
    let found = super::load(&recorded.layout)?;
    let goal = match step {
        Step::Complete if found.is_none() => return Ok(()),
        Step::Complete => Goal::Complete,
        Step::Pause { coordinator } => Goal::Pause(coordinator.clone()),
    };
    let mut adoption = found.context("this node has no unfinished adoption")?;
    adoption
        .settings
        .node
        .initial_cluster
        .clone_from(&recorded.node.initial_cluster);
    super::execute(
        &adoption,
        goal,
        recorded.node.timeouts.control_plane(),
        false,
        &|| Ok(()),
    )
    .await
}

pub(super) async fn join_store(settings: &mut Settings) -> anyhow::Result<()> {
    let mut run = Run::new(settings.clone(), phase::Options::default());
    if run.settings.node.initial_cluster.is_some() {
        // An interrupted order has added the member, and the quorum may depend on it.
        run.install(&["kube-store"])?;
        run.start_queued()?;
    }
    join::control_plane::add_member(&mut run, PHASE).await?;
    *settings = run.settings;
    Ok(())
}
