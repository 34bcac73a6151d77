//! The flags of `kubeadm status`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;

use super::node::LayoutArgs;
use super::token::Output;
use crate::io::yaml;
use crate::operations::api;
use crate::operations::fitness::status_trials::{self, Extent};
use crate::operations::status::awaited::Awaited;
use crate::operations::status::verdict::{Observations, Verdict};
use crate::operations::status::{invalid_objects, observe};

const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a healthy cluster gets to report its add-ons. A node may have a reason not to run one.
const ADDONS_LIMIT: Duration = Duration::from_secs(60);
/// A trial pod may take what is left of the wait, within these bounds.
const TRIAL_LIMIT_MIN: Duration = Duration::from_secs(10);
const TRIAL_LIMIT_MAX: Duration = Duration::from_secs(60);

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
    let seen = Box::pin(settle(&args)).await?;
    let verdict = Verdict::of(&seen);
    match args.output {
        Output::Text if args.all => print!("{}", verdict.render(seen.now)),
        Output::Text => print!("{}", verdict.summarize(seen.now)),
        Output::Json => println!("{:#}", verdict.to_json()),
        Output::Yaml => print!("{}", yaml::render(&verdict.to_json())),
    }
    let mut lacks_keys = false;
    if !verdict.partial
        && let Ok(client) = client(&args).await
    {
        let found = invalid_objects::observe(&client).await;
        let lines = found.lines;
        lacks_keys = found.lacks_keys;
        match args.output {
            Output::Text => print!("{lines}"),
            Output::Json | Output::Yaml => eprint!("{lines}"),
        }
    }
    ensure!(
        !verdict.partial,
        "cannot reach the API; only this node and the control plane are shown"
    );
    ensure!(verdict.is_healthy(), "some components are unhealthy");
    ensure!(!lacks_keys, "the API server cannot decrypt some stored objects");
    Ok(())
}

/// Observes the cluster until it is healthy and runs trial pods, or until the wait is over.
async fn settle(args: &StatusArgs) -> anyhow::Result<Observations> {
    let (began, mut settled_since) = (Instant::now(), None);
    let is_settled = |verdict: &Verdict| verdict.is_healthy() && !verdict.is_pending();
    loop {
        let mut seen = match &args.kubeconfig {
            Some(path) => observe::with_workloads(&api::connect(path, None).await?).await,
            None => observe::from_node(&args.paths.node()?).await,
        };
        if let Ok(seen) = &mut seen {
            try_pods(args, seen, Extent::Doubtful, began).await?;
        }
        if began.elapsed() >= args.wait {
            return seen;
        }
        if let Ok(mut seen) = seen
            && let Some(verdict) = Some(Verdict::of(&seen)).filter(is_settled)
        {
            let since = *settled_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= ADDONS_LIMIT || awaited(args).await?.is_reported(&verdict) {
                try_pods(args, &mut seen, Extent::All, began).await?;
                if Verdict::of(&seen).is_healthy() || began.elapsed() >= args.wait {
                    return Ok(seen);
                }
            }
        }
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

/// With `--kubeconfig`, nothing is written.
async fn try_pods(
    args: &StatusArgs,
    seen: &mut Observations,
    extent: Extent,
    began: Instant,
) -> anyhow::Result<()> {
    if args.kubeconfig.is_none() {
        let left = args.wait.saturating_sub(began.elapsed());
        let (own, limit) = (args.paths.node()?, left.clamp(TRIAL_LIMIT_MIN, TRIAL_LIMIT_MAX));
        Box::pin(status_trials::run(&own, seen, extent, limit)).await;
    }
    Ok(())
}

async fn awaited(args: &StatusArgs) -> anyhow::Result<Awaited> {
    let own = args.kubeconfig.is_none().then(|| args.paths.node()).transpose()?;
    Ok(Awaited::observe(&client(args).await?, own.as_ref()).await)
}

async fn client(args: &StatusArgs) -> anyhow::Result<kube::Client> {
    if let Some(path) = &args.kubeconfig {
        return api::connect(path, None).await;
    }
    let own = args.paths.node()?;
    match own.node.control_plane {
        true => api::any_admin(&own).await,
        false => api::kubelet(&own).await,
    }
}
