//! The orders that `kubeadm adopt finish` sends to the other nodes.

use anyhow::Context;

use super::members::{self, Member};
use super::{Error, Rollout};
use crate::io::output::say;
use crate::model::adoption::Step;
use crate::model::orders::Action;

pub(crate) async fn require_all_up(rollout: &Rollout) -> anyhow::Result<()> {
    rollout
        .members("")
        .await?
        .iter()
        .try_for_each(Member::require_up)?;
    rollout.spare_control_nodes(None).await.map(drop)
}

async fn others(rollout: &Rollout) -> anyhow::Result<Vec<Member>> {
    let mut members = rollout.members("").await?;
    members.retain(|member| member.name != rollout.settings.node.name);
    Ok(members)
}

/// Stops the other control planes. `begin` runs once no other rollout can start.
pub(crate) async fn pause_others(
    rollout: &Rollout,
    begin: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let members = others(rollout).await?;
    let work = async {
        begin()?;
        for member in members.iter().filter(|member| member.is_control) {
            say(
                "rollout",
                format!("Stopping the control plane on {}", member.name),
            );
            order(
                rollout,
                member,
                Step::Pause {
                    coordinator: rollout.settings.node.name.clone(),
                },
            )
            .await?;
        }
        Ok(())
    };
    rollout.exclusively(work).await
}

/// Has the control nodes join the new store in turn, and all nodes end their adoption.
pub(crate) async fn complete_others(rollout: &Rollout) -> anyhow::Result<()> {
    let members = others(rollout).await?;
    let work = async {
        for batch in members::batches(&members, rollout.batch_size) {
            say("rollout", format!("Finishing on {}", members::names(batch)));
            let orders = batch.iter().map(|member| order(rollout, member, Step::Complete));
            futures::future::join_all(orders)
                .await
                .into_iter()
                .collect::<anyhow::Result<()>>()?;
        }
        Ok(())
    };
    rollout.exclusively(work).await
}

/// Unlike other orders, these run while control planes are stopped on purpose.
async fn order(rollout: &Rollout, member: &Member, step: Step) -> anyhow::Result<()> {
    let work = async {
        let id = rollout.deliver(member, &Action::Adopt(step), None).await?;
        let has_ended = |now: &Member| now.history().has_accepted(&id) && !now.history().running;
        let after = rollout
            .wait(member, rollout.node_limit, "the node to finish", has_ended)
            .await?;
        after
            .history()
            .error
            .map_or(anyhow::Ok(()), |error| Err(Error::Failed(error).into()))
    };
    work.await.with_context(|| member.name.clone())
}
