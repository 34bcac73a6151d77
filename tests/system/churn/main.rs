//! Seeded churn against a cluster of `deploy/up.sh`, followed by a check that the cluster converges and leaks nothing.

mod converge;
mod objects;
mod plan;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Parser, Subcommand};
use futures::{StreamExt, TryStreamExt, stream};
use kube::Client;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::objects::Kind;
use crate::plan::{Action, Request};

/// Pods that are between their creation and their deletion at one time.
const SHORT_LIVED_AT_ONCE: usize = 3;

/// Churns a test cluster and checks that it converges.
#[derive(Parser)]
struct Flags {
    /// The cluster's directory.
    #[arg(long, env = "KEELSON_DIR")]
    dir: PathBuf,
    /// Determines the sequence of actions.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(subcommand)]
    load: Load,
}

#[derive(Subcommand)]
enum Load {
    /// Create, edit and delete pods, Jobs, StatefulSets, claims and namespaces, and kill components.
    Mixed { steps: usize },
    /// Delete each pod 0 to 500 ms after creating it.
    ShortLived { pods: usize },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let Flags { dir, seed, load } = Flags::parse();
    let client = keelson_client::connect(Some(&dir.join("admin.conf")), "churn").await?;
    let mut random = StdRng::seed_from_u64(seed);
    let before = converge::node_resources(&dir)?;
    for index in 0..plan::NAMESPACES {
        send(&client, Request::create(Kind::Namespace, index, index)).await?;
        let account = format!("{}/serviceaccounts/default", Kind::Namespace.path(index, index));
        converge::eventually(async || get(&client, &account).await.map(drop)).await?;
    }
    match load {
        Load::Mixed { steps } => mixed(&client, &dir, plan::mixed(&mut random, steps)).await?,
        Load::ShortLived { pods } => short_lived(&client, &mut random, pods).await?,
    }
    converge::check(&client, &dir, &before)
        .await
        .with_context(|| format!("seed {seed}"))?;
    println!("converged");
    Ok(())
}

async fn mixed(client: &Client, dir: &Path, actions: Vec<Action>) -> anyhow::Result<()> {
    let (mut sent, mut accepted) = (0, 0);
    for action in actions {
        match action {
            Action::Pause(pause) => tokio::time::sleep(pause).await,
            Action::Kill(component) => restart(client, dir, component).await?,
            // Conflicts, missing objects and terminating namespaces are part of the load.
            Action::Send(request) => {
                sent += 1;
                accepted += usize::from(send(client, request).await.is_ok());
            }
        }
    }
    if accepted < sent / 5 {
        bail!("the API server accepted only {accepted} of {sent} requests");
    }
    Ok(())
}

async fn short_lived(client: &Client, random: &mut StdRng, pods: usize) -> anyhow::Result<()> {
    let lifetimes = (0..pods).map(|index| (index, Duration::from_millis(random.random_range(0..=500))));
    let live = |(index, lifetime)| async move {
        send(client, Request::create(Kind::Pod, 0, index)).await?;
        tokio::time::sleep(lifetime).await;
        send(client, Request::delete(Kind::Pod, 0, index, "Background")).await
    };
    stream::iter(lifetimes)
        .map(live)
        .buffer_unordered(SHORT_LIVED_AT_ONCE)
        .try_collect()
        .await
}

/// Kills a component and waits until the supervisor has replaced it and the API is available.
async fn restart(client: &Client, dir: &Path, component: &str) -> anyhow::Result<()> {
    let pid = || {
        anyhow::Ok(
            std::fs::read_to_string(dir.join(format!("run/{component}.pid")))?
                .trim()
                .parse::<i32>()?,
        )
    };
    let old = pid()?;
    kill(Pid::from_raw(old), Signal::SIGKILL).with_context(|| format!("kill {component}"))?;
    converge::eventually(async || {
        anyhow::ensure!(pid()? != old, "{component} was not restarted");
        get(client, "/readyz").await.map(drop)
    })
    .await
}

async fn send(client: &Client, request: Request) -> anyhow::Result<()> {
    let media_type = match request.method {
        "PATCH" => "application/strategic-merge-patch+json",
        _ => "application/json",
    };
    let head = http::Request::builder()
        .method(request.method)
        .uri(request.path)
        .header("content-type", media_type);
    client
        .request_text(head.body(serde_json::to_vec(&request.body)?)?)
        .await?;
    Ok(())
}

async fn get(client: &Client, path: &str) -> anyhow::Result<String> {
    Ok(client
        .request_text(http::Request::get(path).body(Vec::new())?)
        .await?)
}
