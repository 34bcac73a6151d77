//! One measurement of the path to one pod range: first which way works, then the largest packet on it. Pure.
//!
//! Every probe is followed by a control packet. A probe counts as lost only if its control is answered, so a node that
//! is down, busy or too old to answer changes nothing.
//!
//! A node that is joining or booting would forward pod addresses to its default gateway. So where they are expected to
//! arrive, a round begins with a control alone, which the node answers only once its routes are set.

use super::packet::{Lane, Message, Probe, SMALL_BYTES};
use super::{Path, Target, Way};

/// Lost probes, with none answered, that rule out the direct route or a size.
const ROUTE_LOSSES: u8 = 8;
const SIZE_LOSSES: u8 = 4;
/// Ticks to wait for the answer to a control before the next attempt.
const PATIENCE_TICKS: u8 = 5;
/// Unanswered controls that end a round.
const UNANSWERED_MAX: usize = 4;

pub struct Round {
    target: Target,
    /// The path as far as it is measured.
    pub path: Path,
    pub was_answered: bool,
    /// The largest MTU known to work and the smallest known to fail, once the way is chosen.
    bounds: Option<(u32, u32)>,
    trial: Trial,
    /// Whether a control must be answered before the first probe.
    awaits_node: bool,
}

/// The nonces and answers for one way or size.
#[derive(Default)]
struct Trial {
    probes: Vec<u128>,
    controls: Vec<u128>,
    has_arrived: bool,
    losses: u8,
    wait_ticks: u8,
}

impl Round {
    pub fn new(target: Target, path: Path) -> Self {
        let mut round = Self {
            target,
            path,
            was_answered: false,
            bounds: None,
            trial: Trial::default(),
            awaits_node: target.has_choice() && !path.is_tunnelled,
        };
        if !target.has_choice() {
            round.choose(path.is_tunnelled);
        }
        round
    }

    pub fn receive(&mut self, nonce: u128) {
        let trial = &mut self.trial;
        trial.has_arrived |= trial.probes.contains(&nonce);
        if let Some(position) = trial.controls.iter().position(|control| *control == nonce) {
            trial.controls.swap_remove(position);
            (trial.losses, trial.wait_ticks) = (trial.losses + 1, 0);
        }
    }

    /// Returns at most two packets to send, or `None` when the round is over.
    pub fn tick(&mut self, nonce: &mut impl FnMut() -> u128) -> Option<Vec<Probe>> {
        if self.awaits_node && self.trial.losses > 0 {
            (self.awaits_node, self.trial) = (false, Trial::default());
        }
        let losses_max = self.bounds.map_or(ROUTE_LOSSES, |_| SIZE_LOSSES);
        if self.trial.has_arrived || self.trial.losses >= losses_max {
            self.conclude()?;
        }
        if self.trial.wait_ticks > 0 {
            self.trial.wait_ticks -= 1;
            return Some(Vec::new());
        }
        if self.trial.controls.len() >= UNANSWERED_MAX {
            return None;
        }
        let (lane, bytes, control_lane) = self.subject()?;
        let (probe, control) = (nonce(), nonce());
        self.trial.probes.push(probe);
        self.trial.controls.push(control);
        self.trial.wait_ticks = PATIENCE_TICKS;
        let message = Message::Request(probe);
        let probe = (!self.awaits_node).then_some(Probe { lane, message, bytes });
        let control = Probe::small(control_lane, Message::Request(control));
        Some(probe.into_iter().chain([control]).collect())
    }

    /// The lane and size of the probe, and the lane of its control.
    fn subject(&self) -> Option<(Lane, u32, Lane)> {
        let way = self.way()?;
        Some(match self.next_mtu() {
            Some(mtu) => (way.lane, mtu + way.overhead, way.lane),
            None => (self.target.direct?.lane, SMALL_BYTES, self.target.tunnel?.lane),
        })
    }

    /// Ends the trial. `None` if it was the last.
    fn conclude(&mut self) -> Option<()> {
        let has_arrived = std::mem::take(&mut self.trial).has_arrived;
        self.was_answered = true;
        let Some(((good, bad), mtu)) = self.bounds.zip(self.next_mtu()) else {
            self.choose(!has_arrived);
            return Some(());
        };
        let (good, bad) = if has_arrived { (mtu, bad) } else { (good, mtu) };
        self.bounds = Some((good, bad));
        if good + 1 < bad {
            return Some(());
        }
        self.path.mtu = (good < self.way()?.mtu_max).then_some(good);
        None
    }

    fn choose(&mut self, is_tunnelled: bool) {
        if is_tunnelled != self.path.is_tunnelled {
            self.path = Path {
                is_tunnelled,
                mtu: None,
            };
        }
        self.bounds = self
            .way()
            .map(|way| (self.target.mtu_min.min(way.mtu_max), way.mtu_max + 1));
    }

    /// Confirms the present MTU with at most two trials, and bisects only if that fails.
    fn next_mtu(&self) -> Option<u32> {
        let (good, bad) = self.bounds?;
        let present = self.path.mtu.unwrap_or(self.way()?.mtu_max);
        let open = [present, present + 1]
            .into_iter()
            .find(|mtu| good < *mtu && *mtu < bad);
        Some(open.unwrap_or(good.midpoint(bad)))
    }

    fn way(&self) -> Option<Way> {
        self.target.way(self.path)
    }
}
