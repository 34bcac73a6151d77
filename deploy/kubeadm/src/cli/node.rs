//! Flags that several commands share. They are merged into the configuration file's values, and win over them.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};

use crate::host::{release, services};
use crate::io::output::{say, warn};
use crate::model::cluster::Cluster;
use crate::model::configuration::{self, Configuration, InitConfiguration, flag_value};
use crate::model::layout::{LOCAL_CLUSTERS, Layout};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Node, Settings, default_address, default_node_name};
use crate::model::{changes, merge, patches};
use crate::operations::legacy;
use crate::phase::runtime;
use crate::render::units;

/// Overwrites a setting if a value was given.
pub fn set<T: Clone>(setting: &mut Option<T>, given: &Option<T>) {
    if given.is_some() {
        setting.clone_from(given);
    }
}

// With `SEARCH`, a machine that is not a node stands for its local cluster. Commands that create or remove a node do
// not search.
#[derive(Args, Clone, Debug)]
pub struct LayoutArgs<const SEARCH: bool = true> {
    /// The directory for certificates and keys.
    #[arg(long, global = true)]
    pub cert_dir: Option<PathBuf>,
    /// Keep all of the node's files below this directory instead of the system locations.
    #[arg(long, global = true)]
    pub state_dir: Option<PathBuf>,
}

impl<const SEARCH: bool> LayoutArgs<SEARCH> {
    /// The recorded layout, unless flags say otherwise.
    pub fn layout(&self) -> Layout {
        let mut given = Layout::new(self.state_dir.clone(), self.cert_dir.clone());
        if SEARCH && self.state_dir.is_none() && self.cert_dir.is_none() {
            given = given.or_local_cluster(&LOCAL_CLUSTERS.map(Path::new));
        }
        match Settings::load(&given) {
            Ok(Some(recorded)) if self.cert_dir.is_none() => recorded.layout,
            _ => given,
        }
    }

    /// The same flags, for a command that also applies to the local cluster.
    pub fn searching(&self) -> LayoutArgs {
        LayoutArgs {
            cert_dir: self.cert_dir.clone(),
            state_dir: self.state_dir.clone(),
        }
    }

    /// The settings of the node on this machine, if there is one.
    pub fn existing(&self) -> anyhow::Result<Option<Settings>> {
        let layout = self.layout();
        Settings::load(&layout)?.map_or_else(|| legacy::adopt(&layout), |found| Ok(Some(found)))
    }

    pub fn node(&self) -> anyhow::Result<Settings> {
        let layout = self.layout();
        // Only a node of 0.1, which has no agent, can be reconstructed from its units.
        ensure!(
            layout.record().exists() || services::present(&layout, &[units::AGENT]).is_empty(),
            "{} is missing. On a control node, take it from that node's newest backup with 'tar -xOf BACKUP \
             cluster.json | jq .settings'. On a worker, run 'kubeadm reset' and join again",
            layout.record().display()
        );
        self.existing()?.with_context(|| match layout.state_dir() {
            Some(dir) => format!("{} holds no node: check --state-dir", dir.display()),
            None => "this machine is not a node: run 'kubeadm init' or 'kubeadm join' first, \
                     or start a local cluster with deploy/up.sh"
                .to_owned(),
        })
    }

    pub fn control_node(&self) -> anyhow::Result<Settings> {
        let settings = self.node()?;
        ensure!(
            settings.node.control_plane,
            "this command must run on a control node"
        );
        Ok(settings)
    }

    /// The record of a node whose setup has finished.
    pub(super) fn finished(&self) -> anyhow::Result<Option<Settings>> {
        Ok(Settings::load(&self.layout())?.filter(|recorded| recorded.unfinished.is_none()))
    }

    /// The record of an interrupted run of `command`.
    pub fn interrupted(&self, command: &str) -> anyhow::Result<Option<Settings>> {
        Ok(
            Settings::load(&self.layout())?
                .filter(|recorded| recorded.unfinished.as_deref() == Some(command)),
        )
    }
}

#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    #[command(flatten)]
    pub paths: LayoutArgs<false>,
    /// The node's name [default: the host name]
    #[arg(long, global = true)]
    pub node_name: Option<String>,
    /// The container runtime's socket [default: detected]
    #[arg(long, global = true)]
    pub cri_socket: Option<String>,
    /// What runs the units [default: systemd if it is running, otherwise supervisor]
    #[arg(long, global = true, value_enum)]
    pub service_manager: Option<ServiceManager>,
    /// Checks whose errors are shown as warnings, or 'all'.
    #[arg(long, global = true, value_delimiter = ',')]
    pub ignore_preflight_errors: Vec<String>,
    /// This machine's IP address [default: its source address towards the API server, or of the default route]
    #[arg(long, global = true, visible_alias = "node-ip")]
    pub apiserver_advertise_address: Option<IpAddr>,
    /// The API server's port [default: 6443]
    #[arg(long, global = true)]
    pub apiserver_bind_port: Option<u16>,
}

