//! Starts the kubelet's components and runs until shutdown.
//!
//! All local work starts before anything waits for the API server, which may be away or a static pod itself.

mod api_access;
mod crossed_thresholds;
mod startup_times;
mod wiring;

pub use crossed_thresholds::warn_about_crossed_thresholds;

use crate::loops::eviction::{self, node::Directories};
use crate::loops::{
    device_health, garbage, image_gc, lease, log_rotation, node_status, plugins, unit_pods, volume_expansion,
};
use crate::pods::{Pods, Source, static_pods};
use crate::resources::cgroups::Cgroups;
use crate::resources::cgroups::systemd;
use crate::resources::cpus::Cpus;
use crate::resources::cri::Cri;
use crate::resources::devices::claims::Claims;
use crate::resources::devices::plugins::DevicePlugins;
use crate::resources::devices::plugins::STANDARD_DIRECTORY;
use crate::resources::images::Images;
use crate::resources::images::providers::Providers;
use crate::resources::metrics::Metrics;
use crate::resources::node_settings::Settings;
use crate::resources::objects::Objects;
use crate::resources::throttle::Throttle;
use crate::resources::volumes::Volumes;
use crate::resources::{authorizer_lag, certificates, kernel, runtime_events};
use crate::rules::eviction::pressure::{Conditions, Pressure};
use crate::rules::node::object;
use crate::rules::node::{pod_range, reservation};
use crate::rules::runtime::resources::{NodeLimits, PodLimits};
use crate::rules::runtime::security;
use crate::server::{pod_resources, pods_api};
use crate::settings::values::Driver;
use crate::settings::{Config, limits};
use crate::system::machine;
use crate::worker::Host;
use crate::worker::status_sender::StatusSender;
use anyhow::Context;
use api_access::ApiAccess;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use keelson_base::health::{Checks, Condition};
use keelson_base::{Shutdown, metrics::Registry};
use keelson_client::{Event, EventType, Informer, Recorder, informer};
use kube::Api;
use kube::runtime::watcher;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// Where plugins register, below the root directory.
const PLUGINS_REGISTRY: &str = "plugins_registry";

/// Fails if the configuration holds back more of a resource than this machine has.
pub fn check_reservations(config: &Config) -> anyhow::Result<()> {
    let mut facts = facts(config, &Default::default());
    // The root directory may not exist yet.
    if let Some(dir) = config.root_dir.ancestors().find(|dir| dir.exists()) {
        facts.fs = machine::filesystem(dir);
    }
    Ok(reservation::require_within_capacity(&facts)?)
}

/// Runs until shutdown; containers go on running after it.
pub async fn run(config: Config, shutdown: Shutdown) -> anyhow::Result<()> {
    let metrics = Metrics::new(Registry::default());
    keelson_client::metrics::register(&metrics.registry());
    crate::server::stats::inactive::register(&metrics.registry());
    kernel::prepare(&config.kernel)?;
    // The boot waits for this, so it must not depend on the runtime or the API server.
    keelson_base::notify::ready();
    let cri = Cri::new(&config.runtime, metrics.clone());
    let Some(runtime) = connect_runtime(&cri, &shutdown).await else {
        return Ok(());
    };
    let (access, client) = ApiAccess::open(&config).await?;
    let described = Runtime::describe(&cri, &config, &runtime.runtime_name).await?;
    make_directories(&config)?;
    let facts = facts(&config, &runtime);
    let (host, pods_slot) = assemble(&config, &facts, cri, client, metrics, described)?;
    let found = runtime_events::list(&host.cri)
        .await
        .context("cannot list sandboxes and containers")?;
    let placements = host.placements(config.numa()?);
    placements
        .restore()
        .context("cannot restore the pods' NUMA placements")?;
    let manifests = config.static_pods.as_ref().map(|_| Source::Manifests);
    let sources = manifests.into_iter().chain([Source::Api]).collect();
    let pods = Pods::with(host.clone(), &found, placements, sources);
    // Set once, right here; the slot only breaks the cycle between volumes and workers.
    let _ = pods_slot.set(pods.clone());
    pods.follow_orphans()
        .await
        .context("cannot list the running pods")?;
    follow_machine(&config, &host, &pods);
    start_loops(&config, &host, &pods);

    let has_pods = Condition::default();
    has_pods.fail("the kubelet has not received its pods from the API server");
    let checks = Checks::default().ready("pods", has_pods.check());
    let mut served = crate::server::Inputs::from(host.as_ref());
    let (stand_ins, is_standalone) = (
        served.stand_ins.clone(),
        matches!(access, ApiAccess::Standalone { .. }),
    );
    if is_standalone {
        stand_alone(&config, &pods).await?;
        served.client = api_access::unavailable();
    }
    crate::server::listen(served, pods.clone(), checks, shutdown.clone()).await?;
    if !is_standalone {
        let watched = tokio::select! {
            watched = join_cluster(&access, &host, &pods, facts) => watched?,
            () = shutdown.wait() => return Ok(()),
        };
        tokio::spawn(unit_pods::run(host.as_ref().into(), watched, pods, stand_ins));
    }
    has_pods.pass();
    tracing::info!(node = %config.node_name, runtime = %runtime.runtime_name, version = %runtime.runtime_version,
        "kubelet started");
    shutdown.wait().await;
    Ok(())
}

