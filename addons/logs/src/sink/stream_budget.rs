//! Limits the Loki streams that one namespace may open on this node. Loki's own limit counts those of all namespaces.

use std::collections::HashMap;
use std::time::Instant;

use crate::limits::STREAM_LIFETIME;
use crate::record::Container;

#[derive(Default)]
pub struct StreamBudget {
    /// By namespace.
    shares: HashMap<String, Share>,
    /// For each share, the container that first exceeded it. The shipper takes them after every request.
    pub offenders: Vec<Container>,
}

#[derive(Default)]
struct Share {
    /// When each stream was last used, by its labels.
    streams: HashMap<String, Instant>,
    is_exceeded: bool,
}

impl StreamBudget {
    /// Forgets the streams that Loki has closed.
    pub fn expire(&mut self, now: Instant) {
        self.shares.retain(|_, share| {
            share.streams.retain(|_, used| now - *used < STREAM_LIFETIME);
            !share.streams.is_empty()
        });
    }

    /// Whether `container` may write to `stream`.
    pub fn admits(
        &mut self,
        container: &Container,
        stream: String,
        streams_max: usize,
        now: Instant,
    ) -> bool {
        let share = self.shares.entry(container.namespace.clone()).or_default();
        let fits = share.streams.len() < streams_max || share.streams.contains_key(&stream);
        if fits {
            share.streams.insert(stream, now);
        } else if !std::mem::replace(&mut share.is_exceeded, true) {
            self.offenders.push(container.clone());
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_stream_makes_room() {
        let (mut budget, container, start) = (StreamBudget::default(), Container::default(), Instant::now());
        assert!(budget.admits(&container, "a".into(), 1, start));
        assert!(!budget.admits(&container, "b".into(), 1, start));
        budget.expire(start + STREAM_LIFETIME);
        assert!(budget.admits(&container, "b".into(), 1, start + STREAM_LIFETIME));
        assert_eq!(budget.offenders.len(), 1);
    }
}
