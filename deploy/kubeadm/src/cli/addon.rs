//! `kubeadm addon`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use kube::Client;
use serde_json::json;

use super::node::LayoutArgs;
use super::token::Output;
use crate::io::output::say;
use crate::io::yaml;
use crate::model::addons::optional::{self, Optional};
use crate::model::settings::Settings;
use crate::operations::addons::switch::{self, State};
use crate::operations::addons::{manifest, placement, selection};
use crate::operations::{api, status};
use crate::render::units;

#[derive(Debug, Subcommand)]
pub enum AddonCommand {
    /// Show which add-ons are enabled, and on how many nodes they run
    List {
        #[command(flatten)]
        paths: LayoutArgs,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: Output,
    },
    /// Start add-ons on the whole cluster
    Enable {
        #[command(flatten)]
        switch: SwitchArgs,
        /// Limit the ingress, and with it the TLS keys, to the control nodes and the workers with these labels, such as
        /// node-restriction.kubernetes.io/ingress=true. An empty value lifts the limit [default: unchanged]
        #[arg(long)]
        node_selector: Option<String>,
    },
    /// Stop add-ons on the whole cluster and delete their API objects; settings and volumes are kept
    Disable(SwitchArgs),
}

#[derive(Args, Debug)]
pub struct SwitchArgs {
    /// The add-ons
    #[arg(required = true, value_delimiter = ',', value_parser = addon_name())]
    names: Vec<Optional>,
    #[command(flatten)]
    paths: LayoutArgs,
    /// How long to wait for the nodes; 0 does not wait.
    #[arg(long, default_value = "2m", value_parser = keelson_machinery::time::parse_std_duration)]
    timeout: Duration,
}

fn addon_name() -> impl TypedValueParser<Value = Optional> {
    PossibleValuesParser::new(optional::ALL.map(|addon| addon.name)).try_map(|name| Optional::named(&name))
}

pub async fn run(command: AddonCommand) -> anyhow::Result<()> {
    match command {
        AddonCommand::List { paths, output } => list(&connect(&paths).await?.1, output).await?,
        AddonCommand::Enable {
            switch:
                SwitchArgs {
                    names,
                    paths,
                    timeout,
                },
            node_selector,
        } => {
            let (settings, client) = connect(&paths).await?;
            crate::model::adoption::require_finished(&settings.layout)?;
            if let Some(selector) = &node_selector {
                anyhow::ensure!(
                    names == [optional::INGRESS],
                    "--node-selector applies to the ingress add-on alone"
                );
                placement::choose(&client, selector).await?;
            }
            switch::enable(&client, &settings, &names).await?;
            crate::operations::firewall::prepare_for(&settings, &names);
            for addon in &names {
                say(
                    "addons",
                    format!("Enabled {}{}", addon.name, next_step(&settings, addon)),
                );
            }
            if !timeout.is_zero() {
                switch::wait(&client, &names, State::Running, timeout).await?;
                manifest::wait_for_apis(&client, &names, timeout).await?;
            }
        }
        AddonCommand::Disable(SwitchArgs {
            names,
            paths,
            timeout,
        }) => {
            switch::disable(&connect(&paths).await?.1, &names, timeout).await?;
            for addon in &names {
                say("addons", format!("Disabled {}", addon.name));
            }
        }
    }
    Ok(())
}

async fn connect(paths: &LayoutArgs) -> anyhow::Result<(Settings, Client)> {
    let settings = paths.control_node()?;
    anyhow::ensure!(!settings.cluster.agentless, "run 'kubeadm upgrade apply' first");
    let client = api::any_admin(&settings).await?;
    Ok((settings, client))
}

fn next_step(settings: &Settings, addon: &Optional) -> String {
    match *addon {
        optional::DASHBOARD => format!(
            " at https://{}: run 'kubeadm dashboard' for a sign-in",
            units::optional::dashboard_address(settings)
        ),
        optional::LOAD_BALANCER => {
            ": it uses an address pool or the nodes' addresses (docs/tasks/load-balancer.md)".to_owned()
        }
        optional::LOGS => ": it needs a destination (docs/tasks/logging.md)".to_owned(),
        _ => String::new(),
    }
}

async fn list(client: &Client, output: Output) -> anyhow::Result<()> {
    let (enabled, status) = (
        selection::fetch(client).await?.unwrap_or_default(),
        status::gather(client).await?,
    );
    let mut rows = vec![["NAME", "STATE", "RUNNING", "DESCRIPTION"].map(str::to_owned)];
    let (mut entries, placement) = (Vec::new(), placement::fetch(client).await?);
    for addon in optional::ALL {
        let (enabled, nodes) = (
            enabled.contains(&addon),
            switch::chosen_states(&addon, &status, &placement),
        );
        let running = nodes.values().filter(|state| **state == State::Running).count();
        let (state, wanted) = if enabled {
            ("enabled", nodes.len())
        } else {
            ("disabled", 0)
        };
        rows.push(
            [
                addon.name,
                state,
                &format!("{running}/{wanted}"),
                addon.description,
            ]
            .map(str::to_owned),
        );
        entries.push(json!({"name": addon.name, "unit": addon.unit, "enabled": enabled, "nodes": nodes}));
    }
    match output {
        Output::Text => print!("{}", crate::io::output::table(&rows)),
        Output::Json => println!("{}", serde_json::to_string_pretty(&entries)?),
        Output::Yaml => print!("{}", yaml::render(&entries)),
    }
    Ok(())
}