impl NodeArgs {
    pub fn merge_into(&self, local: &mut InitConfiguration) {
        set(&mut local.node_registration.name, &self.node_name);
        set(&mut local.node_registration.cri_socket, &self.cri_socket);
        set(
            &mut local.local_api_endpoint.advertise_address,
            &self.apiserver_advertise_address,
        );
        set(&mut local.local_api_endpoint.bind_port, &self.apiserver_bind_port);
        local
            .node_registration
            .ignore_preflight_errors
            .extend_from_slice(&self.ignore_preflight_errors);
    }

    /// Validates the merged configuration and resolves it on top of `base`, or of this machine's defaults.
    pub fn settings(&self, file: &Configuration, base: Option<Settings>) -> anyhow::Result<Settings> {
        self.settings_with(file, base, None)
    }

    /// With a `cluster`, the command also sets the cluster's settings, which patches can change.
    fn settings_with(
        &self,
        file: &Configuration,
        base: Option<Settings>,
        mut cluster: Option<Cluster>,
    ) -> anyhow::Result<Settings> {
        configuration::validate::validate(file)?;
        let cert_dir = self
            .paths
            .cert_dir
            .clone()
            .or_else(|| file.cluster.certificates_dir.clone());
        let layout = Layout::new(self.paths.state_dir.clone(), cert_dir);
        let mut settings = match base {
            Some(base) if self.paths.cert_dir.is_some() => Settings { layout, ..base },
            Some(base) => base,
            None => Settings {
                bin_dir: release::directory(&layout)?,
                manager: ServiceManager::detect(),
                node: Node {
                    name: default_node_name()?,
                    cri_socket: runtime::detect_socket(&layout),
                    ..Node::default()
                },
                layout,
                cluster: Cluster::default(),
                unfinished: None,
            },
        };
        settings.manager = self.service_manager.unwrap_or(settings.manager);
        resolve(&mut settings.node, file)?;
        if let Some(dir) = &file.init.patches.directory {
            patches::update(&mut settings.node.patches, cluster.as_mut(), dir, file.replaces())?;
        }
        settings.cluster = cluster.unwrap_or(settings.cluster);
        Ok(settings)
    }
}

fn resolve(node: &mut Node, file: &Configuration) -> anyhow::Result<()> {
    let local = file.init.clone();
    let (registration, endpoint) = (local.node_registration, local.local_api_endpoint);
    node.name = registration.name.as_ref().unwrap_or(&node.name).to_lowercase();
    configuration::validate::host(&node.name).context("invalid node name; set --node-name")?;
    if let Some(socket) = registration.cri_socket {
        node.cri_socket = format!("unix://{}", socket.trim_start_matches("unix://"));
    }
    if !registration.kubelet_extra_args.is_empty() {
        if file.replaces() {
            node.kubelet_extra_args.clear();
        }
        configuration::merge_flags(&mut node.kubelet_extra_args, registration.kubelet_extra_args);
    }
    let node_ip =
        flag_value(&node.kubelet_extra_args, "node-ip").and_then(|list| list.split(',').next()?.parse().ok());
    let known = [endpoint.advertise_address, Some(node.address), node_ip]
        .into_iter()
        .flatten()
        .find(|address| !address.is_unspecified());
    node.address = known.map_or_else(default_address, Ok)?;
    node.bind_port = endpoint
        .bind_port
        .filter(|port| *port != 0)
        .unwrap_or(node.bind_port);
    set(&mut node.taints, &registration.taints);
    if local.timeouts != configuration::Timeouts::default() {
        let mut given = serde_json::json!(local.timeouts);
        if !file.replaces() {
            configuration::drop_unset(&mut given);
        }
        node.timeouts = merge::typed(&node.timeouts, &given)?;
    }
    Ok(())
}

#[derive(Args, Debug)]
pub struct WorkflowArgs {
    /// Path to a kubeadm configuration file.
    #[arg(long, global = true)]
    pub config: Option<PathBuf>,
    /// Replace whole documents and all patches: what --config and --patches omit returns to its default.
    #[arg(long, global = true)]
    replace: bool,
    /// Also let the node run pods, set up kubectl and wait until it is ready; if it is such a node already, succeed.
    #[arg(long)]
    pub(super) ensure: bool,
    /// Whether a new control node gets no taint unless the file names some.
    #[arg(skip)]
    pub(super) omits_taint: bool,
    /// Phases to skip.
    #[arg(long, value_delimiter = ',')]
    skip_phases: Vec<String>,
    /// Print what would be done without changing anything.
    #[arg(long, global = true)]
    dry_run: bool,
    /// A directory of patches named TARGET[SUFFIX][+strategic|+merge|+json].yaml.
    #[arg(long, global = true)]
    patches: Option<PathBuf>,
    /// The key that encrypts the kubeadm-certs Secret: 64 hex digits.
    #[arg(long, global = true)]
    certificate_key: Option<String>,
}

impl WorkflowArgs {
    pub fn read_config(&self) -> anyhow::Result<Configuration> {
        Ok(configuration::read(self.config.as_deref())?.replacing(self.replace))
    }

