//! A resource's recent changes, from which watches resume and earlier states are listed.

use std::collections::VecDeque;
use std::time::Instant;

use crate::cache::entry::Event;
use crate::limits::{
    WINDOW_AGE_MAX, WINDOW_BYTES_IDLE, WINDOW_BYTES_MAX, WINDOW_DURATION, WINDOW_EVENTS_IDLE,
    WINDOW_EVENTS_MAX, WINDOW_EVENTS_MIN,
};

#[derive(Debug, Default)]
pub struct Window {
    /// The window holds every change after this revision.
    pub floor: i64,
    /// Watchers get copies, so that the frames encoded for them are freed once they are sent.
    events: VecDeque<Recorded>,
    bytes: usize,
}

#[derive(Debug)]
struct Recorded {
    arrived: Instant,
    /// What the event held when it arrived.
    bytes: usize,
    event: Event,
}

impl Window {
    pub fn starting_at(floor: i64) -> Self {
        Self {
            floor,
            ..Self::default()
        }
    }

    pub fn push(&mut self, event: Event, now: Instant) {
        let bytes = event.held_bytes();
        self.bytes += bytes;
        self.events.push_back(Recorded {
            arrived: now,
            bytes,
            event,
        });
    }

    /// The changes after a revision, oldest first.
    pub fn after(&self, revision: i64) -> impl Iterator<Item = &Event> {
        let start = self
            .events
            .partition_point(|recorded| recorded.event.revision <= revision);
        self.events.range(start..).map(|recorded| &recorded.event)
    }

    /// The newest `count` changes, oldest first, if there are that many.
    pub fn last(&self, count: usize) -> Option<impl Iterator<Item = &Event>> {
        let start = self.events.len().checked_sub(count)?;
        Some(self.events.range(start..).map(|recorded| &recorded.event))
    }

    pub fn trim(&mut self, now: Instant) {
        while self.events.len() > WINDOW_EVENTS_MIN
            && let Some(oldest) = self.events.front()
        {
            let (events_max, bytes_max) = match now.duration_since(oldest.arrived) {
                age if age < WINDOW_DURATION => (WINDOW_EVENTS_MAX, WINDOW_BYTES_MAX),
                age if age < WINDOW_AGE_MAX => (WINDOW_EVENTS_IDLE, WINDOW_BYTES_IDLE),
                _ => (0, 0),
            };
            if self.events.len() <= events_max && self.bytes <= bytes_max {
                return;
            }
            self.bytes -= oldest.bytes;
            self.floor = oldest.event.revision;
            self.events.pop_front();
        }
    }
}
