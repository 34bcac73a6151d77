//! Spreads watches over connections. A server limits the streams of each connection, and a watch keeps its stream.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};

use crate::limits::WATCHES_PER_CONNECTION;

/// Counts the open watches of each connection, as the clones of its token.
#[derive(Default)]
pub(crate) struct Watches(Vec<Arc<()>>);

/// A watch's place on a connection, until it is dropped.
pub(crate) struct Slot {
    pub(crate) connection: usize,
    _token: Arc<()>,
}

impl Watches {
    /// Takes a place on the first connection that has one.
    pub(crate) fn open(&mut self) -> Slot {
        let has_room = |token| Arc::strong_count(token) <= WATCHES_PER_CONNECTION;
        let connection = self.0.iter().position(has_room).unwrap_or(self.0.len());
        if connection == self.0.len() {
            self.0.push(Arc::default());
        }
        Slot {
            connection,
            _token: self.0[connection].clone(),
        }
    }
}

/// A response body. That of a watch holds its place.
pub(crate) struct Placed {
    body: Incoming,
    _slot: Option<Slot>,
}

impl Placed {
    pub(crate) fn new(body: Incoming, slot: Option<Slot>) -> Self {
        Self { body, _slot: slot }
    }
}

impl Body for Placed {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_open_watches_take_places() {
        let mut watches = Watches::default();
        for _ in 0..10_000 {
            assert_eq!(watches.open().connection, 0);
        }
        let mut open: Vec<Slot> = (0..=WATCHES_PER_CONNECTION).map(|_| watches.open()).collect();
        let last = &open[WATCHES_PER_CONNECTION - 1..];
        assert_eq!((last[0].connection, last[1].connection), (0, 1));
        assert_eq!(watches.open().connection, 1);
        open.remove(0);
        assert_eq!(watches.open().connection, 0);
    }
}
