//! `upgrade cluster` and `maintain`: the product's plans, with orders that nodes carry out at once.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt;
use serde_json::json;

use super::command::{self, Command, Edit};
use super::host::{Fault, SimHost};
use super::world::World;
use crate::commands::upgrade::procedure::Upgrade;
use crate::commands::upgrade::target::{Scope, Target};
use crate::engine::{Engine, Plan, Procedure, Resume};
use crate::io::age::{Identity, Recipient};
use crate::io::files;
use crate::model::layout::Layout;
use crate::operations::rollout::batch::{self, Batch};
use crate::operations::rollout::maintenance;
use crate::operations::rollout::members::{self, Member};

const BATCH_SIZE: usize = 2;

#[derive(Clone, Copy)]
pub(super) enum Work {
    Upgrade(Edit),
    /// Of all nodes but the one that runs the command.
    Reboot,
}

struct Rollout {
    work: Work,
    members: Vec<Member>,
}

impl World {
    pub fn roll_out(&mut self, node: usize, work: Work, fault: Fault) {
        if let Work::Upgrade(edit) = work {
            // The command refuses settings that differ from the stored ones, and names this one.
            self.keep_release(node);
            _ = self.attempt(node, Command::Upgrade(Scope::Node, None), Fault::None, false);
            self.write_edit(node, edit);
        }
        self.complete(
            node,
            &mut Rollout {
                work,
                members: Vec::new(),
            },
            fault,
        );
        let function = match work {
            Work::Upgrade(_) => "upgrade_cluster",
            Work::Reboot => "reboot_others",
        };
        self.note_command(function, node, fault, true, "");
    }

    /// The nodes as a coordinator reads them from the API.
    pub fn members_seen_by(&self, own: usize) -> Result<Vec<Member>> {
        thread_local!(static TICKET: Recipient = Identity::generate().recipient());
        let object = |node: usize| {
            let machine = &self.machines[node];
            let report = json!({"orders": {
                "ticket": TICKET.with(Clone::clone), "platform": {"machine": 62, "format": "Deb"},
                "rotation": machine.keys.completed,
            }});
            let metadata =
                json!({"name": machine.name, "annotations": {"keelson.io/status": report.to_string()}});
            serde_json::from_value(json!({"metadata": metadata})).unwrap()
        };
        let (nodes, data) = (
            Vec::from_iter(self.nodes().into_iter().map(object)),
            &self.stores[&self.any_api()?],
        );
        Ok(members::in_order(
            &nodes,
            &data.control_nodes,
            &self.machines[own].name,
        ))
    }

    pub fn node_of(&self, member: &Member) -> usize {
        self.nodes()
            .into_iter()
            .find(|node| self.machines[*node].name == member.name)
            .unwrap()
    }

    fn keep_release(&mut self, node: usize) {
        self.release = files::name(&self.machines[node].settings().bin_dir).to_owned();
    }

    fn upgrade_by_order(&mut self, node: usize, coordinator: usize, edit: Edit) -> Result<()> {
        let ordered = self.machines[coordinator]
            .settings()
            .cluster
            .with(&command::file(Some(edit)))?;
        let scope = if node == coordinator {
            Scope::Cluster
        } else {
            Scope::Node
        };
        self.keep_release(node);
        let (old, file) = (self.machines[node].settings(), command::file(None));
        let host = SimHost::new(self, node, Fault::None);
        let upgrade = async {
            let target = Target::observe(&host, old, Some(ordered), &file, None, scope).await?;
            Engine::lock(&host, &Layout::default(), false)?
                .run(&mut Upgrade::to(&target, Duration::ZERO, false))
                .await
        };
        upgrade.now_or_never().unwrap()
    }
}

impl Procedure<SimHost<'_>> for Rollout {
    const NAME: &'static str = "rollout";
    const RESUME: Resume = Resume::Replan;

    /// Whether a control node could stop.
    type Facts = bool;
    type Step = Batch;

    fn command(&self) -> String {
        match self.work {
            Work::Upgrade(_) => "kubeadm upgrade cluster".to_owned(),
            Work::Reboot => "kubeadm maintain".to_owned(),
        }
    }

    async fn observe(&mut self, host: &SimHost<'_>) -> Result<bool> {
        let world = host.world.borrow();
        self.members = world.members_seen_by(host.node)?;
        if matches!(self.work, Work::Reboot) {
            self.members.remove(0);
        }
        let (up, all) = world.voters(world.store_id);
        ensure!(up == all, "a store member is not healthy");
        Ok(world.control_nodes().len() > 2)
    }

    fn plan(&self, has_spare: &bool) -> Result<Plan<Batch>> {
        match self.work {
            Work::Upgrade(_) => Ok(batch::plan("upgrade", &self.members, BATCH_SIZE)),
            Work::Reboot => maintenance::plan(&self.members, BATCH_SIZE, *has_spare),
        }
    }

    async fn apply(&mut self, host: &SimHost<'_>, batch: &Batch) -> Result<()> {
        host.change(|world| {
            let voters = world.voters(world.store_id);
            for member in &self.members[batch.positions.clone()] {
                let node = world.node_of(member);
                match self.work {
                    Work::Upgrade(edit) => world.upgrade_by_order(node, host.node, edit)?,
                    Work::Reboot => world.machines[node].boot(),
                }
            }
            // No unit of a rebooted machine has started yet.
            world.check_quorum(voters);
            Ok(())
        })
    }
}
