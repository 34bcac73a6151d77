//! Draws the schedule from a seed.
//!
//! A round has four waves of overlapping faults, one per node at most. Only the last wave has a fault that needs a
//! repair, so a majority of the store's members keeps its data and addresses. Faults and operations come from shuffled
//! decks, so that a short run has variety.

use keelson_store_sim::chance::Chance;

use super::{Damage, Fault, Operation, Round, Step};
use crate::node::Node;

const CONTROL_UNITS: [&str; 7] = [
    "kube-store",
    "kube-store",
    "kube-apiserver",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "keelson-agent",
];
const WORKER_UNITS: [&str; 4] = ["kubelet", "kubelet", "keelson-balancer", "containerd"];
const CLOCK_JUMPS_S: [i32; 4] = [-3600, -90, 90, 3600];
const OPERATIONS: [Operation; 5] = [
    Operation::Upgrade,
    Operation::RotateKey,
    Operation::Backup,
    Operation::Join,
    Operation::Reset,
];
const PODS: u64 = 3;

/// Draws a fault for a node.
type Kind = fn(&mut Chance, Node) -> Fault;

const TRANSIENT: [Kind; 9] = [
    |_, _| Fault::PowerOff,
    |chance, node| Fault::Kill(unit(chance, node)),
    |_, _| Fault::Freeze,
    |chance, node| Fault::FreezeUnit(unit(chance, node)),
    |chance, node| Fault::Partition(peers(chance, node)),
    |chance, node| Fault::BlockOutgoing(peers(chance, node)),
    |chance, node| Fault::BlockIncoming(peers(chance, node)),
    |chance, _| Fault::ClockJump(pick(chance, &CLOCK_JUMPS_S)),
    |_, _| Fault::FullDisk,
];

const LASTING: [Kind; 5] = [
    |_, _| Fault::Damage(Damage::Wipe),
    |chance, _| Fault::Damage(Damage::TruncateLog(percent(chance))),
    |chance, _| Fault::Damage(Damage::CorruptLog(percent(chance))),
    |chance, _| Fault::Damage(Damage::CorruptState(percent(chance))),
    |_, _| Fault::NewAddress,
];

/// Rounds with at least `faults` faults. A longer schedule starts with the shorter one.
pub fn plan(seed: u64, faults: usize) -> Vec<Round> {
    let mut decks = Decks {
        chance: Chance::new(seed),
        transient: Vec::new(),
        lasting: Vec::new(),
        operations: Vec::new(),
    };
    let mut rounds = Vec::<Round>::new();
    while rounds.iter().flat_map(Round::faults).count() < faults {
        rounds.push(decks.round());
    }
    rounds
}

struct Decks {
    chance: Chance,
    transient: Vec<Kind>,
    lasting: Vec<Kind>,
    operations: Vec<Operation>,
}

impl Decks {
    /// Ten faults and an operation.
    fn round(&mut self) -> Round {
        let operation = deal(&mut self.chance, &mut self.operations, &OPERATIONS);
        let nodes: &[Node] = if operation.changes_membership() {
            &Node::ALL
        } else {
            &Node::CONTROL
        };
        let node = pick(&mut self.chance, nodes);
        let moving = operation.changes_membership().then_some(node);
        // A failover needs the whole cluster, and a node that will join is missing from the start.
        let first = if operation != Operation::Join && self.chance.per_mille(400) {
            failover(&mut self.chance)
        } else {
            self.wave(1, moving)
        };
        let mut waves = [
            first,
            self.wave(3, moving),
            self.wave(3, moving),
            self.last_wave(moving),
        ];
        // Most operations refuse to start on a broken cluster, so most start just before a wave.
        let wave = &mut waves[1 + self.chance.place(3)];
        let place = if self.chance.per_mille(700) { 0 } else { 2 };
        let lead_ms = if operation == Operation::Backup { 500 } else { 5000 };
        wave.splice(
            place..place,
            [
                Step::Start(node, operation),
                Step::WaitMs(self.chance.below(lead_ms)),
            ],
        );
        Round(waves.join(&Step::WaitMs(4000)))
    }

    fn wave(&mut self, count: usize, moving: Option<Node>) -> Vec<Step> {
        let faults = self.add_transient(Vec::new(), count, moving);
        self.steps(faults, None)
    }

    fn last_wave(&mut self, moving: Option<Node>) -> Vec<Step> {
        let lasting = if moving.is_some_and(Node::is_control) {
            (pick(&mut self.chance, &Node::WORKERS), Fault::NewAddress)
        } else if self.chance.per_mille(250) {
            return stale_majority(&mut self.chance);
        } else {
            let node = pick(&mut self.chance, &Node::CONTROL);
            let kind = deal(&mut self.chance, &mut self.lasting, &LASTING);
            (node, kind(&mut self.chance, node))
        };
        let mut faults = self.add_transient(vec![lasting], 3, moving);
        faults.rotate_left(self.chance.place(3));
        let mut observers = Node::CONTROL.to_vec();
        observers.retain(|node| {
            let is_stopped = faults
                .iter()
                .any(|(target, fault)| target == node && fault.stops_machine());
            !is_stopped && moving != Some(*node)
        });
        let observer = (!observers.is_empty()).then(|| pick(&mut self.chance, &observers));
        self.steps(faults, observer)
    }

