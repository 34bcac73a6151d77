//! The flags of `kubeadm status`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;

use super::node::LayoutArgs;
use super::token::Output;
use crate::io::yaml;
use crate::operations::api;
use crate::operations::status::awaited::Awaited;
use crate::operations::status::observe;
use crate::operations::status::verdict::Verdict;

const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a healthy cluster gets to report its add-ons. A node may have a reason not to run one.
const ADDONS_LIMIT: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub struct StatusArgs {
    #[command(flatten)]
    paths: LayoutArgs,
    /// Read the nodes' reports with this kubeconfig, from any machine.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// How long to wait for a healthy cluster first.
    #[arg(long, default_value = "0s", value_parser = keelson_machinery::time::parse_std_duration)]
    wait: Duration,
    /// List every node, component and check, also the healthy ones.
    #[arg(long)]
    all: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

pub async fn run(args: StatusArgs) -> anyhow::Result<()> {
    let (began, mut settled_since) = (Instant::now(), None);
    let seen = loop {
        let seen = match &args.kubeconfig {
            Some(path) => observe::through_api(&api::connect(path, None).await?).await,
            None => observe::from_node(&args.paths.node()?).await,
        };
        if began.elapsed() >= args.wait {
            break seen?;
        }
        let is_settled = |verdict: &Verdict| verdict.is_healthy() && !verdict.is_pending();
        if let Some(verdict) = seen.as_ref().ok().map(Verdict::of).filter(is_settled) {
            let since = *settled_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= ADDONS_LIMIT || awaited(&args).await?.is_reported(&verdict) {
                break seen?;
            }
        }
        tokio::time::sleep(RECHECK_INTERVAL).await;
    };
    let verdict = Verdict::of(&seen);
    match args.output {
        Output::Text if args.all => print!("{}", verdict.render(seen.now)),
        Output::Text => print!("{}", verdict.summarize(seen.now)),
        Output::Json => println!("{:#}", verdict.to_json()),
        Output::Yaml => print!("{}", yaml::render(&verdict.to_json())),
    }
    ensure!(
        !verdict.partial,
        "cannot reach the API; only this node and the control plane are shown"
    );
    ensure!(verdict.is_healthy(), "some components are unhealthy");
    Ok(())
}

async fn awaited(args: &StatusArgs) -> anyhow::Result<Awaited> {
    if let Some(path) = &args.kubeconfig {
        return Ok(Awaited::observe(&api::connect(path, None).await?, None).await);
    }
    let own = args.paths.node()?;
    let client = match own.node.control_plane {
        true => api::any_admin(&own).await?,
        false => api::kubelet(&own).await?,
    };
    Ok(Awaited::observe(&client, Some(&own)).await)
}
