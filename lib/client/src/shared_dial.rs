//! Lets the requests of a pool share one attempt to connect.
//!
//! hyper dials once for each request that finds no connection, because it cannot know that the server will choose HTTP/2.
//! After a restart of the API server, a kubelet would thus cost it a handshake for each of its watches.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use http::Uri;
use hyper_util::client::legacy::connect::Connection;
use parking_lot::Mutex;
use tower::{BoxError, Service, ServiceExt};

use crate::limits::{DIAL_TIMEOUT, POOL_HANDOVER_TIMEOUT};

type Attempt<T> = BoxFuture<'static, Arc<Finished<T>>>;
type Running<T> = Mutex<Option<WeakShared<Attempt<T>>>>;

/// The first request that sees an attempt finish takes its result. The others act on its outcome.
struct Finished<T> {
    result: Mutex<Option<Result<T, BoxError>>>,
    outcome: Outcome,
}

enum Outcome {
    Multiplexed,
    Exclusive,
    Failed(String),
}

/// A connector for one server. Any waiting request drives the attempt, which ends when the last one is dropped.
pub(crate) struct SharedDial<C: Service<Uri>> {
    connector: C,
    running: Arc<Running<C::Response>>,
}

impl<C: Service<Uri> + Clone> Clone for SharedDial<C> {
    fn clone(&self) -> Self {
        Self {
            connector: self.connector.clone(),
            running: self.running.clone(),
        }
    }
}

impl<C> SharedDial<C>
where
    C: Service<Uri, Error = BoxError, Response: Connection + Send + 'static, Future: Send>,
    C: Clone + Send + 'static,
{
    pub(crate) fn new(connector: C) -> Self {
        let running = Arc::default();
        Self { connector, running }
    }

    fn join_or_start(&self, server: &Uri) -> Shared<Attempt<C::Response>> {
        let mut running = self.running.lock();
        let joined = running.as_ref().and_then(WeakShared::upgrade);
        joined
            .filter(|attempt| attempt.peek().is_none())
            .unwrap_or_else(|| {
                let dialing = dial(self.connector.clone(), server.clone());
                let attempt = dialing.map(Finished::new).boxed().shared();
                *running = attempt.downgrade();
                attempt
            })
    }
}

async fn dial<C: Service<Uri, Error = BoxError>>(connector: C, server: Uri) -> Result<C::Response, BoxError> {
    let dialed = tokio::time::timeout(DIAL_TIMEOUT, connector.oneshot(server)).await;
    dialed.map_err(|_| io::Error::new(ErrorKind::TimedOut, "TLS handshake timed out"))?
}

impl<T: Connection> Finished<T> {
    fn new(result: Result<T, BoxError>) -> Arc<Self> {
        let outcome = match &result {
            Ok(stream) if stream.connected().is_negotiated_h2() => Outcome::Multiplexed,
            Ok(_) => Outcome::Exclusive,
            Err(error) => Outcome::Failed(keelson_base::error::chain(&**error)),
        };
        let result = Mutex::new(Some(result));
        Arc::new(Self { result, outcome })
    }
}

impl<C> Service<Uri> for SharedDial<C>
where
    C: Service<Uri, Error = BoxError, Response: Connection + Send + 'static, Future: Send>,
    C: Clone + Send + 'static,
{
    type Response = C::Response;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<C::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let (attempt, connector) = (self.join_or_start(&server), self.connector.clone());
        Box::pin(async move {
            let finished = attempt.await;
            if let Some(result) = finished.result.lock().take() {
                return result;
            }
            match &finished.outcome {
                Outcome::Exclusive => dial(connector, server).await,
                Outcome::Failed(cause) => Err(cause.as_str().into()),
                // The request gets the connection from the pool, and hyper then ignores this error.
                Outcome::Multiplexed => {
                    tokio::time::sleep(POOL_HANDOVER_TIMEOUT).await;
                    Err("the server closed a new connection".into())
                }
            }
        })
    }
}
