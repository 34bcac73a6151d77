//! The response stream of a Watch call: connects `Watches` to the client's requests and a timer.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use keelson_store_mvcc::auth::Caller;
use tonic::{Request, Status, Streaming};

use super::watch_codec::Outgoing;
use super::watches::{Bounds, Ender, Watches};
use super::{Opener, identify};
use crate::api::Api;
use crate::limits::{WATCH_QUEUE_BYTES_MAX, WATCH_QUEUE_EVENTS_MAX, WATCH_RESPONSES_MAX};

/// Requests taken from the client before events are sent again.
const REQUESTS_PER_POLL: usize = 64;

/// A request for a watcher, and who makes it.
type Creation = (pb::WatchCreateRequest, Result<Caller, Status>);

/// The stream.
pub struct WatchStream {
    api: Arc<Api>,
    opener: Arc<Opener>,
    /// Requests behind this one wait until it is known who makes it.
    creating: Option<Pin<Box<dyn Future<Output = Creation> + Send>>>,
    watches: Watches,
    /// `None` once the client will ask no more; what it watches goes on.
    requests: Option<Streaming<pb::WatchRequest>>,
    /// As many answers wait as may: no more requests are taken.
    is_full: bool,
    progress_timer: Pin<Box<tokio::time::Sleep>>,
}

impl WatchStream {
    /// The stream of a call.
    pub fn new(api: Arc<Api>, call: Request<Streaming<pb::WatchRequest>>) -> Self {
        let (metadata, extensions, requests) = call.into_parts();
        let bounds = Bounds {
            queue_events: WATCH_QUEUE_EVENTS_MAX,
            queue_bytes: WATCH_QUEUE_BYTES_MAX,
            response_bytes: api.options.request_bytes_max,
        };
        Self {
            progress_timer: Box::pin(tokio::time::sleep(api.options.progress_interval)),
            watches: Watches::new(api.shared.clone(), bounds),
            api,
            opener: Arc::new(Opener::new(metadata, &extensions)),
            creating: None,
            requests: Some(requests),
            is_full: false,
        }
    }

    /// A handle to end it.
    pub fn ender(&self) -> Ender {
        self.watches.ender()
    }

    /// Takes what the client asks, as long as it reads the answers.
    fn take_requests(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        let is_full = self.watches.responses() >= WATCH_RESPONSES_MAX;
        let was_full = std::mem::replace(&mut self.is_full, is_full);
        if is_full {
            if !was_full {
                self.api.shared.metrics.held_at("watch_responses").inc();
            }
            // There is something to send, after which this is called again.
            return Ok(());
        }
        for _ in 1..REQUESTS_PER_POLL {
            if let Some(creating) = &mut self.creating {
                let Poll::Ready((request, caller)) = creating.as_mut().poll(context) else {
                    return Ok(());
                };
                self.creating = None;
                self.watches.create(request, caller);
            }
            let Some(requests) = &mut self.requests else {
                return Ok(());
            };
            match Pin::new(requests).poll_next(context) {
                Poll::Ready(Some(request)) => self.take(request?),
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return Ok(()),
            }
        }
        // More may wait, and nobody would wake us for them.
        context.waker().wake_by_ref();
        Ok(())
    }

    fn take(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                let (api, opener) = (self.api.clone(), self.opener.clone());
                self.creating = Some(Box::pin(async move {
                    let caller = identify(&api, &opener.asker()).await;
                    (request, caller)
                }));
            }
            Some(RequestUnion::CancelRequest(request)) => self.watches.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.watches.request_progress(),
            None => {}
        }
    }
}

impl Stream for WatchStream {
    type Item = Result<Outgoing, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        this.watches.register(context.waker());
        if let Err(error) = this.take_requests(context) {
            return Poll::Ready(Some(Err(error)));
        }
        while this.progress_timer.as_mut().poll(context).is_ready() {
            if !this.is_full {
                this.watches.periodic_progress();
            }
            let next = tokio::time::Instant::now() + this.api.options.progress_interval;
            this.progress_timer.as_mut().reset(next);
        }
        match this.watches.next_answer() {
            Some(next) => Poll::Ready(Some(next)),
            None => Poll::Pending,
        }
    }
}
