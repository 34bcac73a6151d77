//! The listener policy of the secure port. A few connections for which there is no room receive 429.

use keelson_base::listener::Policy;
use tokio::sync::OwnedSemaphorePermit;

use crate::limits::{
    CONNECTIONS_MAX, FILES_RESERVED, HANDSHAKE_TIMEOUT, IDLE_TIMEOUT, REFUSALS_MAX, REFUSED_IDLE_TIMEOUT,
};

/// A permit that a [`Coalesced`](crate::server::coalescing::Coalesced) stream holds for its caller.
#[derive(Debug)]
pub enum Place {
    Served(OwnedSemaphorePermit),
    Refused(OwnedSemaphorePermit),
}

/// The policy for a process that may open this many files.
pub fn served(files: usize) -> Policy {
    let mut policy = Policy::new(most(files));
    // All clients may come through one balancer and reconnect at once. A full port still evicts from the largest source.
    policy.per_source_max = policy.connections_max;
    policy.handshake_timeout = HANDSHAKE_TIMEOUT;
    (policy.header_timeout, policy.idle_timeout) = (IDLE_TIMEOUT, IDLE_TIMEOUT);
    policy
}

/// The policy for connections that only receive 429.
pub fn refused() -> Policy {
    let mut policy = Policy::new(REFUSALS_MAX);
    policy.idle_timeout = REFUSED_IDLE_TIMEOUT;
    policy
}

fn most(files: usize) -> usize {
    files.saturating_sub(FILES_RESERVED).clamp(1, CONNECTIONS_MAX)
}

#[cfg(test)]
mod tests {
    use keelson_base::listener::ConnectionLimiter;

    use super::*;

    #[test]
    fn connections_leave_files_for_the_server_itself() {
        for (files, want) in [
            (usize::MAX, CONNECTIONS_MAX),
            (CONNECTIONS_MAX, CONNECTIONS_MAX - FILES_RESERVED),
            (1_024, 1_024 - FILES_RESERVED),
            (10, 1),
        ] {
            assert_eq!(most(files), want, "{files} files");
        }
    }

    #[test]
    fn one_source_may_fill_the_port_until_another_needs_room() {
        let limiter = ConnectionLimiter::new(served(FILES_RESERVED + 8));
        let admit = |host| limiter.admit(([192, 0, 2, host], 1).into());
        let busy = |_| {
            admit(1)
                .map(|connection| (connection.request(), connection))
                .unwrap()
        };
        let held: Vec<_> = (0..8).map(busy).collect();
        assert!(admit(1).is_none());
        assert!(admit(2).is_some());
        drop(held);
        assert!(admit(1).is_some());
    }
}
