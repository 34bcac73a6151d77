//! The flags of `kubeadm join`.

pub(super) mod ensure;

use std::path::PathBuf;

use anyhow::ensure;
use clap::Args;

use super::firewall::FirewallArgs;
use super::node::{NodeArgs, PhaseCommand, WorkflowArgs, set};
use crate::commands::join::{self, PHASES};
use crate::io::output::say;
use crate::model::configuration::{Discovery, InitConfiguration, JoinConfiguration};
use crate::model::settings::{default_address, source_towards_endpoint};
use crate::phase::{self, Options, Run};

#[derive(Args, Debug)]
#[command(after_long_help = phase::describe(PHASES))]
pub struct JoinArgs {
    /// HOST:PORT of an API server
    endpoint: Option<String>,
    #[command(subcommand)]
    phase: Option<PhaseCommand>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    firewall: FirewallArgs,
    #[command(flatten)]
    workflow: WorkflowArgs,
    /// The default for --discovery-token and --tls-bootstrap-token.
    #[arg(long, global = true)]
    token: Option<String>,
    /// The token that verifies the cluster information fetched from the API server.
    #[arg(long, global = true)]
    discovery_token: Option<String>,
    /// The token that authenticates this node until it has a certificate.
    #[arg(long, global = true)]
    tls_bootstrap_token: Option<String>,
    /// The expected hash of the cluster CA's public key, as sha256:HEX.
    #[arg(long = "discovery-token-ca-cert-hash", global = true, value_delimiter = ',')]
    pins: Vec<String>,
    /// Allow token discovery without --discovery-token-ca-cert-hash.
    #[arg(long, global = true)]
    discovery_token_unsafe_skip_ca_verification: bool,
    /// A local kubeconfig file that names the API server and its CA, instead of token discovery.
    #[arg(long, global = true)]
    discovery_file: Option<PathBuf>,
    /// Join as a control node.
    #[arg(long, global = true)]
    control_plane: bool,
}

impl JoinArgs {
    fn merge_into(&self, discovery: &mut Discovery) {
        let by_token = &mut discovery.bootstrap_token;
        set(&mut by_token.api_server_endpoint, &self.endpoint);
        set(
            &mut by_token.token,
            &self.discovery_token.clone().or_else(|| self.token.clone()),
        );
        by_token.ca_cert_hashes.extend_from_slice(&self.pins);
        by_token.unsafe_skip_ca_verification |= self.discovery_token_unsafe_skip_ca_verification;
        set(
            &mut discovery.tls_bootstrap_token,
            &self.tls_bootstrap_token.clone().or_else(|| self.token.clone()),
        );
        set(&mut discovery.file.kube_config_path, &self.discovery_file);
    }
}

/// The settings that `join` shares with `init`.
fn local_part(join: JoinConfiguration) -> InitConfiguration {
    let control_plane = join.control_plane.unwrap_or_default();
    InitConfiguration {
        local_api_endpoint: control_plane.local_api_endpoint,
        certificate_key: control_plane.certificate_key,
        node_registration: join.node_registration,
        bootstrap_tokens: Vec::new(),
        skip_phases: join.skip_phases,
        dry_run: join.dry_run,
        patches: join.patches,
        timeouts: join.timeouts,
    }
}

/// Unless an address was named, takes the one that reaches the API: the default route may lead through NAT.
fn choose_address(local: &mut InitConfiguration, discovery: &Discovery) {
    let named = local
        .local_api_endpoint
        .advertise_address
        .is_some_and(|address| !address.is_unspecified());
    if named
        || local
            .node_registration
            .kubelet_extra_args
            .iter()
            .any(|arg| arg.name == "node-ip")
    {
        return;
    }
    let from_file = || {
        let file =
            keelson_base::kubeconfig::Kubeconfig::load(discovery.file.kube_config_path.as_ref()?).ok()?;
        let url: http::Uri = file.cluster.server.parse().ok()?;
        Some(format!("{}:443", url.host()?))
    };
    let endpoint = from_file().or_else(|| discovery.bootstrap_token.api_server_endpoint.clone());
    let Some(source) = endpoint.as_deref().and_then(source_towards_endpoint) else {
        return;
    };
    match default_address() {
        // The node's primary family does not depend on how it finds the cluster.
        Ok(default) if default.is_ipv4() != source.is_ipv4() => return,
        Ok(default) if default != source => say(
            "preflight",
            format!(
                "Using {source}, which reaches the API server, instead of {default}; --node-ip overrides this"
            ),
        ),
        _ => {}
    }
    local.local_api_endpoint.advertise_address = Some(source);
}

pub async fn run(mut args: JoinArgs) -> anyhow::Result<()> {
    let mut only = Vec::new();
    if let Some(PhaseCommand::Phase { name }) = &mut args.phase {
        set(&mut args.endpoint, &name.pop_if(|word| word.contains([':', '.'])));
        only.push(name.join("/"));
    }
    let mut file = args.workflow.read_config()?;
    args.merge_into(&mut file.join.discovery);
    file.init = local_part(file.join.clone());
    args.workflow.merge_into(&mut file.init);
    args.node.merge_into(&mut file.init);
    let (paths, whole) = (&args.node.paths, only.is_empty());
    let mut selected = phase::select(PHASES, &only, if whole { &file.init.skip_phases } else { &[] })?;
    let _lock = (!file.init.dry_run).then(|| paths.layout().lock()).transpose()?;
    let base = if whole {
        paths.interrupted("join")?
    } else {
        paths.existing()?
    };
    if base.is_none() {
        choose_address(&mut file.init, &file.join.discovery);
    }
    let mut settings = args.node.settings(&file, base.clone())?;
    settings.node.control_plane |= args.control_plane || file.join.control_plane.is_some();
    set(&mut settings.node.kubelet, &file.kubelet);
    if let Some(base) = &base {
        file.merge(
            "KubeletConfiguration",
            &base.node.kubelet,
            &mut settings.node.kubelet,
        )?;
    }
    super::node::print_changes(base.as_ref(), &settings);
    if base.is_none() {
        settings.unfinished = Some("join".to_owned());
    }
    if !settings.node.control_plane {
        ensure!(
            file.init.certificate_key.is_none(),
            "--certificate-key requires --control-plane"
        );
        selected.retain(|phase| join::applies_to_workers(phase));
        ensure!(
            whole || !selected.is_empty(),
            "this phase requires --control-plane"
        );
    }
    let options = Options {
        discovery: file.join.discovery,
        ..Options::common(&file.init, &settings, base.as_ref())?
    };
    let mut run = Run::new(settings, options);
    run.firewall = args.firewall.permission(&run.settings.layout)?;
    join::run(&mut run, &selected, whole).await
}