async fn stand_alone(config: &Config, pods: &Pods) -> anyhow::Result<()> {
    tracing::warn!("no --kubeconfig: running only static pods, without an API server");
    if config.server.enabled && config.server.webhook_authorization {
        tracing::warn!("authorization.mode is Webhook, so the HTTPS port refuses every request");
    }
    pods.stand_alone().await.context("cannot list the sandboxes")
}

/// Starts all that needs the API server. Returns the watch of this node's pods when its first list is in.
async fn join_cluster(
    access: &ApiAccess<'_>,
    host: &Arc<Host>,
    pods: &Arc<Pods>,
    facts: object::Facts,
) -> anyhow::Result<Informer<Pod>> {
    let (config, client) = (&host.config, &host.client);
    access.authenticate(config).await?;
    if config.rotate_certificates {
        let (dir, node) = (config.cert_dir.clone(), config.node_name.clone());
        let (bootstrap, registry) = (config.bootstrap_kubeconfig.clone(), host.metrics.registry());
        tokio::spawn(certificates::client::renew_with_metrics(
            client.clone(),
            dir,
            node,
            bootstrap,
            registry,
        ));
    }
    report_node(config, host, pods, facts).await?;
    let watched = feed(host, pods).await;
    tokio::spawn(volume_expansion::run(host.as_ref().into(), pods.clone()));
    let (node, drivers) = (config.node_name.clone(), host.claims.reachable());
    tokio::spawn(crate::loops::resource_slices::run(client.clone(), node, drivers));
    Ok(watched)
}

/// Registers the node, and starts to keep its status and lease.
async fn report_node(config: &Config, host: &Host, pods: &Pods, facts: object::Facts) -> anyhow::Result<()> {
    let name = config.node_name.clone();
    host.event(
        crate::loops::this_node(&host.node, &name),
        EventType::Normal,
        "Starting",
        "Starting kubelet.",
    );
    if config.register {
        let began = Timestamp::now();
        node_status::register(&host.client, &facts).await;
        startup_times::record(&host.node, began);
    }
    let schedule = node_status::Schedule {
        look_every: config.status_look_every,
        report_every: config.status_report_every,
    };
    let inputs = node_status::Inputs {
        listed_at: Some(pods.listed_at.clone()),
        ..host.into()
    };
    tokio::spawn(node_status::keep(inputs, facts, schedule));
    let holder = lease::Holder::new(host.node.clone(), name, config.lease_duration_s);
    let kubeconfig = config.kubeconfig.clone();
    let connect = async move || api_access::connect(kubeconfig.as_deref()).await;
    lease::start(holder, host.client.clone(), connect).context("cannot start the thread of the node lease")
}

/// Creates the directories that plugins mount. Those that hold Secrets and volumes are closed to other users.
fn make_directories(config: &Config) -> anyhow::Result<()> {
    for (directory, mode) in [
        ("pods", 0o750),
        ("plugins", 0o750),
        (PLUGINS_REGISTRY, 0o755),
        ("device-plugins", 0o755),
    ] {
        let path = config.root_dir.join(directory);
        std::fs::create_dir_all(&path)
            .and_then(|()| std::fs::set_permissions(&path, Permissions::from_mode(mode)))
            .with_context(|| format!("cannot create {}", path.display()))?;
    }
    Ok(())
}

