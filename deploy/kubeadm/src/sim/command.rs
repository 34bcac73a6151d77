//! Runs the product's procedures on a simulated node, and checks that a failed one names a command that works.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt;

use super::host::{Fault, SimHost};
use super::invariants::leaves;
use super::world::World;
use crate::commands::repair::{Goal, Repair};
use crate::commands::upgrade::lock_for_repair;
use crate::commands::upgrade::procedure::Upgrade;
use crate::commands::upgrade::target::{Scope, Target};
use crate::engine::{Engine, Failure, journal};
use crate::model::configuration::{self, Configuration};
use crate::model::layout::Layout;
use crate::operations::upload_undo;

#[derive(Clone, Copy, Debug)]
pub(super) enum Command {
    Upgrade(Scope, Option<Edit>),
    Rollback,
    Repair(Goal),
}

#[derive(Debug, thiserror::Error)]
#[error("no upgrade is in progress on this node")]
struct NoUpgrade;

/// A file for `--config`: its kind, its fields, and the one setting that it changes.
pub(super) type Edit = [&'static str; 3];

pub(super) const EDITS: [Edit; 6] = [
    [
        "KeelsonConfiguration",
        "backup: {keep: 7}",
        "/keelson/backup/keep",
    ],
    [
        "KeelsonConfiguration",
        "backup: {directory: /srv/backups}",
        "/keelson/backup/directory",
    ],
    [
        "ClusterConfiguration",
        "apiServer: {certSANs: [api.example]}",
        "/config/apiServer/certSANs",
    ],
    [
        "ClusterConfiguration",
        "scheduler: {extraArgs: [{name: v, value: '2'}]}",
        "/config/scheduler/extraArgs",
    ],
    [
        "ClusterConfiguration",
        "controllerManager: {extraArgs: [{name: v, value: '2'}]}",
        "/config/controllerManager/extraArgs",
    ],
    ["KubeletConfiguration", "maxPods: 50", "/kubelet/maxPods"],
];

fn document([kind, fields, _]: Edit) -> serde_json::Value {
    let fields: serde_json::Value = crate::io::yaml::parse(fields).unwrap();
    configuration::document(kind, &fields)
}

pub(super) fn file(edit: Option<Edit>) -> Configuration {
    edit.map_or_else(Configuration::default, |edit| {
        configuration::from_documents(vec![document(edit)]).unwrap()
    })
}

impl Command {
    fn arguments(self) -> String {
        match self {
            Self::Upgrade(Scope::Node, _) => "upgrade node".to_owned(),
            Self::Upgrade(_, None) => "upgrade apply --yes".to_owned(),
            Self::Upgrade(_, Some(_)) => "upgrade apply --yes --config /root/edit.yaml".to_owned(),
            Self::Repair(Goal::Member { from, force }) => {
                let from = from.map(|from| format!(" --from {from}")).unwrap_or_default();
                format!("repair member{from}{}", if force { " --force" } else { "" })
            }
            Self::Repair(Goal::Address(address)) => format!("repair address --address {address}"),
            Self::Rollback | Self::Repair(Goal::Quorum { .. }) => self.name().to_owned(),
        }
    }

    /// Reads a command as an error or a journal names it.
    fn parse(line: &str) -> Option<Self> {
        Some(
            match Vec::from_iter(line.strip_prefix("kubeadm ")?.split(' '))[..] {
                ["upgrade", "apply"] => Self::Upgrade(Scope::Cluster, None),
                ["upgrade", "node"] => Self::Upgrade(Scope::Node, None),
                ["upgrade", "rollback"] => Self::Rollback,
                ["repair", "quorum"] => Self::Repair(Goal::Quorum { force: false }),
                ["repair", "member"] => Self::Repair(Goal::Member {
                    from: None,
                    force: false,
                }),
                ["repair", "member", "--from", from] => Self::Repair(Goal::Member {
                    from: from.parse().ok(),
                    force: false,
                }),
                ["repair", "address", "--address", address] => {
                    Self::Repair(Goal::Address(address.parse().ok()?))
                }
                _ => return None,
            },
        )
    }

    fn name(self) -> &'static str {
        match self {
            Self::Upgrade(..) => "upgrade",
            Self::Rollback => "upgrade rollback",
            Self::Repair(Goal::Member { .. }) => "repair member",
            Self::Repair(Goal::Quorum { .. }) => "repair quorum",
            Self::Repair(Goal::Address(_)) => "repair address",
        }
    }

    /// The calls that the command line makes.
    async fn run(self, host: &SimHost<'_>, dry_run: bool) -> Result<()> {
        let layout = Layout::default();
        let settings = || host.machine().settings();
        if let Self::Repair(goal) = self {
            let engine = lock_for_repair(host, &layout, dry_run).await?;
            return engine
                .run(&mut Repair {
                    settings: settings(),
                    goal,
                })
                .await;
        }
        let engine = Engine::lock(host, &layout, dry_run)?;
        if !dry_run {
            _ = upload_undo::finish(host, &layout).await;
        }
        let has_undone = engine.roll_back(&mut Upgrade::unfinished(&layout, true)).await?;
        let Self::Upgrade(scope, edit) = self else {
            ensure!(has_undone, NoUpgrade);
            return Ok(());
        };
        let target = Target::observe(host, settings(), None, &file(edit), None, scope).await?;
        let before = host.world.borrow().configured();
        let result = engine.run(&mut Upgrade::to(&target, Duration::ZERO, false)).await;
        if let Err(Some(Failure::RolledBack { .. })) = result.as_ref().map_err(|error| error.downcast_ref()) {
            host.world.borrow_mut().check_rolled_back(host.node, &before);
        }
        result
    }
}

