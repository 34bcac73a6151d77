//! The flags of `kubeadm init`.

pub(super) mod ensure;

use clap::Args;

use super::firewall::FirewallArgs;
use super::node::{ClusterArgs, NodeArgs, PhaseCommand, WorkflowArgs, control_settings, set};
use crate::commands::init::{self, PHASES};
use crate::commands::reset::kept;
use crate::io::output::say;
use crate::model::configuration::{BootstrapToken, Configuration};
use crate::model::settings::Settings;
use crate::model::token;
use crate::phase::{self, Options, Run};

#[derive(Args, Debug)]
#[command(after_long_help = phase::describe(PHASES))]
pub struct InitArgs {
    #[command(subcommand)]
    phase: Option<PhaseCommand>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    firewall: FirewallArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    workflow: WorkflowArgs,
    /// The bootstrap token for joining nodes [default: generated]
    #[arg(long, global = true)]
    token: Option<String>,
    /// How long the token is valid; 0 means forever [default: 24h]
    #[arg(long, global = true)]
    token_ttl: Option<String>,
    /// Do not print the bootstrap token.
    #[arg(long, global = true)]
    skip_token_print: bool,
    /// Upload the encrypted control plane keys to the kubeadm-certs Secret for two hours.
    #[arg(long, global = true, default_value_t = false, num_args = 0..=1, default_missing_value = "true")]
    upload_certs: bool,
    /// The optional add-ons, separated by commas: names, 'default', 'all' or 'none'
    /// [default: metrics,local-storage,load-balancer,ingress]
    #[arg(long, global = true)]
    addons: Option<String>,
    /// Enforce Pod Security, write an audit log, deny external IPs on Services and use strict file modes.
    #[arg(long, global = true)]
    hardened: bool,
    /// Encrypt pod traffic between nodes with WireGuard.
    #[arg(long, global = true)]
    encrypt_network: bool,
    /// Do not print the certificate key.
    #[arg(long, global = true)]
    skip_certificate_key_print: bool,
}

pub async fn run(args: InitArgs) -> anyhow::Result<()> {
    let mut file = args.workflow.read_config()?;
    args.workflow.merge_into(&mut file.init);
    let tokens = &mut file.init.bootstrap_tokens;
    tokens.resize_with(tokens.len().max(1), BootstrapToken::default);
    set(&mut tokens[0].token, &args.token);
    set(&mut tokens[0].ttl, &args.token_ttl);
    let (paths, whole) = (&args.node.paths, args.phase.is_none());
    let selected = match &args.phase {
        None => phase::select(PHASES, &[], &file.init.skip_phases)?,
        // Without a sub-phase, this name stands for everything the API server and the node need.
        Some(PhaseCommand::Phase { name }) if *name == ["control-plane"] => phase::select(
            PHASES,
            &["etcd", "control-plane", "kubelet-start"].map(str::to_owned),
            &[],
        )?,
        Some(PhaseCommand::Phase { name }) => phase::select(PHASES, &[name.join("/")], &[])?,
    };
    let files_only = selected.iter().all(|phase| {
        ["preflight", "certs", "kubeconfig"]
            .iter()
            .any(|name| phase.matches(name))
    });
    let _lock = (!file.init.dry_run && !files_only)
        .then(|| paths.layout().lock())
        .transpose()?;
    let kept = whole.then(|| kept::load(&paths.layout())).transpose()?.flatten();
    let base = match whole {
        true => {
            // deploy/up.sh runs init again on its cluster, which must keep what was configured since.
            let own = Settings::load(&paths.layout())?
                .filter(|own| own.node.control_plane && own.unfinished.is_none());
            kept.as_ref().or(own.as_ref()).map(kept::base).transpose()?
        }
        false => paths.existing()?,
    };
    let is_new = whole || base.is_none();
    if base.is_none() {
        crate::operations::defaults::fill_in(&paths.layout(), &mut file)?;
    }
    let mut settings = control_settings(&args.node, &args.cluster, &mut file, base.clone())?;
    if base.is_none() {
        init::default_ranges(&mut settings);
    }
    apply_switches(&args, &mut settings)?;
    if is_new {
        settings.unfinished = Some("init".to_owned());
    }
    if whole {
        init::disable_skipped_addons(&mut settings.cluster, &selected);
        say(
            "init",
            format!("Using Kubernetes version: {}", keelson_base::version::KUBERNETES),
        );
    }
    match &base {
        None => phase::addons::default_node_address_ports(&mut settings),
        Some(old) => phase::addons::withdraw_node_address_ports(old, &file, &mut settings),
    }
    settings.cluster.keelson.network.check()?;
    super::node::print_changes(base.as_ref(), &settings);
    let options = options(&args, &file, &settings)?;
    let mut run = Run::new(settings, options);
    run.firewall = args.firewall.permission(&run.settings.layout)?;
    match kept {
        Some(kept) => kept::resume(&mut run, &selected, &kept).await,
        None => init::run(&mut run, &selected, whole).await,
    }
}

/// Applies the flags that stand for other settings.
fn apply_switches(args: &InitArgs, settings: &mut Settings) -> anyhow::Result<()> {
    if args.hardened {
        crate::model::hardening::enable(settings)?;
    }
    if args.encrypt_network {
        settings.cluster.keelson.network.encrypt();
    }
    Ok(())
}

fn options(args: &InitArgs, file: &Configuration, settings: &Settings) -> anyhow::Result<Options> {
    Ok(Options {
        tokens: file
            .init
            .bootstrap_tokens
            .iter()
            .map(token::from_configuration)
            .collect::<Result<_, _>>()?,
        upload_certs: args.upload_certs,
        addons: args
            .addons
            .as_deref()
            .map(crate::model::addons::optional::parse_selection)
            .transpose()?,
        hide_token: args.skip_token_print,
        hide_key: args.skip_certificate_key_print,
        ..Options::common(
            &file.init,
            settings,
            args.node.paths.interrupted("init")?.as_ref(),
        )?
    })
}