/// Feeds the workers from the runtime and from static pods' manifests.
fn follow_machine(config: &Config, host: &Arc<Host>, pods: &Arc<Pods>) {
    tokio::spawn(runtime_events::follow(host.cri.clone(), pods.clone()));
    tokio::spawn(crate::loops::shutdown::run(host.as_ref().into(), pods.clone()));
    let (recorder, node) = (host.recorder.clone(), host.node.clone());
    tokio::spawn(crate::loops::system_oom::run(
        recorder,
        node,
        config.node_name.clone(),
    ));
    if config.guards_loopback() {
        tokio::spawn(keelson_hostnet::loopback::guard());
    }
    if let Some(cpus) = host.cpus.clone() {
        tokio::spawn(cpus.enforce(host.cri.clone()));
    }
    if let Some(path) = config.static_pods.clone() {
        tokio::spawn(static_pods::follow(
            path,
            config.root_dir.clone(),
            host.as_ref().into(),
            pods.clone(),
        ));
    }
}

/// Feeds the workers from the watch of this node's pods; returns it when the first list is in.
async fn feed(host: &Arc<Host>, pods: &Arc<Pods>) -> Informer<Pod> {
    // Environment and host ports depend on services and on the node.
    host.services.synced().await;
    host.node.synced().await;
    let table = pods.clone();
    host.node.on(move |event| match event {
        Event::Modified { old, new } if pod_range::ranges(old) == pod_range::ranges(new) => {}
        _ => table.relist(),
    });
    let own = watcher::Config::default().fields(&format!("spec.nodeName={}", host.settings.node_name));
    let watched = informer::informer_trimmed::<Pod>(Api::all(host.client.clone()), own, |pod| {
        crate::rules::pod::annotate_source(pod);
        crate::rules::pod_copies::compact(pod);
    });
    pods.follow(&watched).await;
    watched
}

/// Starts the background tasks and sockets that work without the API server.
fn start_loops(config: &Config, host: &Arc<Host>, pods: &Arc<Pods>) {
    tokio::spawn(garbage::run(host.as_ref().into(), pods.clone()));
    tokio::spawn(eviction::run(host.as_ref().into(), pods.clone()));
    tokio::spawn(pods.clone().resync());
    let (root, changes) = (config.root_dir.clone(), host.sender.changes());
    tokio::spawn(image_gc::record_names(root, pods.clone(), changes));
    tokio::spawn(log_rotation::run(host.as_ref().into()));
    tokio::spawn(image_gc::run(host.as_ref().into(), pods.clone()));
    let table = pods.clone();
    tokio::spawn(device_health::run(
        host.devices.clone(),
        host.claims.clone(),
        move || table.devices_changed(),
    ));
    let registry = config.root_dir.join(PLUGINS_REGISTRY);
    tokio::spawn(plugins::follow(registry, host.as_ref().into()));
    if let Err(error) = serve_device_plugins(&host.devices) {
        tracing::error!(%error, "cannot serve the device plugin socket");
    }
    if let Err(error) = pod_resources::serve(host.as_ref().into(), pods.placements.clone(), pods.clone()) {
        tracing::error!(%error, "cannot serve the pod resources socket");
    }
    if let Err(error) = pods_api::serve(&config.root_dir, host.sender.clone(), pods.clone()) {
        tracing::error!(%error, "cannot serve the pods API");
    }
}

/// A local cluster leaves the standard directory to the workstation's own kubelet.
fn serve_device_plugins(devices: &Arc<DevicePlugins>) -> std::io::Result<()> {
    devices.serve()?;
    if systemd::is_service()
        && let Err(error) = devices.serve_also_in(STANDARD_DIRECTORY.as_ref())
    {
        tracing::warn!(%error, "device plugins cannot register in {STANDARD_DIRECTORY}");
    }
    Ok(())
}

