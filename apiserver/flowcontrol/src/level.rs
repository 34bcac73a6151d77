//! The seats and queues of one priority level.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::metrics::FlowMetrics;
use crate::queues::{Queues, Ticket};
use crate::seats::{Bounds, LevelSpec};

/// Why a request gets no seat. Displays as the `reason` label of the rejection metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("concurrency-limit")]
    ConcurrencyLimit,
    #[error("queue-full")]
    QueueFull,
    #[error("time-out")]
    TimeOut,
}

/// Outlives reconfiguration, so executing and waiting requests stay counted.
#[derive(Default)]
pub(crate) struct Level(Mutex<State>);

#[derive(Default)]
struct State {
    spec: LevelSpec,
    bounds: Bounds,
    limit: usize,
    occupied: usize,
    peak_demand: usize,
    queues: Queues<oneshot::Sender<()>>,
}

impl State {
    /// An idle level admits one request of any width, so a limit of zero still makes progress.
    fn free(&self) -> usize {
        if self.spec.is_exempt || self.occupied == 0 {
            usize::MAX
        } else {
            self.limit.saturating_sub(self.occupied)
        }
    }

    fn demand(&self) -> usize {
        self.occupied + self.queues.waiting_seats()
    }

    fn dispatch(&mut self) {
        while self.queues.waiting_seats() > 0 {
            let free = self.free();
            let Some((seats, waiter)) = self.queues.pop_if(|seats| seats <= free) else {
                return;
            };
            self.occupied += seats;
            // If the request was just cancelled, dropping its `Seat` frees these seats.
            let _ = waiter.send(());
        }
    }
}

impl Level {
    pub fn configure(&self, spec: LevelSpec, bounds: Bounds) {
        let mut state = self.0.lock();
        (state.spec, state.bounds, state.limit) = (spec, bounds, bounds.nominal);
        state.dispatch();
    }

    pub fn set_limit(&self, limit: usize) {
        let mut state = self.0.lock();
        state.limit = limit;
        state.dispatch();
    }

    /// The bounds, and the peak demand since the last call.
    pub fn take_demand(&self) -> (Bounds, usize) {
        let mut state = self.0.lock();
        let current = state.demand();
        (state.bounds, std::mem::replace(&mut state.peak_demand, current))
    }

    /// Takes seats at once, or a place in a queue together with the signal of its dispatch.
    pub fn arrive(
        self: &Arc<Self>,
        objects: usize,
        flow_hash: impl FnOnce() -> u64,
        metrics: &Arc<FlowMetrics>,
    ) -> Result<(Seat, Option<oneshot::Receiver<()>>), Rejection> {
        let mut state = self.0.lock();
        let seats = state.spec.seats_for(objects, state.bounds.nominal);
        let demand = state.demand() + seats;
        state.peak_demand = state.peak_demand.max(demand);
        // Lent seats return as soon as they are needed; borrowers shrink at the next rebalance.
        if demand > state.limit && state.limit < state.bounds.nominal {
            state.limit = state.bounds.nominal;
            state.dispatch();
        }
        let mut queued = None;
        if state.queues.waiting_seats() == 0 && seats <= state.free() {
            state.occupied += seats;
        } else {
            let queuing = state.spec.queuing.ok_or(Rejection::ConcurrencyLimit)?;
            let (sender, receiver) = oneshot::channel();
            let ticket = state
                .queues
                .push(queuing, flow_hash(), seats, sender)
                .ok_or(Rejection::QueueFull)?;
            metrics.waiting.add(1, seats);
            queued = Some((ticket, receiver));
        }
        let (ticket, dispatched) = queued.unzip();
        Ok((
            Seat {
                level: self.clone(),
                metrics: metrics.clone(),
                seats,
                ticket,
                started: None,
            },
            dispatched,
        ))
    }
}

/// A request's seats, released on drop.
pub struct Seat {
    level: Arc<Level>,
    metrics: Arc<FlowMetrics>,
    seats: usize,
    /// Set if the request was queued.
    ticket: Option<Ticket>,
    started: Option<Instant>,
}

impl Seat {
    /// Releases all seats but one.
    pub fn shrink(&mut self) {
        let released = self.seats.saturating_sub(1);
        self.metrics.executing.add(-1, self.seats);
        self.seats -= released;
        self.metrics.executing.add(1, self.seats);
        let mut state = self.level.0.lock();
        state.occupied -= released;
        state.dispatch();
    }

    pub(crate) fn start(mut self, waited: Duration) -> Self {
        if self.ticket.is_some() {
            self.metrics.waiting.add(-1, self.seats);
        }
        self.metrics.started(self.seats, waited);
        self.started = Some(Instant::now());
        self
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let executed_for = self.started.map(|started| started.elapsed());
        match executed_for {
            Some(duration) => self.metrics.finished(self.seats, duration),
            None => self.metrics.waiting.add(-1, self.seats),
        }
        let mut state = self.level.0.lock();
        if self
            .ticket
            .is_none_or(|ticket| state.queues.release(ticket, executed_for.unwrap_or_default()))
        {
            state.occupied -= self.seats;
        }
        state.dispatch();
    }
}