impl World {
    /// Returns the result and the number of changes that the command has tried to make.
    pub fn attempt(
        &mut self,
        node: usize,
        command: Command,
        fault: Fault,
        dry_run: bool,
    ) -> (Result<()>, u32) {
        self.log.push(format!(
            "machine {node}: {command:?}, fault {fault:?}, dry run {dry_run}"
        ));
        let host = SimHost::new(self, node, fault);
        let (result, changes) = (
            command.run(&host, dry_run).now_or_never().unwrap(),
            host.changes.get(),
        );
        self.log
            .extend(result.as_ref().err().map(|error| format!("    error: {error:#}")));
        if matches!(fault, Fault::PowerCut(_)) && fault.has_killed(changes) {
            self.machines[node].boot();
            self.settle();
        }
        self.run_agents();
        (result, changes)
    }

    /// The operator writes a file for `--config`.
    pub fn write_edit(&mut self, node: usize, edit: Edit) {
        self.note("write_edit", node, document(edit));
        self.allow_change(edit[2]);
    }

    pub fn dry_run(&mut self, node: usize, command: Command) {
        if !matches!(command, Command::Rollback) {
            self.note("dry_run", node, command.arguments());
        }
        self.outcomes.push(format!("{}: dry run", command.name()));
        if self.attempt(node, command, Fault::None, true).1 > 0 {
            self.violate(format!("a dry run of {} has changed something", command.name()));
        }
    }

    pub fn run(&mut self, node: usize, command: Command, fault: Fault) {
        let before = (fault != Fault::None).then(|| self.clone());
        let was_finished = self.unfinished(node).is_empty();
        let (result, changes) = self.attempt(node, command, fault, false);
        if matches!(command, Command::Repair(Goal::Quorum { .. }))
            && !self.script.is_predictable
            && self.control_nodes().len() > 1
        {
            // Real machines may lack the quorum that makes it refuse, and it would then split the cluster.
            self.script.struck_at = None;
        } else {
            self.note_command("run", node, fault, result.is_ok(), &command.arguments());
        }
        let unfinished = self.unfinished(node);
        let (outcome, next) = match result {
            _ if fault.has_killed(changes) => ("interrupted", unfinished.first().copied()),
            Ok(()) => {
                self.check_edit(command);
                ("done", None)
            }
            Err(_) if changes == 0 => ("refused", None),
            Err(error) => {
                let named = error.to_string().split('\'').find_map(Command::parse);
                if was_finished && !unfinished.is_empty() && named.is_none() {
                    self.violate(format!(
                        "{} is unfinished and names no command: {error:#}",
                        command.name()
                    ));
                }
                (
                    if unfinished.is_empty() {
                        "undone"
                    } else {
                        "stopped"
                    },
                    named,
                )
            }
        };
        self.outcomes.push(format!("{}: {outcome}", command.name()));
        if let (Some(mut before), Some(next)) = (before, next) {
            // On a copy, so that the history goes on from the unfinished state.
            let mut copy = self.clone();
            // The journal may name an earlier upgrade, which no broken release can finish.
            if copy.release.starts_with("broken-") {
                copy.release = "first".into();
            }
            if let Err(error) = copy.attempt(node, next, Fault::None, false).0
                && was_finished
                && before.attempt(node, command, Fault::None, false).0.is_ok()
            {
                copy.violate(format!("{} cannot be resumed: {error:#}", command.name()));
            }
            if copy.violation.is_some() {
                *self = copy;
            }
        }
    }

    fn check_edit(&mut self, command: Command) {
        if let Command::Upgrade(_, Some([.., pointer])) = command
            && leaves(&self.stores[&self.store_id].cluster().unwrap()).get(pointer)
                == self.expected.settings[1].get(pointer)
        {
            self.violate(format!("the upgrade has not changed {pointer}"));
        }
    }

    /// The commands that a node's journals name.
    pub fn unfinished(&self, node: usize) -> Vec<Command> {
        let named = |name| {
            let text = self.machines[node].read(&journal::path(&Layout::default(), name))?;
            let journal: serde_json::Value = serde_json::from_str(text).unwrap();
            Some(Command::parse(journal["position"]["command"].as_str().unwrap()).unwrap())
        };
        // An earlier release leaves only the snapshot.
        let snapshot = || {
            self.machines[node]
                .read(&Layout::default().rollback())
                .map(|_| Command::Rollback)
        };
        named("repair")
            .into_iter()
            .chain(named("upgrade").or_else(snapshot))
            .collect()
    }
}

/// Histories keep kube-proxy, because their application needs it on real machines.
#[test]
fn upgrade_removes_a_unit_after_any_fault() {
    let edit = [
        "ClusterConfiguration",
        "proxy: {disabled: true}",
        "/config/proxy/disabled",
    ];
    let command = Command::Upgrade(Scope::Cluster, Some(edit));
    let mut before = super::setup::Starts::default().get(super::setup::Kind::Plain, 1);
    before.write_edit(0, edit);
    let (_, changes) = before.clone().attempt(0, command, Fault::None, false);
    for fault in (0..changes).flat_map(|at| Fault::KINDS.map(|kind| kind(at))) {
        let mut world = before.clone();
        world.run(0, command, fault);
        world.run(0, command, Fault::None);
        assert_eq!((world.problem(0), &world.violation), (None, &None), "{fault:?}");
        assert!(!world.machines[0].running.contains_key("kube-proxy"), "{fault:?}");
    }
}
