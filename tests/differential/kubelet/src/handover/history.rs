//! Generates how each life's pod ends in each round, and when the kubelet is killed. Pure.

use rand::prelude::*;

/// One round in so many evicts pods. The kubelet looks at storage limits only once a minute.
const EVICTION_PERIOD: u16 = 10;
/// About as many calls that change something does a replacement take.
const CALLS_PER_LIFE: usize = 5;
/// The longest time between such a call and the kill.
const DELAY_MS_MAX: u64 = 500;

/// The one thing that the pods of a life pass on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Thing {
    Local,
    Csi,
    Block,
    Port,
    /// The host port of a static pod that keeps its name.
    Static,
    /// The container port of a static pod on the host's network.
    Network,
    Plugin,
    Claim,
    Name,
    Cpu,
}

pub const THINGS: [Thing; 10] = [
    Thing::Local,
    Thing::Csi,
    Thing::Block,
    Thing::Port,
    Thing::Static,
    Thing::Network,
    Thing::Plugin,
    Thing::Claim,
    Thing::Name,
    Thing::Cpu,
];

impl Thing {
    pub fn label(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub fn is_static(self) -> bool {
        matches!(self, Self::Static | Self::Network)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// For a static pod, a new manifest.
    Forced,
    Graceful,
    /// The successor is critical, and has no room beside it.
    Preempted,
    Deadline,
    Completed,
    /// It exceeds the limit of an emptyDir.
    Evicted,
}

const QUICK_ENDINGS: [Ending; 5] = [
    Ending::Forced,
    Ending::Graceful,
    Ending::Preempted,
    Ending::Deadline,
    Ending::Completed,
];

/// When the kubelet is killed and started again.
#[derive(Clone, Copy, Debug)]
pub enum Restart {
    Never,
    /// It is down while the endings begin.
    Around,
    /// After so many of the round's calls that change something, and a delay.
    After {
        calls: usize,
        delay_ms: u64,
    },
}

pub struct Round {
    /// In the order of the lives.
    pub endings: Vec<Ending>,
    pub restart: Restart,
}

/// The rounds from 1 on. Round 2 force-deletes all pods while the kubelet is down.
pub fn generate(seed: u64, rounds: u16, lives: &[Thing]) -> Vec<Round> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut all = Vec::<Round>::new();
    for number in 1..=rounds {
        let mut endings = Vec::from_iter(QUICK_ENDINGS.into_iter().cycle().take(lives.len()));
        endings.shuffle(&mut random);
        if number == 2 {
            endings.fill(Ending::Forced);
        } else if number.is_multiple_of(EVICTION_PERIOD) {
            endings.fill(Ending::Evicted);
        }
        for (index, ending) in endings.iter_mut().enumerate() {
            let is_critical = all
                .last()
                .is_some_and(|last| last.endings[index] == Ending::Preempted);
            if !is_possible(lives[index], *ending, is_critical) {
                *ending = Ending::Forced;
            }
        }
        let restart = match number % 6 {
            1 => Restart::Never,
            2 => Restart::Around,
            _ => Restart::After {
                // Later rounds may reach any call. The first such one is in the short run, which must stay short.
                calls: random.random_range(1..=lives.len() * if number == 3 { 1 } else { CALLS_PER_LIFE }),
                delay_ms: random.random_range(0..DELAY_MS_MAX),
            },
        };
        all.push(Round { endings, restart });
    }
    all
}

fn is_possible(life: Thing, ending: Ending, is_critical: bool) -> bool {
    match ending {
        _ if life.is_static() => ending == Ending::Forced,
        Ending::Preempted => !is_critical && life != Thing::Name,
        Ending::Evicted => !is_critical,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_history_ends_each_life_in_every_possible_way() {
        let rounds = generate(1, 200, &THINGS);
        for (index, life) in THINGS.into_iter().enumerate() {
            for ending in QUICK_ENDINGS.into_iter().chain([Ending::Evicted]) {
                let occurs = rounds.iter().any(|round| round.endings[index] == ending);
                assert_eq!(occurs, is_possible(life, ending, false), "{life:?} {ending:?}");
            }
        }
    }
}
