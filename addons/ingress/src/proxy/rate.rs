//! Enforces a rule's limits on the rate and concurrency of each client's requests.
//!
//! A rate is one point in time per client, at which it would have used up its earlier requests (the generic cell rate
//! algorithm). The state outlives routing tables.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::limits::RATE_SWEEP_INTERVAL;
use crate::limits::namespace::RATE_LIMITED_CLIENTS;
use crate::routing::options::RateLimits;
use crate::routing::route::Source;

/// The UID and name of an Ingress or route, and a client.
/// Clients that find their namespace's table full share the entry without an address.
type ClientKey = ([Option<String>; 2], Option<IpAddr>);

#[derive(Default)]
pub struct RateLimiter(Mutex<State>);

#[derive(Default)]
struct State {
    namespaces: HashMap<String, HashMap<ClientKey, Client>>,
    swept: Option<Instant>,
}

struct Client {
    /// For the rate per second and the rate per minute.
    used_until: [Instant; 2],
    /// Each request in progress holds a clone.
    permit: Permit,
}

/// Counts as a request in progress until it is dropped.
#[derive(Clone, Default)]
pub struct Permit(Arc<()>);

impl RateLimiter {
    /// Returns `None` if the client is over a limit. A refused request does not count.
    pub fn admit(
        &self,
        source: &dyn Source,
        address: IpAddr,
        limits: &RateLimits,
        now: Instant,
    ) -> Option<Permit> {
        let mut state = self.0.lock();
        state.sweep(now);
        let clients = state
            .namespaces
            .entry(source.metadata().namespace.clone().unwrap_or_default())
            .or_default();
        let mut key = (
            [source.metadata().uid.clone(), source.metadata().name.clone()],
            Some(address),
        );
        if clients.len() >= RATE_LIMITED_CLIENTS && !clients.contains_key(&key) {
            key.1 = None;
        }
        let new = || Client {
            used_until: [now; 2],
            permit: Permit::default(),
        };
        clients.entry(key).or_insert_with(new).admit(limits, now)
    }
}

impl State {
    fn sweep(&mut self, now: Instant) {
        if self.swept.is_some_and(|at| now - at < RATE_SWEEP_INTERVAL) {
            return;
        }
        self.swept = Some(now);
        self.namespaces.retain(|_, clients| {
            clients
                .retain(|_, client| client.in_progress() > 0 || client.used_until.iter().any(|at| *at > now));
            !clients.is_empty()
        });
    }
}

impl Client {
    fn in_progress(&self) -> usize {
        Arc::strong_count(&self.permit.0) - 1
    }

    fn admit(&mut self, limits: &RateLimits, now: Instant) -> Option<Permit> {
        if limits.in_progress != 0 && self.in_progress() >= limits.in_progress as usize {
            return None;
        }
        let mut used_until = self.used_until;
        for (until, (rate, seconds)) in used_until
            .iter_mut()
            .zip([(limits.per_second, 1), (limits.per_minute, 60)])
        {
            let period = Duration::from_secs(seconds);
            let Some(interval) = period.checked_div(rate) else {
                continue;
            };
            if *until - now > period * limits.burst_multiplier {
                return None;
            }
            *until = now.max(*until) + interval;
        }
        self.used_until = used_until;
        Some(self.permit.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use k8s_openapi::api::networking::v1::Ingress;

    use super::*;

    fn client(number: usize) -> IpAddr {
        Ipv4Addr::from_bits(number as u32).into()
    }

    #[test]
    fn allows_a_burst_and_then_the_rate_for_each_client() {
        let mut limits = RateLimits::default();
        (limits.per_second, limits.burst_multiplier) = (2, 5);
        let (limiter, start) = (RateLimiter::default(), Instant::now());
        let admitted = |number, second| {
            let now = start + Duration::from_secs(second);
            (0..100)
                .filter_map(|_| limiter.admit(&Ingress::default(), client(number), &limits, now))
                .count()
        };
        assert_eq!(
            [admitted(1, 0), admitted(2, 0), admitted(1, 1), admitted(1, 100)],
            [11, 11, 2, 11]
        );
    }

    #[test]
    fn full_table_stays_closed_and_affects_no_other_namespace() {
        let mut limits = RateLimits::default();
        limits.in_progress = 1;
        let (limiter, now, mut other) = (RateLimiter::default(), Instant::now(), Ingress::default());
        let admit = |ingress: &Ingress, number| limiter.admit(ingress, client(number), &limits, now);
        let permits =
            Vec::from_iter((0..RATE_LIMITED_CLIENTS + 9).filter_map(|n| admit(&Ingress::default(), n)));
        assert_eq!(permits.len(), RATE_LIMITED_CLIENTS + 1);
        other.metadata.namespace = Some("other".to_owned());
        assert!(admit(&other, 0).is_some() && admit(&Ingress::default(), 0).is_none());
        drop(permits);
        assert!(admit(&Ingress::default(), 0).is_some());
    }
}
