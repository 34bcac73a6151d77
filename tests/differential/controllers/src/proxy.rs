//! Delays the watch events of the programs under test and refuses their requests, on bad days.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::StreamExt;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::api::Api;
use crate::server::{Body, Identity, Request, Response, Server, failure};
use crate::trouble::{Refusal, Trouble};

/// A watch with this many delayed frames is not read further.
const DELAYED_FRAMES_MAX: usize = 4096;
/// The second retry of a refused write comes up to a second later than the timers of a good day.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub struct Proxy {
    pub server: Server,
    shared: Arc<Shared>,
}

struct Shared {
    api: Api,
    state: Mutex<State>,
    outage: Notify,
}

#[derive(Default)]
struct State {
    troubles: Vec<Trouble>,
    watches: usize,
    brief_refusals: u64,
}

impl Proxy {
    pub fn start(identity: &Identity, api: Api) -> Result<Self> {
        let shared = Arc::new(Shared {
            api,
            state: Mutex::default(),
            outage: Notify::new(),
        });
        let handler = shared.clone();
        let server = Server::start(identity, move |request| handler.clone().handle(request))?;
        Ok(Self { server, shared })
    }

    /// Replaces the trouble that is in effect.
    pub fn set(&self, troubles: &[Trouble]) {
        self.shared.state.lock().troubles = troubles.to_vec();
        if troubles.contains(&Trouble::ApiOutage) {
            self.shared.outage.notify_waiters();
        }
    }

    pub fn end_outage(&self) {
        let troubles = &mut self.shared.state.lock().troubles;
        troubles.retain(|one| *one != Trouble::ApiOutage);
    }

    pub fn open_watches(&self) -> usize {
        self.shared.state.lock().watches
    }

    /// The number of refused writes whose retry will succeed.
    pub fn brief_refusals(&self) -> u64 {
        self.shared.state.lock().brief_refusals
    }

    /// How much later than on a good day the programs may react to a change.
    pub fn reaction_delay(&self) -> Duration {
        let state = self.shared.state.lock();
        let is_brief = |one: &Trouble| matches!(one, Trouble::Refusal(Refusal { times: Some(_), .. }));
        state.delay(|_| true) + RETRY_DELAY * state.troubles.iter().any(is_brief).into()
    }
}

impl State {
    fn refuse(&mut self, method: &str, path: &str) -> Option<Response> {
        if self.troubles.contains(&Trouble::ApiOutage) {
            return Some(failure(503, "ServiceUnavailable", "the API server is down"));
        }
        let refusal = self.troubles.iter_mut().find_map(|one| match one {
            Trouble::Refusal(refusal) if refusal.applies_to(method, path) => Some(refusal),
            _ => None,
        });
        let Refusal { times, code, .. } = refusal?;
        if let Some(times) = times {
            *times -= 1;
            self.brief_refusals += 1;
        }
        let reason = if *code == 403 {
            "Forbidden"
        } else {
            "InternalError"
        };
        Some(failure(*code, reason, "a webhook refused the request"))
    }

    fn delay(&self, is_watched: impl Fn(&str) -> bool) -> Duration {
        let delays = self.troubles.iter().filter_map(|one| match one {
            Trouble::LateWatch { resource, delay_ms } if is_watched(resource) => Some(*delay_ms),
            _ => None,
        });
        Duration::from_millis(delays.max().unwrap_or_default())
    }
}

impl Shared {
    async fn handle(self: Arc<Self>, request: Request) -> Response {
        let refusal = (self.state.lock()).refuse(request.method().as_str(), request.uri().path());
        match refusal {
            Some(refusal) => refusal,
            None => (self.forward(request).await)
                .unwrap_or_else(|error| failure(502, "InternalError", &format!("{error:#}"))),
        }
    }

    async fn forward(self: Arc<Self>, request: Request) -> Result<Response> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().to_owned();
        let is_watch = head.uri.query().is_some_and(|query| query.contains("watch=true"));
        let body = Full::new(body.collect().await?.to_bytes());
        let response = self.api.forward(http::Request::from_parts(head, body)).await?;
        Ok(response.map(|body| match is_watch {
            true => self.relay_watch(path, body),
            false => body.boxed_unsync(),
        }))
    }

    /// Passes each frame on after the delay that is in effect when it arrives. An outage ends the watch.
    fn relay_watch(self: Arc<Self>, path: String, mut body: Incoming) -> Body {
        let (sender, mut receiver) = mpsc::channel(DELAYED_FRAMES_MAX);
        tokio::spawn(async move {
            self.state.lock().watches += 1;
            let relay = async {
                while let Some(frame) = body.frame().await {
                    let delay = self.state.lock().delay(|resource| path.ends_with(resource));
                    let is_down = self.state.lock().troubles.contains(&Trouble::ApiOutage);
                    if is_down || sender.send((Instant::now() + delay, frame)).await.is_err() {
                        break;
                    }
                }
            };
            tokio::select! {
                () = relay => {}
                () = sender.closed() => {}
                () = self.outage.notified() => {}
            }
            self.state.lock().watches -= 1;
        });
        let frames = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
        let frames = frames.then(async |(due, frame)| {
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            frame
        });
        StreamBody::new(frames).boxed_unsync()
    }
}
