//! A response body, together with the resources that it holds until it is sent.
//!
//! A streamed list keeps its in-flight slot and its seats while the client reads it. At the deadline both are released
//! and the stream is cut.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{self, Poll, ready};
use std::time::Instant;

use http_body::{Frame, SizeHint};
use keelson_flowcontrol::Seat;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::limits::LIST_SEATS_TIME;
use crate::long_work::Pace;
use crate::metrics::{Abort, Requests, Running};
use crate::request::context::Context;
use crate::server::connection::Asked;
use crate::wire::body::{Body, BodyError};
use crate::wire::{Response, Rope};

/// The bytes of an answer and what they hold.
pub struct Sending {
    body: Body,
    /// When a list ends that was not read by then.
    deadline: Option<Instant>,
    /// Counts that it did.
    abort: Option<Abort>,
    _asked: Asked,
    _running: Option<Arc<Running>>,
    place: Option<Place>,
    pace: Pace,
}

/// A list's place among the requests in flight: given back when this is dropped, or at the deadline.
struct Place {
    _held: Arc<Held>,
    /// Ends the task that waits for the deadline.
    _sent: oneshot::Sender<Infallible>,
}

type Held = Mutex<(Option<OwnedSemaphorePermit>, Option<Seat>)>;

/// The answer to a request.
pub fn send(
    response: Response,
    asked: Asked,
    context: &mut Context,
    requests: &Requests,
) -> http::Response<Sending> {
    let running = context.running.take();
    let (permit, seat) = (context.permit.take(), context.seat.take());
    response.map(|body| {
        let mut sending = Sending::new(body, asked, running, permit, seat, context.deadline);
        sending.abort = sending.deadline.map(|_| requests.abort(context));
        sending
    })
}

/// The answer to a request that was refused before it was one.
pub fn refuse(response: Response, asked: Asked) -> http::Response<Sending> {
    response.map(|body| Sending::new(body, asked, None, None, None, None))
}

impl Sending {
    fn new(
        body: Body,
        asked: Asked,
        running: Option<Arc<Running>>,
        permit: Option<OwnedSemaphorePermit>,
        seat: Option<Seat>,
        deadline: Option<Instant>,
    ) -> Self {
        // What is whole is as good as sent.
        let deadline = deadline.filter(|_| matches!(body, Body::Pieces(_)));
        let place = deadline.map(|deadline| lend(permit, seat, deadline));
        Self {
            body,
            deadline,
            abort: None,
            _asked: asked,
            _running: running,
            place,
            pace: Pace::default(),
        }
    }
}

fn lend(permit: Option<OwnedSemaphorePermit>, seat: Option<Seat>, deadline: Instant) -> Place {
    let held = Arc::new(Mutex::new((permit, seat)));
    let (sender, sent) = oneshot::channel();
    tokio::spawn(reclaim(Arc::downgrade(&held), sent, deadline));
    Place {
        _held: held,
        _sent: sender,
    }
}

/// Takes all seats but one from a slow reader, and everything at the deadline.
async fn reclaim(held: Weak<Held>, mut sent: oneshot::Receiver<Infallible>, deadline: Instant) {
    let slow = deadline.min(Instant::now() + LIST_SEATS_TIME);
    if tokio::time::timeout_at(slow.into(), &mut sent).await.is_ok() {
        return;
    }
    shrink(&held);
    if tokio::time::timeout_at(deadline.into(), sent).await.is_err()
        && let Some(held) = held.upgrade()
    {
        *held.lock() = (None, None);
    }
}

fn shrink(held: &Weak<Held>) {
    let Some(held) = held.upgrade() else { return };
    let mut guard = held.lock();
    if let Some(seat) = &mut guard.1 {
        seat.shrink();
    }
}

impl http_body::Body for Sending {
    type Data = Rope;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Rope>, BodyError>>> {
        if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            if let Some(abort) = self.abort.take() {
                abort.count();
            }
            return Poll::Ready(Some(Err(
                "the response was not read within the allotted timeout".into()
            )));
        }
        if matches!(self.body, Body::Pieces(_)) {
            ready!(self.pace.poll_step(cx));
        }
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        // The client's next request must not find its own list still in flight.
        if self.place.is_some() && (matches!(frame, Poll::Ready(None)) || self.body.is_end_stream()) {
            drop(self.place.take());
        }
        frame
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
    use std::time::Duration;

    use http_body_util::BodyExt;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::server::connection::Activity;

    fn endless() -> Body {
        Body::pieces(|out: &mut Rope| {
            out.put(&[7; 1_000]);
            true
        })
    }

    fn sending(body: Body, places: &Arc<Semaphore>, timeout: Duration) -> Sending {
        let permit = places.clone().try_acquire_owned().unwrap();
        let deadline = Some(Instant::now() + timeout);
        Sending::new(
            body,
            Activity::default().asked(),
            None,
            Some(permit),
            None,
            deadline,
        )
    }

    #[tokio::test]
    async fn a_list_is_in_flight_until_it_was_read_or_given_up() {
        let (places, long) = (Arc::new(Semaphore::new(1)), Duration::from_secs(600));
        let _whole = sending(Body::whole("whole"), &places, long);
        assert_eq!(places.available_permits(), 1, "what is whole is as good as sent");
        let mut list = sending(endless(), &places, long);
        assert!(list.frame().await.unwrap().is_ok());
        assert_eq!(places.available_permits(), 0);
        drop(list);
        assert!(places.acquire().await.is_ok());
    }

    #[tokio::test]
    async fn a_list_frees_its_place_before_the_client_sees_its_end() {
        let places = Arc::new(Semaphore::new(1));
        let short = Body::pieces(|out: &mut Rope| {
            out.put(b"[]");
            false
        });
        let mut list = sending(short, &places, Duration::from_secs(600));
        while list.frame().await.is_some() {}
        assert_eq!(places.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_list_that_is_not_read_loses_its_place_at_the_deadline_and_is_cut() {
        let (places, short) = (Arc::new(Semaphore::new(1)), Duration::from_millis(20));
        let mut list = sending(endless(), &places, short);
        assert!(places.acquire().await.is_ok());
        assert!(list.frame().await.unwrap().is_err());
    }
}
