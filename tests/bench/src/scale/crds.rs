//! A cluster with many operators: what their CRDs cost, and whether long requests hold up short ones.

mod definitions;
mod livez;
mod webhook;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::ensure;
use bytes::Bytes;
use clap::Args;
use serde_json::json;

use self::definitions::Definition;
use self::webhook::Webhook;
use super::nodes::Nodes;
use super::plane::{Plane, Programs};
use super::sides::{Figures, Sides};
use super::watches::Watches;
use super::{CRDS, compare, until};
use crate::api::connection::{Connection, JSON, length};
use crate::api::{Bench, fill, load, objects};

/// Clients that install CRDs, or read large documents, at the same time.
const CLIENTS: usize = 2;
/// Upstream lets some installations time out under this load.
const INSTALL_ATTEMPTS: usize = 3;
const PODS_PER_NODE: usize = 50;
/// The garbage collector and the quota controller look for new kinds every 30 s, and then watch them.
const DISCOVERY: Duration = Duration::from_secs(40);
/// A changed CRD outdates the OpenAPI documents.
const CHANGE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub struct Options {
    #[command(flatten)]
    sides: Sides,
    /// CRDs, of 69 KiB on average. A tenth of them have objects, an informer and a webhook
    #[arg(long, default_value_t = 400, value_parser = clap::value_parser!(u16).range(1..))]
    crds: u16,
    /// Objects of each CRD that is in use
    #[arg(long, default_value_t = 25)]
    objects: usize,
    /// Running pods in the large lists
    #[arg(long, default_value_t = 5_000)]
    pods: usize,
    /// Duration of the OpenAPI requests, and of the lists
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    #[command(flatten)]
    variety: objects::Variety,
}

pub async fn run(ours: &Programs, options: &Options) -> anyhow::Result<()> {
    let definitions = (0..usize::from(options.crds)).map(Definition);
    let crds = Vec::from_iter(definitions.map(|definition| objects::bytes(&definition.crd())));
    let mib = crds.iter().map(Bytes::len).sum::<usize>() as f64 / f64::from(1 << 20);
    println!("{} CRDs of {mib:.1} MiB in all", crds.len());
    options
        .sides
        .compare(ours, async |programs| measure(programs, options, &crds).await)
        .await
        .map(drop)
}

/// Each step connects anew, because the server closes an idle connection.
async fn measure(programs: &Programs, options: &Options, crds: &[Bytes]) -> anyhow::Result<Figures> {
    let mut plane = Plane::start(programs).await?;
    let duration = Duration::from_secs(options.seconds);
    let before = plane.cpu_ms()?;
    let bench = plane.connect_under_rbac().await?;
    let beside_installs = livez::p99_ms(&plane, install(&bench, crds)).await?;
    let in_use = Vec::from_iter((0..crds.len()).map(Definition).filter(|one| one.is_in_use()));
    let _operators = operate(&plane, &in_use, options.objects).await?;
    tokio::time::sleep(DISCOVERY).await;
    let mut figures = vec![
        (
            "install and use a CRD, CPU ms",
            plane.cpu_ms_each(&before, crds.len())?,
        ),
        ("resident memory, MiB", plane.memory_mib()?),
        ("anonymous memory, MiB", plane.anonymous_mib()?),
    ];

    let bench = plane.connect_under_rbac().await?;
    let beside_openapi = livez::p99_ms(&plane, read_openapi(&bench, duration)).await?;
    figures.push(("resident after OpenAPI requests, MiB", plane.memory_mib()?));

    let nodes = Nodes::start(&mut plane, options.pods.div_ceil(PODS_PER_NODE)).await?;
    let pods = compare::encode(options.variety, options.pods);
    compare::run_pods(&plane.connect().await?, &nodes, &pods).await?;
    let bench = plane.connect_under_rbac().await?;
    let lists = read_repeatedly(&bench, &["/api/v1/pods", CRDS], duration);
    let beside_lists = livez::p99_ms(&plane, lists).await?;
    plane.check()?;
    figures.extend([
        ("/livez beside CRD installations, p99 ms", vec![beside_installs]),
        ("/livez beside OpenAPI requests, p99 ms", vec![beside_openapi]),
        ("/livez beside large lists, p99 ms", vec![beside_lists]),
    ]);
    Ok(figures)
}

async fn install(bench: &Bench, crds: &[Bytes]) -> anyhow::Result<()> {
    let installed = load::run(bench, 0..crds.len(), CLIENTS, |connection, number| async move {
        for _ in 1..INSTALL_ATTEMPTS {
            if connection.ensure(CRDS, crds[number].clone()).await.is_ok() {
                return Ok(());
            }
        }
        connection.ensure(CRDS, crds[number].clone()).await
    });
    installed.await.map(drop)
}

/// Starts an informer for each kind, and creates its objects through a webhook.
async fn operate(plane: &Plane, kinds: &[Definition], count: usize) -> anyhow::Result<(Webhook, Watches)> {
    let bench = plane.connect_under_rbac().await?;
    let connection = &bench.connections[0];
    fill::make_namespaces(&bench).await?;
    let groups = Vec::from_iter(BTreeSet::from_iter(kinds.iter().map(|kind| kind.group())));
    let webhook = Webhook::register(plane, connection, &groups).await?;
    let mut informers = Watches::default();
    for kind in kinds {
        let path = format!("{}?watch=true", kind.everywhere());
        until("the kind is served", async || {
            Ok(informers.open(&bench.cluster, &path, JSON).await.is_ok())
        })
        .await?;
    }
    for kind in kinds {
        let mut object = kind.object();
        for number in 0..count {
            object["metadata"]["name"] = format!("object-{number}").into();
            connection
                .ensure(
                    &kind.collection(&objects::namespace(number)),
                    objects::bytes(&object),
                )
                .await?;
        }
    }
    informers.wait_for_lines(kinds.len() * count).await?;
    ensure!(count == 0 || webhook.calls() > 0, "the webhook was not called");
    Ok((webhook, informers))
}

async fn read_openapi(bench: &Bench, duration: Duration) -> anyhow::Result<()> {
    let group = format!("/openapi/v3/apis/{}/v1", Definition(0).group());
    let paths = ["/openapi/v2", "/openapi/v3", "/openapi/v3/api/v1", group.as_str()];
    tokio::select! {
        read = read_repeatedly(bench, &paths, duration) => read,
        failed = keep_changing(&bench.connections[CLIENTS]) => failed,
    }
}

/// Changes the schema of the first CRD. Returns only if that fails.
async fn keep_changing(connection: &Connection) -> anyhow::Result<()> {
    let (path, mut crd) = (format!("{CRDS}/{}", Definition(0).name()), Definition(0).crd());
    for revision in 0_u32.. {
        tokio::time::sleep(CHANGE_INTERVAL).await;
        let schema = &mut crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schema["description"] = format!("Revision {revision}.").into();
        connection.merge(&path, &json!({"spec": crd["spec"]})).await?;
    }
    Ok(())
}

/// Each client reads the paths in turn, as JSON.
async fn read_repeatedly(bench: &Bench, paths: &[&str], duration: Duration) -> anyhow::Result<()> {
    let end = Instant::now() + duration;
    let read = load::run(bench, 0..CLIENTS, CLIENTS, |connection, _| async move {
        while Instant::now() < end {
            for path in paths {
                length(connection.open(path, JSON).await?).await?;
            }
        }
        Ok(())
    });
    read.await.map(drop)
}