    pub fn merge_into(&self, local: &mut InitConfiguration) {
        local
            .skip_phases
            .extend(self.skip_phases.iter().filter(|name| !name.is_empty()).cloned());
        local.dry_run |= self.dry_run;
        if self.omits_taint {
            local.node_registration.taints.get_or_insert_default();
        }
        set(&mut local.patches.directory, &self.patches);
        set(&mut local.certificate_key, &self.certificate_key);
    }
}

#[derive(Debug, Subcommand)]
pub enum PhaseCommand {
    /// Run a single phase
    Phase {
        /// The phase, followed by a sub-phase or 'all'
        #[arg(required = true)]
        name: Vec<String>,
    },
}

#[derive(Args, Clone, Debug, Default)]
pub struct ClusterArgs {
    /// Extra Subject Alternative Names for the API server's certificate.
    #[arg(long, global = true, value_delimiter = ',')]
    apiserver_cert_extra_sans: Vec<String>,
    /// A stable IP address or DNS name for the control plane.
    #[arg(long, global = true)]
    control_plane_endpoint: Option<String>,
    /// A free IPv4 address in the control nodes' subnet, held by one healthy control node at a time.
    #[arg(long, global = true)]
    virtual_ip: Option<std::net::Ipv4Addr>,
    /// The address range for Services [default: 10.96.0.0/12]
    #[arg(long, global = true)]
    service_cidr: Option<String>,
    /// The address range for pods [default: 10.244.0.0/16]
    #[arg(long, global = true)]
    pod_network_cidr: Option<String>,
    /// The DNS domain for Services [default: cluster.local]
    #[arg(long, global = true)]
    service_dns_domain: Option<String>,
    /// The Kubernetes version. It is only checked, because the installed release decides.
    #[arg(long, global = true)]
    kubernetes_version: Option<String>,
    /// No effect: components do not run from images.
    #[arg(long, global = true)]
    image_repository: Option<String>,
    /// No effect: upstream's kubeadm gates concern static Pods or are always on.
    #[arg(long, global = true)]
    feature_gates: Option<String>,
}

impl ClusterArgs {
    pub fn merge_into(&self, cluster: &mut Cluster) {
        let config = &mut cluster.config;
        for name in &self.apiserver_cert_extra_sans {
            if !config.api_server.cert_sans.contains(name) {
                config.api_server.cert_sans.push(name.clone());
            }
        }
        set(&mut config.control_plane_endpoint, &self.control_plane_endpoint);
        set(&mut config.networking.service_subnet, &self.service_cidr);
        set(&mut config.networking.pod_subnet, &self.pod_network_cidr);
        set(&mut config.networking.dns_domain, &self.service_dns_domain);
        set(&mut config.kubernetes_version, &self.kubernetes_version);
        crate::model::configuration::warn_about_version(self.kubernetes_version.as_deref());
        set(&mut cluster.keelson.virtual_ip, &self.virtual_ip);
        warn_without_effect(&[
            ("image-repository", self.image_repository.is_some()),
            ("feature-gates", self.feature_gates.is_some()),
        ]);
    }
}

/// Prints how a command's file and flags change an existing node's settings, if they do.
pub fn print_changes(old: Option<&Settings>, new: &Settings) {
    let found = old.map(|old| crate::render::changes::between(old, new));
    if let Some(found) = found.filter(|found| !found.is_empty()) {
        say("config", changes::describe(&found));
    }
}

/// Prints the changes of a separate setting. They go to standard error, because a dry run prints the setting.
pub fn print_document_changes<T: serde::Serialize>(old: Option<&T>, new: Option<&T>) {
    let found = changes::between(&serde_json::json!(old), &serde_json::json!(new));
    eprintln!("[config] {}", changes::describe(&found));
}

/// A stored setting that cannot be read may be replaced, but nothing can be merged into it.
pub fn unless_replaced<T>(error: anyhow::Error, replace: bool) -> anyhow::Result<Option<T>> {
    ensure!(
        replace,
        error.context("cannot merge the file into the stored setting (--replace discards that)")
    );
    Ok(None)
}

/// Warns about each flag that was given.
pub fn warn_without_effect(flags: &[(&str, bool)]) {
    for (name, _) in flags.iter().filter(|(_, given)| *given) {
        warn(format!("--{name} has no effect in Keelson"));
    }
}

/// A control node's settings: `base`, then the file, then the flags.
pub fn control_settings(
    node: &NodeArgs,
    flags: &ClusterArgs,
    file: &mut Configuration,
    base: Option<Settings>,
) -> anyhow::Result<Settings> {
    let mut cluster = Cluster::default();
    match &base {
        Some(base) => cluster = base.cluster.with(file)?,
        None => cluster.update(file),
    }
    flags.merge_into(&mut cluster);
    file.cluster = cluster.config.clone();
    node.merge_into(&mut file.init);
    let mut settings = node.settings_with(file, base, Some(cluster))?;
    settings.node.control_plane = true;
    Ok(settings)
}
