//! `kubeadm maintain`: drains nodes in turn, has each run a hook or reboot, and uncordons it.

use anyhow::{Context, ensure};

use super::Rollout;
use super::batch::{self, Batch};
use super::members::{self, Member};
use crate::engine::{Plan, Procedure, Resume, journal};
use crate::io::output::say;
use crate::model::orders::{Action, Maintenance};
use crate::operations::drain;
use crate::operations::machine::Machine;

pub(super) const NAME: &str = "maintenance";

pub(crate) struct Request {
    /// Empty: all that match the selector.
    pub nodes: Vec<String>,
    pub selector: String,
    pub work: Maintenance,
    pub drain: drain::Policy,
    pub allow_api_outage: bool,
}

/// `proceed` is asked after the checks, before any node changes.
pub(crate) async fn run(
    rollout: &Rollout,
    request: &Request,
    proceed: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let mut members = rollout.members(&request.selector).await?;
    members::require_known(&members, &request.nodes)?;
    members.retain(|member| request.nodes.is_empty() || request.nodes.contains(&member.name));
    ensure!(!members.is_empty(), "no node matches the selector");
    // This node comes last, because its reboot ends the command. An unhealthy control node would block the others.
    members.sort_by_key(|member| {
        (
            member.name == rollout.settings.node.name,
            !member.is_unhealthy_control(),
        )
    });
    rollout
        .run(
            &mut Maintain {
                rollout,
                request,
                members,
            },
            proceed,
        )
        .await
}

struct Maintain<'a> {
    rollout: &'a Rollout,
    request: &'a Request,
    /// Chosen once, so that no node is added after the confirmation.
    members: Vec<Member>,
}

impl Procedure<Machine> for Maintain<'_> {
    const NAME: &'static str = NAME;
    const RESUME: Resume = Resume::Replan;
    const BACK: Option<&'static str> = Some("kubeadm maintain --abandon");

    /// How many control nodes could stop.
    type Facts = usize;
    type Step = Batch;

    fn command(&self) -> String {
        "kubeadm maintain".to_owned()
    }

    async fn observe(&mut self, _: &Machine) -> anyhow::Result<usize> {
        let client = self.rollout.client().await?;
        for member in &self.members {
            member.require_up()?;
            drain::pods_to_evict(&client, &member.name, self.request.drain).await?;
        }
        if let Some(first) = self.members.iter().find(|member| member.is_control) {
            return self.rollout.spare_control_nodes(Some(first)).await;
        }
        Ok(0)
    }

    fn plan(&self, spare: &usize) -> anyhow::Result<Plan<Batch>> {
        plan(
            &self.members,
            self.rollout.batch_size,
            *spare > 0 || self.request.allow_api_outage,
        )
    }

    async fn apply(&mut self, _: &Machine, batch: &Batch) -> anyhow::Result<()> {
        let step = async |member: &Member| maintain(self.rollout, self.request, member).await;
        self.rollout
            .for_part(&self.members, batch.positions.clone(), step)
            .await
    }
}

/// `has_spare` says whether a control node may stop.
pub(crate) fn plan(members: &[Member], batch_size: usize, has_spare: bool) -> anyhow::Result<Plan<Batch>> {
    members
        .iter()
        .try_for_each(|member| require_quorum_without(member, has_spare))?;
    Ok(batch::plan("drain and maintain", members, batch_size))
}

fn require_quorum_without(member: &Member, has_spare: bool) -> anyhow::Result<()> {
    ensure!(
        !member.is_control || has_spare,
        "the API stops without {}: add control nodes, or pass --allow-api-outage",
        member.name
    );
    Ok(())
}

async fn maintain(rollout: &Rollout, request: &Request, member: &Member) -> anyhow::Result<&'static str> {
    let set_cordon = async |cordon| {
        rollout
            .retry(async |client| drain::set_cordon(&client, &member.name, cordon).await)
            .await
    };
    set_cordon(true).await?;
    let prepare = async {
        drain::drain(&rollout.client().await?, &member.name, request.drain).await?;
        // Another control node may have failed during the drain.
        if member.is_control {
            require_quorum_without(
                member,
                rollout.spare_control_nodes(Some(member)).await? > 0 || request.allow_api_outage,
            )?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = prepare.await {
        if !member.is_cordoned {
            set_cordon(false)
                .await
                .with_context(|| format!("{error:#}; the node stays cordoned"))?;
        }
        return Err(error);
    }
    say("rollout", format!("Drained {}", member.name));
    let uncordon = request.work.reboot && member.name == rollout.settings.node.name;
    if uncordon {
        // The engine will not get to remove it.
        journal::remove(&Machine, &rollout.settings.layout, NAME)?;
        say(
            "rollout",
            "This node is the last. Its reboot ends this command, and it uncordons itself",
        );
    }
    let action = Action::Maintain(Maintenance {
        uncordon,
        ..request.work.clone()
    });
    rollout
        .execute(member, &action, None)
        .await
        .context("the node stays cordoned")?;
    set_cordon(false).await.map(|()| "done")
}

#[cfg(test)]
mod tests {
    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Batch>("maintenance");
    }
}
