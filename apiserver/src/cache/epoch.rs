//! Detects a watch that resumes from a history which the store has lost, as after a return to a VM snapshot.
//!
//! Such a store reuses revisions. An epoch lasts from one list of the store to the next. No earlier epoch of this server can
//! have served a revision later than the one at which the present epoch began, unless the store went back.

use http::HeaderValue;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Epoch {
    server: u32,
    id: u64,
    /// The store's revision when the epoch began.
    start: i64,
}

impl Epoch {
    pub(super) fn new(hostname: &str, id: u64, start: i64) -> Self {
        let server = crc32fast::hash(hostname.as_bytes());
        Self { server, id, start }
    }

    pub(crate) fn header(self) -> HeaderValue {
        HeaderValue::try_from(format!("{}-{}", self.server, self.id)).expect("digits are a header value")
    }

    /// Whether `revision`, which a client saw in the epoch `seen_in`, is known to be from a lost history.
    pub(crate) fn has_lost(self, revision: i64, seen_in: Option<&HeaderValue>) -> bool {
        let is_earlier = |(server, id)| server == self.server && id != self.id;
        revision > self.start && seen_in.and_then(parse).is_some_and(is_earlier)
    }
}

fn parse(header: &HeaderValue) -> Option<(u32, u64)> {
    let (server, id) = header.to_str().ok()?.split_once('-')?;
    Some((server.parse().ok()?, id.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loses_only_later_revisions_of_this_servers_earlier_epochs() {
        let present = Epoch::new("c1", 2, 100);
        let earlier = Epoch::new("c1", 1, 10).header();
        assert!(present.has_lost(101, Some(&earlier)));
        assert!(!present.has_lost(100, Some(&earlier)));
        assert!(!present.has_lost(101, Some(&present.header())));
        assert!(!present.has_lost(101, Some(&Epoch::new("c2", 1, 10).header())));
        assert!(!present.has_lost(101, Some(&HeaderValue::from_static("x-y"))));
        assert!(!present.has_lost(101, None));
    }
}
