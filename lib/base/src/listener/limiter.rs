//! The table of a port's open connections, and the choice of one to evict at a limit.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Policy;
use super::connection::{Connection, State};

/// Minimum time between two warnings about the limits of one port.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Unauthenticated connections displace authenticated ones until they hold one in this many slots. New clients
/// need that room for their handshakes.
const NEWCOMER_SHARE: usize = 8;

/// Admits the connections of one port, for servers with their own accept loop. Clones share the table.
#[derive(Clone, Debug)]
pub struct ConnectionLimiter {
    pub(super) policy: Policy,
    /// Locked before a connection's activity.
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    sources: HashMap<IpAddr, HashMap<u64, Arc<State>>>,
    total: usize,
    next_id: u64,
    warned: Option<Instant>,
}

/// A connection's source and ID.
pub(super) type Key = (IpAddr, u64);

enum Admission {
    Free,
    Evict(Key),
    Refuse,
}

impl ConnectionLimiter {
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            table: Arc::default(),
        }
    }

    /// Gives a new connection a slot, if necessary by evicting another. `None` refuses it.
    pub fn admit(&self, peer: SocketAddr) -> Option<Connection> {
        let source = source_of(peer.ip());
        let mut table = self.table.lock();
        let admission = table.plan_admission(&self.policy, source);
        if !matches!(admission, Admission::Free) {
            table.warn(source);
        }
        match admission {
            Admission::Free => {}
            Admission::Evict(key) => table.remove(key)?.evict(),
            Admission::Refuse => return None,
        }
        let (id, state) = (table.next_id, Arc::new(State::default()));
        table.next_id += 1;
        table.total += 1;
        table.sources.entry(source).or_default().insert(id, state.clone());
        Some(Connection::new(self.clone(), (source, id), peer, state))
    }

    pub(super) fn release(&self, key: Key) {
        self.table.lock().remove(key);
    }
}

impl Table {
    fn plan_admission(&self, policy: &Policy, source: IpAddr) -> Admission {
        let own = self.sources.get(&source);
        let held = own.map_or(0, HashMap::len);
        let unauthenticated = || {
            own.into_iter()
                .flatten()
                .filter(|(_, state)| !state.is_authenticated())
        };
        let own_longest_idle = || {
            let idle = unauthenticated().filter_map(|(id, state)| Some((state.idle_since()?, *id)));
            idle.min().map(|(_, id)| (source, id))
        };
        let victim = if held >= policy.per_source_max && unauthenticated().count() >= policy.per_source_max {
            own_longest_idle()
        } else if self.total >= policy.connections_max {
            self.victim_of_larger_source(held).or_else(own_longest_idle)
        } else {
            return Admission::Free;
        };
        victim.map_or(Admission::Refuse, Admission::Evict)
    }

    /// A connection of the largest source that holds more than `held`: an idle one if it has any.
    fn victim_of_larger_source(&self, held: usize) -> Option<Key> {
        let all = self.sources.values().flat_map(HashMap::values);
        let unauthenticated = all.filter(|state| !state.is_authenticated()).count();
        let spares_authenticated = unauthenticated * NEWCOMER_SHARE >= self.total;
        let larger = self.sources.iter().filter(|(_, states)| states.len() > held);
        let candidates = larger.flat_map(|(source, states)| {
            states.iter().filter_map(move |(id, state)| {
                let idle_since = state.idle_since();
                let is_busy = idle_since.is_none();
                // Interrupting a request must make the shares more even, not just swap them.
                let is_spared = (is_busy && states.len() == held + 1)
                    || (spares_authenticated && state.is_authenticated());
                let rank = (Reverse(states.len()), is_busy, idle_since, Reverse(*id));
                (!is_spared).then_some((rank, (*source, *id)))
            })
        });
        candidates.min().map(|(_, key)| key)
    }

    fn remove(&mut self, (source, id): Key) -> Option<Arc<State>> {
        let states = self.sources.get_mut(&source)?;
        let state = states.remove(&id)?;
        if states.is_empty() {
            self.sources.remove(&source);
        }
        self.total -= 1;
        Some(state)
    }

