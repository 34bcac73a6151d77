//! Fair queuing with shuffle sharding for the requests that wait in one priority level.
//!
//! Each flow is dealt a fixed hand of queues and joins the shortest. The queue that has received the least service,
//! in seat-microseconds, is served next. Only queues with waiting or executing requests exist.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Service time charged at dispatch, and corrected when the request finishes.
const ESTIMATED_MICROS: i128 = 3_000;
/// A hand has at most this many queues, because its flow hash has only 64 bits.
const HAND_SIZE_MAX: usize = 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Queuing {
    pub queues: usize,
    pub hand_size: usize,
    pub length_limit: usize,
}

/// Identifies a queued request until it is released.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    queue: usize,
    /// Order of arrival.
    number: u64,
    seats: usize,
}

struct Queue<W> {
    waiting: VecDeque<(Ticket, W)>,
    executing: usize,
    served: i128,
}

/// Waiters of type `W`, in queues by index.
pub(crate) struct Queues<W> {
    active: BTreeMap<usize, Queue<W>>,
    arrivals: u64,
    waiting_seats: usize,
    /// The service of the queue that was last dispatched from.
    virtual_time: i128,
}

impl<W> Default for Queues<W> {
    fn default() -> Self {
        Self {
            active: BTreeMap::new(),
            arrivals: 0,
            waiting_seats: 0,
            virtual_time: 0,
        }
    }
}

/// Distinct queue indices, determined by the flow's hash.
fn deal(mut hash: u64, queuing: Queuing) -> Vec<usize> {
    let mut hand: Vec<usize> = Vec::new();
    for remaining in (1..=queuing.queues as u64)
        .rev()
        .take(queuing.hand_size.min(HAND_SIZE_MAX))
    {
        let nth_free = (hash % remaining) as usize;
        hash /= remaining;
        let index = hand
            .iter()
            .fold(nth_free, |index, taken| index + usize::from(*taken <= index));
        hand.insert(hand.partition_point(|taken| *taken < index), index);
    }
    hand
}

impl<W> Queues<W> {
    pub fn waiting_seats(&self) -> usize {
        self.waiting_seats
    }

    /// `None` if every queue in the flow's hand is full.
    pub fn push(&mut self, queuing: Queuing, flow_hash: u64, seats: usize, waiter: W) -> Option<Ticket> {
        let length = |index: &usize| self.active.get(index).map_or(0, |queue| queue.waiting.len());
        let index = deal(flow_hash, queuing)
            .into_iter()
            .min_by_key(length)
            .filter(|index| length(index) < queuing.length_limit)?;
        // A queue earns no credit while it is empty: it starts level with the one that is served next.
        let start = self.next().map_or(self.virtual_time, |queue| queue.served);
        let queue = self.active.entry(index).or_insert_with(|| Queue {
            waiting: VecDeque::new(),
            executing: 0,
            served: start,
        });
        queue.served = queue.served.max(start);
        self.arrivals += 1;
        self.waiting_seats += seats;
        let ticket = Ticket {
            queue: index,
            number: self.arrivals,
            seats,
        };
        queue.waiting.push_back((ticket, waiter));
        Some(ticket)
    }

    fn next(&self) -> Option<&Queue<W>> {
        let waiting = self
            .active
            .values()
            .filter_map(|queue| Some((queue, queue.waiting.front()?.0.number)));
        waiting
            .min_by_key(|(queue, number)| (queue.served, *number))
            .map(|(queue, _)| queue)
    }

    /// Dispatches the next request if its seats fit. Narrower requests do not overtake it, so it cannot starve.
    pub fn pop_if(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<(usize, W)> {
        let ticket = Some(self.next()?.waiting.front()?.0).filter(|ticket| fits(ticket.seats))?;
        let queue = self.active.get_mut(&ticket.queue)?;
        let (_, waiter) = queue.waiting.pop_front()?;
        self.virtual_time = queue.served;
        self.waiting_seats -= ticket.seats;
        queue.served += ESTIMATED_MICROS * ticket.seats as i128;
        queue.executing += 1;
        Some((ticket.seats, waiter))
    }

    /// Removes a waiting or finished request. Returns whether it had been dispatched.
    pub fn release(&mut self, ticket: Ticket, executed_for: Duration) -> bool {
        let Some(queue) = self.active.get_mut(&ticket.queue) else {
            return false;
        };
        let position = queue
            .waiting
            .binary_search_by_key(&ticket.number, |(waiting, _)| waiting.number);
        if let Ok(position) = position {
            queue.waiting.remove(position);
            self.waiting_seats -= ticket.seats;
        } else {
            queue.executing -= 1;
            queue.served +=
                (executed_for.as_micros().cast_signed() - ESTIMATED_MICROS) * ticket.seats as i128;
        }
        if queue.waiting.is_empty() && queue.executing == 0 {
            self.active.remove(&ticket.queue);
        }
        position.is_err()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hands_are_distinct_queues_and_all_occur() {
        let queuing = Queuing {
            queues: 6,
            hand_size: 3,
            length_limit: 1,
        };
        let hands: std::collections::BTreeSet<_> = (0..120).map(|hash| deal(hash, queuing)).collect();
        assert_eq!(hands.len(), 20);
        assert!(
            hands
                .iter()
                .all(|hand| hand[0] < hand[1] && hand[1] < hand[2] && hand[2] < 6)
        );
    }

    #[test]
    fn backlogged_flows_get_equal_time_not_equal_counts() {
        let queuing = Queuing {
            queues: 2,
            hand_size: 1,
            length_limit: 200,
        };
        let mut queues = Queues::default();
        let tickets: Vec<_> = (0..400)
            .map(|id| queues.push(queuing, id as u64 % 2, 1, id).unwrap())
            .collect();
        assert!(queues.push(queuing, 0, 1, 400).is_none(), "the queue is full");
        let mut served = [0; 2];
        for _ in 0..110 {
            let (_, id): (_, usize) = queues.pop_if(|_| true).unwrap();
            served[id % 2] += 1;
            assert!(queues.release(tickets[id], Duration::from_millis([10, 1][id % 2])));
        }
        assert_eq!(served, [10, 100]);
    }
}