/// Waits for the runtime, which may be starting beside us; none when the shutdown came first.
async fn connect_runtime(cri: &Cri, shutdown: &Shutdown) -> Option<keelson_proto::cri::v1::VersionResponse> {
    let mut pause = Duration::from_millis(50);
    loop {
        match cri.status().await.and(cri.version().await) {
            Ok(version) => return Some(version),
            Err(status) => {
                tracing::warn!(error = %crate::resources::cri::describe(&status),
                    "cannot connect to the container runtime; retrying")
            }
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = shutdown.wait() => return None,
        }
        pause = (pause * 2).min(Duration::from_secs(5));
    }
}

fn facts(config: &Config, runtime: &keelson_proto::cri::v1::VersionResponse) -> object::Facts {
    object::Facts {
        name: config.node_name.clone(),
        hostname: config.hostname.clone(),
        addresses: config.node_ips.clone(),
        machine: machine::read(),
        fs: machine::filesystem(&config.root_dir),
        max_pods: config.max_pods,
        port: config.server.port,
        runtime_version: format!("{}://{}", runtime.runtime_name, runtime.runtime_version),
        kubelet_version: keelson_base::version::FULL.into(),
        labels: config.labels.clone(),
        taints: config.taints.clone(),
        provider_id: config.provider_id.clone(),
        schedulable: true,
        pod_cidr: config.pod_cidr.clone(),
        reserved: config.reserved.clone(),
        thresholds: config.thresholds.clone(),
        images_max: config.status_images_max,
        annotations: config.annotations.clone(),
        isolates_storage: config.isolates_storage,
    }
}

type PodsSlot = Arc<OnceLock<Arc<Pods>>>;

/// Facts about the container runtime.
struct Runtime {
    name: String,
    image_root: PathBuf,
    cgroup_driver: Driver,
}

impl Runtime {
    async fn describe(cri: &Cri, config: &Config, name: &str) -> anyhow::Result<Self> {
        let cgroup_driver = Driver::detect(cri, config.runtime.cgroup_driver)
            .await
            .context("cannot read the container runtime's cgroup driver")?;
        tracing::info!(driver = cgroup_driver.as_str(), "selected the cgroup driver");
        let image_root = image_gc::root(cri).await.unwrap_or_else(|_| "/".into());
        Ok(Runtime {
            name: name.into(),
            image_root,
            cgroup_driver,
        })
    }
}

fn prepare_cgroups(config: &Config, facts: &object::Facts, driver: Driver) -> anyhow::Result<Cgroups> {
    let cgroups = Cgroups::detect(config, driver);
    anyhow::ensure!(
        cgroups.is_v2() || !config.fail_cgroup_v1,
        "this host uses cgroup v1 and failCgroupV1 is set: boot it with cgroup v2, or set failCgroupV1 to false"
    );
    if !cgroups.is_v2() && config.document["singleProcessOOMKill"] == false {
        tracing::warn!("singleProcessOOMKill: false has no effect on cgroup v1");
    }
    for controller in cgroups.missing_controllers() {
        // Every container would ask for memory.oom.group.
        anyhow::ensure!(
            controller != "memory" || !cgroups.is_v2() || config.kernel.single_process_oom_kill,
            "the memory cgroup controller is off: add cgroup_enable=memory to the kernel's command line and reboot"
        );
        tracing::warn!(
            controller,
            "a cgroup controller is off, so its limits are not enforced"
        );
    }
    let (all, pids_max) = limits_of_all(config, facts);
    cgroups
        .prepare(all, pids_max)
        .context("cannot create the kubepods cgroup")?;
    Ok(cgroups.with_share(all.memory_bytes))
}

/// The limits of `kubepods`, and the PIDs that it may use.
fn limits_of_all(config: &Config, facts: &object::Facts) -> (PodLimits, Option<i64>) {
    let reserved_pids = config.reserved.get("pid").filter(|_| config.enforce_allocatable);
    let pids_max = reserved_pids.map(|reserved| machine::threads().1 - crate::quantity::value(reserved));
    (object::limits_of_all(facts, config.enforce_allocatable), pids_max)
}

/// The conditions for admission until the eviction loop runs.
fn initial_pressure(settings: &Settings, cgroups: &Cgroups) -> Conditions {
    let directories = Directories::assumed(settings);
    let observed = directories.observe(settings.limits.memory_bytes, cgroups);
    Pressure::default()
        .observe(&settings.thresholds, &observed, Duration::ZERO)
        .0
}