    fn warn(&mut self, source: IpAddr) {
        if self.warned.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        self.warned = Some(Instant::now());
        let largest = self.sources.iter().max_by_key(|(_, states)| states.len());
        let (largest, held) = largest.map_or((source, 0), |(source, states)| (*source, states.len()));
        tracing::warn!(
            open = self.total,
            largest_source = %largest,
            held,
            "connection limit reached; closing connections of the sources that hold the most"
        );
    }
}

/// The IPv4 address, or the /64 of an IPv6 address, because one machine can use all of that.
fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(limiter: &ConnectionLimiter, address: &str) -> Option<Connection> {
        limiter.admit(SocketAddr::new(address.parse().unwrap(), 1))
    }

    fn admit_many(
        limiter: &ConnectionLimiter,
        address: &str,
        count: usize,
        authenticated: bool,
    ) -> Vec<Connection> {
        let one = |_| {
            let connection = admit(limiter, address).unwrap();
            if authenticated {
                connection.set_authenticated();
            }
            connection
        };
        (0..count).map(one).collect()
    }

    fn evicted(connections: &[Connection]) -> Vec<usize> {
        let all = 0..connections.len();
        all.filter(|&at| connections[at].state().is_evicted()).collect()
    }

    #[test]
    fn groups_ipv6_by_prefix_and_unmaps_ipv4() {
        for (one, other, same) in [
            ("2001:db8::1", "2001:db8::ffff:2", true),
            ("2001:db8::1", "2001:db8:0:1::1", false),
            ("::ffff:192.0.2.1", "192.0.2.1", true),
            ("::ffff:192.0.2.1", "::ffff:192.0.2.2", false),
        ] {
            let [a, b] = [one, other].map(|address| source_of(address.parse().unwrap()));
            assert_eq!(a == b, same, "{one} {other}");
        }
    }

    #[test]
    fn source_at_its_limit_loses_its_longest_idle_connection() {
        let limiter = ConnectionLimiter::new(Policy::new(6));
        let held = admit_many(&limiter, "192.0.2.1", 3, false);
        let _first = held[0].request();
        let newest = admit(&limiter, "192.0.2.1").unwrap();
        assert_eq!(evicted(&held), [1]);
        let _rest = (held[2].request(), newest.request());
        assert!(admit(&limiter, "192.0.2.1").is_none(), "all are busy");
        assert!(admit(&limiter, "192.0.2.2").is_some());
        assert_eq!(evicted(&held), [1]);
    }

    #[test]
    fn authenticated_clients_behind_one_address_can_use_the_whole_port() {
        let limiter = ConnectionLimiter::new(Policy::new(16));
        let held = admit_many(&limiter, "192.0.2.1", 16, true);
        assert!(admit(&limiter, "192.0.2.1").is_none());
        assert!(evicted(&held).is_empty());
    }

    #[test]
    fn full_port_evicts_from_the_largest_source() {
        let limiter = ConnectionLimiter::new(Policy::new(16));
        let held = admit_many(&limiter, "192.0.2.1", 16, true);
        let _busy: Vec<_> = held.iter().map(Connection::request).collect();
        let others = ["192.0.2.2", "192.0.2.3"].map(|address| admit(&limiter, address).unwrap());
        assert_eq!(evicted(&held), [14, 15]);
        assert!(admit(&limiter, "192.0.2.1").is_none());
        assert!(evicted(&others).is_empty());
    }

    #[test]
    fn many_unauthenticated_sources_evict_only_each_other() {
        let limiter = ConnectionLimiter::new(Policy::new(16));
        let held = admit_many(&limiter, "192.0.2.1", 12, true);
        let flood = (0..100).map(|host| admit(&limiter, &format!("198.51.100.{host}")).unwrap());
        let flood: Vec<_> = flood.collect();
        assert!(evicted(&held).is_empty());
        assert_eq!(evicted(&flood).len(), 96);
        drop((held, flood));
        let table = limiter.table.lock();
        assert_eq!((table.total, table.sources.len()), (0, 0));
    }
}
