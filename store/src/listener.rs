//! Accepts connections under the shared listener policy, and counts them.

use std::time::Duration;

use keelson_base::Shutdown;
use keelson_base::listener::{Connection, ConnectionLimiter, Policy};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::net::{TcpListener, TcpStream};

/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// One port's limit and metrics.
pub struct Port {
    pub connections_max: usize,
    pub open: Gauge,
    /// Connections that were refused or evicted at a limit.
    pub limited: Counter,
}

impl Port {
    /// Runs `serve` in a task for each admitted connection, until shutdown. Eviction cancels the task.
    pub async fn accept<F>(
        self,
        listener: TcpListener,
        shutdown: &Shutdown,
        serve: impl Fn(TcpStream, Connection) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let limiter = ConnectionLimiter::new(Policy::new(self.connections_max));
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = shutdown.wait() => return,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(slot) = limiter.admit(peer) else {
                self.limited.inc();
                continue;
            };
            let (open, limited) = (self.open.clone(), self.limited.clone());
            let served = Box::pin(serve(stream, slot.clone()));
            tokio::spawn(async move {
                open.inc();
                tokio::select! {
                    () = served => {}
                    () = slot.evicted() => {
                        limited.inc();
                    }
                }
                open.dec();
            });
        }
    }
}
