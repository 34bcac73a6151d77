//! Divides the server's seats among priority levels, and estimates how many a request needs.

use serde_json::Value;

use crate::queues::Queuing;

/// Objects that a list may return per seat.
const OBJECTS_PER_SEAT: usize = 100;
/// Seats that one request occupies at most.
const REQUEST_SEATS_MAX: usize = 10;

/// A PriorityLevelConfiguration's spec.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LevelSpec {
    pub is_exempt: bool,
    pub shares: usize,
    lendable_percent: usize,
    borrowing_percent: Option<usize>,
    /// `None`: requests that find no seat are rejected.
    pub queuing: Option<Queuing>,
}

/// The range within which borrowing moves a level's limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub lower: usize,
    pub nominal: usize,
    pub upper: usize,
}

impl LevelSpec {
    pub fn read(spec: &Value) -> Self {
        let number = |value: &Value| value.as_u64().map(|number| number.min(u32::MAX.into()) as usize);
        let is_exempt = spec["type"] == "Exempt";
        let settings = &spec[if is_exempt { "exempt" } else { "limited" }];
        let response = &settings["limitResponse"];
        let queuing = |field: &str| number(&response["queuing"][field]).unwrap_or(0).max(1);
        Self {
            is_exempt,
            shares: number(&settings["nominalConcurrencyShares"]).unwrap_or(0),
            lendable_percent: number(&settings["lendablePercent"]).unwrap_or(0).min(100),
            borrowing_percent: number(&settings["borrowingLimitPercent"]),
            queuing: (response["type"] == "Queue").then(|| Queuing {
                queues: queuing("queues"),
                hand_size: queuing("handSize"),
                length_limit: queuing("queueLengthLimit"),
            }),
        }
    }

    pub fn bounds(&self, server_seats: usize, all_shares: usize) -> Bounds {
        let nominal = server_seats
            .saturating_mul(self.shares)
            .div_ceil(all_shares.max(1));
        let percent = |percent: usize| nominal.saturating_mul(percent).saturating_add(50) / 100;
        Bounds {
            lower: nominal - percent(self.lendable_percent),
            nominal,
            upper: nominal.saturating_add(self.borrowing_percent.map_or(server_seats, percent)),
        }
    }

    /// Seats for a request that reads `objects`, capped so that one flow's queues cannot fill the level in one round.
    pub fn seats_for(&self, objects: usize, nominal: usize) -> usize {
        let per_queue = nominal / self.queuing.map_or(1, |queuing| queuing.hand_size);
        let most = nominal
            .saturating_mul(15)
            .div_ceil(100)
            .min(per_queue)
            .min(REQUEST_SEATS_MAX);
        objects.div_ceil(OBJECTS_PER_SEAT).min(most).max(1)
    }
}

/// The limit of each level, given its bounds and its recent peak demand. Levels lend the seats they did not need to
/// the levels that needed more, in proportion to what each can spare or lacks.
pub(crate) fn plan_limits(levels: &[(Bounds, usize)]) -> Vec<usize> {
    let spare = |(bounds, demand): &(Bounds, usize)| bounds.nominal.saturating_sub(bounds.lower.max(*demand));
    let lacking =
        |(bounds, demand): &(Bounds, usize)| bounds.upper.min(*demand).saturating_sub(bounds.nominal);
    let (all_spare, all_lacking): (usize, usize) =
        (levels.iter().map(spare).sum(), levels.iter().map(lacking).sum());
    let moved = all_spare.min(all_lacking);
    let limit = |level: &(Bounds, usize)| {
        level.0.nominal + lacking(level) * moved / all_lacking.max(1)
            - (spare(level) * moved).div_ceil(all_spare.max(1))
    };
    levels.iter().map(limit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_levels_lend_and_busy_ones_take_their_seats_back() {
        let bounds = |lower, nominal, upper| Bounds {
            lower,
            nominal,
            upper,
        };
        let levels = [bounds(10, 10, 999), bounds(10, 100, 999), bounds(10, 20, 50)];
        for (demands, limits) in [
            ([0, 0, 0], [10, 100, 20]),
            ([0, 0, 500], [10, 70, 50]),
            ([500, 0, 0], [110, 10, 10]),
            ([500, 80, 20], [30, 80, 20]),
            ([500, 500, 500], [10, 100, 20]),
        ] {
            let input: Vec<_> = levels.into_iter().zip(demands).collect();
            assert_eq!(plan_limits(&input), limits, "{demands:?}");
        }
    }
}
