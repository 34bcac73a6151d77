//! Draws a history from a seed: a starting cluster, and commands, accidents and mistakes.

use std::rc::Rc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::command::{Command, EDITS};
use super::host::Fault;
use super::machine::key;
use super::rollout::Work;
use super::setup::{Kind, Starts, address};
use super::world::World;
use crate::commands::repair::Goal;
use crate::commands::upgrade::target::Scope;
use crate::engine::journal;
use crate::model::layout::Layout;
use crate::model::rotation::Phase;

#[derive(Clone, Copy, Debug)]
enum Event {
    Upgrade,
    /// Any repair or a rollback, whether it is needed or not.
    AnyCommand,
    Backup,
    Restore,
    AddManifest,
    DeleteManifest,
    ReplaceManifestsDirectory,
    TightenModes,
    DeleteStoredDocument,
    WithdrawAdmins,
    /// As if 0.3.0 had run the interrupted commands.
    DeleteJournals,
    SwitchOff,
    Boot,
    EmptyStoreDirectory,
    ChangeAddress,
    LoseMajority,
    /// Before this and the following events, the operator mends the cluster.
    Rejoin,
    AddControlNodes,
    UpgradeCluster,
    Maintain,
    Rotate,
}

/// A history goes on until it has this many commands.
const COMMANDS_MIN: u8 = 5;

const EVENTS: [(Event, u32); 21] = [
    (Event::Upgrade, 5),
    (Event::AnyCommand, 5),
    (Event::Backup, 3),
    (Event::Restore, 2),
    (Event::AddManifest, 3),
    (Event::DeleteManifest, 1),
    (Event::ReplaceManifestsDirectory, 1),
    (Event::TightenModes, 1),
    (Event::DeleteStoredDocument, 1),
    (Event::WithdrawAdmins, 2),
    (Event::DeleteJournals, 1),
    (Event::SwitchOff, 2),
    (Event::Boot, 2),
    (Event::EmptyStoreDirectory, 2),
    (Event::ChangeAddress, 1),
    (Event::LoseMajority, 1),
    (Event::Rejoin, 2),
    (Event::AddControlNodes, 1),
    (Event::UpgradeCluster, 1),
    (Event::Maintain, 1),
    (Event::Rotate, 1),
];
const KINDS: [(Kind, u32); 6] = [
    (Kind::Plain, 3),
    (Kind::VirtualIp, 1),
    (Kind::Hardened, 1),
    (Kind::Adopted, 1),
    (Kind::ExternalEtcd, 1),
    (Kind::OtherNetwork, 1),
];

struct History {
    world: World,
    random: StdRng,
}

pub(super) fn run(seed: u64, starts: &mut Starts) -> World {
    let mut random = StdRng::seed_from_u64(seed);
    let kind = KINDS.choose_weighted(&mut random, |row| row.1).unwrap().0;
    let control_nodes = if random.random_bool(0.6) { 1 } else { 3 };
    let mut history = History {
        world: starts.get(kind, control_nodes),
        random,
    };
    history.world.log.push(format!(
        "seed {seed}: {kind:?} with {control_nodes} control nodes"
    ));
    history
        .world
        .script
        .push(format_args!("start {kind:?} {control_nodes}"));
    history.world.check_whole();
    history.back_up(0);
    let events = history.random.random_range(6..=14);
    for number in 0.. {
        if number >= events && history.world.script.commands >= COMMANDS_MIN {
            break;
        }
        history.step(number);
        if history.world.violation.is_some() {
            return history.world;
        }
    }
    history.world.finish();
    history.world
}

