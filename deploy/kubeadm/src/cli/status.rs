//! The flags of `kubeadm status`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use k8s_openapi::api::core::v1::Node;

use super::node::LayoutArgs;
use super::token::Output;
use crate::io::yaml;
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::status::{self, NodeStatus, Report, Status};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Debug)]
pub struct StatusArgs {
    #[command(flatten)]
    paths: LayoutArgs,
    /// Read the nodes' reports with this kubeconfig, from any machine.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

pub async fn run(args: StatusArgs) -> anyhow::Result<()> {
    let status = if let Some(path) = &args.kubeconfig {
        tokio::time::timeout(TIMEOUT, status::gather(&api::connect(path, None).await?))
            .await
            .context("no response")??
    } else {
        let settings = args.paths.node()?;
        let asked = tokio::time::timeout(TIMEOUT, from_node(&settings))
            .await
            .context("no response")
            .flatten();
        match asked {
            Ok(status) => status,
            Err(error) => {
                crate::io::output::warn(format!("cannot reach the API; showing this node only: {error:#}"));
                own(&settings, false)?
            }
        }
    };
    match args.output {
        Output::Text => print!("{}", status::render(&status, jiff::Timestamp::now())),
        Output::Json => println!("{}", serde_json::to_string_pretty(&status)?),
        Output::Yaml => print!("{}", yaml::render(&status)),
    }
    ensure!(
        status.values().all(NodeStatus::is_healthy),
        "some components are unhealthy"
    );
    Ok(())
}

fn own(settings: &Settings, ready: bool) -> anyhow::Result<Status> {
    Ok([(
        settings.node.name.clone(),
        NodeStatus {
            ready,
            leads: Vec::new(),
            report: Report::collect(settings)?,
        },
    )]
    .into())
}

/// A worker may read only its own Node.
async fn from_node(settings: &Settings) -> anyhow::Result<Status> {
    if !settings.node.control_plane {
        let node = kube::Api::<Node>::all(api::kubelet(settings).await?)
            .get(&settings.node.name)
            .await?;
        return own(settings, api::is_ready(&node));
    }
    let client = api::any_admin(settings).await?;
    let mut status = status::gather(&client).await?;
    status
        .entry(settings.node.name.clone())
        .or_default()
        .report
        .components = Report::collect(settings)?.components;
    status::probe_control_plane(&client, settings, &mut status).await?;
    Ok(status)
}
