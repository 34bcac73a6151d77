//! Bounds what a small input may expand to. Bytes are charged before they are allocated or written.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit that an expansion would pass.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} would exceed the limit of {limit} bytes")]
pub(crate) struct TooLarge {
    what: &'static str,
    limit: usize,
}

/// Cuts a message that is longer than `limit`, and marks the cut.
pub(crate) fn shorten(mut message: String, limit: usize) -> String {
    if message.len() > limit {
        message.truncate(message.floor_char_boundary(limit.saturating_sub(3)));
        message.push_str("...");
        message.shrink_to_fit();
    }
    message
}

/// The bytes that are left. The count is atomic only so that concurrent futures can share it.
pub(crate) struct Budget {
    left: AtomicUsize,
    refusal: TooLarge,
}

impl Budget {
    /// `what` is the subject of the refusal's message.
    pub(crate) fn new(what: &'static str, limit: usize) -> Self {
        Self {
            left: limit.into(),
            refusal: TooLarge { what, limit },
        }
    }

    /// A refused charge uses nothing.
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), TooLarge> {
        let charged = self
            .left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(bytes)
            });
        charged.map(drop).map_err(|_| self.refusal.clone())
    }

    /// Returns bytes that were charged.
    pub(crate) fn refund(&self, bytes: usize) {
        self.left.fetch_add(bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortens_at_a_character_boundary() {
        assert_eq!(shorten("éééé".into(), 8), "éééé");
        assert_eq!(shorten("éééé".into(), 6), "é...");
    }
}
