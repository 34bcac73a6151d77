//! `kubeadm firewall`, and the flags with which other commands open the firewall.

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use ipnet::IpNet;

use super::node::LayoutArgs;
use crate::host::firewall::{Survey, is_on, networks, strict_forwarding};
use crate::io::output::{table, warn};
use crate::model::firewall::{NODE_NETWORKS_MAX, Need, Permission, parse_network, peers};
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::{firewall, node_addresses};

#[derive(Debug, Subcommand)]
pub(super) enum FirewallCommand {
    /// List what this node needs; fail if the firewall blocks something that a cluster cannot do without
    Status(LayoutArgs),
    /// Add this node's rules to ufw or firewalld, and let the agent keep them current
    Open {
        #[command(flatten)]
        networks: NetworkArgs,
        /// Admit these addresses or CIDRs as nodes too, such as a machine that is about to join
        #[arg(long, value_delimiter = ',', value_parser = parse_network)]
        add_node_networks: Vec<IpNet>,
        /// Also add the rules again that you have deleted
        #[arg(long)]
        reopen: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove the rules that kubeadm has added
    Close {
        /// Do so even if that cuts off other nodes
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

#[derive(Args, Debug)]
pub(super) struct ChangeArgs {
    /// Print the commands without running them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    paths: LayoutArgs,
}

#[derive(Args, Debug)]
pub(super) struct NetworkArgs {
    /// The addresses or CIDRs of all nodes, for the firewall [default: as before, or this node's subnet if private]
    #[arg(long, global = true, value_delimiter = ',', value_parser = parse_network)]
    node_networks: Vec<IpNet>,
    /// The addresses or CIDRs that may reach the API server, besides nodes and pods [default: as before, or anyone]
    #[arg(long, global = true, value_delimiter = ',', value_parser = parse_network)]
    api_clients: Vec<IpNet>,
}

#[derive(Args, Debug)]
pub(super) struct FirewallArgs {
    /// Add this node's rules to ufw or firewalld, and keep them current until a reset.
    #[arg(long, global = true)]
    open_firewall: bool,
    #[command(flatten)]
    networks: NetworkArgs,
}

impl NetworkArgs {
    fn permission(&self, layout: &Layout) -> anyhow::Result<Permission> {
        ensure!(
            self.node_networks.len().max(self.api_clients.len()) <= NODE_NETWORKS_MAX,
            "--node-networks and --api-clients each take at most {NODE_NETWORKS_MAX} entries"
        );
        let given = Permission {
            node_networks: self.node_networks.iter().map(IpNet::to_string).collect(),
            api_clients: self.api_clients.iter().map(IpNet::to_string).collect(),
            ..Permission::default()
        };
        let recorded = match Permission::load(layout) {
            // New node networks replace a damaged record.
            Err(_) if !self.node_networks.is_empty() => None,
            recorded => recorded?,
        };
        Ok(given.or(recorded.unwrap_or_default()))
    }
}

impl FirewallArgs {
    pub(super) fn permission(&self, layout: &Layout) -> anyhow::Result<Option<Permission>> {
        ensure!(
            self.open_firewall || self.networks.node_networks.is_empty(),
            "--node-networks requires --open-firewall"
        );
        ensure!(
            self.open_firewall || self.networks.api_clients.is_empty(),
            "--api-clients requires --open-firewall"
        );
        self.open_firewall
            .then(|| self.networks.permission(layout))
            .transpose()
    }
}

pub(super) async fn run(command: FirewallCommand) -> anyhow::Result<()> {
    match command {
        FirewallCommand::Status(paths) => {
            let settings = paths.node()?;
            if let Err(error) = record_nodes(&settings).await {
                warn(format!("only the nodes that were seen last are tried: {error:#}"));
            }
            print(&settings, &survey(&settings)?)
        }
        FirewallCommand::Open {
            networks,
            add_node_networks,
            reopen,
            change,
        } => {
            let settings = change.paths.node()?;
            let mut permission = networks.permission(&settings.layout)?;
            permission
                .added_node_networks
                .extend(add_node_networks.iter().map(IpNet::to_string));
            ensure!(
                permission.added_node_networks.len() <= NODE_NETWORKS_MAX,
                "at most {NODE_NETWORKS_MAX} networks can be added: name wider ones with --node-networks"
            );
            let listed = record_nodes(&settings).await;
            if firewall::is_managed(&settings.layout) {
                require_no_loss(&settings, &permission, listed)?;
            }
            let addons = firewall::installed_addons(&settings.layout);
            let open = if reopen { firewall::reopen } else { firewall::open };
            open(&settings, &addons, &permission, change.dry_run)?;
            if change.dry_run {
                return Ok(());
            }
            print(&settings, &survey(&settings)?.after_opening())
        }
        FirewallCommand::Close { force, change } => {
            let layout = change.paths.layout();
            if let Ok(Some(settings)) = Settings::load(&layout)
                && !(force || change.dry_run)
                && firewall::is_managed(&layout)
                && is_on()?
            {
                ensure!(
                    record_nodes(&settings).await.is_ok() && peers::known(&settings).is_empty(),
                    "the firewall is on, and other nodes may need these rules. To keep them as they are, create {}; \
                     to remove them anyway, pass --force",
                    holds::path(&layout, holds::FIREWALL).display()
                );
            }
            firewall::close(&layout, change.dry_run)
        }
    }
}

/// Updates the node's copy of the other nodes' addresses, which changes no rule.
async fn record_nodes(settings: &Settings) -> anyhow::Result<()> {
    peers::record(&settings.layout, node_addresses::list(settings).await?)
}

/// Refuses a permission under which a node could lose its access. `listed` says whether all nodes are known.
fn require_no_loss(settings: &Settings, new: &Permission, listed: anyhow::Result<()>) -> anyhow::Result<()> {
    // A damaged record must be replaceable.
    let Ok(Some(old)) = Permission::load(&settings.layout) else {
        return Ok(());
    };
    let (before, after) = (networks(settings, &old)?, networks(settings, new)?);
    let covers = |all: &[IpNet], part: &IpNet| all.iter().any(|network| network.contains(part));
    if let Some(dropped) = before.nodes.iter().find(|network| !covers(&after.nodes, network)) {
        listed.with_context(|| {
            format!("{dropped} would lose its access, and may hold a node; use --add-node-networks")
        })?;
    }
    let mut peers = after.peers.iter().copied().map(IpNet::from);
    if let Some(lost) = peers.find(|peer| covers(&before.nodes, peer) && !covers(&after.nodes, peer)) {
        anyhow::bail!(
            "the node at {} would lose its access: name its network too",
            lost.addr()
        );
    }
    Ok(())
}

fn survey(settings: &Settings) -> anyhow::Result<Survey> {
    let permission = Permission::load(&settings.layout)?.unwrap_or_default();
    Survey::take(
        settings,
        &firewall::installed_addons(&settings.layout),
        &permission,
    )
}

fn print(settings: &Settings, survey: &Survey) -> anyhow::Result<()> {
    let mut rows = vec![["TRAFFIC", "PURPOSE", "BLOCKED"].map(str::to_owned)];
    for opening in &survey.openings {
        rows.push([
            opening.traffic.to_string(),
            opening.purpose.to_owned(),
            survey.verdict(opening),
        ]);
    }
    let list = |networks: &[IpNet]| Vec::from_iter(networks.iter().map(IpNet::to_string)).join(", ");
    let (nodes, pods) = (list(&survey.networks.nodes), list(&survey.networks.pods));
    let clients = match survey.networks.api_clients.as_slice() {
        [] => String::new(),
        named => format!("\nAPI clients: {}", list(named)),
    };
    println!(
        "{}\nNodes: {nodes}\nPods: {pods}{clients}{}",
        table(&rows),
        survey.remedy(firewall::REQUEST)
    );
    for name in Permission::load(&settings.layout)?.unwrap_or_default().closed {
        println!("You have closed {name}; 'kubeadm firewall open --reopen' adds its rule again.");
    }
    if let Some(problem) = strict_forwarding() {
        anyhow::bail!("{problem}");
    }
    ensure!(
        !survey.lacks(Need::WithPeers),
        "the firewall blocks traffic that a cluster needs"
    );
    Ok(())
}
