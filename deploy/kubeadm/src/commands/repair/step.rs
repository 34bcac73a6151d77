//! The steps of the repairs.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::host::RepairHost;
use super::{API_SERVER, PHASE, STORE, address};
use crate::engine::UnitAction;
use crate::host::store_client::Store;
use crate::io::files;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store;
use crate::phase::services::files_of;
use crate::render::units;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Step {
    CopyConfiguration(String),
    CheckDiskSpace,
    TryUnits,
    KeepMember,
    StopStore,
    StartStore,
    Recover(PathBuf),
    DropOtherMembers(PathBuf),
    RemoveMember(Vec<String>),
    SetDataAside(PathBuf),
    AddMember(Vec<String>),
    FetchKeys(Vec<SocketAddr>),
    ForgetEndpoint(Vec<IpAddr>),
    ForgetServers(Vec<IpAddr>),
    SetAddress { old: IpAddr, new: IpAddr },
    StopUnits,
    StopOtherUnits,
    SaveAddress(Vec<SocketAddr>),
    StartUnits,
    MoveMember(Vec<SocketAddr>),
    MoveWorker { old: IpAddr, new: IpAddr },
    WaitForNode,
    Register,
    RegisterAlone(Vec<IpAddr>),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CopyConfiguration(_) => write!(f, "keep a copy of the node's configuration"),
            Self::CheckDiskSpace => write!(f, "check that the node's settings can be written"),
            Self::TryUnits => write!(f, "check that the store and the API server can use their files"),
            Self::KeepMember => write!(f, "leave the store member as it is, because it works"),
            Self::StopStore => write!(f, "stop the API server and the store member"),
            Self::StartStore => write!(f, "start the store member and the API server, unless they run"),
            Self::Recover(dir) => write!(
                f,
                "rebuild the cluster's only store member from what is intact in {}, keeping the old files there",
                dir.display()
            ),
            Self::DropOtherMembers(dir) => write!(
                f,
                "make this node's data a single-member store with a new cluster ID, keeping the old files in {}; \
                 writes that only other members had are lost",
                dir.display()
            ),
            Self::RemoveMember(_) => write!(f, "remove this node's member from the store"),
            Self::SetDataAside(dir) => write!(f, "set the old files aside in {}", dir.display()),
            Self::AddMember(peers) => {
                write!(f, "add a member that copies the data from {}", peers.join(", "))
            }
            Self::FetchKeys(_) => write!(f, "fetch the current encryption keys"),
            Self::ForgetEndpoint(_) => write!(f, "make this node the endpoint, if a lost node was"),
            Self::ForgetServers(_) => write!(f, "restart the agent with this node as the only API server"),
            Self::SetAddress { old, new } => {
                write!(f, "move this control node's certificates from {old} to {new}")
            }
            Self::StopUnits => write!(f, "stop the node's components; containers keep running"),
            Self::StopOtherUnits => write!(f, "stop the node's components, except its store member"),
            Self::SaveAddress(_) => write!(f, "write the address to its settings and kubeconfigs"),
            Self::StartUnits => write!(f, "rewrite and start its units"),
            Self::MoveMember(_) => write!(f, "update the address of its store member"),
            Self::MoveWorker { old, new } => write!(
                f,
                "move this node from {old} to {new} and restart its units; containers keep running"
            ),
            Self::WaitForNode => write!(f, "wait until its Node has the address"),
            Self::Register => write!(f, "list this node as a control node"),
            Self::RegisterAlone(lost) => {
                write!(f, "take all other control nodes off the cluster's list: {lost:?}")
            }
        }
    }
}

