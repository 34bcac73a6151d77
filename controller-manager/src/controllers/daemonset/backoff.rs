//! The growing delay between replacements of a daemon pod that keeps failing on a node.

use std::collections::HashMap;
use std::time::{Duration, Instant};

const INITIAL: Duration = Duration::from_secs(1);
const MAX: Duration = Duration::from_secs(15 * 60);
/// An entry is dropped after this long without a failure, which also bounds the map.
const RESET_AFTER: Duration = Duration::from_secs(30 * 60);

/// A DaemonSet's UID and generation, and a node's name.
pub(super) type BackoffKey = (String, i64, String);

/// The time of the last replacement, and the delay before the next.
#[derive(Default)]
pub(super) struct Backoff(HashMap<BackoffKey, (Instant, Duration)>);

impl Backoff {
    /// Visits the entries of all nodes, so it is called once for a plan and not for each failed pod.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0
            .retain(|_, (last, _)| now.duration_since(*last) < RESET_AFTER);
    }

    /// Records a replacement, or returns the time until one is allowed. The first is not delayed.
    pub(super) fn try_replace(&mut self, key: BackoffKey, now: Instant) -> Result<(), Duration> {
        let delay = match self.0.get(&key) {
            None => INITIAL,
            Some(&(last, delay)) if now.duration_since(last) < delay => {
                return Err(delay - now.duration_since(last));
            }
            Some(&(_, delay)) => (delay * 2).min(MAX),
        };
        self.0.insert(key, (now, delay));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::instant;

    #[test]
    fn delay_doubles_and_resets() {
        let mut backoff = Backoff::default();
        let mut replace = |second| {
            backoff.expire(instant(second));
            backoff
                .try_replace(BackoffKey::default(), instant(second))
                .map_err(|left| left.as_secs())
        };
        assert_eq!(
            [0, 0, 1, 1, 3, 4].map(&mut replace),
            [Ok(()), Err(1), Ok(()), Err(2), Ok(()), Err(3)]
        );
        assert_eq!([2000, 2000].map(replace), [Ok(()), Err(1)]);
    }
}
