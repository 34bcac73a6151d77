//! What is known about the path to each pod range, and when it is measured again. Pure.
//!
//! A direct route must carry a request and its reply, so both nodes reach the same decision, as strict reverse path
//! filtering requires. Only a reply with a probe's random nonce is evidence. Other packets can at most bring a
//! measurement forward, and every next hop comes from a checked Node.

pub mod packet;
mod round;
pub mod targets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use packet::{Lane, Message, Probe, Received};
use round::Round;

/// The time between the steps of a measurement.
pub const TICK: Duration = Duration::from_millis(100);
/// Measurements at a time. Each sends at most two probes in a tick.
const ROUNDS_MAX: usize = 32;
/// The time between two measurements of a path. In a large cluster, it grows by `SPACING` for each range.
const INTERVAL: Duration = Duration::from_secs(15);
const SPACING: Duration = Duration::from_millis(200);
/// The least time between two measurements of a path, whatever packets arrive.
const REST: Duration = Duration::from_millis(500);

/// The ways to one pod range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// Between pod addresses.
    pub direct: Option<Way>,
    /// Between node addresses, as VXLAN packets travel.
    pub tunnel: Option<Way>,
    pub mtu_min: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Way {
    pub lane: Lane,
    /// The MTU of the route's device.
    pub mtu_max: u32,
    /// How much larger a probe must be than the pod's packet that it stands for.
    pub overhead: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Path {
    pub is_tunnelled: bool,
    /// Set if it is below the device's.
    pub mtu: Option<u32>,
}

impl Target {
    fn has_choice(&self) -> bool {
        self.direct.is_some() && self.tunnel.is_some()
    }

    fn way(&self, path: Path) -> Option<Way> {
        if path.is_tunnelled {
            self.tunnel
        } else {
            self.direct
        }
    }

    /// The earlier path if it is still possible. Otherwise the one that releases without probes take.
    fn initial_path(&self, earlier: Option<Path>) -> Path {
        let is_possible = |path: &Path| self.way(*path).is_some();
        let mut path = earlier.filter(is_possible).unwrap_or(Path {
            is_tunnelled: self.direct.is_none(),
            mtu: None,
        });
        path.mtu = path
            .mtu
            .filter(|mtu| self.way(path).is_some_and(|way| *mtu < way.mtu_max));
        path
    }
}

#[derive(Default)]
pub struct Paths {
    entries: BTreeMap<IpNet, Entry>,
    /// By remote and local address, with the ranges that use the lane.
    lanes: HashMap<(IpAddr, IpAddr), (Lane, Vec<IpNet>)>,
    rounds: BTreeMap<IpNet, Round>,
}

struct Entry {
    target: Target,
    path: Path,
    due: Instant,
    last_start: Instant,
    /// Whether the last measurement was answered; `None` until one has ended.
    answers: Option<bool>,
}

/// The result of a tick.
#[derive(Default)]
pub struct Step {
    pub probes: Vec<Probe>,
    pub changed: Vec<(IpNet, Path)>,
    /// Whether a node has begun or ceased to answer.
    pub has_news: bool,
}

impl Paths {
    /// Sets what to measure, and returns the paths to use. `installed` has the kernel's routes, which a restart keeps.
    pub fn retarget(
        &mut self,
        targets: &BTreeMap<IpNet, Target>,
        installed: &BTreeMap<IpNet, Path>,
        now: Instant,
    ) -> BTreeMap<IpNet, Path> {
        self.entries.retain(|range, _| targets.contains_key(range));
        self.rounds.retain(|range, _| targets.contains_key(range));
        self.lanes.clear();
        for (&range, &target) in targets {
            for Way { lane, .. } in [target.direct, target.tunnel].into_iter().flatten() {
                let users = self.lanes.entry((lane.remote, lane.local));
                users.or_insert((lane, Vec::new())).1.push(range);
            }
            let earlier = match self.entries.get(&range) {
                Some(entry) if entry.target == target => continue,
                Some(entry) => (entry.target.has_choice() == target.has_choice()).then_some(entry.path),
                None => installed.get(&range).copied(),
            };
            let path = target.initial_path(earlier);
            self.rounds.remove(&range);
            self.entries.insert(
                range,
                Entry {
                    target,
                    path,
                    due: now,
                    last_start: now,
                    answers: None,
                },
            );
        }
        self.entries
            .iter()
            .map(|(range, entry)| (*range, entry.path))
            .collect()
    }

    /// Whether every path has been tried.
    pub fn is_settled(&self) -> bool {
        self.entries.values().all(|entry| entry.answers.is_some())
    }

    /// When a tick next has work to do.
    pub fn next_due(&self, now: Instant) -> Option<Instant> {
        if !self.rounds.is_empty() {
            return Some(now);
        }
        self.entries.values().map(|entry| entry.due).min()
    }

    /// Returns the reply to a request of a known node.
    pub fn receive(&mut self, packet: Received) -> Option<Probe> {
        let (lane, ranges) = self.lanes.get(&(packet.remote, packet.local))?;
        for range in ranges {
            let entry = self.entries.get_mut(range)?;
            match packet.message {
                Message::Reply(nonce) => self
                    .rounds
                    .get_mut(range)
                    .into_iter()
                    .for_each(|round| round.receive(nonce)),
                Message::Request(_) if entry.answers != Some(false) => {}
                Message::Request(_) | Message::Notice => entry.due = entry.due.min(entry.last_start + REST),
            }
        }
        let Message::Request(nonce) = packet.message else {
            return None;
        };
        Some(Probe::small(*lane, Message::Reply(nonce)))
    }

    /// Call this at most once per [`TICK`]. `nonce` must be unpredictable.
    pub fn tick(&mut self, now: Instant, mut nonce: impl FnMut() -> u128) -> Step {
        self.start_rounds(now);
        let mut step = Step::default();
        self.rounds.retain(|range, round| {
            let entry = self
                .entries
                .get_mut(range)
                .expect("a round is removed with its entry");
            let probes = round.tick(&mut nonce);
            if entry.path != round.path {
                entry.path = round.path;
                step.changed.push((*range, entry.path));
                let way = entry.target.way(entry.path);
                step.probes
                    .extend(way.map(|way| Probe::small(way.lane, Message::Notice)));
            }
            if probes.is_none() {
                step.has_news |= entry.answers.replace(round.was_answered) != Some(round.was_answered);
            }
            step.probes.extend(probes.iter().flatten());
            probes.is_some()
        });
        step
    }

    fn start_rounds(&mut self, now: Instant) {
        let interval = INTERVAL.max(SPACING * self.entries.len() as u32);
        let entries = self.entries.iter_mut();
        let mut due = Vec::from_iter(
            entries.filter(|(range, entry)| entry.due <= now && !self.rounds.contains_key(range)),
        );
        due.sort_by_key(|(_, entry)| entry.due);
        for (range, entry) in due.into_iter().take(ROUNDS_MAX - self.rounds.len()) {
            (entry.last_start, entry.due) = (now, now + interval);
            self.rounds.insert(*range, Round::new(entry.target, entry.path));
        }
    }
}