impl Step {
    pub(super) async fn apply(&self, host: &impl RepairHost, settings: &mut Settings) -> Result<()> {
        match self {
            Self::CopyConfiguration(repair) => host.keep_configuration(settings, repair),
            Self::CheckDiskSpace => host
                .save_settings(settings)
                .context("cannot write the node's settings, so nothing was changed; free disk space")?,
            Self::TryUnits => host
                .try_units(settings, &[STORE, API_SERVER])
                .context("nothing was changed")?,
            Self::KeepMember => {}
            Self::StopStore => {
                // The API server must not outlive a change of the cluster ID.
                host.control(settings, UnitAction::Stop, &[API_SERVER])?;
                host.control(settings, UnitAction::Stop, &[STORE])?;
            }
            Self::StartStore => start(host, settings, &[STORE, API_SERVER])?,
            Self::Recover(dir) => recover(host, settings, dir)?,
            Self::DropOtherMembers(_) => {
                let peer_url = store::peer_url(settings.node.address);
                host.recover(settings, &["--drop-other-members", "--peer-urls", &peer_url])
                    .context("cannot recover this node's store data")?;
            }
            Self::RemoveMember(peers) => {
                let (peers, node) = (store_at(settings, peers), &settings.node);
                host.retry(node.timeouts.store(), async || host.remove_member(&peers, node))
                    .await
                    .context("cannot remove the old member, so it is kept; start the other control nodes")?;
            }
            Self::SetDataAside(_) => set_data_aside(host, settings)?,
            Self::AddMember(peers) => add_member(host, settings, peers).await?,
            Self::FetchKeys(others) => fetch_keys(host, settings, others).await,
            Self::ForgetEndpoint(lost) => {
                super::forget_endpoint(settings, lost);
                host.save_settings(settings)?;
                host.retarget_kubeconfigs(settings)?;
            }
            Self::ForgetServers(lost) => forget_servers(host, settings, lost)?,
            Self::SetAddress { new, .. } => {
                address::set_address(settings, *new);
                host.add_address_to_certificates(settings)?;
            }
            Self::StopUnits => stop_units(host, settings, &[])?,
            Self::StopOtherUnits => stop_units(host, settings, &[STORE])?,
            Self::SaveAddress(others) => {
                let mut servers = Servers::new(settings, &Default::default());
                servers.control_nodes.extend(others);
                host.save_servers(&settings.layout, &servers)?;
                host.save_settings(settings)?;
                host.retarget_kubeconfigs(settings)?;
            }
            Self::StartUnits => start(host, settings, &components(settings)?)?,
            Self::MoveMember(others) => address::move_member(host, settings, others).await?,
            Self::MoveWorker { new, .. } => move_worker(host, settings, *new)?,
            Self::WaitForNode => host.wait_for_node_address(settings).await?,
            Self::Register => register(host, settings, false).await?,
            Self::RegisterAlone(_) => register(host, settings, true).await?,
        }
        Ok(())
    }
}

fn store_at(settings: &Settings, endpoints: &[String]) -> Store {
    Store {
        endpoints: endpoints.to_vec(),
        ..Store::of(settings)
    }
}

fn components(settings: &Settings) -> Result<Vec<&'static str>> {
    let names = units::of(settings)?.into_iter().map(|unit| unit.name);
    Ok(names.filter(|name| *name != "containerd").collect())
}

fn stop_units(host: &impl RepairHost, settings: &Settings, except: &[&str]) -> Result<()> {
    let mut names = components(settings)?;
    names.retain(|name| !except.contains(name));
    // A unit whose file is lost would not be stopped.
    write_lost_units(host, settings, &names)?;
    // The agent goes first, or it would write the old list of servers again.
    host.control(settings, UnitAction::Stop, &[units::AGENT])?;
    host.control(settings, UnitAction::Stop, &names)
}

/// The agent moves the optional add-ons when it starts.
fn move_worker(host: &impl RepairHost, settings: &mut Settings, new: IpAddr) -> Result<()> {
    address::set_address(settings, new);
    host.save_settings(settings)?;
    let written = write_units(host, settings, &components(settings)?)?;
    host.control(settings, UnitAction::Restart, &written)
}

fn write_lost_units(host: &impl RepairHost, settings: &Settings, names: &[&str]) -> Result<()> {
    let mut lost = names.to_vec();
    lost.retain(|name| host.is_lost(&settings.layout, name));
    write_units(host, settings, &lost).map(drop)
}

/// Writes those of the named units that this node has. It keeps its binaries.
fn write_units(host: &impl RepairHost, settings: &Settings, names: &[&str]) -> Result<Vec<&'static str>> {
    let mut wanted = units::of(settings)?;
    wanted.retain(|unit| names.contains(&unit.name));
    host.prepare_units(settings, &wanted)?;
    for unit in &wanted {
        for (path, text) in files_of(settings, unit)? {
            // An unchanged file needs no space on a full disk.
            if !host.read(&path).is_ok_and(|old| old == text) {
                host.write_config(settings, &path, &text)?;
            }
        }
    }
    Ok(wanted.iter().map(|unit| unit.name).collect())
}

/// Writes and enables the named units, and starts those that are not running.
fn start(host: &impl RepairHost, settings: &Settings, names: &[&str]) -> Result<()> {
    let running = host.running(settings)?;
    let (active, stopped): (Vec<_>, Vec<_>) = names
        .iter()
        .copied()
        .partition(|name| running.contains_key(*name));
    // A running unit keeps its file, which may be an earlier release's, unless that is lost.
    write_lost_units(host, settings, &active)?;
    // An interrupted run may have disabled a unit without stopping it.
    host.control(settings, UnitAction::Enable, &active)?;
    let written = write_units(host, settings, &stopped)?;
    if !written.is_empty() {
        host.say(PHASE, format!("Starting {}", written.join(", ")));
    }
    host.control(settings, UnitAction::Start, &written)
}

