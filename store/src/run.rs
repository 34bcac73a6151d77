//! Startup and shutdown of a member.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use keelson_base::Shutdown;
use keelson_base::metrics::Registry;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_disk::lock::DirLock;
use keelson_store_disk::sled_engine::SledEngine;
use keelson_store_disk::{Disk, DiskError, Engine, RealDisk};
use keelson_store_mvcc::error::Failure;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use crate::abort_on_panic::AbortOnPanic;
use crate::api::Api;
use crate::config::{Config, go_duration};
use crate::id_file::{IdFile, Mismatch};
use crate::jwt::Jwt;
use crate::member::force_new_cluster::force_new_cluster;
use crate::member::open::{Engines, Layout, OpenError, Opened};
use crate::member::progress::Progress;
use crate::member::{Fatal, Input, Loss, Member, Shared, data_loss, open};
use crate::peer::{Dialer, Identity, Peers};
use crate::reexec::reexec;
use crate::server::{self, Services};
use crate::tls::ListenerTls;
use crate::{advice, bootstrap, corruption, driver, from_etcd, keeper, tasks};

/// Time leadership may take to move at the end.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a former leader keeps forwarding the proposals that followers sent before they learned of the transfer.
const FORWARDING_DRAIN: Duration = Duration::from_millis(500);

/// sled's engines in directories.
#[derive(Debug, Default, Clone, Copy)]
pub struct SledEngines;

impl Engines for SledEngines {
    fn open(&self, path: &Path) -> Result<Arc<dyn Engine>, DiskError> {
        Ok(Arc::new(SledEngine::open(path)?))
    }

    fn discard(&self, path: &Path) -> Result<(), DiskError> {
        SledEngine::discard(path)
    }

    fn list(&self, dir: &Path) -> Vec<String> {
        RealDisk.list(dir).unwrap_or_default()
    }
}

/// The directories of a member, whose log may be elsewhere (`--wal-dir`).
pub fn layout(data_dir: &Path, wal_dir: Option<&Path>) -> Layout {
    let mut layout = Layout::new(data_dir);
    if let Some(wal) = wal_dir {
        wal.clone_into(&mut layout.wal);
    }
    layout
}

/// Adds the repair to an error that a restart does not cure.
fn with_advice(error: OpenError, config: &Config) -> anyhow::Error {
    let is_permanent = match &error {
        OpenError::Disk(error) => error.is_damage(),
        OpenError::Gap { .. } | OpenError::Genesis { .. } => true,
        other => other.is_damage(),
    };
    if !is_permanent {
        return error.into();
    }
    advise(&error, config)
}

fn advise(error: &dyn std::error::Error, config: &Config) -> anyhow::Error {
    let repair = advice::replace_or_recover(&config.data_dir);
    advice::unusable_data(&format!("{}. {repair}", keelson_base::error::chain(error)))
}

/// Adds the repair to a contradiction between the data directory and the ID file.
fn refuse(mismatch: Mismatch, config: &Config) -> anyhow::Error {
    match mismatch {
        Mismatch::Disk(error) => error.into(),
        Mismatch::OldCopy { .. } => advise(&mismatch, config),
        _ => advice::unusable_data(&format!("{mismatch}. {}", advice::REPLACE_MEMBER)),
    }
}

/// Updates the ID file. A failure does not stop the member: the file may be on another disk, which may be full.
fn record(id_file: &IdFile, progress: &Progress) {
    if let Err(error) = id_file.record(progress) {
        let error = keelson_base::error::chain(&error);
        tracing::error!(
            error,
            "cannot update the ID file, which detects an emptied data directory"
        );
    }
}

/// Runs a member until shutdown.
pub async fn run(config: Config, shutdown: Shutdown) -> anyhow::Result<()> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    disk.create_dir(&config.data_dir)
        .with_context(|| format!("cannot create --data-dir {}", config.data_dir.display()))?;
    if !config.idle_gates.is_empty() {
        let gates = config.idle_gates.join(" ");
        tracing::warn!(gates, "these etcd feature gates have no effect");
    }
    let layout = layout(&config.data_dir, config.wal_dir.as_deref());
    from_etcd::refuse(disk.as_ref(), &config.data_dir, &layout)?;
    let _lock = DirLock::take(&config.data_dir)?;
    for automatic in &config.tls.automatic {
        automatic.write()?;
    }
    let jwt = match &config.jwt {
        Some(options) => Some(Jwt::new(options, go_duration).context("--auth-token jwt")?),
        None => None,
    };
    let admission = config.tls.peers.as_ref().map(|tls| tls.admission.clone());
    let dialer = Dialer::new(config.dialer_tls()?, admission.unwrap_or_default());
    let id_file = IdFile::from_environment();
    let opened = open_or_create(&config, &disk, &layout, &dialer, &id_file).await?;
    let started = Running::start(&config, jwt, disk, opened, dialer).await;
    if started.as_ref().is_err_and(is_damage) {
        layout.distrust(&RealDisk)?;
    }
    let mut running = started?;
    // Without quorum there may never be a leader, and the service manager must not wait for one.
    keelson_base::notify::ready();
    let outcome = running.wait(&config, &shutdown).await;
    record(&id_file, &Progress::of(&running.shared));
    let ended = running.end(outcome, &shutdown).await;
    ended.map_err(|error| match error.downcast_ref() {
        Some(Fatal::OldDisk { .. }) => advice::unusable_data(&keelson_base::error::chain(error.as_ref())),
        _ => error,
    })
}