    /// Adds faults on other nodes until there are `count`. The node that is `moving` may have no units.
    fn add_transient(
        &mut self,
        mut faults: Vec<(Node, Fault)>,
        count: usize,
        moving: Option<Node>,
    ) -> Vec<(Node, Fault)> {
        while faults.len() < count {
            let node = pick(&mut self.chance, &Node::ALL);
            if faults.iter().any(|(other, _)| *other == node) {
                continue;
            }
            let fault = deal(&mut self.chance, &mut self.transient, &TRANSIENT)(&mut self.chance, node);
            if moving != Some(node) || !matches!(fault, Fault::Kill(_) | Fault::FreezeUnit(_)) {
                faults.push((node, fault));
            }
        }
        faults
    }

    fn steps(&mut self, mut faults: Vec<(Node, Fault)>, observer: Option<Node>) -> Vec<Step> {
        let (chance, mut steps) = (&mut self.chance, Vec::new());
        for (node, fault) in &faults {
            steps.extend([
                Step::Inject(*node, fault.clone()),
                Step::WaitMs(chance.below(1500)),
            ]);
        }
        steps.extend([
            Step::DeletePod(chance.below(PODS)),
            Step::WaitMs(chance.between(2000, 6000)),
        ]);
        steps.extend(observer.map(Step::CompareStatus));
        while !faults.is_empty() {
            steps.push(Step::Heal(faults.swap_remove(chance.place(faults.len())).0));
        }
        steps
    }
}

/// One control node fails, and the others must take over.
fn failover(chance: &mut Chance) -> Vec<Step> {
    let turn = chance.place(3);
    let node = Node::control(turn);
    let fault = pick(
        chance,
        &[Fault::PowerOff, Fault::Freeze, Fault::Partition(node.others())],
    );
    vec![
        Step::Inject(node, fault),
        Step::ExpectFailover(node),
        Step::CompareStatus(Node::control(turn + 1)),
        Step::Heal(node),
    ]
}

/// Two members acknowledge writes. One stops and the other loses data; it must not form a majority with the third.
fn stale_majority(chance: &mut Chance) -> Vec<Step> {
    let (turn, direction) = (chance.place(3), 1 + chance.place(2));
    let [stale, stopped, damaged] = [0, 1, 2].map(|place| Node::control(turn + place * direction));
    let damage = Damage::TruncateLog(percent(chance));
    let damage = pick(chance, &[damage, damage, Damage::Wipe]);
    vec![
        Step::Inject(stale, Fault::Partition(vec![stopped, damaged])),
        Step::WaitMs(10_000),
        Step::Inject(stopped, pick(chance, &[Fault::PowerOff, Fault::Freeze])),
        Step::Inject(damaged, Fault::Damage(damage)),
        Step::Heal(stale),
        Step::WaitMs(10_000),
        Step::CompareStatus(stale),
        Step::Heal(stopped),
        Step::Heal(damaged),
    ]
}

fn deal<T: Copy>(chance: &mut Chance, deck: &mut Vec<T>, all: &[T]) -> T {
    if deck.is_empty() {
        deck.extend(all);
    }
    deck.swap_remove(chance.place(deck.len()))
}

fn pick<T: Clone>(chance: &mut Chance, choices: &[T]) -> T {
    choices[chance.place(choices.len())].clone()
}

fn percent(chance: &mut Chance) -> u8 {
    u8::try_from(chance.between(10, 90)).expect("it is below 90")
}

fn unit(chance: &mut Chance, node: Node) -> &'static str {
    pick(
        chance,
        if node.is_control() {
            &CONTROL_UNITS
        } else {
            &WORKER_UNITS
        },
    )
}

/// All other nodes, or one other control node.
fn peers(chance: &mut Chance, node: Node) -> Vec<Node> {
    let mut others = node.others();
    if chance.per_mille(400) {
        others.retain(|other| other.is_control());
        others = vec![pick(chance, &others)];
    }
    others
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn schedule_depends_only_on_the_seed() {
        assert_eq!(plan(7, 20), plan(7, 20));
        assert_ne!(plan(7, 20), plan(8, 20));
        assert!(plan(7, 40).starts_with(&plan(7, 20)));
    }

    #[test]
    fn ten_seeds_draw_every_fault_and_operation() {
        let text: String = (1..=10)
            .flat_map(|seed| plan(seed, 20))
            .map(|round| round.to_string())
            .collect();
        let words: BTreeSet<&str> = text.split(|letter: char| !letter.is_alphabetic()).collect();
        let wanted = "PowerOff Kill Freeze FreezeUnit Partition BlockOutgoing BlockIncoming ClockJump FullDisk Wipe \
            TruncateLog CorruptLog CorruptState NewAddress Upgrade RotateKey Backup Join Reset failover";
        for word in wanted.split(' ') {
            assert!(words.contains(word), "{word}");
        }
    }

    #[test]
    fn rounds_end_every_fault_and_keep_a_majority_intact() {
        for round in (0..300).flat_map(|seed| plan(seed, 40)) {
            let mut active = BTreeSet::new();
            for step in &round.0 {
                match step {
                    Step::Inject(node, _) => assert!(active.insert(node), "{round}"),
                    Step::Heal(node) => assert!(active.remove(node), "{round}"),
                    _ => {}
                }
            }
            assert!(active.is_empty(), "{round}");
            let damaged = round.faults().filter(|(node, fault)| {
                node.is_control() && matches!(fault, Fault::Damage(_) | Fault::NewAddress)
            });
            let moving = round
                .operation()
                .filter(|(node, operation)| node.is_control() && operation.changes_membership());
            assert!(damaged.count() + moving.iter().count() <= 1, "{round}");
        }
    }
}
