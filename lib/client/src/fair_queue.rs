//! A bounded queue that namespaces share. They are served in turn, and the one that holds the most loses when it is full.

use std::collections::{HashMap, VecDeque};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

/// A queue with `places` places. An item takes one or more.
pub fn channel<T>(places: usize) -> (Sender<T>, Receiver<T>) {
    let lanes = Arc::new(Mutex::new(Lanes {
        by_namespace: HashMap::new(),
        turns: VecDeque::new(),
        taken: 0,
        places,
    }));
    let (wake, woken) = mpsc::channel(1);
    let sender = Sender {
        lanes: lanes.clone(),
        wake,
    };
    (sender, Receiver { lanes, woken })
}

/// Adds items without waiting.
#[derive(Clone, Debug)]
pub struct Sender<T> {
    lanes: Arc<Mutex<Lanes<T>>>,
    wake: mpsc::Sender<()>,
}

// The released recorders have these traits, which the mutex would remove. A panic can at most lose an item.
impl<T> UnwindSafe for Sender<T> {}
impl<T> RefUnwindSafe for Sender<T> {}

/// Takes the items of each namespace in their order.
#[derive(Debug)]
pub struct Receiver<T> {
    lanes: Arc<Mutex<Lanes<T>>>,
    woken: mpsc::Receiver<()>,
}

impl<T> Sender<T> {
    /// Returns how many items were dropped for lack of room, which may include this one.
    pub fn send(&self, namespace: &str, item: T, places: usize) -> usize {
        let dropped = self.lanes.lock().push(namespace, item, places.max(1));
        // If this channel is full, the receiver is about to wake already.
        let _ = self.wake.try_send(());
        dropped
    }
}

impl<T> Receiver<T> {
    /// The next item; `None` once the queue is empty and has no sender.
    pub async fn recv(&mut self) -> Option<T> {
        loop {
            if let Some(item) = self.lanes.lock().pop() {
                return Some(item);
            }
            self.woken.recv().await?;
        }
    }

    /// The places that waiting items take.
    pub fn taken(&self) -> usize {
        self.lanes.lock().taken
    }
}

#[derive(Debug)]
struct Lanes<T> {
    /// No lane is empty.
    by_namespace: HashMap<Arc<str>, Lane<T>>,
    /// The keys of `by_namespace`, in the order in which they are served.
    turns: VecDeque<Arc<str>>,
    taken: usize,
    places: usize,
}

#[derive(Debug)]
struct Lane<T> {
    /// Each with its places.
    items: VecDeque<(T, usize)>,
    taken: usize,
}

impl<T> Lanes<T> {
    fn push(&mut self, namespace: &str, item: T, places: usize) -> usize {
        let lane = self.by_namespace.entry(namespace.into());
        let lane = lane.or_insert_with_key(|namespace| {
            self.turns.push_back(namespace.clone());
            Lane {
                items: VecDeque::new(),
                taken: 0,
            }
        });
        lane.items.push_back((item, places));
        lane.taken += places;
        self.taken += places;
        let mut dropped = 0;
        while self.taken > self.places && self.drop_from_largest(namespace).is_some() {
            dropped += 1;
        }
        dropped
    }

    /// Of equal lanes, that of `sender` loses its newest item.
    fn drop_from_largest(&mut self, sender: &str) -> Option<T> {
        let lanes = self.by_namespace.iter();
        let (largest, _) = lanes.max_by_key(|(namespace, lane)| (lane.taken, ***namespace == *sender))?;
        let largest = largest.clone();
        let item = self.remove(&largest, VecDeque::pop_back);
        if !self.by_namespace.contains_key(&largest) {
            self.turns.retain(|namespace| *namespace != largest);
        }
        item
    }

    fn pop(&mut self) -> Option<T> {
        let namespace = self.turns.pop_front()?;
        let item = self.remove(&namespace, VecDeque::pop_front);
        if self.by_namespace.contains_key(&namespace) {
            self.turns.push_back(namespace);
        }
        item
    }

    fn remove(
        &mut self,
        namespace: &str,
        end: impl FnOnce(&mut VecDeque<(T, usize)>) -> Option<(T, usize)>,
    ) -> Option<T> {
        let lane = self.by_namespace.get_mut(namespace)?;
        let (item, places) = end(&mut lane.items)?;
        lane.taken -= places;
        self.taken -= places;
        if lane.items.is_empty() {
            self.by_namespace.remove(namespace);
        } else if lane.items.len() < lane.items.capacity() / 4 {
            lane.items.shrink_to(2 * lane.items.len());
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends items whose first letter is their namespace. Returns the number dropped, and those received.
    async fn pass(places: usize, items: &[(&'static str, usize)]) -> (usize, String) {
        let (sender, mut receiver) = channel(places);
        let send = |&(item, places): &(&'static str, usize)| sender.send(&item[..1], item, places);
        let dropped = items.iter().map(send).sum();
        drop(sender);
        let mut received = Vec::new();
        while let Some(item) = receiver.recv().await {
            received.push(item);
        }
        assert_eq!(receiver.taken(), 0);
        (dropped, received.join(" "))
    }

    #[tokio::test]
    async fn namespace_that_fills_the_queue_loses_its_newest_items_and_waits_its_turn() {
        let items = ["a1", "a2", "a3", "a4", "a5", "b1", "b2", "b3"].map(|item| (item, 1));
        assert_eq!(pass(4, &items).await, (4, "a1 b1 a2 b2".into()));
    }

    #[tokio::test]
    async fn large_item_takes_several_places() {
        let items = [("a1", 3), ("b1", 1), ("c1", 1), ("d1", 5)];
        assert_eq!(pass(4, &items).await, (2, "b1 c1".into()));
    }
}
