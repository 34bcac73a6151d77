//! One node's state in the election for one address. No I/O and no clock.
//!
//! The announcements themselves are the heartbeat, so failover needs neither the API server nor a port. When they stop,
//! each candidate waits for its own delay, probes, and takes the address if nobody objects. A holder steps down by
//! sending a probe, which starts the same race at once. Of two holders, the one with the greater MAC address stays.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use keelson_hostnet::neighbour::{Kind, Mac, Message};

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_millis(2500);
const PROBE_WAIT: Duration = Duration::from_millis(250);
/// Keeps probes from setting each other off without limit.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The range of the candidates' delays, which spreads the addresses over the nodes.
const SPREAD_MS: u64 = 300;
const RESERVE_DELAY: Duration = Duration::from_millis(800);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Preferred,
    /// Takes the address only if no preferred node does.
    Reserve,
}

/// A frame to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    Probe,
    Announcement,
    ReplyTo(Message),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Waiting,
    Probing,
    Holding,
}

pub struct Claim {
    mac: Mac,
    role: Role,
    spread: Duration,
    earliest_probe: Instant,
    pub state: State,
    /// When `tick` next has work.
    pub deadline: Instant,
}

impl Claim {
    pub fn new(mac: Mac, address: IpAddr, role: Role, now: Instant) -> Self {
        let mut hasher = DefaultHasher::new();
        (mac, address).hash(&mut hasher);
        let spread = Duration::from_millis(hasher.finish() % SPREAD_MS);
        let mut claim = Self {
            mac,
            role,
            spread,
            earliest_probe: now,
            state: State::Waiting,
            deadline: now,
        };
        claim.wait_from(now);
        claim
    }

    fn delay(&self) -> Duration {
        match self.role {
            Role::Preferred => self.spread,
            Role::Reserve => self.spread + RESERVE_DELAY,
        }
    }

    fn wait_from(&mut self, start: Instant) {
        (self.state, self.deadline) = (State::Waiting, start + self.delay());
    }

    /// A node that becomes a reserve offers the address to the others once.
    pub fn set_role(&mut self, role: Role, now: Instant) -> Option<Output> {
        let previous = std::mem::replace(&mut self.role, role);
        if (previous, role) == (Role::Preferred, Role::Reserve) {
            self.step_down(now)
        } else {
            None
        }
    }

    pub fn step_down(&mut self, now: Instant) -> Option<Output> {
        let held = self.state == State::Holding;
        self.wait_from(now);
        held.then_some(Output::Probe)
    }

    pub fn tick(&mut self, now: Instant) -> Option<Output> {
        if now < self.deadline {
            return None;
        }
        if self.state == State::Waiting {
            (self.state, self.deadline) = (State::Probing, now + PROBE_WAIT);
            self.earliest_probe = now + PROBE_INTERVAL_MIN;
            return Some(Output::Probe);
        }
        (self.state, self.deadline) = (State::Holding, now + ANNOUNCE_INTERVAL);
        Some(Output::Announcement)
    }

    pub fn receive(&mut self, message: Message, now: Instant) -> Option<Output> {
        match (self.state, message.kind) {
            _ if message.sender == self.mac => {}
            (State::Holding, Kind::Query { .. }) => return Some(Output::ReplyTo(message)),
            (State::Holding, Kind::Probe) => return Some(Output::Announcement),
            // The other holder has redirected the neighbours, so correct them soon.
            (State::Holding, _) if message.sender < self.mac => {
                self.deadline = self.deadline.min(now + PROBE_WAIT)
            }
            (_, Kind::Announcement | Kind::Reply) => self.wait_from(now + SILENCE_MAX),
            (State::Waiting, Kind::Probe) => {
                self.deadline = self.deadline.min(self.earliest_probe.max(now + self.delay()))
            }
            (_, Kind::Query { .. } | Kind::Probe) => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Role::*;
    use super::*;

    /// Nodes on one switch, in simulated time.
    struct Network {
        address: IpAddr,
        now: Instant,
        nodes: Vec<Claim>,
        unplugged: Vec<usize>,
    }

    impl Network {
        /// Different addresses give different delays.
        fn variants(roles: &[Role]) -> impl Iterator<Item = Self> {
            (0..50).map(|last| {
                let (address, now) = (IpAddr::from([192, 0, 2, last]), Instant::now());
                let nodes = roles
                    .iter()
                    .zip(1..)
                    .map(|(role, id)| Claim::new([id; 6], address, *role, now))
                    .collect();
                Self {
                    address,
                    now,
                    nodes,
                    unplugged: Vec::new(),
                }
            })
        }

        fn connected(&self) -> Vec<usize> {
            (0..self.nodes.len())
                .filter(|node| !self.unplugged.contains(node))
                .collect()
        }

        fn send(&mut self, from: usize, output: Option<Output>) {
            let Some(output) = output.filter(|_| !self.unplugged.contains(&from)) else {
                return;
            };
            let kind = if output == Output::Probe {
                Kind::Probe
            } else {
                Kind::Announcement
            };
            let message = Message {
                kind,
                sender: self.nodes[from].mac,
                address: self.address,
            };
            let answers = Vec::from_iter(
                self.connected()
                    .into_iter()
                    .map(|to| (to, self.nodes[to].receive(message, self.now))),
            );
            answers
                .into_iter()
                .for_each(|(from, output)| self.send(from, output));
        }

        /// Advances time and returns the only connected holder.
        #[track_caller]
        fn holder_after(&mut self, seconds: u32) -> usize {
            for _ in 0..seconds * 20 {
                self.now += Duration::from_millis(50);
                let outputs = Vec::from_iter(self.nodes.iter_mut().map(|node| node.tick(self.now)));
                outputs
                    .into_iter()
                    .enumerate()
                    .for_each(|(from, output)| self.send(from, output));
            }
            let mut holders = self.connected();
            holders.retain(|node| self.nodes[*node].state == State::Holding);
            assert_eq!(holders.len(), 1, "{}", self.address);
            holders[0]
        }
    }

    #[test]
    fn fails_over_to_preferred_nodes_first_and_heals_a_partition() {
        for mut network in Network::variants(&[Preferred, Preferred, Reserve]) {
            let first = network.holder_after(1);
            assert_eq!(network.holder_after(20), first);
            network.unplugged.push(first);
            assert_eq!(network.holder_after(4), 1 - first);
            network.unplugged.push(1 - first);
            assert_eq!(network.holder_after(4), 2);
            network.unplugged.clear();
            let last = network.holder_after(1);
            assert_eq!(network.holder_after(20), last);
        }
    }

    #[test]
    fn a_new_node_gets_the_address_only_when_the_holder_steps_down() {
        for mut network in Network::variants(&[Preferred]) {
            network.holder_after(1);
            network
                .nodes
                .push(Claim::new([9; 6], network.address, Preferred, network.now));
            assert_eq!(network.holder_after(5), 0);
            let output = network.nodes[0].set_role(Reserve, network.now);
            network.send(0, output);
            assert_eq!(network.holder_after(1), 1);
        }
    }
}