impl History {
    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from.choose(&mut self.random).unwrap().clone()
    }

    fn step(&mut self, number: u8) {
        let event = EVENTS.choose_weighted(&mut self.random, |row| row.1).unwrap().0;
        let node = match event {
            Event::Upgrade | Event::TightenModes | Event::Boot | Event::ChangeAddress | Event::Rejoin => {
                self.pick(&self.world.nodes())
            }
            Event::Backup | Event::AddManifest | Event::DeleteManifest | Event::ReplaceManifestsDirectory => {
                self.world.control_nodes()[0]
            }
            _ => self.pick(&self.world.control_nodes()),
        };
        let event = if self.world.machines[node].is_on {
            event
        } else {
            Event::Boot
        };
        self.world.log.push(format!("machine {node}: {event:?}"));
        self.world.hold_sometimes(node, number);
        self.apply(event, node, number);
        let world = &mut self.world;
        world.settle();
        world.run_agents();
        if !matches!(event, Event::DeleteStoredDocument) {
            world.keep_documents();
        }
        if let Ok(store) = world.any_api() {
            world.commit(store, |data| _ = data.objects.insert(format!("write-{number}")));
            world.expected.objects.insert(format!("write-{number}"));
        }
        world.follow_firewalls();
        world.check_holds();
        world.check_data();
        if world.violation.is_none() {
            world.check_whole();
        }
    }

    fn apply(&mut self, event: Event, node: usize, number: u8) {
        match event {
            Event::Upgrade => self.upgrade(node),
            Event::AnyCommand => self.any_command(node),
            Event::Backup => self.back_up(node),
            Event::Restore => {
                if let Some(backup) = self
                    .world
                    .backup
                    .clone()
                    .filter(|_| !self.world.has_external_etcd)
                {
                    let fault = self.fault(60);
                    self.world.restore(&backup, self.random.random(), fault);
                }
            }
            Event::AddManifest | Event::DeleteManifest | Event::ReplaceManifestsDirectory => {
                self.change_manifests(event, node, number)
            }
            Event::TightenModes => self.tighten_modes(node),
            Event::DeleteStoredDocument => {
                let name = self.pick(&["ClusterConfiguration", "KeelsonConfiguration", "kubelet"]);
                self.world.delete_document(name);
            }
            Event::WithdrawAdmins => {
                let how = self.pick(&["delete", "empty"]);
                self.world.withdraw_admins(how);
            }
            Event::DeleteJournals => {
                self.world.note("delete_journals", node, "");
                for name in ["repair", "upgrade"] {
                    self.world.machines[node]
                        .files
                        .remove(key(&journal::path(&Layout::default(), name)));
                }
            }
            Event::SwitchOff => {
                self.world.note("switch_off", node, "");
                self.world.machines[node].switch_off();
            }
            Event::Boot => self.world.boot(node),
            Event::EmptyStoreDirectory | Event::ChangeAddress | Event::LoseMajority => {
                self.accident(event, node, number)
            }
            Event::Rejoin
            | Event::AddControlNodes
            | Event::UpgradeCluster
            | Event::Maintain
            | Event::Rotate => {
                self.world.mend();
                if self.world.violation.is_none() {
                    self.planned_work(event, node);
                }
            }
        }
    }

    fn planned_work(&mut self, event: Event, node: usize) {
        let is_alone = self.world.control_nodes() == [node];
        let [early, middle, late] = [8, 20, 60].map(|changes| self.fault(changes));
        let (edit, phase) = (self.pick(&EDITS), self.pick(&Phase::ALL));
        let world = &mut self.world;
        match event {
            Event::Rejoin if !is_alone => world.rejoin(node, late, late),
            Event::AddControlNodes if is_alone => {
                for fault in [middle, late] {
                    let added = world.add_machine(true);
                    world.join(added, fault);
                }
            }
            Event::UpgradeCluster => world.roll_out(node, Work::Upgrade(edit), early),
            Event::Maintain => world.roll_out(node, Work::Reboot, early),
            Event::Rotate => world.rotate(node, phase, middle),
            _ => {}
        }
    }

    /// The operator copies the backup off the machine if the cluster is whole.
    fn back_up(&mut self, node: usize) {
        let (with_files, world) = (self.random.random(), &mut self.world);
        if let Ok((_, backup)) = world.back_up(node, with_files)
            && world.script.is_predictable
        {
            world.backup = Some(Rc::new(backup));
            world.note(
                "back_up",
                node,
                if with_files { "whole" } else { "without-files" },
            );
        }
    }

    fn change_manifests(&mut self, event: Event, node: usize, number: u8) {
        let world = &mut self.world;
        match event {
            Event::AddManifest => world.add_manifest(node, &format!("shop-{number}")),
            Event::DeleteManifest => world.delete_last_manifest(node),
            _ => {
                let id = world.next_id();
                world.machines[node].remove_dir(&Layout::default().cluster_manifests());
                world.machines[node].manifests_id = id;
                world.note("replace_manifests_directory", node, "");
            }
        }
    }

    fn tighten_modes(&mut self, node: usize) {
        let (owner, layout) = (self.pick(&["root", "daemon"]), Layout::default());
        self.world.note("tighten_modes", node, owner);
        let machine = &mut self.world.machines[node];
        for path in machine.below(&layout.conf_dir()) {
            let file = machine.files.get_mut(key(&path)).unwrap();
            (file.owner, file.mode) = (owner.into(), 0o600);
        }
        machine.write(&layout.pki(), "", 0o700);
        for unit in machine.enabled.clone() {
            let service = self.world.machines[node].service(&unit).unwrap();
            self.world.check_access(node, &unit, &service);
        }
    }

    /// Accidents strike only a whole store, because two at once can need a restore.
    fn accident(&mut self, event: Event, node: usize, number: u8) {
        let world = &mut self.world;
        let mut others = world.control_nodes();
        if !world.has_external_etcd && world.voters(world.store_id) != (others.len(), others.len()) {
            return;
        }
        others.retain(|other| *other != node);
        let has_peers = !others.is_empty() && !world.has_external_etcd;
        if !has_peers && !matches!(event, Event::ChangeAddress) {
            return;
        }
        if !world.script.is_predictable && !world.has_external_etcd {
            world.script.push("mend_store");
        }
        match event {
            Event::ChangeAddress => {
                world.machines[node].address = address(100 + number);
                world.note("change_address", node, address(100 + number));
                world.allow_new_endpoint();
            }
            Event::LoseMajority => world.lose(&others),
            _ => {
                world.machines[node].remove_dir(&Layout::default().store());
                world.note("empty_store_directory", node, "");
            }
        }
        world.boot(node);
        if let Some(remedy) = world.remedy(node).filter(|_| self.random.random_bool(0.8)) {
            self.command(node, remedy);
        }
    }

    fn upgrade(&mut self, node: usize) {
        self.world.release = self
            .pick(&[
                "first",
                "first",
                "second",
                "third",
                "broken-kube-store",
                "broken-kubelet",
            ])
            .into();
        let is_cluster_wide = self.world.machines[node].is_control && self.random.random_bool(0.7);
        let edit = self.pick(&EDITS);
        let edit = (is_cluster_wide && self.random.random_bool(0.8)).then_some(edit);
        self.world
            .note("install_release", node, self.world.release.clone());
        if let Some(edit) = edit {
            self.world.write_edit(node, edit);
        }
        self.command(
            node,
            Command::Upgrade(
                if is_cluster_wide {
                    Scope::Cluster
                } else {
                    Scope::Node
                },
                edit,
            ),
        );
    }

    fn any_command(&mut self, node: usize) {
        let other = self.pick(&self.world.control_nodes());
        let from = self
            .random
            .random_bool(0.3)
            .then_some(self.world.machines[other].address);
        let mut commands = vec![
            Command::Rollback,
            Command::Repair(Goal::Member { from, force: false }),
            Command::Repair(Goal::Member { from, force: true }),
            Command::Repair(Goal::Address(self.world.machines[node].address)),
        ];
        // While a majority is only switched off, this command would be an order to split the cluster.
        if self.world.control_nodes().len() == 1 || self.world.quorum_of(node).is_some() {
            commands.push(Command::Repair(Goal::Quorum { force: false }));
        }
        let command = self.pick(&commands);
        self.command(node, command);
    }

    /// A fault within this number of changes, or none.
    fn fault(&mut self, changes: u32) -> Fault {
        let at = self.random.random_range(0..changes);
        let faults = [
            Fault::None,
            Fault::Kill(at),
            Fault::PowerCut(at),
            Fault::Error(at),
            Fault::DiskFull(at),
        ];
        self.pick(&faults)
    }

    fn command(&mut self, node: usize, command: Command) {
        let fault = self.fault(if matches!(command, Command::Upgrade(..)) {
            70
        } else {
            35
        });
        if self.random.random_bool(0.1) {
            self.world.dry_run(node, command)
        } else {
            self.world.run(node, command, fault)
        }
    }
}
