//! Caches forwarded responses. Pure: the caller supplies the time.
//!
//! The key is the whole query except its ID, so one client's flags or EDNS options never affect another's response.

use std::collections::{HashMap, VecDeque};
use std::time::Instant;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RData;

use crate::limits::{CACHE_ENTRIES_MAX, CACHED_QUERY_BYTES_MAX, TTL, UDP_MAX};

/// Whether a response has answers.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Success,
    Denial,
}

impl Kind {
    pub(crate) fn of(response: &[u8]) -> Self {
        match response.get(6..8) {
            Some([0, 0]) => Self::Denial,
            _ => Self::Success,
        }
    }
}

struct Entry {
    response: Vec<u8>,
    stored: Instant,
    ttl_s: u32,
}

/// A bounded cache that evicts in insertion order.
#[derive(Default)]
pub struct Cache {
    entries: HashMap<Vec<u8>, Entry>,
    order: VecDeque<Vec<u8>>,
    /// The number of entries of each [`Kind`].
    counts: [i64; 2],
}

impl Cache {
    /// Includes expired entries that have not been evicted.
    pub(crate) fn count(&self, kind: Kind) -> i64 {
        self.counts[kind as usize]
    }

    /// Returns a cached response with the query's ID and the remaining TTL.
    pub fn get(&self, query: &[u8], now: Instant) -> Option<Vec<u8>> {
        let (id, key) = query.split_first_chunk()?;
        let entry = self.entries.get(key)?;
        let age_s = u32::try_from(now.duration_since(entry.stored).as_secs()).ok()?;
        let remaining_s = entry.ttl_s.checked_sub(age_s).filter(|left| *left > 0)?;
        let mut message = Message::from_vec(&entry.response).ok()?;
        message.metadata.id = u16::from_be_bytes(*id);
        for section in [
            &mut message.answers,
            &mut message.authorities,
            &mut message.additionals,
        ] {
            section.iter_mut().for_each(|record| record.ttl = remaining_s);
        }
        message.to_vec().ok()
    }

    /// Stores a response if it is cacheable.
    pub fn insert(&mut self, query: &[u8], response: &[u8], now: Instant) {
        if query.len() > CACHED_QUERY_BYTES_MAX || response.len() > UDP_MAX.into() {
            return;
        }
        let Some((key, ttl_s)) = query.get(2..).zip(lifetime_s(response)) else {
            return;
        };
        let entry = Entry {
            response: response.to_vec(),
            stored: now,
            ttl_s,
        };
        self.counts[Kind::of(response) as usize] += 1;
        match self.entries.insert(key.to_vec(), entry) {
            Some(replaced) => self.counts[Kind::of(&replaced.response) as usize] -= 1,
            None => self.order.push_back(key.to_vec()),
        }
        if self.order.len() > CACHE_ENTRIES_MAX
            && let Some(oldest) = self.order.pop_front()
            && let Some(evicted) = self.entries.remove(&oldest)
        {
            self.counts[Kind::of(&evicted.response) as usize] -= 1;
        }
    }
}

/// The smallest TTL, capped. A negative response takes it from its SOA record (RFC 2308).
fn lifetime_s(response: &[u8]) -> Option<u32> {
    let message = Message::from_vec(response).ok()?;
    if message.metadata.truncation
        || !matches!(
            message.metadata.response_code,
            ResponseCode::NoError | ResponseCode::NXDomain
        )
    {
        return None;
    }
    let records = message
        .answers
        .iter()
        .chain(&message.authorities)
        .chain(&message.additionals);
    let ttls = records.map(|record| match &record.data {
        RData::SOA(soa) => record.ttl.min(soa.minimum),
        _ => record.ttl,
    });
    Some(ttls.min()?.min(TTL))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hickory_proto::op::OpCode;
    use hickory_proto::rr::rdata::SOA;
    use hickory_proto::rr::{Name, Record};

    use super::*;

    fn response(code: ResponseCode, ttl: u32, minimum: u32) -> Vec<u8> {
        let mut message = Message::error_msg(1, OpCode::Query, code);
        let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, minimum);
        message
            .authorities
            .push(Record::from_rdata(Name::root(), ttl, RData::SOA(soa)));
        message.to_vec().unwrap()
    }

    #[test]
    fn entries_age_and_expire() {
        for (code, ttl, minimum, after_4_s) in [
            (ResponseCode::NoError, 10, 900, Some(6)),
            (ResponseCode::NoError, 900, 900, Some(26)),
            (ResponseCode::NXDomain, 900, 5, Some(1)),
            (ResponseCode::NoError, 4, 900, None),
            (ResponseCode::ServFail, 900, 900, None),
        ] {
            let (mut cache, now) = (Cache::default(), Instant::now());
            cache.insert(b"\0\x01query", &response(code, ttl, minimum), now);
            let hit = cache.get(b"\0\x07query", now + Duration::from_secs(4));
            let hit = hit.map(|bytes| Message::from_vec(&bytes).unwrap());
            assert_eq!(
                hit.map(|hit| (hit.metadata.id, hit.authorities[0].ttl)),
                after_4_s.map(|ttl| (7, ttl))
            );
        }
    }

    #[test]
    fn the_oldest_entry_is_evicted_at_the_limit() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        for number in 0..=CACHE_ENTRIES_MAX {
            cache.insert(
                format!("id{number}").as_bytes(),
                &response(ResponseCode::NoError, 9, 9),
                now,
            );
        }
        assert!(cache.get(b"id0", now).is_none() && cache.get(b"id1", now).is_some());
        cache.insert(b"id1", &response(ResponseCode::NoError, 9, 9), now);
        assert_eq!(cache.count(Kind::Denial), CACHE_ENTRIES_MAX as i64);
    }

    #[test]
    fn query_flags_separate_entries() {
        let query = |checking_disabled| {
            let mut message = Message::query();
            message.metadata.checking_disabled = checking_disabled;
            message.to_vec().unwrap()
        };
        let (mut cache, now) = (Cache::default(), Instant::now());
        cache.insert(&query(true), &response(ResponseCode::NoError, 9, 9), now);
        assert!(cache.get(&query(true), now).is_some());
        assert!(cache.get(&query(false), now).is_none());
    }
}