fn recover(host: &impl RepairHost, settings: &Settings, dir: &Path) -> Result<()> {
    host.create_dirs(dir)?;
    let recovered = host.recover(
        settings,
        &["--peer-urls", &store::peer_url(settings.node.address)],
    );
    recovered.with_context(|| {
        format!(
            "cannot recover the only known member (name another control node with --from; backups are in {})",
            settings.backup_dir().display()
        )
    })
}

/// Renames the member's files within their file system, which needs no free space.
fn set_data_aside(host: &impl RepairHost, settings: &Settings) -> Result<()> {
    let (data_dir, wal_dir) = super::store_dirs(settings);
    let stamp = host.now().as_millisecond();
    if let Some(dir) = wal_dir {
        let kept = dir.join(format!("member.replaced-{stamp}"));
        for segment in host
            .entries(&dir)
            .iter()
            .filter(|path| files::name(path).ends_with(".wal"))
        {
            host.create_dirs(&kept)?;
            host.rename(segment, &kept.join(files::name(segment)))?;
        }
    }
    for name in ["member", "recovering"] {
        let (dir, kept) = (
            data_dir.join(name),
            data_dir.join(format!("{name}.replaced-{stamp}")),
        );
        if host.exists(&dir) {
            host.rename(&dir, &kept)?;
            host.say(PHASE, format!("The old files are in {}", kept.display()));
        }
    }
    Ok(())
}

/// The new member starts as a learner, so it cannot cost the others their quorum.
async fn add_member(host: &impl RepairHost, settings: &mut Settings, peers: &[String]) -> Result<()> {
    let (peers, limit) = (store_at(settings, peers), settings.node.timeouts.store());
    let added = host
        .retry(limit, async || host.add_learner(&peers, &settings.node))
        .await?;
    settings.node.initial_cluster = Some(added.initial_cluster);
    host.save_settings(settings)?;
    // The unit must say "existing" before the proof of an earlier run goes.
    write_units(host, settings, &[STORE])?;
    host.remove(&store::id_file(&settings.layout))?;
    start(host, settings, &[STORE])?;
    let promoted = host
        .retry(limit, async || host.promote(&peers, &added.member.id))
        .await;
    promoted.with_context(|| format!("the new member did not catch up; see {}", settings.log_of(STORE)))?;
    host.say(PHASE, "Promoted the learner to a voting member".to_owned());
    Ok(())
}

/// The key may have been rotated while this node was not a control node.
async fn fetch_keys(host: &impl RepairHost, settings: &Settings, others: &[SocketAddr]) {
    for other in others {
        match host.fetch_keys(settings, *other).await {
            Ok(()) => return,
            Err(error) => host.warn(format!(
                "cannot fetch the encryption keys from {other}: {error:#}"
            )),
        }
    }
}

fn forget_servers(host: &impl RepairHost, settings: &Settings, lost: &[IpAddr]) -> Result<()> {
    // The agent has the old endpoint in memory.
    let agent = host.installed(&settings.layout, &[units::AGENT]);
    host.control(settings, UnitAction::Restart, &agent)?;
    host.save_servers(&settings.layout, &Servers::new(settings, &Default::default()))?;
    if !lost.is_empty() {
        host.warn(format!(
            "keep the other control nodes off: together they would serve the old cluster. To bring one back, start it \
             alone and run 'kubeadm repair member --from {}' on it",
            settings.node.address
        ));
    }
    Ok(())
}

/// Waits for the API server, and lists this node at its address. With `alone`, it takes all others off the list.
async fn register(host: &impl RepairHost, settings: &Settings, alone: bool) -> Result<()> {
    host.say(PHASE, "Waiting for the API server".to_owned());
    host.wait_for_api(settings).await?;
    let (own, address) = (&settings.node.name, settings.api_address());
    let update = async || {
        let mut gone = host.control_nodes(settings).await?;
        gone.retain(|name, listed| (alone || name == own) && *listed != address);
        let addresses: Vec<IpAddr> = gone.values().map(SocketAddr::ip).collect();
        // First, because the list is what tells a repeated run which addresses are gone.
        let stored = host.stored_cluster(settings).await?;
        if super::is_among(stored.config.control_plane_endpoint.as_deref(), &addresses) {
            host.publish_endpoint(settings, &stored).await?;
            host.say(
                PHASE,
                format!(
                    "The cluster's endpoint is now {}; copy admin.conf again",
                    settings.endpoint()
                ),
            );
        }
        for name in gone.keys().filter(|name| *name != own) {
            host.unregister(settings, name).await?;
            host.say(
                PHASE,
                format!(
                    "{name} is no longer a control node; if it is lost, run 'kubectl delete node {name}'"
                ),
            );
        }
        host.register(settings).await
    };
    let updated = host.retry(settings.node.timeouts.store(), update).await;
    updated.context("cannot update the list of control nodes")
}