fn assemble(
    config: &Config,
    facts: &object::Facts,
    cri: Cri,
    client: kube::Client,
    metrics: Metrics,
    runtime: Runtime,
) -> anyhow::Result<(Arc<Host>, PodsSlot)> {
    let cgroups = prepare_cgroups(config, facts, runtime.cgroup_driver)?;
    let cpus = config
        .cpu_policy
        .clone()
        .map(|policy| Cpus::load(policy, config.root_dir.clone()));
    let slot: PodsSlot = Arc::default();
    let listener = slot.clone();
    let pod_client = authorizer_lag::retrying_client(client.clone());
    let objects = Arc::new(Objects::new(
        pod_client.clone(),
        Arc::new(move |uids| {
            if let Some(pods) = listener.get() {
                pods.volumes_changed(uids);
            }
        }),
    ));
    let own = watcher::Config::default().fields(&format!("metadata.name={}", config.node_name));
    let node = informer::<Node>(Api::all(client.clone()), own);
    let settings = settings(config, facts, runtime, &cgroups);
    let pressure = initial_pressure(&settings, &cgroups);
    let host = Host {
        config: config.clone(),
        devices: DevicePlugins::load(config.root_dir.clone()),
        claims: Claims::new(config.root_dir.clone(), pod_client.clone()),
        cpus: cpus.transpose().context("cannot restore the exclusive CPUs")?,
        shutting_down: watch::Sender::new(false),
        settings,
        images: Images::new(
            config,
            cri.clone(),
            Providers::new(config.credential_providers.clone(), pod_client.clone()),
        ),
        volumes: Volumes::new(
            config.root_dir.clone(),
            &config.node_name,
            &node,
            pod_client,
            objects.clone(),
        ),
        sender: StatusSender::new(client.clone()),
        recorder: Recorder::new(client.clone(), "kubelet", Some(&config.node_name)),
        services: informer::<Service>(Api::all(client.clone()), watcher::Config::default()),
        node,
        pressure: watch::Sender::new(pressure),
        turns: Throttle::new(limits::POD_STARTS_MAX),
        cri,
        client,
        objects,
        cgroups,
        metrics,
    };
    host.volumes.register_metrics(&host.metrics.registry());
    host.volumes
        .iscsi
        .restore()
        .context("cannot restore the iSCSI volumes")?;
    Ok((Arc::new(host), slot))
}

fn settings(config: &Config, facts: &object::Facts, runtime: Runtime, cgroups: &Cgroups) -> Settings {
    let swap_bytes = if config.kernel.limited_swap {
        facts.machine.swap_bytes
    } else {
        0
    };
    if facts.machine.swap_bytes > 0 && !cgroups.limits_swap() {
        tracing::warn!(
            "swap is enabled and containers may use it: limiting swap requires cgroup v2 with swap accounting"
        );
    }
    Settings {
        node_name: config.node_name.clone(),
        hostname: config.hostname.clone(),
        root_dir: config.root_dir.clone(),
        pod_logs_dir: config.pod_logs_dir.clone(),
        dns: config.dns.clone(),
        limits: NodeLimits {
            oom_group: cgroups.is_v2() && !config.kernel.single_process_oom_kill,
            swap_bytes: cgroups.limits_swap().then_some(swap_bytes),
            huge_page_sizes: facts.machine.huge_pages.keys().copied().collect(),
            memory_bytes: facts.machine.memory_bytes,
            oom_score_adj_min: facts.machine.oom_score_adj,
            cpu_cfs_quota: config.cpu_cfs_quota,
            exclusive_cpus: config.cpu_policy.is_some(),
        },
        security: security::Defaults {
            seccomp_default: config.seccomp_default,
            seccomp_root: config.root_dir.join("seccomp").display().to_string(),
        },
        host_ips: config.node_ips.clone(),
        labels: object::default_labels(facts),
        allocatable: object::allocatable(facts),
        max_pods: config.max_pods,
        log_bytes_max: config.log_bytes_max,
        log_files_max: config.log_files_max,
        runtime_name: runtime.name,
        image_marks: config.image_marks,
        thresholds: config.thresholds.clone(),
        unsafe_sysctls: config.unsafe_sysctls.clone(),
        image_root: runtime.image_root,
    }
}
