//! Expiry of simple authentication tokens. As in etcd, each member counts from a token's last use on that member.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString};

/// Characters of a token's random part.
const CHARACTERS: usize = 16;

/// The ends of tokens seen here. At most as many as the auth store holds tokens, between two sweeps.
#[derive(Debug)]
pub struct Tokens {
    ttl: Duration,
    ends: Mutex<HashMap<String, Instant>>,
}

impl Tokens {
    /// Tokens that live for `ttl` without use.
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            ends: Mutex::default(),
        }
    }

    /// A token that nobody can guess; `index` is the log's when it was made.
    pub fn make(index: u64) -> String {
        let random = Alphanumeric.sample_string(&mut rand::rng(), CHARACTERS);
        format!("{random}.{index}")
    }

    /// Whether `make` can have made this.
    pub fn may_be(token: &str) -> bool {
        let parts = token.split_once('.');
        parts.is_some_and(|(random, index)| random.len() == CHARACTERS && index.parse::<u64>().is_ok())
    }

    /// How long a token lives without use.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Notes a use of a token the auth store holds, which prolongs its life; false when it has ended.
    pub fn used(&self, token: &str, now: Instant) -> bool {
        let mut ends = self.ends.lock();
        match ends.get_mut(token) {
            Some(end) if *end <= now => false,
            Some(end) => {
                *end = now + self.ttl;
                true
            }
            None => {
                ends.insert(token.to_owned(), now + self.ttl);
                true
            }
        }
    }

    /// Of the tokens the auth store holds, those that have ended. One seen for the first time begins its life; what
    /// the store holds no longer is forgotten.
    pub fn ended<'a>(&self, held: impl Iterator<Item = &'a str>, now: Instant) -> Vec<String> {
        let mut ends = self.ends.lock();
        let mut old = std::mem::take(&mut *ends);
        let mut ended = Vec::new();
        for token in held {
            let (token, end) = old
                .remove_entry(token)
                .unwrap_or_else(|| (token.to_owned(), now + self.ttl));
            if end <= now {
                ended.push(token.clone());
            }
            ends.insert(token, end);
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    #[test]
    fn use_extends_a_token_and_expiry_is_final() {
        let (tokens, start) = (Tokens::new(TTL), Instant::now());
        assert!(tokens.used("a", start));
        assert!(tokens.used("a", start + TTL - Duration::from_secs(1)));
        assert!(tokens.used("a", start + TTL + Duration::from_secs(1)));
        assert!(!tokens.used("a", start + 3 * TTL));
        assert!(!tokens.used("a", start + 3 * TTL));
    }

    #[test]
    fn recognizes_the_token_format() {
        let token = Tokens::make(7);
        assert!(Tokens::may_be(&token), "{token}");
        assert_ne!(token, Tokens::make(7));
        for other in ["", "nonsense", "x.7", "0123456789abcdef", "0123456789abcdef.x"] {
            assert!(!Tokens::may_be(other), "{other}");
        }
    }

    #[test]
    fn an_unused_token_ends_after_it_was_first_seen() {
        let (tokens, start) = (Tokens::new(TTL), Instant::now());
        assert!(tokens.ended(["a"].into_iter(), start).is_empty());
        assert_eq!(tokens.ended(["a", "b"].into_iter(), start + TTL), ["a"]);
        assert!(!tokens.used("a", start + TTL));
        assert!(tokens.ended(["b"].into_iter(), start + TTL).is_empty());
        assert_eq!(tokens.ends.lock().len(), 1);
    }
}
