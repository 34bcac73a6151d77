//! Probes the store with linearizable reads, and fails over from a member that is frozen, cut off or without a leader.

use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::select_ok;
use tonic::transport::Channel;

use super::{Etcd, cheapest_read};
use crate::limits::{STORE_PROBE_HEAD_START, STORE_PROBE_INTERVAL};

impl Etcd {
    /// How long no member has answered a probe.
    pub fn unresponsive_for(&self) -> Duration {
        self.unanswered_since
            .lock()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Probes until it is dropped. The member in use has a head start; the first to answer is used from then on.
    pub async fn monitor(&self, timeout: Duration) {
        loop {
            let next_probe = tokio::time::sleep(STORE_PROBE_INTERVAL);
            self.unanswered_since.lock().get_or_insert_with(Instant::now);
            let (current, _) = self.endpoints.current();
            let channels = self.endpoints.all().iter().enumerate();
            let probes = select_ok(
                channels
                    .map(|(number, channel)| self.probe_endpoint(number, channel.clone(), current).boxed()),
            );
            if let Ok(Ok((first, _))) = tokio::time::timeout(STORE_PROBE_HEAD_START + timeout, probes).await {
                *self.unanswered_since.lock() = None;
                if first != current {
                    tracing::warn!(
                        from = current,
                        to = first,
                        "store member is not responding; switching to another of --etcd-servers"
                    );
                    self.endpoints.switch(current, first);
                }
            }
            next_probe.await;
        }
    }

    async fn probe_endpoint(&self, number: usize, channel: Channel, current: usize) -> tonic::Result<usize> {
        if number != current {
            tokio::time::sleep(STORE_PROBE_HEAD_START).await;
        }
        let response = Self::kv(channel).range(cheapest_read()).await?;
        self.endpoints.check(number, response.get_ref().header.as_ref())?;
        Ok(number)
    }
}
