//! `kubeadm maintain --abandon`: gives up a maintenance that has failed or was interrupted.

use std::time::Duration;

use super::Rollout;
use super::maintenance::NAME;
use super::members::Member;
use crate::engine::journal::{self, Position};
use crate::io::output::{say, warn};
use crate::io::text::describe;
use crate::model::configuration::Period;
use crate::model::orders::{Action, Maintenance};
use crate::operations::drain;
use crate::operations::machine::Machine;

/// Returns the nodes at which it stopped to service. The record goes even if that fails, as for a lost node.
pub(crate) async fn run(rollout: &Rollout, dry_run: bool) -> anyhow::Result<()> {
    let layout = &rollout.settings.layout;
    let path = journal::path(layout, NAME);
    if !path.exists() {
        say(
            NAME,
            "unchanged: no maintenance that began on this node is unfinished",
        );
        return Ok(());
    }
    let position = journal::position(&Machine, &path).unwrap_or_default();
    let names = nodes_of(&position);
    if dry_run {
        say(
            NAME,
            format!("This would forget the maintenance, and uncordon {names:?}"),
        );
        return Ok(());
    }
    if let Err(error) = rollout.exclusively(release_all(rollout, &names)).await {
        warn(format!("{names:?} may still be cordoned: {}", describe(&error)));
    }
    journal::remove(&Machine, layout, NAME)?;
    say(
        NAME,
        "Abandoned the maintenance; what its hooks have changed stays",
    );
    Ok(())
}

/// The nodes of the batch that began last. Its instruction ends with their names.
fn nodes_of(position: &Position) -> Vec<&str> {
    let names = position.step.rsplit(' ').next().unwrap_or_default();
    names.split(',').filter(|name| !name.is_empty()).collect()
}

async fn release_all(rollout: &Rollout, names: &[&str]) -> anyhow::Result<()> {
    let members = rollout.members("").await?;
    for member in members
        .iter()
        .filter(|member| names.contains(&member.name.as_str()))
    {
        match release(rollout, member).await {
            Ok(()) => say(NAME, format!("Released {}", member.name)),
            Err(error) => warn(format!("{} stays cordoned: {}", member.name, describe(&error))),
        }
    }
    Ok(())
}

async fn release(rollout: &Rollout, member: &Member) -> anyhow::Result<()> {
    member.require_up()?;
    if member.is_busy() || member.history().error.is_some() {
        // An order without work waits for a running hook, and replaces the failure that the node reports.
        let nothing = Maintenance {
            hook: None,
            hook_timeout: Period(Duration::from_secs(1)),
            reboot: false,
            uncordon: false,
        };
        rollout.execute(member, &Action::Maintain(nothing), None).await?;
    }
    rollout
        .retry(async |client| drain::set_cordon(&client, &member.name, false).await)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_nodes_of_the_last_batch() {
        let members = ["w1", "w2"].map(|name| {
            let mut member = Member::default();
            name.clone_into(&mut member.name);
            member
        });
        let plan = super::super::maintenance::plan(&members, 2, true).unwrap();
        let position = Position {
            step: plan.steps().next().unwrap().to_string(),
            ..Position::default()
        };
        assert_eq!(nodes_of(&position), ["w1", "w2"]);
        assert!(nodes_of(&Position::default()).is_empty());
    }
}
