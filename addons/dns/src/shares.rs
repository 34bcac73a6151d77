//! Bounds the queries that are forwarded at once, in total and for each client.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::Mutex;

use crate::limits::{FORWARDED_MAX, FORWARDED_PER_CLIENT_MAX};

/// The total, and the count of each client that has queries in flight.
#[derive(Default)]
pub(crate) struct Shares(Mutex<(usize, HashMap<IpAddr, usize>)>);

/// Counts one query until it is dropped.
pub(crate) struct Permit<'a> {
    shares: &'a Shares,
    client: IpAddr,
}

impl Shares {
    pub fn try_acquire(&self, client: IpAddr) -> Option<Permit<'_>> {
        let (total, clients) = &mut *self.0.lock();
        if *total >= FORWARDED_MAX || clients.get(&client) >= Some(&FORWARDED_PER_CLIENT_MAX) {
            return None;
        }
        *total += 1;
        *clients.entry(client).or_default() += 1;
        Some(Permit { shares: self, client })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let (total, clients) = &mut *self.shares.0.lock();
        *total -= 1;
        if let Some(count @ 2..) = clients.remove(&self.client) {
            clients.insert(self.client, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_the_total_and_forgets_idle_clients() {
        let shares = Shares::default();
        let clients = (1..=20).flat_map(|host| [IpAddr::from([10, 0, 0, host]); 100]);
        let permits: Vec<_> = clients.filter_map(|client| shares.try_acquire(client)).collect();
        assert_eq!(permits.len(), FORWARDED_MAX);
        drop(permits);
        assert_eq!(*shares.0.lock(), (0, HashMap::new()));
    }
}
