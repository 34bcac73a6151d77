//! Room for requests beyond `--max-requests`, so that the client or namespace that reaches the limit does not lock out others.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::{RESERVE_CLIENT_DIVISOR, RESERVE_DIVISOR, RESERVE_NAMESPACE_DIVISOR};

pub struct Reserve {
    requests_max: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    total: usize,
    clients: HashMap<IpAddr, usize>,
    namespaces: HashMap<String, usize>,
}

/// One request's place in the reserve.
pub struct Slot {
    reserve: Arc<Reserve>,
    client: IpAddr,
    namespace: String,
}

impl Reserve {
    pub fn new(requests_max: usize) -> Arc<Self> {
        Arc::new(Self {
            requests_max,
            held: Mutex::default(),
        })
    }

    pub fn take(self: &Arc<Self>, client: IpAddr, namespace: &str) -> Option<Slot> {
        let mut held = self.held.lock();
        let is_below =
            |count: Option<&usize>, divisor| count.copied().unwrap_or(0) < self.requests_max / divisor;
        let has_room = is_below(Some(&held.total), RESERVE_DIVISOR)
            && is_below(held.clients.get(&client), RESERVE_CLIENT_DIVISOR)
            && is_below(held.namespaces.get(namespace), RESERVE_NAMESPACE_DIVISOR);
        has_room.then(|| {
            held.total += 1;
            *held.clients.entry(client).or_default() += 1;
            *held.namespaces.entry(namespace.to_owned()).or_default() += 1;
            Slot {
                reserve: self.clone(),
                client,
                namespace: namespace.to_owned(),
            }
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut held = self.reserve.held.lock();
        held.total -= 1;
        release(&mut held.clients, &self.client);
        release(&mut held.namespaces, &self.namespace);
    }
}

fn release<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count @ 2..) => *count -= 1,
        _ => _ = counts.remove(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_or_namespace_gets_only_its_share() {
        let reserve = Reserve::new(512);
        let take = |client: u8, namespace| reserve.take([192, 0, 2, client].into(), namespace);
        let by_one_client = Vec::from_iter((0..100).filter_map(|_| take(0, "a")));
        let for_one_namespace = Vec::from_iter((1..100).filter_map(|client| take(client, "b")));
        assert_eq!([by_one_client.len(), for_one_namespace.len()], [2, 16]);
        assert!(take(200, "a").is_some());
        drop((by_one_client, for_one_namespace));
        let held = reserve.held.lock();
        assert_eq!((held.total, held.clients.len(), held.namespaces.len()), (0, 0, 0));
    }
}
