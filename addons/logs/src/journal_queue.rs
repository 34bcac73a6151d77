//! The journal's records between reading and delivery. Unlike a file, it cannot be read again for one component.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc;

use crate::limits::JOURNAL_QUEUE;
use crate::record::{Origin, Record};

pub struct JournalQueue {
    incoming: mpsc::Receiver<Record>,
    undelivered: Vec<Record>,
    /// The position of the last record received.
    cursor: Option<String>,
    /// Set while the sink refuses some of `undelivered`. Nothing more is received until it takes them.
    held_until: Option<Instant>,
    is_in_batch: bool,
}

impl JournalQueue {
    pub fn new(incoming: mpsc::Receiver<Record>) -> Self {
        Self {
            incoming,
            undelivered: Vec::new(),
            cursor: None,
            held_until: None,
            is_in_batch: false,
        }
    }

    /// The journal's part of the next batch.
    pub fn read(&mut self, now: Instant) -> Vec<Record> {
        while self.held_until.is_none()
            && self.undelivered.len() < JOURNAL_QUEUE
            && let Ok(record) = self.incoming.try_recv()
        {
            self.push(record);
        }
        self.is_in_batch = self.held_until.is_none_or(|until| until <= now);
        if self.is_in_batch {
            self.undelivered.clone()
        } else {
            Vec::new()
        }
    }

    /// Waits until `read` has records.
    pub async fn ready(&mut self) {
        match self.held_until {
            Some(until) => tokio::time::sleep_until(until.into()).await,
            None => match self.incoming.recv().await {
                Some(record) => self.push(record),
                None => std::future::pending().await,
            },
        }
    }

    /// Called after a batch, with the sources that were refused. Returns the position to store, if it advanced.
    pub fn settle(&mut self, held: &[Arc<Origin>], until: Instant) -> Option<String> {
        if self.is_in_batch {
            self.undelivered.retain(|record| held.contains(&record.origin));
            self.held_until = (!self.undelivered.is_empty()).then_some(until);
        }
        self.cursor.take_if(|_| self.undelivered.is_empty())
    }

    fn push(&mut self, record: Record) {
        self.cursor = Some(record.position.clone());
        self.undelivered.push(record);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HOLD;
    use crate::record::tests::record;

    #[test]
    fn position_advances_only_when_held_records_are_delivered() {
        let (sender, incoming) = mpsc::channel(3);
        let send = |name: &str| {
            let origin = Arc::new(Origin::Component(name.into()));
            sender
                .try_send(Record {
                    origin,
                    position: name.into(),
                    ..record(name)
                })
                .unwrap();
        };
        let (mut queue, now) = (JournalQueue::new(incoming), Instant::now());
        ["held", "free"].into_iter().for_each(send);
        let held = [queue.read(now)[0].origin.clone()];
        assert_eq!(queue.settle(&held, now + HOLD), None);
        send("later");
        assert!(queue.read(now).is_empty());
        assert_eq!(queue.settle(&[], now), None);
        assert_eq!(
            Vec::from_iter(queue.read(now + HOLD).into_iter().map(|one| one.message)),
            ["held"]
        );
        assert_eq!(queue.settle(&[], now).as_deref(), Some("free"));
        assert_eq!(queue.read(now)[0].message, "later");
    }
}
