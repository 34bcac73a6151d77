//! `kubeadm maintain`: drains nodes in turn, has each run a hook or reboot, and uncordons it.

use anyhow::{Context, ensure};

use super::Rollout;
use super::members::{self, Member};
use crate::io::output::say;
use crate::model::orders::{Action, Maintenance};
use crate::operations::drain;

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
    // This node comes last, because its reboot ends the command.
    members.sort_by_key(|member| member.name == rollout.settings.node.name);
    let client = rollout.client().await?;
    for member in &members {
        member.require_up()?;
        drain::pods_to_evict(&client, &member.name, request.drain).await?;
        require_quorum_without(rollout, request, member).await?;
    }
    say(
        "rollout",
        format!("Nodes to maintain: {}", members::names(&members)),
    );
    if !proceed()? {
        return Ok(());
    }
    rollout
        .exclusively(rollout.for_each(&members, async |member| maintain(rollout, request, member).await))
        .await
}

async fn require_quorum_without(rollout: &Rollout, request: &Request, member: &Member) -> anyhow::Result<()> {
    ensure!(
        !member.is_control || rollout.spare_control_nodes().await? > 0 || request.allow_api_outage,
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
        require_quorum_without(rollout, request, member).await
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
