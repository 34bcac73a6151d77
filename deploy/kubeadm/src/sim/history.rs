//! Draws a history from a seed, and ends it with the manual's repairs and a reboot of every node.

use std::rc::Rc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::command::{Command, EDITS};
use super::host::Fault;
use super::machine::key;
use super::setup::{Kind, Starts, address};
use super::world::World;
use crate::commands::repair::Goal;
use crate::commands::upgrade::target::Scope;
use crate::engine::journal;
use crate::io::files;
use crate::model::layout::Layout;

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
    /// As if 0.3.0 had run the interrupted commands.
    DeleteJournals,
    SwitchOff,
    Boot,
    EmptyStoreDirectory,
    ChangeAddress,
    LoseMajority,
}

const EVENTS: [(Event, u32); 15] = [
    (Event::Upgrade, 5),
    (Event::AnyCommand, 5),
    (Event::Backup, 3),
    (Event::Restore, 2),
    (Event::AddManifest, 3),
    (Event::DeleteManifest, 1),
    (Event::ReplaceManifestsDirectory, 1),
    (Event::TightenModes, 1),
    (Event::DeleteStoredDocument, 1),
    (Event::DeleteJournals, 1),
    (Event::SwitchOff, 2),
    (Event::Boot, 2),
    (Event::EmptyStoreDirectory, 2),
    (Event::ChangeAddress, 1),
    (Event::LoseMajority, 1),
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
    let control_nodes = if random.random_bool(0.4) { 1 } else { 3 };
    let mut history = History {
        world: starts.get(kind, control_nodes),
        random,
    };
    history.world.log.push(format!(
        "seed {seed}: {kind:?} with {control_nodes} control nodes"
    ));
    for number in 0..history.random.random_range(6..=14) {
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
            Event::Upgrade | Event::TightenModes | Event::Boot => self.pick(&self.world.nodes()),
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
        self.apply(event, node, number);
        let world = &mut self.world;
        world.settle();
        world.run_agents();
        if let Ok(store) = world.any_api() {
            world.commit(store, |data| _ = data.objects.insert(format!("write-{number}")));
            world.expected.objects.insert(format!("write-{number}"));
        }
        world.check_data();
    }

    fn apply(&mut self, event: Event, node: usize, number: u8) {
        let (layout, id) = (Layout::default(), self.world.next_id());
        let (machine, manifests) = (&mut self.world.machines[node], layout.cluster_manifests());
        match event {
            Event::Upgrade => self.upgrade(node),
            Event::AnyCommand => self.any_command(node),
            Event::Backup => _ = self.world.back_up(node, self.random.random()),
            Event::Restore => {
                if let Some(backup) = self
                    .world
                    .backup
                    .clone()
                    .filter(|_| !self.world.has_external_etcd)
                {
                    let fault = self.fault(25);
                    self.world.restore(&backup, self.random.random(), fault);
                }
            }
            Event::AddManifest => {
                let text = format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: shop-{number}}}}}");
                machine.write(&manifests.join(format!("shop-{number}.prune.yaml")), &text, 0o600);
            }
            Event::DeleteManifest => {
                if let Some(path) = machine.below(&manifests).pop() {
                    machine.files.remove(key(&path));
                    self.world
                        .expected
                        .released
                        .insert(files::name(&path).replace(".prune.yaml", ""));
                }
            }
            Event::ReplaceManifestsDirectory => {
                machine.remove_dir(&manifests);
                machine.manifests_id = id;
            }
            Event::TightenModes => self.tighten_modes(node),
            Event::DeleteStoredDocument => {
                let name = self.pick(&["ClusterConfiguration", "KeelsonConfiguration", "kubelet"]);
                if let Ok(store) = self.world.any_api() {
                    self.world
                        .commit(store, |data| _ = Rc::make_mut(&mut data.documents).remove(name));
                }
            }
            Event::DeleteJournals => {
                for name in ["repair", "upgrade"] {
                    machine.files.remove(key(&journal::path(&layout, name)));
                }
            }
            Event::SwitchOff => machine.switch_off(),
            Event::Boot => machine.boot(),
            Event::EmptyStoreDirectory | Event::ChangeAddress | Event::LoseMajority => {
                self.accident(event, node, number)
            }
        }
    }

    fn tighten_modes(&mut self, node: usize) {
        let (owner, layout) = (self.pick(&["root", "kube"]), Layout::default());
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
        match event {
            Event::ChangeAddress => {
                world.machines[node].address = address(100 + number);
                world.allow_new_endpoint();
            }
            _ if others.is_empty() || world.has_external_etcd => return,
            Event::LoseMajority => world.lose(&others),
            _ => world.machines[node].remove_dir(&Layout::default().store()),
        }
        world.machines[node].boot();
        world.settle();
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
        let edit = Some(self.pick(&EDITS)).filter(|_| is_cluster_wide && self.random.random_bool(0.8));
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

impl World {
    /// What the manual tells the operator to run on a node.
    fn remedy(&self, node: usize) -> Option<Command> {
        let (machine, settings) = (&self.machines[node], self.machines[node].settings());
        let (survivors, listed) = (
            self.control_nodes().len(),
            &self.stores[&self.store_id].control_nodes,
        );
        let address = Command::Repair(Goal::Address(machine.address));
        if settings.node.address != machine.address {
            return Some(address);
        }
        if machine.is_control && survivors == 1 && listed.len() > 1 {
            return Some(Command::Repair(Goal::Quorum { force: false }));
        }
        let member = self.member_on_disk(node).map(|id| &self.members[&id]);
        if settings.has_store() && member.is_none_or(|member| member.is_removed || member.is_learner) {
            return Some(Command::Repair(Goal::Member {
                from: None,
                force: false,
            }));
        }
        if machine.read(&settings.layout.rollback()).is_some() {
            return Some(Command::Rollback);
        }
        let unfinished = self.unfinished(node).pop().map(|command| match command {
            // The node that it copied from may have moved since.
            Command::Repair(Goal::Member { force, .. }) => {
                Command::Repair(Goal::Member { from: None, force })
            }
            other => other,
        });
        // This repair starts every unit that an earlier one has stopped.
        self.problem(node).map(|_| address).or(unfinished)
    }

    fn finish(&mut self) {
        self.log.push("The operator repairs the cluster".to_owned());
        self.release = "first".into();
        self.reboot();
        for _ in 0..4 {
            let mut is_repaired = true;
            for node in self.nodes() {
                if let Some(remedy) = self.remedy(node) {
                    is_repaired = false;
                    _ = self.attempt(node, remedy, Fault::None, false);
                    self.machines[node].boot();
                    self.settle();
                }
            }
            if is_repaired {
                return self.check_data();
            }
        }
        for node in self.nodes() {
            if let Some(remedy) = self.remedy(node) {
                self.violate(format!(
                    "machine {node} is stranded: {:?} after {remedy:?}",
                    self.problem(node)
                ));
            }
        }
    }

    fn reboot(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.boot());
        self.settle();
        self.run_agents();
    }
}
