//! `kubeadm firewall`, and the flags with which other commands open the firewall.

use anyhow::ensure;
use clap::{Args, Subcommand};
use ipnet::IpNet;

use super::node::LayoutArgs;
use crate::host::firewall::{Survey, strict_forwarding};
use crate::io::output::table;
use crate::model::firewall::{NODE_NETWORKS_MAX, Need, Permission, parse_network};
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::firewall;

#[derive(Debug, Subcommand)]
pub(super) enum FirewallCommand {
    /// List what this node needs; fail if the firewall blocks something that a cluster cannot do without
    Status(LayoutArgs),
    /// Add this node's rules to ufw or firewalld, and let the agent keep them current
    Open {
        #[command(flatten)]
        networks: NetworkArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Remove the rules that kubeadm has added
    Close(ChangeArgs),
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
        if self.node_networks.is_empty() {
            return Ok(Permission::load(layout)?.unwrap_or_default());
        }
        ensure!(
            self.node_networks.len() <= NODE_NETWORKS_MAX,
            "--node-networks takes at most {NODE_NETWORKS_MAX} entries"
        );
        Ok(Permission {
            node_networks: self.node_networks.iter().map(IpNet::to_string).collect(),
        })
    }
}

impl FirewallArgs {
    pub(super) fn permission(&self, layout: &Layout) -> anyhow::Result<Option<Permission>> {
        ensure!(
            self.open_firewall || self.networks.node_networks.is_empty(),
            "--node-networks requires --open-firewall"
        );
        self.open_firewall
            .then(|| self.networks.permission(layout))
            .transpose()
    }
}

pub(super) fn run(command: FirewallCommand) -> anyhow::Result<()> {
    match command {
        FirewallCommand::Status(paths) => print(&survey(&paths.node()?)?),
        FirewallCommand::Open { networks, change } => {
            let settings = change.paths.node()?;
            let addons = firewall::installed_addons(&settings.layout);
            firewall::open(
                &settings,
                &addons,
                &networks.permission(&settings.layout)?,
                change.dry_run,
            )?;
            if change.dry_run {
                Ok(())
            } else {
                print(&survey(&settings)?.after_opening())
            }
        }
        FirewallCommand::Close(change) => firewall::close(&change.paths.layout(), change.dry_run),
    }
}

fn survey(settings: &Settings) -> anyhow::Result<Survey> {
    let permission = Permission::load(&settings.layout)?.unwrap_or_default();
    Survey::take(
        settings,
        &firewall::installed_addons(&settings.layout),
        &permission,
    )
}

fn print(survey: &Survey) -> anyhow::Result<()> {
    let mut rows = vec![["TRAFFIC", "PURPOSE", "BLOCKED"].map(str::to_owned)];
    for opening in &survey.openings {
        let blocked = if survey.is_blocked(opening) { "yes" } else { "no" };
        rows.push([&opening.traffic.to_string(), opening.purpose, blocked].map(str::to_owned));
    }
    let list = |networks: &[IpNet]| Vec::from_iter(networks.iter().map(IpNet::to_string)).join(", ");
    let (nodes, pods) = (list(&survey.networks.nodes), list(&survey.networks.pods));
    println!(
        "{}\nNodes: {nodes}\nPods: {pods}{}",
        table(&rows),
        survey.remedy(firewall::REQUEST)
    );
    if let Some(problem) = strict_forwarding() {
        anyhow::bail!("{problem}");
    }
    ensure!(
        !survey.lacks(Need::WithPeers),
        "the firewall blocks traffic that a cluster needs"
    );
    Ok(())
}
