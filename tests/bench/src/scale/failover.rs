//! A large cluster with three control nodes, of which one after another loses power.

use std::time::Instant;

use clap::Args;
use futures::future::maybe_done;

use super::nodes::{self, Nodes};
use super::plane::{Plane, Programs};
use super::until;
use super::workloads::{OBSERVATION, PODS_PER_WORKER, REPLICAS, populate, report, roll_app};
use crate::api::objects;

const CONTROL_NODES: usize = 3;
const LEADER: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";

#[derive(Args, Debug)]
pub struct Options {
    /// Simulated workers, each with 30 pods
    #[arg(long, default_value_t = 1_000)]
    nodes: usize,
    /// Losses of a control node
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    #[command(flatten)]
    variety: objects::Variety,
}

pub async fn run(programs: &Programs, options: &Options) -> anyhow::Result<()> {
    let mut planes = Plane::start_several(programs, CONTROL_NODES).await?;
    let deployments = (options.nodes * PODS_PER_WORKER).div_ceil(REPLICAS);
    let mut nodes = populate(&mut planes[0], options.nodes, deployments, options.variety).await?;
    nodes.complete().await?;
    report("while filling", nodes.take_incidents());
    for (round, index) in (1..=options.rounds).zip((0..CONTROL_NODES).cycle()) {
        let (lost, others) = planes.split_first_mut().expect("there are control nodes");
        let workers = nodes.users_of(&lost.api_servers[index]);
        println!("control node {index} is lost, with {workers} workers");
        lose(lost, others, &nodes, round).await?;
        report("since the loss", nodes.take_incidents());
        let began = Instant::now();
        lost.restart_all().await?;
        println!(
            "it is ready {:.1} s after its start",
            began.elapsed().as_secs_f64()
        );
        println!(
            "{} nodes were marked NotReady, and {} pods run",
            nodes::unready(lost).await?,
            nodes.pods()
        );
        planes.rotate_left(1);
    }
    report("since the last start", nodes.take_incidents());
    Ok(())
}

/// Freezes a control node, and watches the others for longer than the nodes' grace period.
async fn lose(lost: &Plane, others: &mut [Plane], nodes: &Nodes, revision: u32) -> anyhow::Result<()> {
    let connection = others[0].connect().await?.connections.remove(0);
    let leader = async || anyhow::Ok(connection.get(LEADER).await?["spec"]["holderIdentity"].take());
    let (first_leader, began) = (leader().await?, Instant::now());
    lost.freeze()?;
    let rollout = async {
        // Requests fail until the stores have a leader.
        until("the rollout is complete", async || {
            Ok(roll_app(&connection, 0, revision).await.is_ok())
        })
        .await?;
        println!(
            "next rollout complete after {:.1} s",
            began.elapsed().as_secs_f64()
        );
        anyhow::Ok(())
    };
    let mut rollout = std::pin::pin!(maybe_done(rollout));
    until("the rollout is complete and all watches are open", async || {
        others.iter_mut().try_for_each(Plane::restart_ended)?;
        let is_rolled = futures::poll!(rollout.as_mut()).is_ready();
        Ok(is_rolled && began.elapsed() > OBSERVATION && nodes.unopened_watches() == 0)
    })
    .await?;
    if leader().await? != first_leader {
        println!("another controller manager leads");
    }
    rollout.take_output().expect("the rollout is complete")
}
