//! Runs a schedule from installation to verdict, and keeps the evidence of a failure.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use futures::future::join_all;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use crate::api::{Api, OBJECTS};
use crate::check::{self, coverage};
use crate::clients::{self, ledger, watcher};
use crate::cluster::{Cluster, SCRIPT};
use crate::node::Node;
use crate::operations::{self, Running};
use crate::recovery::{eventually, recover};
use crate::schedule::{Fault, Round, Step};
use crate::{Options, faults, probe, status};

/// Returns whether the run passed.
pub async fn run(options: &Options, rounds: &[Round]) -> anyhow::Result<bool> {
    let Options { seed, faults, .. } = options;
    let cluster = Arc::new(Cluster::new(format!("campaign-{seed}-{}", std::process::id())).await?);
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let outcome = tokio::select! {
        outcome = run_rounds(&cluster, options, rounds) => outcome,
        _ = interrupt.recv() => Err(anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow!("terminated")),
    };
    let mut violations = check::violations(&cluster.history.lock());
    if outcome.is_ok() {
        violations.extend(coverage::check(&cluster.history.lock(), rounds.len()));
    }
    let counts = coverage::counts(&cluster.history.lock(), rounds.len());
    cluster.say(
        counts
            .map(|(what, count, _)| format!("{count} {what}"))
            .join(", "),
    );
    for failure in violations
        .iter()
        .map(ToString::to_string)
        .chain(outcome.as_ref().err().map(|error| format!("{error:#}")))
    {
        cluster.say(format_args!("FAILED: {failure}"));
    }
    let passed = outcome.is_ok() && violations.is_empty();
    if passed {
        let injected = rounds.iter().flat_map(Round::faults).count();
        cluster.say(format_args!(
            "seed {seed} passed: {injected} faults in {} rounds",
            rounds.len()
        ));
    } else {
        let dir = options.out.join(&cluster.name);
        match keep_evidence(&cluster, &dir).await {
            Ok(()) => println!("The history and the logs are in {}", dir.display()),
            Err(error) => println!(
                "Cannot keep the history and the logs in {}: {error:#}",
                dir.display()
            ),
        }
        let (flag, programs) = options.programs();
        println!(
            "Replay: keelson-campaign --seed {seed} --faults {faults} {flag} {}",
            programs.display()
        );
    }
    if options.keep && !passed {
        println!("Remove the machines: {SCRIPT} {} machines_down", cluster.name);
    } else {
        cluster.call(&["machines_down"]).await?;
    }
    Ok(passed)
}

/// Stops after the first round with a violation.
async fn run_rounds(cluster: &Arc<Cluster>, options: &Options, rounds: &[Round]) -> anyhow::Result<()> {
    let (_, programs) = options.programs();
    cluster
        .install(
            &programs
                .canonicalize()
                .with_context(|| format!("open {}", programs.display()))?,
        )
        .await?;
    let api = Arc::new(Api::new(cluster.clone()).await?);
    eventually(async || probe::healthy(&api).await)
        .await
        .context("the new cluster is not healthy")?;
    let mut clients = clients::start(&api, options.seed).await?;
    for (index, round) in rounds.iter().enumerate() {
        cluster.say(format_args!("== round {} of {}", index + 1, rounds.len()));
        let outcome = run_round(&api, round, Node::control(index)).await;
        if outcome.is_err() {
            // An unhealthy cluster may also have lost writes.
            for server in Node::CONTROL {
                ledger::audit(&api, server).await.ok();
            }
        }
        outcome.with_context(|| format!("round {}", index + 1))?;
        ensure!(clients.try_join_next().is_none(), "a client has ended");
        ensure!(
            check::violations(&cluster.history.lock()).is_empty(),
            "round {} has a violation",
            index + 1
        );
    }
    let newest = watcher::newest_revision(&cluster.history.lock());
    eventually(async || {
        ensure!(
            watcher::all_have_reached(&cluster.history.lock(), newest),
            "a watcher never reached revision {newest}"
        );
        Ok(())
    })
    .await
}

async fn run_round(api: &Api, round: &Round, observer: Node) -> anyhow::Result<()> {
    let cluster = &api.cluster;
    if let Some((node, operation)) = round.operation() {
        operations::prepare(cluster, node, operation).await?;
    }
    let (mut active, mut operation) = (BTreeMap::<Node, &Fault>::new(), None::<Running>);
    for step in &round.0 {
        match step {
            Step::WaitMs(_) => cluster.note(step),
            _ => cluster.say(step),
        }
        match step {
            Step::Inject(node, fault) => {
                faults::inject(cluster, *node, fault).await?;
                active.insert(*node, fault);
            }
            Step::Heal(node) => {
                faults::heal(cluster, *node, active.remove(node).context("it has no fault")?).await?
            }
            Step::Start(node, kind) => operation = Some(Running::start(cluster.clone(), *node, *kind)),
            Step::WaitMs(time) => tokio::time::sleep(Duration::from_millis(*time)).await,
            Step::DeletePod(ordinal) => {
                _ = join_all(Node::CONTROL.map(|server| delete_pod(api, server, *ordinal))).await
            }
            Step::ExpectFailover(node) => failover(api, node.other_control()).await.context("no failover")?,
            Step::CompareStatus(node) => {
                let moving = operation.as_ref().and_then(|running| running.moving);
                let same_view = !active.values().any(|fault| fault.depends_on_observer());
                status::compare(api, *node, same_view, moving).await?;
            }
        }
    }
    cluster.say("the faults have ended");
    recover(api, observer, operation).await?;
    cluster.say("healthy");
    Ok(())
}

async fn delete_pod(api: &Api, server: Node, ordinal: u64) -> anyhow::Result<()> {
    let line = format!("DELETE {OBJECTS}/pods/unique-{ordinal}");
    let reply = api.send(server, &line, &Value::Null).await?;
    ensure!(
        reply.code == 200,
        "cannot delete a pod: {}",
        reply.body["message"]
    );
    Ok(())
}

/// Replacing a pod takes an API server, a controller manager, a scheduler, a balancer and a kubelet.
async fn failover(api: &Api, server: Node) -> anyhow::Result<()> {
    eventually(async || delete_pod(api, server, 0).await).await?;
    eventually(async || probe::serving(api, server).await).await
}

async fn keep_evidence(cluster: &Cluster, dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)?;
    std::fs::write(
        dir.join("history.json"),
        serde_json::to_vec(&*cluster.history.lock())?,
    )?;
    std::fs::write(dir.join("transcript.txt"), &*cluster.transcript.lock())?;
    for node in Node::ALL {
        // A failed installation may not have made every machine.
        cluster
            .attempt(&["save_logs", node.name(), &dir.to_string_lossy()])
            .await?;
    }
    Ok(())
}