/// Opens the data directory, which a new member has made first, and asks the other members whether it may take part.
async fn open_or_create(
    config: &Config,
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    dialer: &Dialer,
    id_file: &IdFile,
) -> anyhow::Result<Opened> {
    anyhow::ensure!(
        !data_loss::recovery_plan(&config.data_dir).exists(),
        "a recovery was interrupted: run the same `kubeadm repair` command again, or `kube-store recover {}`",
        config.data_dir.display()
    );
    data_loss::check_log_exists(disk.as_ref(), layout).map_err(|error| with_advice(error, config))?;
    if !layout.has_member(disk.as_ref()) {
        create(config, disk, layout, dialer, id_file).await?;
    }
    remove_unfinished(&layout.snap);
    let open = {
        let (disk, layout, alone) = (disk.clone(), layout.clone(), config.alone);
        move || {
            if alone {
                force_new_cluster(&disk, &SledEngines, &layout)?;
            }
            open::open(&disk, &SledEngines, &layout)
        }
    };
    let opened = tokio::task::spawn_blocking(open).await?;
    let opened = opened.map_err(|error| with_advice(error, config))?;
    let identity = identity(&opened);
    let last = opened.wal.last_index().max(opened.state.applied().0);
    let checked = id_file.check(identity.cluster_id, identity.member_id, last);
    checked.map_err(|mismatch| refuse(mismatch, config))?;
    bootstrap::check_neighbours(config, dialer, identity, &known(&opened), last).await?;
    // The ID file must not outlive a data directory that a power cut takes back.
    let _ = disk.sync_dir(&config.data_dir);
    let progress = Progress {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        applied: opened.state.applied().0,
        sole_voter: opened.conf_state().voters == [identity.member_id],
    };
    record(id_file, &progress);
    tracing::info!(
        cluster = format!("{:x}", identity.cluster_id),
        member = format!("{:x}", identity.member_id),
        applied = opened.state.applied().0,
        revision = opened.state.revision(),
        "opened the data directory"
    );
    Ok(opened)
}

/// Founds or joins a cluster. A member that has run before may only join its own, as a newly added member.
async fn create(
    config: &Config,
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    dialer: &Dialer,
    id_file: &IdFile,
) -> anyhow::Result<()> {
    if !config.joining {
        id_file
            .check_first_start()
            .map_err(|mismatch| refuse(mismatch, config))?;
    }
    let genesis = bootstrap::genesis(config, dialer).await?;
    id_file
        .check_cluster(genesis.cluster_id)
        .map_err(|mismatch| refuse(mismatch, config))?;
    if id_file.progress()?.is_some() {
        id_file.record(&Progress {
            cluster_id: genesis.cluster_id,
            member_id: genesis.member_id,
            applied: 0,
            sole_voter: false,
        })?;
    }
    Ok(open::create(disk, layout, &genesis)?)
}

fn identity(opened: &Opened) -> Identity {
    Identity {
        cluster_id: opened.genesis.cluster_id,
        member_id: opened.genesis.member_id,
    }
}

/// The members as far as this one knows: one that has just joined knows those it was told of.
fn known(opened: &Opened) -> Vec<pb::Member> {
    let members = opened.state.members().list();
    if members.is_empty() {
        opened.genesis.peers.clone()
    } else {
        members
    }
}

/// Starts the member's thread; gives how it ends.
fn drive(
    member: Member,
    inputs: mpsc::Receiver<Input>,
    tick: Duration,
) -> std::io::Result<oneshot::Receiver<Result<(), Fatal>>> {
    let (end, ended) = oneshot::channel();
    let run = move || {
        let _guard = AbortOnPanic("member");
        let _ = end.send(driver::run(member, &inputs, tick));
    };
    std::thread::Builder::new().name("member".to_owned()).spawn(run)?;
    Ok(ended)
}

/// A member whose threads run and whose ports are open.
struct Running {
    shared: Arc<Shared>,
    keeper: keeper::Handle,
    inputs: mpsc::Sender<Input>,
    layout: Layout,
    /// Ends the listeners.
    serving: Shutdown,
    /// How the member's thread has ended.
    ended: oneshot::Receiver<Result<(), Fatal>>,
}

impl Running {
    async fn start(
        config: &Config,
        jwt: Option<Jwt>,
        disk: Arc<dyn Disk>,
        opened: Opened,
        dialer: Dialer,
    ) -> anyhow::Result<Self> {
        let (identity, known, conf) = (identity(&opened), known(&opened), opened.conf_state());
        let Opened {
            wal,
            state,
            layout,
            generation,
            base,
            ..
        } = opened;
        let shared = Arc::new(Shared::new(state, identity.cluster_id, identity.member_id, &conf));
        if config.compares_at_start {
            corruption::check_at_start(&shared, &dialer, identity).await?;
        }
        let (inputs, received) = mpsc::channel();
        let work = keeper::Work::new(shared.clone(), disk.clone(), layout.clone())?;
        let keeper = keeper::spawn(work, Arc::new(SledEngines), generation, inputs.clone())?;
        let listeners = Listeners::bind(config).await?;
        let peers = Peers::new(
            identity,
            dialer,
            inputs.clone(),
            shared.clone(),
            layout.snap.clone(),
            Duration::from_millis(config.election_ms),
            &known,
        );
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let seed = now.as_nanos() as u64;
        let member = Opened::into_member(
            config.settings(identity.member_id, seed),
            wal,
            base,
            &layout,
            shared.clone(),
            Box::new(peers.clone()),
            Box::new(keeper.clone()),
            disk.clone(),
            0,
        )?;
        let ended = drive(member, received, Duration::from_millis(config.heartbeat_ms))?;
        let mut api = Api::new(
            shared.clone(),
            config.options.clone(),
            keeper.clone(),
            inputs.clone(),
            Box::new(peers.clone()),
            seed,
        );
        api.jwt = jwt;
        let api = Arc::new(api);
        let registry = Registry::default();
        shared.metrics.register(&registry);
        let mut services = Services::new(api.clone(), registry, layout.snap.clone(), config.bcrypt_cost);
        services.has_gateway = config.gateway;
        let serving = Shutdown::default();
        listeners.serve(config, services, peers.clone(), &serving)?;
        tasks::start(&api, config, &layout, disk, peers);
        Ok(Self {
            shared,
            keeper,
            inputs,
            layout,
            serving,
            ended,
        })
    }

    /// Waits until there is a reason to end; an error is one that the member cannot go on with.
    async fn wait(&mut self, config: &Config, shutdown: &Shutdown) -> anyhow::Result<()> {
        let mut leaders = self.shared.leader.subscribe();
        let mut removed = self.shared.removed.subscribe();
        let mut engine_lost = self.shared.engine_lost.subscribe();
        let mut told_ready = false;
        loop {
            tokio::select! {
                () = shutdown.wait() => return Ok(()),
                ended = &mut self.ended => return match ended {
                    Ok(Err(fatal)) => Err(anyhow::Error::new(fatal)),
                    _ => Err(anyhow::anyhow!("the Raft thread stopped unexpectedly")),
                },
                _ = leaders.wait_for(|leader| *leader != 0), if !told_ready => {
                    told_ready = true;
                    tracing::info!("ready to serve client requests");
                }
                _ = removed.wait_for(|removed| *removed) => {
                    tracing::warn!(
                        data_dir = %config.data_dir.display(),
                        "the member has been permanently removed from the cluster and is stopping. To \
                         rejoin, run `kubeadm repair member`; without kubeadm, empty its data directory, \
                         run `kube-store member add` and start it with --initial-cluster-state=existing"
                    );
                    return Ok(());
                }
                () = self.shared.damage_seen.notified() => self.keeper.check(),
                _ = engine_lost.wait_for(Option::is_some) => return Ok(()),
            }
        }
    }

    /// Ends what runs, in order; returns only if the program does not start over.
    async fn end(self, outcome: anyhow::Result<()>, shutdown: &Shutdown) -> anyhow::Result<()> {
        if outcome.is_ok() {
            hand_over(&self.shared, &self.inputs).await;
        }
        self.serving.set();
        let (done, stopped) = oneshot::channel();
        if self.inputs.send(Input::Stop(done)).is_ok() {
            let _ = tokio::time::timeout(TRANSFER_TIMEOUT, stopped).await;
        }
        let lost = *self.shared.engine_lost.borrow();
        let is_damaged = lost == Some(Loss::Damaged) || outcome.as_ref().is_err_and(is_damage);
        if is_damaged {
            self.layout.distrust(&RealDisk)?;
        }
        if (is_damaged || outcome.is_ok() && lost.is_some()) && !shutdown.is_set() {
            tracing::warn!(?outcome, "restarting to reopen the storage engine");
            return Err(reexec()).context("cannot restart the process");
        }
        outcome?;
        if !is_damaged {
            tokio::task::spawn_blocking(move || self.keeper.finish()).await?;
        }
        Ok(())
    }
}

/// Whether a member ended because its applied state is not what was written.
fn is_damage(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Fatal::Read(error)) if error.is_damage())
        || matches!(error.downcast_ref(), Some(Failure::Read(error)) if error.is_damage())
}

/// A leader that ends lets another lead first, so that writes pause for a round trip and not for an election.
async fn hand_over(shared: &Shared, inputs: &mpsc::Sender<Input>) {
    if !shared.status().leading || shared.reads_are_linearizable() {
        return;
    }
    let (answer, answered) = oneshot::channel();
    if inputs.send(Input::Transfer(0, answer)).is_ok() {
        match tokio::time::timeout(TRANSFER_TIMEOUT, answered).await {
            Ok(Ok(Ok(()))) => {
                tracing::info!("transferred leadership");
                tokio::time::sleep(FORWARDING_DRAIN).await;
            }
            _ => tracing::warn!("leadership transfer failed"),
        }
    }
}

/// Removes outgoing copies of snapshots that a killed process left behind. A part of a peer's snapshot is continued.
fn remove_unfinished(snapshots: &Path) {
    for name in RealDisk.list(snapshots).unwrap_or_default() {
        if name.starts_with("client-") || name.starts_with("peer-") {
            let _ = std::fs::remove_file(snapshots.join(name));
        }
    }
}

/// Bound ports.
struct Listeners {
    clients: Vec<(String, TcpListener)>,
    peers: Vec<(String, TcpListener)>,
    metrics: Vec<(String, TcpListener)>,
}

impl Listeners {
    async fn bind(config: &Config) -> anyhow::Result<Self> {
        async fn all(urls: &[String], flag: &str) -> anyhow::Result<Vec<(String, TcpListener)>> {
            let mut bound = Vec::new();
            for url in urls {
                let address = url.split("://").nth(1).unwrap_or("").trim_end_matches('/');
                let listener = TcpListener::bind(address).await;
                let listener = listener.with_context(|| format!("cannot listen on {url} (--{flag})"))?;
                bound.push((url.clone(), listener));
            }
            Ok(bound)
        }
        Ok(Self {
            clients: all(&config.client_urls, "listen-client-urls").await?,
            peers: all(&config.peer_urls, "listen-peer-urls").await?,
            metrics: all(&config.metrics_urls, "listen-metrics-urls").await?,
        })
    }

    fn serve(
        self,
        config: &Config,
        services: Services,
        peers: Peers,
        shutdown: &Shutdown,
    ) -> anyhow::Result<()> {
        let tls = |url: &str, tls: &Option<ListenerTls>, alpn: &[&str]| {
            let wanted = tls.as_ref().filter(|_| url.starts_with("https"));
            wanted.map(|tls| tls.acceptor(alpn)).transpose()
        };
        for (url, listener) in self.clients {
            let tls = tls(&url, &config.tls.clients, &["h2", "http/1.1"])?;
            tracing::info!(url, "serving clients");
            tokio::spawn(server::serve(listener, tls, services.clone(), shutdown.clone()));
        }
        for (url, listener) in self.metrics {
            let tls = tls(&url, &config.tls.clients, &["h2", "http/1.1"])?;
            tokio::spawn(server::serve(
                listener,
                tls,
                services.clone().metrics_only(),
                shutdown.clone(),
            ));
        }
        for (url, listener) in self.peers {
            let tls = tls(&url, &config.tls.peers, &[])?;
            tracing::info!(url, "serving peers");
            tokio::spawn(crate::peer::serve(listener, tls, peers.clone(), shutdown.clone()));
        }
        Ok(())
    }
}

/// Where a data directory is looked for by commands that take one.
pub fn data_dir(dir: &Path) -> PathBuf {
    if dir.ends_with("member") {
        dir.parent().unwrap_or(dir).to_owned()
    } else {
        dir.to_owned()
    }
}
